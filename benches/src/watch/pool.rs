//! All brokers of a run, spread over several processes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::future::try_join_all;
use serde::de::DeserializeOwned;

use super::WatchArguments;
use super::fixture::WatchFixture;
use crate::servers::admin::join_token;
use crate::system::process::WorkerProcess;
use crate::system::usage::ResourceUsage;
use crate::watch::watchers::{WatcherCounters, WatcherStatus, WatchersJob, WatchersRequest};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All brokers of a run. The slow brokers are in the last process.
pub(crate) struct WatcherPool {
    processes: Vec<WorkerProcess>,
    slow_brokers: usize,
    pub(crate) quick_brokers: usize,
}

impl WatcherPool {
    /// Starts the processes and waits until every broker has joined.
    pub(crate) async fn join(fixture: &WatchFixture, arguments: &WatchArguments) -> Result<WatcherPool> {
        let token = join_token(&fixture.cluster.channel, revoq_proto::v1::NodeKind::Broker).await?;
        let job = |name: String, brokers| WatchersJob {
            name,
            brokers,
            replicas: fixture.cluster.bundle.endpoints.clone(),
            token: token.clone(),
            has_notices: !arguments.no_notices,
        };
        let quick = arguments.watchers - arguments.slow;
        let each = arguments.processes.max(1);
        let jobs = (0..each).map(|n| job(format!("quick-{n}"), (quick + n) / each));
        let jobs = jobs.chain((arguments.slow > 0).then(|| job("slow".to_owned(), arguments.slow)));
        let processes = try_join_all(jobs.map(async |job| {
            let mut process = WorkerProcess::start("watchers")?;
            process.request(&job).await.map(|()| process)
        }));
        Ok(WatcherPool { processes: processes.await?, slow_brokers: arguments.slow, quick_brokers: quick })
    }

    /// Sends a request to every process, and returns their responses.
    pub(super) async fn request<T: DeserializeOwned>(&mut self, request: WatchersRequest) -> Result<Vec<T>> {
        try_join_all(self.processes.iter_mut().map(|process| process.request(&request))).await
    }

    /// Returns the process of the slow brokers.
    pub(crate) fn slow(&mut self) -> Result<&mut WorkerProcess> {
        self.processes.last_mut().filter(|_| self.slow_brokers > 0).context("there are no slow brokers")
    }

    /// Takes and resets the counters of the brokers that are not slow.
    pub(crate) async fn take_quick_counters(&mut self) -> Result<WatcherCounters> {
        self.take_counters_of(self.processes.len() - usize::from(self.slow_brokers > 0)).await
    }

    /// Takes and resets the counters of all brokers.
    pub(crate) async fn take_counters(&mut self) -> Result<WatcherCounters> {
        self.take_counters_of(self.processes.len()).await
    }

    async fn take_counters_of(&mut self, processes: usize) -> Result<WatcherCounters> {
        let mut sum = WatcherCounters::default();
        for process in &mut self.processes[..processes] {
            sum.add(process.request(&WatchersRequest::Tally).await?);
        }
        Ok(sum)
    }

    pub(crate) async fn statuses(&mut self) -> Result<Vec<WatcherStatus>> {
        Ok(self.request::<Vec<WatcherStatus>>(WatchersRequest::Standings).await?.concat())
    }

    /// Waits until the status of every broker satisfies `good`.
    pub(crate) async fn until(
        &mut self,
        what: &str,
        limit: Duration,
        good: impl Fn(&WatcherStatus) -> bool,
    ) -> Result<Vec<WatcherStatus>> {
        let end = tokio::time::Instant::now() + limit;
        loop {
            let statuses = self.statuses().await?;
            let bad = statuses.iter().filter(|status| !good(status)).count();
            if bad == 0 {
                return Ok(statuses);
            }
            if tokio::time::Instant::now() > end {
                let tally = self.take_counters().await?;
                bail!("{bad} brokers are not {what} after {limit:?}; stream errors: {:#?}", tally.lost);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every slow broker has acknowledged the event at `revision`.
    pub(crate) async fn wait_for_slow_acks(&mut self, revision: u64, limit: Duration) -> Result<()> {
        let end = tokio::time::Instant::now() + limit;
        let mut acknowledged = 0;
        while acknowledged < self.slow_brokers as u64 {
            let tally: WatcherCounters = self.slow()?.request(&WatchersRequest::Tally).await?;
            acknowledged += tally.acknowledged.get(&revision).map_or(0, |event| event.brokers);
            if tokio::time::Instant::now() > end {
                bail!(
                    "only {acknowledged} slow brokers acknowledged {revision} in {limit:?}: {:#?}",
                    tally.lost
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until every slow broker has a lease grant on a stream that it requested at or after `asked`.
    pub(crate) async fn wait_for_slow_reconnects(&mut self, asked: u64, limit: Duration) -> Result<()> {
        let is_waiting = |status: &WatcherStatus| status.asked_ns < asked || status.granted_ns == 0;
        let end = tokio::time::Instant::now() + limit;
        while self.slow()?.request::<Vec<_>>(&WatchersRequest::Standings).await?.iter().any(is_waiting) {
            if tokio::time::Instant::now() > end {
                bail!("slow brokers did not reconnect within {limit:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the total CPU time of all processes, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        self.processes.iter().map(|process| Ok(ResourceUsage::of(process.id())?.cpu_us)).sum()
    }
}
