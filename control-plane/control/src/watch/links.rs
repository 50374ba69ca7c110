//! The dependencies of a watch stream.
use std::sync::Arc;

use revoq_consensus::Features;
use revoq_credentials::SealedTicketKeys;
use revoq_proto::v1;
use tokio::sync::Semaphore;
use tonic::Status;

use super::feed::Feed;
use super::snapshot::Snapshot;
use super::source::Rows;
use super::usage::Usage;
use super::watchers::Watchers;
use crate::cluster_clock::ClusterClock;
use crate::counts::Counts;
use crate::peer::Liaison;
use crate::topics::Taps;

/// The maximum number of concurrent snapshots. Further brokers wait. Each snapshot pins a state of the store.
pub(super) const SNAPSHOTS_MAX: usize = 32;

/// The applied state of this replica.
#[tonic::async_trait]
pub(crate) trait Stored: Rows {
    /// Returns the stored change rows.
    fn as_rows(&self) -> &dyn Rows;

    /// Takes a snapshot of the current state.
    fn snapshot(&self) -> Result<Snapshot, crate::Error>;

    /// Decrypts ticket keys for brokers.
    fn open(&self, sealed: &SealedTicketKeys) -> Option<v1::TicketKeys>;

    /// Returns an index at or after every revision that any broker can have seen.
    async fn barrier(&self) -> Result<u64, crate::Error>;
}

/// The dependencies of a watch stream.
pub(crate) struct Links {
    pub(crate) feed: Arc<Feed>,
    pub(crate) stored: Arc<dyn Stored>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) liaison: Arc<Liaison>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) taps: Arc<Taps>,
    pub(crate) clock: ClusterClock,
    pub(crate) snapshots: Arc<Semaphore>,
    pub(crate) counts: Counts,
    pub(crate) features: Arc<Features>,
}

impl Links {
    /// Rejects a broker that lacks a feature in use, because it would confirm changes that it does not
    /// enforce.
    pub(super) fn admit(&self, known: &[String]) -> Result<(), Status> {
        let missing = self.features.missing(known);
        if missing.is_empty() {
            return Ok(());
        }
        let missing = missing.join(", ");
        Err(Status::failed_precondition(format!(
            "this broker does not know {missing}, which the cluster uses: upgrade it"
        )))
    }

    /// Creates the semaphore that limits concurrent snapshots.
    pub(crate) fn snapshots() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(SNAPSHOTS_MAX))
    }
}
