//! An external CA that publishes full and delta lists.

use std::sync::Arc;

use super::fixtures::entry;
use super::pki::PKI;
use super::reference_lifecycle::{HOLD, ModelSourceId, ReferenceEntries};
use crate::revocation::crl::{CrlHeader, CrlNumber, RevocationList};
use revoq_credentials::{Fingerprint, Millis};

/// The CA's database for one partition, and the lists that it has published.
#[derive(Default)]
pub(super) struct ListIssuer {
    pub(super) entries: ReferenceEntries,
    pub(super) published: Vec<PublishedList>,
}

#[derive(Clone)]
pub(super) struct PublishedList {
    /// Starts at 1.
    pub(super) number: usize,
    pub(super) list: Arc<RevocationList>,
    /// The whole database when the list was issued.
    pub(super) truth: ReferenceEntries,
}

impl ListIssuer {
    pub(super) fn last_full(&self) -> Option<&PublishedList> {
        self.published.iter().rfind(|one| one.list.header().base.is_none())
    }

    /// A delta list names every certificate whose status has changed at any time since the last full list.
    pub(super) fn publish(
        &mut self,
        id: ModelSourceId,
        is_delta: bool,
        now: Millis,
        next_update: Option<Millis>,
    ) {
        let base = self.last_full().map(|full| full.number).filter(|_| is_delta);
        let since = base.map_or(&[][..], |base| &self.published[base - 1..]);
        let mut entries = Vec::new();
        for (serial, reason) in &self.entries {
            if base.is_none() || since.iter().any(|old| old.truth.get(serial) != Some(reason)) {
                entries.push(entry(serial, Some(*reason)));
            }
        }
        for (serial, reason) in since.iter().flat_map(|old| &old.truth) {
            if *reason == HOLD && !self.entries.contains_key(serial) {
                entries.push(entry(serial, None));
            }
        }
        let number = self.published.len() + 1;
        let header = CrlHeader {
            next_update: next_update.filter(|_| base.is_none()),
            ..header(id, number, base, now)
        };
        let list = Arc::new(RevocationList::new(header, entries));
        self.published.push(PublishedList { number, list, truth: self.entries.clone() });
    }
}

pub(super) fn header(id: ModelSourceId, number: usize, base: Option<usize>, now: Millis) -> CrlHeader {
    let crl_number = |number: usize| CrlNumber::from_bytes(&number.to_be_bytes());
    CrlHeader {
        digest: Fingerprint::of(format!("{id:?} {number} {base:?} {now}").as_bytes()),
        signer: PKI.cas[id.ca].parsed.fingerprint,
        scope: Some(Fingerprint([id.partition; 32])),
        number: crl_number(number),
        base: base.and_then(crl_number),
        this_update: now,
        next_update: None,
    }
}
