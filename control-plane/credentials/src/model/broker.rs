//! A broker node: a view that follows events, and live sessions.

use std::collections::BTreeMap;

use revoq_rows::MemoryStore;

use super::Reverted;
use super::cluster::READS;
use super::pki::{PKI, START};
use super::reference::Proof;
use crate::query::{self, Admissions};
use crate::{Affected, Change, Credential, Event, Held, Millis, Principal, Revision, Verdict, View};

pub(super) struct Broker {
    pub(super) view: View,
    /// The live sessions, each with the principal that it was admitted with.
    pub(super) sessions: BTreeMap<Proof, Principal>,
    pub(super) reverted: Option<Reverted>,
}

impl Broker {
    /// The view that a newly started node would load.
    pub(super) fn snapshot(&self, store: &MemoryStore, revision: Revision) -> View {
        let (mut changes, mut cursor) = query::snapshot(store, None, 2).expect(READS);
        while cursor.is_some() {
            let (part, next) = query::snapshot(store, cursor, 2).expect(READS);
            changes.extend(part);
            cursor = next;
        }
        View::from_snapshot(revision, changes.into_iter().filter(|change| self.knows(change)))
    }

    fn knows(&self, change: &Change) -> bool {
        self.reverted != Some(Reverted::Pruning) || !matches!(change, Change::Horizon(_))
    }

    /// Applies an event, and returns the sessions that it cuts.
    pub(super) fn apply(&mut self, mut event: Event, now: Millis) -> Vec<Proof> {
        event.changes.retain(|change| self.knows(change));
        let affected = self.view.apply(&event);
        self.sweep(&affected, now)
    }

    pub(super) fn sweep(&mut self, affected: &[Affected], now: Millis) -> Vec<Proof> {
        let is_cut = |_: &Proof, principal: &mut Principal| {
            affected.iter().any(|one| one.concerns(principal))
                && self.view.verdict(principal, now) != Verdict::Allow
        };
        self.sessions.extract_if(.., is_cut).map(|(proof, _)| proof).collect()
    }

    /// The principal that a handshake yields. A certificate issued by an authority in the view needs no
    /// lookup.
    pub(super) fn identify(
        &self,
        store: &MemoryStore,
        proof: Proof,
        row: Option<&Held>,
    ) -> Option<Principal> {
        if let Proof::Leaf(leaf) = proof
            && let Some(principal) = self.vouched(leaf)
        {
            return Some(principal);
        }
        let mut principal = Admissions::new(store).expect(READS).principal(row?).expect(READS);
        if let Credential::Certificate { chain, .. } = &mut principal.credential
            && (self.reverted == Some(Reverted::AuthorityPaths)
                || (self.reverted == Some(Reverted::Replay)
                    && chain.as_ref().is_some_and(|chain| chain.leaf.is_none())))
        {
            *chain = None;
        }
        Some(principal)
    }

    fn vouched(&self, leaf: usize) -> Option<Principal> {
        let leaf = &PKI.leaves[leaf];
        let issuer = PKI.cas[leaf.issuer?].parsed.fingerprint;
        let issuer =
            self.view.authorities().find(|authority| authority.signs && authority.fingerprint == issuer)?;
        let credential = Credential::Certificate {
            fingerprint: leaf.parsed.fingerprint,
            twin: None,
            authority: Some(issuer.name.clone()),
            chain: None,
            not_before: START,
            not_after: leaf.parsed.not_after,
        };
        Some(Principal { tenant: issuer.tenant.clone(), device: None, credential, secret: None })
    }
}
