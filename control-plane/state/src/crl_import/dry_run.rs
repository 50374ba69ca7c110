//! Runs the commands of an import without committing them.

use revoq_credentials::{Change, Millis, Outcome, Revision, RevocationReason};
use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};

use super::{CrlImport, CrlImportReport, Effect};
use crate::apply::apply;
use crate::command::{Command, Operation};
use crate::error::Error;
use crate::revocation::crl::{CrlEntry, CrlSourceConfig, CrlStep};
use crate::revocation::query::crls;
use crate::transaction::RevisionTime;

impl CrlImport {
    /// Returns the report that the import would have at `at.revision`, and its denials. `config`
    /// configures the source first.
    ///
    /// The denials are for counting sessions. A CA certificate on hold appears as a serial number that is
    /// revoked as superseded, which selects the same sessions and likewise discards none.
    pub fn dry_run(
        mut self,
        reader: &dyn Reader,
        at: RevisionTime,
        config: Option<CrlSourceConfig>,
    ) -> Result<(CrlImportReport, Vec<Change>), Error> {
        let mut state = self.configured(reader, at, config)?;
        let report = loop {
            if let Some(report) = self.plan(&state)? {
                break report;
            }
            while let Some(operation) = self.poll_operation() {
                // Later commands do not depend on batches of leaves, whose writes could exhaust the memory.
                let keeps_writes =
                    matches!(self.in_flight, Effect::Begin | Effect::DenyIssuers) || is_rematch(&operation);
                let outcome = state.apply(operation, keeps_writes)?;
                self.handle_result(Ok(outcome))?;
            }
        };
        let source = crls::expect_source(&state, &self.tenant, &self.source)?;
        let held_before =
            crls::source(reader, &self.tenant, &self.source)?.map_or_default(|old| old.held_issuers);
        let held = source.held_issuers.iter().filter(|serial| held_before.binary_search(serial).is_err());
        let cut = held.flat_map(|&serial| {
            source.revoked_serials(CrlEntry { serial, reason: Some(RevocationReason::Superseded) })
        });
        state.denials.extend(cut.map(Change::SerialRevoked));
        Ok((CrlImportReport { revision: at.revision, ..report }, state.denials))
    }

    /// Checks that a source with this configuration would accept the list.
    pub fn check(
        mut self,
        reader: &dyn Reader,
        at: RevisionTime,
        config: Option<CrlSourceConfig>,
    ) -> Result<(), Error> {
        let state = self.configured(reader, at, config)?;
        self.plan(&state).map(drop)
    }

    fn configured<'a>(
        &self,
        reader: &'a dyn Reader,
        at: RevisionTime,
        config: Option<CrlSourceConfig>,
    ) -> Result<UncommittedState<'a>, Error> {
        let mut state = UncommittedState {
            reader,
            writes: WriteBuffer::default(),
            revision: at.revision,
            time: at.time,
            denials: Vec::new(),
        };
        if let Some(config) = config {
            state.apply(CrlStep::Configure { config }.on(&self.tenant, &self.source), true)?;
        }
        Ok(state)
    }
}

fn is_rematch(operation: &Operation) -> bool {
    matches!(operation, Operation::Crl { step, .. } if matches!(**step, CrlStep::Rematch { .. }))
}

struct UncommittedState<'a> {
    reader: &'a dyn Reader,
    writes: WriteBuffer,
    revision: Revision,
    time: Millis,
    denials: Vec<Change>,
}

impl UncommittedState<'_> {
    fn apply(&mut self, operation: Operation, keeps_writes: bool) -> Result<Outcome, Error> {
        self.revision.0 += 1;
        let applied = apply(self, self.revision, &Command::new("dry run", self.time, operation))?;
        if keeps_writes {
            self.writes.extend(applied.writes);
        }
        let changes = applied.event.into_iter().flat_map(|event| event.changes);
        self.denials.extend(changes.filter(|change| {
            matches!(
                change,
                Change::Denied(_)
                    | Change::SerialRevoked(_)
                    | Change::IssuerHold(_)
                    | Change::Intermediate(_)
                    | Change::Lineage(_)
            )
        }));
        Ok(applied.result?)
    }
}

impl Reader for UncommittedState<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.writes.get(key, self.reader)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.writes.scan(from, to, limit, self.reader)
    }
}
