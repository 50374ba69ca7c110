//! The replicated credential state, as this replica has applied it.

pub mod client_attributes;
pub mod cluster_clock;
pub mod data;
mod disk;
pub mod feed;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod growth;
pub mod machine;
mod pacer;

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Features, Group, StateReader};
use revoq_credentials::{Feature, Revision};
use revoq_state::query;
use revoq_state::recovery::{epoch, restore_options};

use crate::counts::ReplicaCounters;
use crate::error::Error;
use crate::peers::PeerClients;
use cluster_clock::ClusterClock;
use data::DataDirectory;
pub use revoq_integrations::DRILL;

/// The ID of the credentials group among the Raft groups of a process.
pub const GROUP: u32 = 0;

/// The ID of the message log among the Raft groups of a process.
pub const MESSAGES_GROUP: u32 = 1;

/// Why a restored cluster is closed, and how to open it.
pub const AWAITS_REPLAY: &str = "the cluster was restored from a backup, and accepts no device until it is opened: \
     with a replica's data directory as the context, run `revoqctl cluster open`, or `revoqctl audit replay` if \
     the backup had no segments";

/// Why a cluster with the data of release 0.6.0 or earlier does not serve yet.
pub const AWAITS_MIGRATION: &str = "the cluster is migrating the data of an earlier release";

/// Returns why a cluster may neither serve devices nor contact other systems.
pub(crate) fn why_closed(state: &StateReader) -> Result<Option<&'static str>, Error> {
    Ok(query::restored(state)?
        .map(|_| AWAITS_REPLAY)
        .or(query::precedes_format_7(state)?.then_some(AWAITS_MIGRATION)))
}

/// Reads the credential state and cluster time.
pub struct CredentialState {
    /// The credentials group.
    pub group: Group,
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
    /// It has format 4 or later.
    #[boxed]
    pub async fn read(&self) -> Result<StateReader, Error> {
        self.group.read_barrier().await?;
        // Callers compare the state with the time.
        self.verify_time().await;
        let state = self.stale_read()?;
        if query::needs_migration(&state)? {
            Err(Error::Unavailable(AWAITS_MIGRATION.to_owned()))
        } else {
            Ok(state)
        }
    }

    /// Returns this replica's local state. Fails after a fault, because the state may be wrong.
    pub fn stale_read(&self) -> Result<StateReader, Error> {
        self.group.fault().map_or(Ok(()), Err)?;
        Ok(self.group.reader()?)
    }

    /// Returns whether the cluster may serve devices and contact other systems. A restored cluster is closed
    /// until an operator opens it.
    pub fn is_open(&self) -> bool {
        self.stale_read().is_ok_and(|state| matches!(why_closed(&state), Ok(None)))
    }

    /// Returns whether the cluster was restored as a drill, which must not disturb the original. An unreadable
    /// state counts as one.
    pub fn is_drill(&self) -> bool {
        !self.stale_read().is_ok_and(|state| matches!(restore_options::is_drill(&state), Ok(false)))
    }

    /// Returns the first revision of the current epoch, or 0 if the cluster was never recovered.
    pub fn epoch(&self) -> Result<Revision, Error> {
        Ok(epoch::current(&self.stale_read()?)?.map_or(Revision(0), |epoch| epoch.first))
    }

    /// Returns whether the locally applied state already requires this feature.
    pub fn is_in_use(&self, feature: Feature) -> bool {
        self.features.needed().iter().any(|name| name == feature.name())
    }
}
