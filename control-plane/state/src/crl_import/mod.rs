//! Turns a verified revocation list into commands that write only the difference.

mod difference;
mod dry_run;
mod rematch;

use std::collections::VecDeque;
use std::sync::Arc;

use revoq_credentials::{CrlSourceName, Outcome, Refusal, Revision, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader};

use crate::command::Operation;
use crate::error::Error;
use crate::limits::{CRL_BATCH_MAX, HELD_ISSUERS_PER_CRL_MAX, count};
use crate::plan;
use crate::revocation::crl::sequence::ImportMode;
use crate::revocation::crl::{CrlBatch, CrlEntry, CrlSource, CrlStep, PendingImport, RevocationList};
use crate::revocation::query::crls;
use difference::EntryDifference;
pub use rematch::due_rematches;

/// The batch size for entries of known certificates. Each costs a signature verification and an audit entry,
/// and other commands wait while a batch is applied.
const KNOWN_BATCH_MAX: usize = count!(20, model: 1);

/// How often an import starts over because another one replaced it.
const RESTARTS_MAX: u32 = 3;

/// The import of one list.
///
/// Call [`plan`](crate::crl_import::CrlImport::plan) with a linearizable read. Propose each command that
/// [`poll_operation`](crate::crl_import::CrlImport::poll_operation) then yields, and pass its result to
/// [`handle_result`](crate::crl_import::CrlImport::handle_result). Repeat until `plan` returns a report.
///
/// ```text
/// Begin ─▶ compare ─▶ CA certificates ─▶ known leaves ─▶ other entries
///                  ─▶ CA certificates that became known meanwhile ─▶ removals ─▶ Finish ─▶ Rematch, if due
/// ```
///
/// An import can be abandoned at any point: the next one compares again. Concurrent imports of one list write
/// the same entries, and `apply` refuses the commands of an import that another list has superseded.
#[derive(Debug)]
pub struct CrlImport {
    tenant: TenantName,
    source: CrlSourceName,
    list: Arc<RevocationList>,
    /// The pending import whose additions have been queued, and its difference.
    compared: Option<(Revision, EntryDifference)>,
    queue: VecDeque<(Operation, Effect)>,
    /// The effect of the command that was polled last.
    in_flight: Effect,
    starts: u32,
    /// The source's last change before the list was obtained.
    configured: Option<Revision>,
    report: CrlImportReport,
}

/// The result of an import. After an interruption, the counts may omit what was written before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrlImportReport {
    /// The list is in effect on every broker node once this revision's fence completes.
    pub revision: Revision,
    /// Whether the source already reflected the list.
    pub is_unchanged: bool,
    /// The number of entries that the source has now.
    pub entries: u64,
    /// The number of entries that were added or became more severe.
    pub added: u64,
    /// The number of entries that were removed.
    pub removed: u64,
    /// The number of registered certificates that were revoked.
    pub revoked: u64,
    /// The number of registered certificates that were put on hold.
    pub held: u64,
    /// The number of certificates whose hold was lifted.
    pub released: u64,
    /// The number of CA certificates that were revoked or put on hold.
    pub issuers: u64,
}

/// The field of the report that a command's outcome counts towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Begin,
    DenyIssuers,
    Revoke,
    Hold,
    Release,
    Finish,
}

impl CrlImport {
    /// Prepares the import of a list into an existing source.
    pub fn new(tenant: &TenantName, source: &CrlSourceName, list: Arc<RevocationList>) -> CrlImport {
        CrlImport {
            tenant: tenant.clone(),
            source: source.clone(),
            list,
            compared: None,
            queue: VecDeque::new(),
            in_flight: Effect::Begin,
            starts: 0,
            configured: None,
            report: CrlImportReport { is_unchanged: true, ..CrlImportReport::default() },
        }
    }

    /// Makes the import fail if the source was [configured](crate::revocation::crl::CrlSource::configured) after this revision.
    #[must_use]
    pub fn unless_changed_since(self, configured: Option<Revision>) -> CrlImport {
        CrlImport { configured, ..self }
    }

    /// Queues the next commands, or returns the report if none are left. May read all stored entries.
    ///
    /// # Errors
    /// A refusal if the list is outdated, has another scope, lacks its base, or exceeds a limit.
    pub fn plan(&mut self, reader: &dyn Reader) -> Result<Option<CrlImportReport>, Error> {
        let Some(mut report) = self.plan_list(reader)? else { return Ok(None) };
        if let Some(source) = crls::source(reader, &self.tenant, &self.source)? {
            if let Some((step, effect)) = rematch::next_step(reader, &source)? {
                self.queue_step(step, effect);
                return Ok(None);
            }
            let coverage = source.coverage.unwrap_or_default();
            report.revision = report.revision.max(coverage.matched).max(coverage.configured);
        }
        Ok(Some(report))
    }

    fn plan_list(&mut self, reader: &dyn Reader) -> Result<Option<CrlImportReport>, Error> {
        if self.report.revision > Revision(0) {
            return Ok(Some(self.report));
        }
        let source = crls::expect_source(reader, &self.tenant, &self.source)?;
        let pending = source.pending.filter(|pending| pending.header.digest == self.list.header().digest);
        match (pending, self.compared.take()) {
            (None, _) => return self.queue_begin(reader, &source),
            (Some(pending), Some((begun, difference))) if pending.begun == begun => {
                self.queue_completion(reader, &source, begun, &difference)?;
            }
            (Some(pending), _) => self.queue_additions(reader, &source, pending)?,
        }
        Ok(None)
    }

    /// The next command to propose; `None` if it is time to plan again.
    pub fn poll_operation(&mut self) -> Option<Operation> {
        let (operation, effect) = self.queue.pop_front()?;
        self.in_flight = effect;
        Some(operation)
    }

    /// Records the result of the command that was polled last.
    ///
    /// # Errors
    /// The refusal, unless a concurrent change explains it.
    pub fn handle_result(&mut self, result: Result<Outcome, Refusal>) -> Result<(), Refusal> {
        let report = &mut self.report;
        match (result, self.in_flight) {
            (Ok(_), Effect::Begin) => {}
            (Ok(outcome), Effect::DenyIssuers) => report.issuers += outcome.changed,
            (Ok(outcome), Effect::Revoke) => report.revoked += outcome.changed,
            (Ok(outcome), Effect::Hold) => report.held += outcome.changed,
            (Ok(outcome), Effect::Release) => report.released += outcome.changed,
            (Ok(outcome), Effect::Finish) => report.revision = outcome.revision,
            (Err(Refusal::Precondition { .. } | Refusal::Illegal { .. } | Refusal::NotFound { .. }), _) => {
                self.handle_unknown_result();
            }
            (Err(refusal), _) => return Err(refusal),
        }
        Ok(())
    }

    /// Discards the queued commands, because the last one may not have been applied.
    pub fn handle_unknown_result(&mut self) {
        self.queue.clear();
        self.compared = None;
    }

    fn queue_begin(
        &mut self,
        reader: &dyn Reader,
        source: &CrlSource,
    ) -> Result<Option<CrlImportReport>, Error> {
        let header = *self.list.header();
        let entries = self.list.entries().len() as u64;
        let Some(mode) = source.admit(&header, entries, &crls::sources(reader, Some(&self.tenant))?)? else {
            let (revision, _) = source.imported.unwrap_or_default();
            return Ok(Some(CrlImportReport { revision, entries: source.entries, ..self.report }));
        };
        self.check_held_issuers(reader, source, mode)?;
        if self.starts > RESTARTS_MAX {
            return Err(source.refusal("kept changing during this import", "try again").into());
        }
        self.starts += 1;
        let mut begin = CrlStep::Begin { header, entries };
        if self.configured.is_some() {
            begin = plan::if_unchanged(reader, &self.tenant, &self.source, self.configured, begin)?;
        }
        self.queue_step(begin, Effect::Begin);
        Ok(None)
    }

    fn check_held_issuers(
        &self,
        reader: &dyn Reader,
        source: &CrlSource,
        mode: ImportMode,
    ) -> Result<(), Error> {
        let listed = self.list.entries();
        let held = source.held_issuers.len();
        let limit = held.max(HELD_ISSUERS_PER_CRL_MAX);
        // Few lists have enough holds to need the comparison.
        if held + listed.iter().filter(|entry| entry.is_hold()).count() > limit
            && EntryDifference::new(reader, source, listed, mode)?.held_issuers(reader, source)? > limit
        {
            return Err(CrlSource::too_many_held_issuers().into());
        }
        Ok(())
    }

    fn queue_additions(
        &mut self,
        reader: &dyn Reader,
        source: &CrlSource,
        pending: PendingImport,
    ) -> Result<(), ReadError> {
        let PendingImport { begun, mode, .. } = pending;
        let difference = EntryDifference::new(reader, source, self.list.entries(), mode)?;
        let removed = difference.changes.iter().filter(|entry| entry.reason.is_none()).count();
        if std::mem::take(&mut self.report.is_unchanged) {
            self.report.added = (difference.changes.len() - removed) as u64;
            self.report.removed = removed as u64;
        }
        self.queue_batches(begun, difference.issuers(reader, source)?, KNOWN_BATCH_MAX, Effect::DenyIssuers);
        self.queue_changes(reader, source, begun, &difference.changes, &[Effect::Revoke, Effect::Hold])?;
        self.compared = Some((begun, difference));
        Ok(())
    }

    /// Every entry is stored by now, so no further listed CA certificate can become known.
    fn queue_completion(
        &mut self,
        reader: &dyn Reader,
        source: &CrlSource,
        begun: Revision,
        difference: &EntryDifference,
    ) -> Result<(), ReadError> {
        self.queue_batches(begun, difference.issuers(reader, source)?, KNOWN_BATCH_MAX, Effect::DenyIssuers);
        for id in difference.precautions(reader, source)? {
            let comment = format!("{} has its serial number; register it again", source.subject());
            let suspend = Operation::Transition {
                selector: Selector::Id(id),
                transition: Transition::Suspend,
                comment,
            };
            self.queue.push_back((suspend, Effect::Hold));
        }
        let removals: Vec<_> =
            difference.changes.iter().copied().filter(|entry| entry.reason.is_none()).collect();
        self.queue_changes(reader, source, begun, &removals, &[Effect::Release])?;
        self.report.entries = difference.total;
        self.queue_step(CrlStep::Finish { begun, entries: difference.total }, Effect::Finish);
        Ok(())
    }

    /// Queues the changes that have one of the effects, starting with those of known certificates.
    fn queue_changes(
        &mut self,
        reader: &dyn Reader,
        source: &CrlSource,
        begun: Revision,
        changes: &[CrlEntry],
        effects: &[Effect],
    ) -> Result<(), ReadError> {
        let known = crls::entries_with_certificates(reader, &source.issuer_name, changes)?;
        for effect in effects {
            let entries = known.iter().copied().filter(|entry| effect_of(entry) == *effect);
            self.queue_batches(begun, entries, KNOWN_BATCH_MAX, *effect);
        }
        let is_unseen =
            |entry: &CrlEntry| known.binary_search_by_key(&entry.serial, |one| one.serial).is_err();
        for effect in effects {
            let entries =
                changes.iter().copied().filter(|entry| effect_of(entry) == *effect && is_unseen(entry));
            self.queue_batches(begun, entries, CRL_BATCH_MAX, *effect);
        }
        Ok(())
    }

    fn queue_batches(
        &mut self,
        begun: Revision,
        entries: impl IntoIterator<Item = CrlEntry>,
        size: usize,
        effect: Effect,
    ) {
        let mut entries = entries.into_iter().peekable();
        let are_issuers = effect == Effect::DenyIssuers;
        while entries.peek().is_some() {
            let batch = CrlBatch { entries: entries.by_ref().take(size).collect(), are_issuers };
            self.queue_step(CrlStep::Write { begun, batch }, effect);
        }
    }

    fn queue_step(&mut self, step: CrlStep, effect: Effect) {
        self.queue.push_back((step.on(&self.tenant, &self.source), effect));
    }
}

fn effect_of(entry: &CrlEntry) -> Effect {
    match entry.reason {
        None => Effect::Release,
        Some(_) if entry.is_hold() => Effect::Hold,
        Some(_) => Effect::Revoke,
    }
}
