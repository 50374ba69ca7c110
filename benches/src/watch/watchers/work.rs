//! The worker process that runs simulated brokers.

use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::broker::SimulatedBroker;
use super::counters::{AtomicWatcherStatus, SharedWatcherCounters};
use super::join::join_all;
use super::{WatchersJob, WatchersRequest};
use crate::system::process::{ParentRequestReader, respond};

/// Joins the brokers, then handles requests until standard input closes or a broker fails.
pub(crate) async fn worker() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: WatchersJob = requests.next().await?.context("no job on standard input")?;
    let mut members = join_all(&job).await.context("joining the brokers")?;
    respond(&()).await?;
    let counts = Arc::<SharedWatcherCounters>::default();
    let drops = watch::Sender::new(0_u64);
    let statuses: Vec<Arc<AtomicWatcherStatus>> = members.iter().map(|_| Arc::default()).collect();
    let replicas = Arc::<[String]>::from(job.replicas);
    let mut brokers = JoinSet::<Result<()>>::new();
    while let Some(request) = requests.next().await? {
        if let Some(ended) = brokers.try_join_next() {
            ended?.context("a broker failed")?;
        }
        match request {
            WatchersRequest::Watch => {
                for (member, status) in members.drain(..).zip(&statuses) {
                    let broker =
                        SimulatedBroker::new(member, replicas.clone(), counts.clone(), status.clone());
                    brokers.spawn(broker.run(drops.subscribe(), job.has_notices));
                }
                respond(&()).await?;
            }
            WatchersRequest::Drop => {
                drops.send_modify(|drops| *drops += 1);
                respond(&()).await?;
            }
            WatchersRequest::Tally => respond(&counts.take()).await?,
            WatchersRequest::Standings => {
                respond(&statuses.iter().map(|status| status.read()).collect::<Vec<_>>()).await?;
            }
        }
    }
    Ok(())
}
