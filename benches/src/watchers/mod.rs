//! Simulated brokers that only watch, many per process.
//!
//! Each is a real node of the cluster, with its own certificate and connection. It acknowledges events
//! immediately and renews its lease.

mod broker;
mod join;
mod tally;
mod work;

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use crate::process::Process;
use crate::usage::Usage;

pub(crate) use join::Door;
pub(crate) use work::worker;

/// The parameters of a process of brokers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The prefix of node names.
    pub(crate) name: String,
    pub(crate) brokers: usize,
    /// `host:port` of each replica.
    pub(crate) replicas: Vec<String>,
    /// A join token for any number of brokers.
    pub(crate) token: String,
}

/// A request to a process of brokers.
#[derive(Debug, Serialize, Deserialize)]
enum Order {
    /// Every broker opens its stream.
    Watch,
    /// Every broker drops its connection and fails over to its next replica, as after a lost connection.
    Drop,
    /// Report and reset the counters.
    Tally,
    /// Report the status of each broker.
    Standings,
}

#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    Joined,
    Done,
    Tally(Tally),
    Standings(Vec<Standing>),
    Failed(String),
}

/// The counters of the brokers in one process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Acks, by the revision of their event.
    pub(crate) acknowledged: BTreeMap<u64, Acknowledged>,
    /// Attempts to open a stream.
    pub(crate) streams: u64,
    /// Streams on which a broker resumed from its revision without a snapshot.
    pub(crate) resumed: u64,
    /// Snapshots received.
    pub(crate) snapshots: u64,
    /// Events that a broker received twice or out of order.
    pub(crate) repeated: u64,
    /// Leases that expired.
    pub(crate) lapsed: u64,
    /// Why streams ended, and how often.
    pub(crate) lost: BTreeMap<String, u64>,
}

impl Tally {
    /// Adds the counters of `other`.
    pub(crate) fn add(&mut self, other: Tally) {
        for (revision, more) in other.acknowledged {
            let sum = self.acknowledged.entry(revision).or_default();
            sum.brokers += more.brokers;
            sum.last_ns = sum.last_ns.max(more.last_ns);
        }
        self.streams += other.streams;
        self.resumed += other.resumed;
        self.snapshots += other.snapshots;
        self.repeated += other.repeated;
        self.lapsed += other.lapsed;
        for (reason, more) in other.lost {
            *self.lost.entry(reason).or_default() += more;
        }
    }
}

/// The acks of one event.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Acknowledged {
    /// The number of brokers that acknowledged the event.
    pub(crate) brokers: u64,
    /// When the last ack was sent, by [`crate::clock::now_ns`].
    pub(crate) last_ns: u64,
}

/// The status of one broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The replica that serves its stream, as an index into [`WatchersJob::replicas`].
    pub(crate) replica: usize,
    /// When the current stream was requested, by [`crate::clock::now_ns`], or 0 without a stream.
    pub(crate) asked_ns: u64,
    /// When the first lease grant arrived on the current stream, or 0 if none has.
    pub(crate) granted_ns: u64,
    /// Whether the current stream delivered a snapshot.
    pub(crate) snapshot: bool,
}

/// A process of brokers, killed on drop.
pub(crate) struct Watchers {
    process: Process,
    /// The number of brokers in the process.
    pub(crate) brokers: usize,
}

impl Watchers {
    /// Starts a process whose brokers join the cluster. Use [`WatchersProcess::joined`] to wait for them.
    pub(crate) async fn start(job: &Job) -> Result<Watchers> {
        let mut process = Process::start("watchers")?;
        process.say(job).await?;
        Ok(Watchers { process, brokers: job.brokers })
    }

    /// Waits until every broker has joined.
    pub(crate) async fn joined(&mut self) -> Result<()> {
        match self.process.hear().await? {
            Some(Answer::Joined) => Ok(()),
            other => bail!("the brokers failed to join: {other:?}"),
        }
    }

    pub(crate) async fn watch(&mut self) -> Result<()> {
        self.tell(&Order::Watch).await
    }

    pub(crate) async fn drop_connections(&mut self) -> Result<()> {
        self.tell(&Order::Drop).await
    }

    async fn tell(&mut self, order: &Order) -> Result<()> {
        match self.process.ask(order).await? {
            Answer::Done => Ok(()),
            other => bail!("the request to the brokers failed: {other:?}"),
        }
    }

    pub(crate) async fn tally(&mut self) -> Result<Tally> {
        match self.process.ask(&Order::Tally).await? {
            Answer::Tally(tally) => Ok(tally),
            other => bail!("expected counters, got {other:?}"),
        }
    }

    pub(crate) async fn standings(&mut self) -> Result<Vec<Standing>> {
        match self.process.ask(&Order::Standings).await? {
            Answer::Standings(standings) => Ok(standings),
            other => bail!("expected statuses, got {other:?}"),
        }
    }

    /// Suspends the process, so that its brokers read nothing until [`WatchersProcess::resume`].
    pub(crate) fn pause(&self) -> Result<()> {
        self.process.pause()
    }

    pub(crate) fn go_on(&self) -> Result<()> {
        self.process.go_on()
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        Usage::of(self.process.id())
    }
}
