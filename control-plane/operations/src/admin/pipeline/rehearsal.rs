//! Applies operations to a snapshot, with the code that would commit them, and notes the sessions that they cut.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoq_consensus::StateReader;
use revoq_credentials::{Change, Fingerprint, Millis, Outcome, Revision, State};
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};
use revoq_state::{Command, ConfigurationRun, Operation, SELECTOR_MATCH_MAX, plan};

use super::threshold::Reach;
use super::{Plan, ProposedState, successors};
use crate::admin::policies::turn::PolicyTurn;

/// Beyond this number of rows, the later parts of a plan do not see the writes of the earlier ones. They can then count a
/// renewed certificate twice.
const ROWS_KEPT: usize = 500_000;

/// A snapshot with the writes of the rehearsed operations.
pub(crate) struct Rehearsal {
    pub(crate) current: Arc<StateReader>,
    writes: Arc<WriteBuffer>,
    rows: usize,
    revision: Revision,
    actor: String,
    pub(crate) run: Option<ConfigurationRun>,
    pub(crate) time: Millis,
    pub(crate) cuts: Cuts,
}

impl Rehearsal {
    pub(crate) fn new(current: StateReader, actor: String, time: Millis) -> Rehearsal {
        let revision = Revision(current.applied());
        let (writes, rows, run, cuts) = Default::default();
        Rehearsal { current: Arc::new(current), writes, rows, revision, actor, run, time, cuts }
    }

    /// Applies an operation.
    pub(crate) fn perform(&mut self, operation: &Operation) -> Result<Outcome, Error> {
        self.apply(operation, None, true)
    }

    /// Applies the parts of a plan. Only if it `is_limited`, the credentials that they affect are counted too.
    pub(super) fn perform_plan(&mut self, plan: &Plan, is_limited: bool) -> Result<(Outcome, Reach), Error> {
        let mut total = Outcome::default();
        let mut reach = Reach::default();
        for (index, part) in plan.parts().enumerate() {
            let result = self.apply(&part.operation, is_limited.then_some(&mut reach), self.rows < ROWS_KEPT);
            total = plan.add(total, index, result)?;
        }
        Ok((total, reach))
    }

    fn apply(
        &mut self,
        operation: &Operation,
        reach: Option<&mut Reach>,
        keeps_writes: bool,
    ) -> Result<Outcome, Error> {
        self.revision = Revision(self.revision.0 + 1);
        let command =
            Command { run: self.run, ..Command::new(self.actor.clone(), self.time, operation.clone()) };
        let applied = revoq_state::apply(&*self, self.revision, &command)?;
        let outcome = applied.result?;
        let changes = applied.event.map_or_default(|event| event.changes);
        if let Some(reach) = reach {
            reach.add(&*self, operation, &outcome, &changes)?;
        }
        self.cuts.add(&ProposedState::new(&*self.current, self.writes.clone()), &changes)?;
        if let Operation::SetTopicMap { tenant, map, .. } = operation
            && outcome.changed > 0
        {
            self.cuts.filters.push((SessionFilter::TopicMap(tenant.clone(), map.clone()), true));
        }
        if keeps_writes {
            self.rows += applied.writes.len();
            Arc::make_mut(&mut self.writes).extend(applied.writes);
        }
        Ok(outcome)
    }

    /// Runs a slow read of the current and of the rehearsed state.
    pub(crate) async fn read_in_turn<T: Send + 'static>(
        &self,
        turn: PolicyTurn,
        read: impl FnOnce(&dyn Reader, &dyn Reader) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let current = self.current.clone();
        let writes = self.writes.clone();
        turn.run(move || read(&*current, &ProposedState::new(&*current, writes))).await
    }

    /// Releases the snapshot.
    pub(crate) fn into_cuts(self) -> Cuts {
        self.cuts
    }
}

impl Reader for Rehearsal {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.writes.get(key, &*self.current)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.writes.scan(from, to, limit, &*self.current)
    }
}

/// The sessions that changes cut.
#[derive(Clone, Default)]
pub(crate) struct Cuts {
    /// Each with whether offline sessions are discarded too.
    pub(crate) filters: Vec<(SessionFilter, bool)>,
    /// The denied credentials, each with the same flag. A successor can be denied twice.
    credentials: BTreeSet<(bool, Fingerprint)>,
    /// The renewed certificates that the changes reach through the CAs of their predecessors.
    pub(super) successors: u64,
}

impl Cuts {
    /// Adds the changes of a command, given the state before it.
    pub(crate) fn add(&mut self, before: &dyn Reader, changes: &[Change]) -> Result<(), ReadError> {
        for change in changes {
            match change {
                Change::Denied(denial) => {
                    self.credentials.insert((denial.state.ends_sessions(denial.reason), denial.fingerprint));
                }
                Change::Tenant { name, state, .. } if state.is_denied() => {
                    self.filters.push((SessionFilter::Tenant(name.clone()), state.ends_sessions(None)));
                }
                Change::Authority(of) if of.state.is_denied() => {
                    let stored = revoq_state::query::authority(before, &of.tenant, &of.name)?;
                    let deleted = stored.filter(|_| of.state == State::Deleted);
                    // A replacement takes over the certificates and their sessions.
                    if deleted
                        .map(|deleted| plan::replacement(before, &deleted))
                        .transpose()?
                        .flatten()
                        .is_none()
                    {
                        let filter = SessionFilter::Authority(of.tenant.clone(), of.name.clone());
                        self.filters.push((filter, of.state.ends_sessions(None)));
                    }
                }
                Change::SerialRevoked(serial) => {
                    let discards = State::Revoked.ends_sessions(Some(serial.reason));
                    self.filters.push((SessionFilter::Serial(serial.clone()), discards));
                }
                _ => {}
            }
        }
        self.successors += successors::count(before, changes, &mut self.filters)?;
        Ok(())
    }

    /// Moves the cuts of `other` to these.
    pub(crate) fn append(&mut self, mut other: Cuts) {
        self.filters.append(&mut other.filters);
        self.credentials.extend(other.credentials);
    }

    /// Explains why a denial of a CA affects the certificates of other authorities.
    pub(crate) fn warning(&self) -> Option<String> {
        let is_denied = self.filters.iter().any(|(filter, _)| matches!(filter, SessionFilter::Lineages(..)));
        is_denied.then(|| {
            format!(
                "this also denies renewed certificates from other authorities ({}); only the reason `superseded` spares \
                 those",
                self.successors
            )
        })
    }

    /// Returns filters for all the sessions, each with whether offline sessions are discarded too.
    pub(crate) fn into_filters(self) -> Vec<(SessionFilter, bool)> {
        let Cuts { mut filters, credentials, .. } = self;
        for discards in [true, false] {
            let is_wanted = |&&(flag, fingerprint): &&(bool, Fingerprint)| {
                flag == discards && (discards || !credentials.contains(&(true, fingerprint)))
            };
            let wanted: Vec<_> =
                credentials.iter().filter(is_wanted).map(|(_, fingerprint)| *fingerprint).collect();
            let chunks = wanted.chunks(SELECTOR_MATCH_MAX);
            filters.extend(chunks.map(|chunk| (SessionFilter::Credentials(chunk.to_vec()), discards)));
        }
        filters
    }
}
