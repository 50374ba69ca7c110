//! Simulated devices that retry until they are online, and their backend.
//!
//! The devices run in worker processes, because the limit on open files is per process. A worker receives one
//! [`DeviceJob`], and then any number of [`Order`]s. It responds to each with a [`DeviceReport`].

mod arrivals;
mod backend;
mod connector;
mod device;
mod pool;
mod worker;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use backend::{Backend, count_online_statuses};
pub(crate) use connector::{BrokerAddress, Connector, Credential, Network};
pub(crate) use device::{BROADCAST_TOPIC, Device, TELEMETRY_FILTER, WILL_FILTER};
pub(crate) use pool::DevicePool;
pub(crate) use worker::worker;

/// The workload of a device. Every device has a persistent session, a QoS 1 will and one subscription.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Behavior {
    /// Maintains a retained status, and publishes telemetry. `backoff_ms` is the longest pause after a failure.
    Fleet { period_s: u16, backoff_ms: u64 },
    /// Publishes nothing. Starts on the last node, and moves to another as soon as that connection ends.
    Storm,
    /// Publishes nothing, receives [`BROADCAST_TOPIC`], and stays offline once its connection has ended.
    Idle,
}

/// The pace at which devices begin to connect.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Pace {
    /// Each at a random time within this many milliseconds.
    WithinMs(u64),
    /// With at most this many between their first attempt and being online.
    InFlight(usize),
}

#[derive(Serialize, Deserialize)]
struct DeviceJob {
    network: Network,
    behavior: Behavior,
    /// The number of the first device. Numbers are unique among all workers.
    first: usize,
    credentials: Vec<Credential>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Order {
    /// Closes all sockets without DISCONNECT, and connects again.
    Connect(Pace),
    /// Closes all sockets without DISCONNECT.
    Disconnect,
    Report,
}

/// The current state of some devices, and their activity since the previous report.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DeviceReport {
    pub(crate) online: usize,
    /// The ages of the telemetry messages that still wait for PUBACK.
    pub(crate) unacknowledged_ns: Vec<u64>,
    /// The IDs of acknowledged telemetry messages.
    pub(crate) acknowledged: Vec<u64>,
    pub(crate) activity: Activity,
}

/// The connections and latencies of some devices during an interval.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// The times at which devices got online, by [`crate::system::clock::now_ns`].
    pub(crate) arrivals_ns: Vec<u64>,
    /// Arrivals whose CONNACK had Session Present.
    pub(crate) resumed: usize,
    /// The messages that devices have received.
    pub(crate) received: usize,
    pub(crate) failed_attempts: Causes,
    /// Connections that ended after a successful CONNACK, other than by the client's timeout.
    pub(crate) dropped: Causes,
    /// The latencies that devices with a CPU each would have seen, from when their messages were due.
    pub(crate) puback_ns: Vec<u64>,
    /// The periods for which a process kept a device waiting that was ready to act, apart from brief ones.
    pub(crate) lags_ns: Vec<u64>,
}

impl Activity {
    fn merge(&mut self, other: Activity) {
        self.arrivals_ns.extend(other.arrivals_ns);
        self.resumed += other.resumed;
        self.received += other.received;
        self.failed_attempts.merge(other.failed_attempts);
        self.dropped.merge(other.dropped);
        self.puback_ns.extend(other.puback_ns);
        self.lags_ns.extend(other.lags_ns);
    }
}

/// Counts by cause.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Causes(pub(crate) BTreeMap<String, usize>);

impl Causes {
    pub(crate) fn add(&mut self, cause: String, count: usize) {
        if count > 0 {
            *self.0.entry(cause).or_default() += count;
        }
    }

    pub(crate) fn merge(&mut self, other: Causes) {
        other.0.into_iter().for_each(|(cause, count)| self.add(cause, count));
    }

    pub(crate) fn total(&self) -> usize {
        self.0.values().sum()
    }
}
