//! The lease keeper's backend: the replicated state and the quorum.
use std::time::Duration;

use revoq_consensus::Group;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{Event, NodeFence, Revision, Settings};
use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_state::compat::NodeHistory;
use revoq_state::query;

use crate::error::Error;
use crate::fence::compat::removals::{RemovalSearch, has_unknown_brokers};
use crate::state::cluster_clock::ClusterClock;

/// The number of stored events per read.
const EVENTS_PER_READ: usize = 1_000;

/// The replicated state and the quorum.
#[tonic::async_trait]
pub trait LeaseBackend: Send + Sync + 'static {
    /// Returns the applied revision and the rows of broker nodes, sorted by number.
    fn brokers(&self) -> Result<(u64, Vec<BrokerNodeRow>), Error>;

    /// Returns the applied revision and the settings.
    fn settings(&self) -> Result<(u64, Settings), Error>;

    /// Calls `each` for every stored event after a revision, in order.
    fn each_event_after(&self, after: u64, each: &mut dyn FnMut(&Event)) -> Result<(), Error>;

    /// Confirms this replica's leadership with a quorum, and returns the term and the commit index.
    async fn prove(&self) -> Result<LeadershipProof, Error>;

    /// Returns whether leases must be withheld for now.
    fn withholds_leases(&self) -> Result<bool, Error> {
        Ok(false)
    }

    /// Like `brokers`, but includes the row that the migration to format 4 would add for unknown broker nodes.
    fn possible_brokers(
        &self,
        _history: &mut Option<NodeHistory>,
        _clock: &ClusterClock,
    ) -> Result<(u64, Vec<BrokerNodeRow>), Error> {
        self.brokers()
    }

    /// Returns the broker nodes that lost their rows without proof that they had stopped.
    fn unfenced_removals(&self, _search: &RemovalSearch<'_>) -> Result<Vec<(u64, Revision)>, Error> {
        Ok(Vec::new())
    }

    /// Waits until `index` is applied.
    async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), Error>;
}

#[tonic::async_trait]
impl LeaseBackend for Group {
    fn brokers(&self) -> Result<(u64, Vec<BrokerNodeRow>), Error> {
        let reader = self.reader()?;
        Ok((reader.applied(), BrokerNodeRow::all(query::nodes(&reader)?, &query::node_fences(&reader)?)))
    }

    fn settings(&self) -> Result<(u64, Settings), Error> {
        let reader = self.reader()?;
        Ok((reader.applied(), query::settings(&reader)?))
    }

    /// A cluster that was restored from a backup may not know of every denial.
    fn withholds_leases(&self) -> Result<bool, Error> {
        Ok(query::restored(&self.reader()?)?.is_some())
    }

    fn possible_brokers(
        &self,
        history: &mut Option<NodeHistory>,
        clock: &ClusterClock,
    ) -> Result<(u64, Vec<BrokerNodeRow>), Error> {
        let reader = self.reader()?;
        let mut fences = query::node_fences(&reader)?;
        if has_unknown_brokers(history, &reader, clock, &[])? {
            // This takes precedence over the row of a restore, whose wait is bounded.
            fences.push(NodeFence::without_row(UNKNOWN_BROKERS, Revision(0)));
        }
        Ok((reader.applied(), BrokerNodeRow::all(query::nodes(&reader)?, &fences)))
    }

    fn unfenced_removals(&self, search: &RemovalSearch<'_>) -> Result<Vec<(u64, Revision)>, Error> {
        Ok(search.run(&self.reader()?)?)
    }

    fn each_event_after(&self, after: u64, each: &mut dyn FnMut(&Event)) -> Result<(), Error> {
        let mut after = after;
        loop {
            let rows = match self.changes(after, EVENTS_PER_READ) {
                Err(revoq_consensus::Error::Compacted { oldest }) if oldest > after + 1 => {
                    after = oldest - 1;
                    continue;
                }
                rows => rows?,
            };
            let Some((last, _)) = rows.last() else { return Ok(()) };
            after = *last;
            for (_, row) in &rows {
                each(&Event::decode(row).map_err(|error| Error::corrupt("a change row", error))?);
            }
        }
    }

    async fn prove(&self) -> Result<LeadershipProof, Error> {
        let proof = self.prove_leadership().await?;
        Ok(LeadershipProof { term: proof.term, commit: proof.index })
    }

    async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), Error> {
        Ok(Group::wait_applied(self, index, timeout).await?)
    }
}
