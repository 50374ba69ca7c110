//! All brokers of a run, spread over several processes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::WatchArguments;
use super::fixture::WatchFixture;
use crate::servers::admin::join_token;
use crate::watch::watchers::{WatcherCounters, WatcherStatus, WatchersJob, WatchersProcess};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All brokers of a run. The slow brokers are in the last process.
pub(crate) struct WatcherPool {
    processes: Vec<WatchersProcess>,
    slow: bool,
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
        };
        let (quick, each) = (arguments.watchers - arguments.slow, arguments.processes.max(1));
        let mut processes = Vec::new();
        for n in 0..each {
            let brokers = (quick + n) / each;
            processes.push(WatchersProcess::start(&job(format!("quick-{n}"), brokers)).await?);
        }
        if arguments.slow > 0 {
            processes.push(WatchersProcess::start(&job("slow".to_owned(), arguments.slow)).await?);
        }
        for process in &mut processes {
            process.joined().await?;
        }
        Ok(WatcherPool { processes, slow: arguments.slow > 0 })
    }

    /// Makes every broker open its stream.
    pub(crate) async fn watch(&mut self) -> Result<()> {
        for process in &mut self.processes {
            process.watch().await?;
        }
        Ok(())
    }

    /// Makes every broker drop its connection.
    pub(crate) async fn drop_connections(&mut self) -> Result<()> {
        for process in &mut self.processes {
            process.drop_connections().await?;
        }
        Ok(())
    }

    /// Returns the process of the slow brokers.
    pub(crate) fn slow(&self) -> Option<&WatchersProcess> {
        self.processes.last().filter(|_| self.slow)
    }

    fn quick_mut(&mut self) -> &mut [WatchersProcess] {
        let quick = self.processes.len() - usize::from(self.slow);
        &mut self.processes[..quick]
    }

    /// Returns the number of brokers that are not slow.
    pub(crate) fn quick_brokers(&mut self) -> usize {
        self.quick_mut().iter().map(|process| process.brokers).sum()
    }

    /// Takes and resets the counters of the brokers that are not slow.
    pub(crate) async fn take_quick_counters(&mut self) -> Result<WatcherCounters> {
        let mut sum = WatcherCounters::default();
        for process in self.quick_mut() {
            sum.add(process.take_counters().await?);
        }
        Ok(sum)
    }

    /// Takes and resets the counters of all brokers.
    pub(crate) async fn take_counters(&mut self) -> Result<WatcherCounters> {
        let mut sum = WatcherCounters::default();
        for process in &mut self.processes {
            sum.add(process.take_counters().await?);
        }
        Ok(sum)
    }

    pub(crate) async fn statuses(&mut self) -> Result<Vec<WatcherStatus>> {
        let mut all = Vec::new();
        for process in &mut self.processes {
            all.extend(process.statuses().await?);
        }
        Ok(all)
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

    fn slow_mut(&mut self) -> Result<&mut WatchersProcess> {
        self.processes.last_mut().filter(|_| self.slow).context("there are no slow brokers")
    }

    /// Waits until every slow broker has acknowledged the event at `revision`.
    pub(crate) async fn wait_for_slow_acks(&mut self, revision: u64, limit: Duration) -> Result<()> {
        let slow = self.slow_mut()?;
        let end = tokio::time::Instant::now() + limit;
        let mut acknowledged = 0;
        while acknowledged < slow.brokers as u64 {
            let tally = slow.take_counters().await?;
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
        let slow = self.slow_mut()?;
        let end = tokio::time::Instant::now() + limit;
        while slow.statuses().await?.iter().any(|status| status.asked_ns < asked || status.granted_ns == 0) {
            if tokio::time::Instant::now() > end {
                bail!("slow brokers did not reconnect within {limit:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the total CPU time of all processes, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        self.processes.iter().map(|process| Ok(process.usage()?.cpu_us)).sum()
    }
}
