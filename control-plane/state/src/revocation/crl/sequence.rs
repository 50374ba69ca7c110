//! Decides whether a list may follow those that a source has, and which entries it may change.

use minicbor::{Decode, Encode};
use revoq_credentials::{Fingerprint, Millis, Refusal, Revision, RevocationReason};

use super::list::{CrlEntry, CrlHeader, CrlNumber, CrlVersion};
use super::source::{CrlSource, PendingImport};
use crate::limits::{CRL_ENTRIES_PER_TENANT_MAX, HELD_ISSUERS_PER_CRL_MAX};

/// The changes that a list may make to the stored entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ImportMode {
    /// The newest full list: absent entries are removed.
    #[n(0)]
    Replace,
    /// The newest delta list: removeFromCRL lifts a hold.
    #[n(1)]
    Update,
    /// A list that is not known to be the newest: nothing is removed.
    #[n(2)]
    Add,
    /// A full list that precedes the imported delta list, which may have lifted its holds.
    #[n(3)]
    AddRevocations,
}

impl ImportMode {
    /// The reason to store for a serial number. `listed` is `None` if the list does not mention it.
    pub(crate) fn merge(self, stored: CrlEntry, listed: Option<CrlEntry>) -> Option<RevocationReason> {
        match (self, listed) {
            (ImportMode::Replace, None | Some(CrlEntry { reason: None, .. })) => None,
            (ImportMode::Update, Some(CrlEntry { reason: None, .. })) => stored.revocation(),
            (ImportMode::AddRevocations, Some(listed)) if listed.is_hold() => stored.reason,
            (_, Some(listed)) if listed.severity() > stored.severity() => listed.reason,
            _ => stored.reason,
        }
    }
}

impl CrlSource {
    /// Decides how to import a list of `entries` entries; `None` if the source already reflects it. `all` are
    /// the tenant's sources.
    pub(crate) fn admit(
        &self,
        header: &CrlHeader,
        entries: u64,
        all: &[CrlSource],
    ) -> Result<Option<ImportMode>, Refusal> {
        self.check_origin(header)?;
        if self.includes(header) && !self.ends_wait(header) {
            return Ok(None);
        }
        let others = || all.iter().filter(|other| other.id != self.id);
        match header.base {
            Some(base) => self.check_delta(header, base)?,
            None => {
                let pending = self.pending.map(|pending| pending.header).filter(|list| list.base.is_none());
                self.check_not_older(header, self.full.into_iter().chain(pending))?;
                others().try_for_each(|other| self.check_sibling(header, other))?;
            }
        }
        let kept = header.base.map_or(0, |_| self.entries);
        if others().map(|other| other.entries).sum::<u64>() + kept + entries > CRL_ENTRIES_PER_TENANT_MAX {
            let remedy = "remove unused sources, or have the CA omit expired certificates";
            return Err(Refusal::limit("crl_entries_per_tenant_max", CRL_ENTRIES_PER_TENANT_MAX, remedy));
        }
        Ok(Some(match (self.is_newest(header), header.base) {
            (true, None) => ImportMode::Replace,
            (true, Some(_)) => ImportMode::Update,
            (false, None) if self.precedes_delta(header) => ImportMode::AddRevocations,
            (false, _) => ImportMode::Add,
        }))
    }

    pub(crate) fn begin(&mut self, pending: PendingImport) {
        let header = pending.header;
        if self.is_newest(&header) {
            self.newest = Some(header);
            self.is_newest_tied = false;
        } else if self
            .newest
            .is_some_and(|newest| !header.is_older_than(&newest) && newest.digest != header.digest)
        {
            self.is_newest_tied = true;
        }
        self.pending = Some(pending);
    }

    pub(crate) fn finish(&mut self, header: CrlHeader, entries: u64, revision: Revision, time: Millis) {
        *(if header.base.is_some() { &mut self.delta } else { &mut self.full }) = Some(header);
        self.delta = self.delta.filter(|delta| !self.full_includes(delta));
        if self.ends_wait(&header) {
            self.awaited = None;
        }
        self.next_update = self.lists().filter_map(|list| list.next_update).min();
        self.pending = None;
        self.entries = entries;
        self.imported = Some((revision, time));
        self.is_locked_out = self.is_lockout_due(time);
    }

    /// Forgets the sequence and the scope. The entries stay until the next full list replaces them.
    pub(crate) fn reset(&mut self) {
        self.full = None;
        self.delta = None;
        self.newest = None;
        self.pending = None;
        self.awaited = self.awaited.map(|_| CrlVersion::default());
    }

    /// Records that the lost cluster had a list.
    pub(crate) fn expect(&mut self, version: CrlVersion) {
        let reached = self.awaited.or(self.delta.or(self.full).map(|list| list.version()));
        if reached.is_none_or(|reached| reached.compare(&version).is_lt()) {
            self.awaited = Some(version);
        }
    }

    fn lists(&self) -> impl Iterator<Item = CrlHeader> + use<> {
        self.full.into_iter().chain(self.delta)
    }

    fn includes(&self, header: &CrlHeader) -> bool {
        self.lists().any(|list| list.digest == header.digest)
            || (header.base.is_some() && self.full_includes(header))
    }

    fn full_includes(&self, delta: &CrlHeader) -> bool {
        self.full.is_some_and(|full| !full.is_older_than(delta) && full.this_update >= delta.this_update)
    }

    fn ends_wait(&self, header: &CrlHeader) -> bool {
        self.awaited.is_some_and(|awaited| header.version().compare(&awaited).is_ge())
    }

    fn is_newest(&self, header: &CrlHeader) -> bool {
        (self.awaited.is_none() || self.ends_wait(header))
            && self.newest.is_none_or(|newest| {
                (newest.digest == header.digest && !self.is_newest_tied) || newest.is_older_than(header)
            })
    }

    fn precedes_delta(&self, header: &CrlHeader) -> bool {
        self.delta
            .is_some_and(|delta| header.is_older_than(&delta) && header.this_update <= delta.this_update)
    }

    fn check_origin(&self, header: &CrlHeader) -> Result<(), Refusal> {
        if header.signer != Fingerprint::of(&self.config.issuer) {
            return Err(self.refusal(
                "has another issuer certificate than the one that verified this list",
                "try again",
            ));
        }
        if self.newest.is_some_and(|newest| newest.scope != header.scope) {
            let remedy = "add a source for each partition, or reset this source if the CA changed its scope";
            return Err(self.refusal(format!("has another issuing distribution point than {header}"), remedy));
        }
        Ok(())
    }

    /// See RFC 5280 section 5.2.4.
    fn check_delta(&self, header: &CrlHeader, base: CrlNumber) -> Result<(), Refusal> {
        if header.number.is_none() {
            return Err(self.refusal("cannot use a delta list without a CRL number", "import a full list"));
        }
        if self.lists().all(|list| list.number < Some(base)) {
            let problem = format!("lacks list {base}, the base of {header}");
            return Err(self.refusal(problem, "import the current full list first"));
        }
        self.check_not_older(header, self.lists().chain(self.pending.map(|pending| pending.header)))
    }

    /// Prevents a rollback through a second source for the same lists.
    fn check_sibling(&self, header: &CrlHeader, other: &CrlSource) -> Result<(), Refusal> {
        let has_same_issuer = self.has_issuer_of(other, self.coverage.is_some());
        let is_sibling = |full: &CrlHeader| has_same_issuer && full.scope == header.scope;
        other.check_not_older(header, other.full.filter(is_sibling).into_iter())
    }

    fn check_not_older(
        &self,
        header: &CrlHeader,
        mut known: impl Iterator<Item = CrlHeader>,
    ) -> Result<(), Refusal> {
        let Some(newer) = known.find(|list| header.is_older_than(list)) else { return Ok(()) };
        let remedy = "import the current list, or reset the source if the CA restarted its numbering";
        Err(self.refusal(format!("already has {newer}, so {header} is outdated"), remedy))
    }

    pub(crate) fn too_many_held_issuers() -> Refusal {
        let remedy = "suspend the authority above these CA certificates";
        Refusal::limit("held_issuers_per_crl_max", HELD_ISSUERS_PER_CRL_MAX as u64, remedy)
    }

    pub(crate) fn refusal(&self, problem: impl Into<String>, remedy: &str) -> Refusal {
        Refusal::precondition(self.subject(), problem, remedy)
    }
}
