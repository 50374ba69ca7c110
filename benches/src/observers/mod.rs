//! Clients in separate processes, so that their file descriptors and memory are not attributed to brokers.
//!
//! The parent writes one [`ClientFleetJob`] as a line of JSON. The worker opens its sessions and writes one
//! line per [`ClientFleetReport`]. When its standard input closes, the worker reports its flows and exits.

mod flow;
mod process;
mod work;

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::client::tls::ClientCertificate;

pub(crate) use process::FleetProcess;
pub(crate) use work::worker;

/// The parameters of a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClientFleetJob {
    /// The prefix of client identifiers.
    pub(crate) name: String,
    /// The trusted root certificate, in DER.
    pub(crate) root: Vec<u8>,
    pub(crate) brokers: Vec<SocketAddr>,
    pub(crate) leaves: Vec<ClientCertificate>,
    /// The number of idle sessions. Session `i` uses leaf `i % leaves` and broker
    /// `(i / leaves + i) % brokers`, so that the sessions of one certificate are spread over the brokers.
    pub(crate) sessions: usize,
    /// The number of sessions per broker that publish to themselves at QoS 1.
    pub(crate) flows: usize,
}

/// A message from a worker to its parent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ClientFleetReport {
    /// All sessions are open.
    Open,
    /// The worker failed, so the run is invalid.
    Failed(String),
    /// A session ended.
    Closed {
        /// The index of the session's leaf certificate.
        leaf: usize,
        /// The index of the session's broker.
        broker: usize,
        /// When the session ended, by [`crate::system::clock::now_ns`].
        at_ns: u64,
        /// The reason code of the broker's DISCONNECT, or 0 if there was none.
        reason: u8,
    },
    /// The final report, with the totals of all flows.
    Flows {
        /// Messages that the broker acknowledged.
        acknowledged: u64,
        /// Messages that were acknowledged but not delivered.
        lost: u64,
        /// Flows that ended before they were stopped.
        broken: u64,
    },
}
