//! The worker process that runs simulated brokers.

use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::broker::SimulatedBroker;
use super::counters::{AtomicWatcherStatus, SharedWatcherCounters};
use super::join::{JoinedNode, join_all};
use super::{WatchersJob, WatchersRequest, WatchersResponse};
use crate::system::process::{ParentRequestReader, respond};

/// Joins the brokers, then handles requests until standard input closes.
pub(crate) async fn worker() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: WatchersJob = requests.next().await?.context("no job on standard input")?;
    let members = match join_all(&job).await {
        Ok(members) => members,
        Err(error) => return respond(&WatchersResponse::Failed(format!("{error:#}"))).await,
    };
    respond(&WatchersResponse::Joined).await?;
    let mut tasks = WatcherTasks::new(members.len());
    let mut members = Some(members);
    while let Some(request) = requests.next().await? {
        let done = match request {
            WatchersRequest::Watch => {
                tasks.watch(&job, members.take().context("the brokers are already watching")?);
                WatchersResponse::Done
            }
            WatchersRequest::Drop => {
                tasks.drops.send_modify(|drops| *drops += 1);
                WatchersResponse::Done
            }
            WatchersRequest::Tally => WatchersResponse::Tally(tasks.counts.take()),
            WatchersRequest::Standings => {
                WatchersResponse::Standings(tasks.statuses.iter().map(|status| status.read()).collect())
            }
        };
        if let Some(Err(error)) =
            tasks.brokers.try_join_next().map(|ended| ended.map_err(Into::into).flatten())
        {
            respond(&WatchersResponse::Failed(format!("a broker failed: {error:#}"))).await?;
        } else {
            respond(&done).await?;
        }
    }
    Ok(())
}

struct WatcherTasks {
    counts: Arc<SharedWatcherCounters>,
    statuses: Vec<Arc<AtomicWatcherStatus>>,
    drops: watch::Sender<u64>,
    brokers: JoinSet<Result<()>>,
}

impl WatcherTasks {
    fn new(brokers: usize) -> WatcherTasks {
        let statuses = (0..brokers).map(|_| Arc::default()).collect();
        WatcherTasks {
            counts: Arc::default(),
            statuses,
            drops: watch::Sender::new(0),
            brokers: JoinSet::new(),
        }
    }

    fn watch(&mut self, job: &WatchersJob, members: Vec<JoinedNode>) {
        let replicas: Arc<[String]> = job.replicas.clone().into();
        for (member, status) in members.into_iter().zip(&self.statuses) {
            let broker = SimulatedBroker::new(member, replicas.clone(), self.counts.clone(), status.clone());
            self.brokers.spawn(broker.run(self.drops.subscribe()));
        }
    }
}
