//! The replicated credential state, as this replica has applied it.

pub mod client_attributes;
pub mod cluster_clock;
pub mod data;
mod disk;
pub mod feed;
pub mod machine;

use std::sync::Arc;

use revoq_consensus::{Features, Group, StateReader};
use revoq_credentials::Feature;

use crate::counts::ReplicaCounters;
use crate::error::Error;
use crate::peers::PeerClients;
use cluster_clock::ClusterClock;
use data::DataDirectory;
use machine::CredentialStateMachine;

/// The ID of the credentials group among the Raft groups of a process.
pub const GROUP: u32 = 0;

/// The ID of the message log among the Raft groups of a process.
pub const MESSAGES_GROUP: u32 = 1;

/// A recovered log continues at cluster time multiplied by this. No log grows that fast, so positions never
/// go backwards, even if every copy of the previous log is lost.
pub(crate) const INDEXES_PER_MS: u64 = 64;

/// Reads the credential state and cluster time.
pub struct CredentialState {
    /// The credentials group.
    pub group: Group<CredentialStateMachine>,
    pub clock: ClusterClock,
    /// The features that this binary supports, and those that the state requires.
    pub features: Arc<Features>,
    pub data: DataDirectory,
    /// The other replicas.
    pub peers: Arc<PeerClients>,
    pub counts: ReplicaCounters,
}

impl CredentialState {
    /// Returns a linearizable view of the state, which includes every change acknowledged before this call.
    pub async fn read(&self) -> Result<StateReader, Error> {
        self.group.read_barrier().await?;
        // Callers compare the state with the time.
        self.verify_time().await;
        self.stale_read()
    }

    /// Returns this replica's local state. Fails after a fault, because the state may be wrong.
    pub fn stale_read(&self) -> Result<StateReader, Error> {
        self.group.fault().map_or(Ok(()), Err)?;
        Ok(self.group.reader()?)
    }

    /// Returns whether the locally applied state already requires this feature.
    pub fn is_in_use(&self, feature: Feature) -> bool {
        self.features.needed().iter().any(|name| name == feature.name())
    }
}
