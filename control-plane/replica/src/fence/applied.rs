//! The replica's applied state, as the watch streams read it.
use std::sync::Arc;

use revoq_consensus::Group;
use revoq_credentials::{Event, Millis, NodeId, NodeKind, Revision, SealedTicketKeys};
use revoq_proto::v1;
use revoq_state::query;
use revoq_state::recovery::epoch;

use crate::clock::moment;
use crate::error::Error;
use crate::fence::watch::{AppliedState, ChangeRowSource, ChangeRows, ViewSnapshotReader};
use crate::state::feed::FeedEvent;
use crate::state::machine::CredentialStateMachine;
use crate::state::why_closed;

/// How long after a recovery broker nodes may have to wait for the reports of others, in milliseconds.
const REPORTING_PERIOD_MS: u64 = 10 * 60 * 1_000;

/// The credentials group, and the state machine that encodes its events.
pub(crate) struct AppliedCredentialState {
    pub group: Group,
    pub machine: Arc<CredentialStateMachine>,
}

impl ChangeRowSource for AppliedCredentialState {
    fn changes(&self, after: u64, limit: usize) -> Result<Option<ChangeRows>, Error> {
        match self.group.changes(after, limit) {
            Ok(rows) => Ok(Some(rows)),
            Err(revoq_consensus::Error::Compacted { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn encode(&self, _: u64, event: Event) -> FeedEvent {
        self.machine.feed_event(event, false, moment())
    }
}

#[tonic::async_trait]
impl AppliedState for AppliedCredentialState {
    fn as_rows(&self) -> &dyn ChangeRowSource {
        self
    }

    fn snapshot(&self) -> Result<ViewSnapshotReader, Error> {
        let reader = self.group.reader()?;
        let revision = reader.applied();
        Ok(ViewSnapshotReader::new(Box::new(reader), revision))
    }

    fn open(&self, sealed: &SealedTicketKeys) -> Option<v1::TicketKeys> {
        self.machine.open(sealed)
    }

    fn why_closed(&self) -> Result<Option<&'static str>, Error> {
        why_closed(&self.group.reader()?)
    }

    fn is_of_earlier_epoch(&self, revision: u64) -> Result<bool, Error> {
        Ok(epoch::is_earlier(&self.group.reader()?, Revision(revision))?)
    }

    fn is_lost(&self, revision: u64) -> Result<bool, Error> {
        let epoch = epoch::current(&self.group.reader()?)?;
        Ok(epoch.is_some_and(|epoch| (epoch.kept.0 + 1..epoch.first.0).contains(&revision)))
    }

    fn expected_reporters(&self, now: Millis) -> Result<Option<Vec<NodeId>>, Error> {
        let reader = self.group.reader()?;
        let opened = epoch::opened(&reader)?;
        let recent = epoch::current(&reader)?
            .filter(|epoch| now.0.abs_diff(opened.unwrap_or(epoch.time).0) < REPORTING_PERIOD_MS);
        let Some(epoch) = recent.filter(|epoch| epoch.lost_log.is_some() || epoch.archive.is_some()) else {
            return Ok(None);
        };
        if epoch::lost_nothing(&reader, &epoch)? {
            return Ok(None);
        }
        let mut nodes = query::nodes(&reader)?;
        nodes.retain(|node| node.kind == NodeKind::Broker && node.revision < Some(epoch.first));
        Ok(Some(nodes.iter().map(|node| node.id).collect()))
    }

    async fn barrier(&self) -> Result<u64, Error> {
        Ok(self.group.read_barrier().await?)
    }
}
