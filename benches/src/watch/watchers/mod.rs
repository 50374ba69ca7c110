//! Simulated brokers that only watch, many per process.
//!
//! Each is a real node of the cluster, with its own certificate and connections. It acknowledges events
//! immediately and renews its lease.

mod broker;
mod counters;
mod join;
mod notices;
mod work;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use join::JoinClient;
pub(crate) use work::worker;

/// The parameters of a process of brokers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WatchersJob {
    /// The prefix of node names.
    pub(crate) name: String,
    pub(crate) brokers: usize,
    /// `host:port` of each replica.
    pub(crate) replicas: Vec<String>,
    /// A join token for any number of brokers.
    pub(crate) token: String,
    /// Whether the brokers request notices and acknowledge progress, unlike those of release 0.6.0.
    pub(crate) has_notices: bool,
}

/// A request to a process of brokers.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum WatchersRequest {
    /// Every broker opens its stream.
    Watch,
    /// Every broker drops its connection and fails over to its next replica, as after a lost connection.
    Drop,
    /// Report and reset the counters.
    Tally,
    /// Report the status of each broker.
    Standings,
}

/// The counters of the brokers in one process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WatcherCounters {
    /// Acks, by the revision of their event.
    pub(crate) acknowledged: BTreeMap<u64, EventAcks>,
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

impl WatcherCounters {
    /// Adds the counters of `other`.
    pub(crate) fn add(&mut self, other: WatcherCounters) {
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
pub(crate) struct EventAcks {
    /// The number of brokers that acknowledged the event.
    pub(crate) brokers: u64,
    /// When the last ack was sent, by [`crate::system::clock::now_ns`].
    pub(crate) last_ns: u64,
}

/// The status of one broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WatcherStatus {
    /// The replica that serves its stream, as an index into [`WatchersJob::replicas`].
    pub(crate) replica: usize,
    /// When the current stream was requested, by [`crate::system::clock::now_ns`], or 0 without a stream.
    pub(crate) asked_ns: u64,
    /// When the first lease grant arrived on the current stream, or 0 if none has.
    pub(crate) granted_ns: u64,
    /// Whether the current stream delivered a snapshot.
    pub(crate) snapshot: bool,
}
