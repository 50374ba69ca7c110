//! The dependencies of a watch stream.
use std::sync::Arc;

use revoq_consensus::Features;
use revoq_credentials::{Millis, NodeId, SealedTicketKeys};
use revoq_proto::v1;
use tokio::sync::Semaphore;
use tonic::Status;

use super::reports::DenialReports;
use super::snapshot::ViewSnapshotReader;
use super::source::ChangeRowSource;
use super::usage::UsageReportBatcher;
use super::watchers::WatcherRegistry;
use crate::counts::ReplicaCounters;
use crate::fence::relay::LeaderRelay;
use crate::fence::watch::MessageTaps;
use crate::state::cluster_clock::ClusterClock;
use crate::state::feed::EventFeed;

/// The maximum number of concurrent snapshots. Further brokers wait. Each snapshot pins a state of the store.
pub(super) const SNAPSHOTS_MAX: usize = 32;

/// The applied state of this replica.
#[tonic::async_trait]
pub trait AppliedState: ChangeRowSource {
    /// Returns the stored change rows.
    fn as_rows(&self) -> &dyn ChangeRowSource;

    /// Takes a snapshot of the current state.
    fn snapshot(&self) -> Result<ViewSnapshotReader, crate::Error>;

    /// Decrypts ticket keys for brokers.
    fn open(&self, sealed: &SealedTicketKeys) -> Option<v1::TicketKeys>;

    /// Returns why no broker may watch, if the cluster is closed.
    fn why_closed(&self) -> Result<Option<&'static str>, crate::Error>;

    /// Returns whether a revision predates the latest recovery.
    fn is_of_earlier_epoch(&self, revision: u64) -> Result<bool, crate::Error>;

    /// Returns whether the latest recovery has lost a revision.
    fn is_lost(&self, _revision: u64) -> Result<bool, crate::Error> {
        Ok(false)
    }

    /// Shortly after an unfinished forced recovery, returns the broker nodes that predate it.
    fn expected_reporters(&self, now: Millis) -> Result<Option<Vec<NodeId>>, crate::Error>;

    /// Returns an index at or after every revision that any broker can have seen.
    async fn barrier(&self) -> Result<u64, crate::Error>;
}

/// The dependencies of a watch stream.
pub struct WatchContext {
    pub feed: Arc<EventFeed>,
    pub stored: Arc<dyn AppliedState>,
    pub watchers: Arc<WatcherRegistry>,
    pub(crate) liaison: Arc<LeaderRelay>,
    pub usage: Arc<UsageReportBatcher>,
    pub taps: Arc<MessageTaps>,
    pub reports: DenialReports,
    pub clock: ClusterClock,
    pub snapshots: Arc<Semaphore>,
    pub counts: ReplicaCounters,
    pub features: Arc<Features>,
}

impl WatchContext {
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
    pub fn snapshots() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(SNAPSHOTS_MAX))
    }
}
