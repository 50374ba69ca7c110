//! The lease keeper's backend: the replicated state and the quorum.
use std::time::Duration;

use revoq_consensus::Group;
use revoq_credentials::{Event, Settings};
use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_state::query;
use revoq_state::query::PastSetting;

use crate::error::Error;
use crate::state::why_closed;

/// The number of stored events per read.
const EVENTS_PER_READ: usize = 1_000;

/// The replicated state and the quorum.
#[tonic::async_trait]
pub trait LeaseBackend: Send + Sync + 'static {
    /// Returns the applied revision and the rows of broker nodes, sorted by number.
    fn brokers(&self) -> Result<(u64, Vec<BrokerNodeRow>), Error>;

    /// Returns the applied revision and the settings.
    fn settings(&self) -> Result<(u64, Settings), Error>;

    /// Returns the applied revision and every value that the lease settings have had, if those are stored.
    fn lease_history(&self) -> Result<Option<(u64, Vec<PastSetting>)>, Error> {
        Ok(None)
    }

    /// Calls `each` for every stored event after a revision, in order.
    fn each_event_after(&self, after: u64, each: &mut dyn FnMut(&Event)) -> Result<(), Error>;

    /// Confirms this replica's leadership with a quorum, and returns the term and the commit index.
    async fn prove(&self) -> Result<LeadershipProof, Error>;

    /// Returns whether leases must be withheld for now.
    fn withholds_leases(&self) -> Result<bool, Error> {
        Ok(false)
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

    fn lease_history(&self) -> Result<Option<(u64, Vec<PastSetting>)>, Error> {
        let reader = self.reader()?;
        Ok(Some((reader.applied(), query::lease_settings(&reader)?)))
    }

    /// A cluster that was restored from a backup, or is not migrated yet, may not know of every denial.
    fn withholds_leases(&self) -> Result<bool, Error> {
        Ok(why_closed(&self.reader()?)?.is_some())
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
