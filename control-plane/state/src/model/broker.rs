//! A broker node: a view that follows events, and live sessions.

use std::collections::BTreeMap;

use revoq_rows::MemoryStore;

use super::DisabledBugFix;
use super::cluster::snapshot_changes;
use super::pki::{PKI, START};
use super::reference::ModelCredentialId;
use revoq_credentials::{
    AdmissionVerdict, AffectedPrincipals, Change, DeviceCredential, Event, Millis, Principal, Revision,
    TransportCredential, View,
};

pub(super) struct ModelBroker {
    pub(super) view: View,
    /// The live sessions, each with the principal that it was admitted with.
    pub(super) sessions: BTreeMap<ModelCredentialId, Principal>,
    pub(super) reverted: Option<DisabledBugFix>,
}

impl ModelBroker {
    /// The view that a newly started node would load.
    pub(super) fn snapshot(&self, store: &MemoryStore, revision: Revision) -> View {
        View::from_snapshot(revision, snapshot_changes(store).filter(|change| self.knows(change)))
    }

    fn knows(&self, change: &Change) -> bool {
        self.reverted != Some(DisabledBugFix::Pruning) || !matches!(change, Change::Horizon(_))
    }

    /// Applies an event, and returns the sessions that it cuts.
    pub(super) fn apply(&mut self, mut event: Event, now: Millis) -> Vec<ModelCredentialId> {
        event.changes.retain(|change| self.knows(change));
        let affected = self.view.apply(&event);
        self.sweep(&affected, now)
    }

    pub(super) fn sweep(&mut self, affected: &[AffectedPrincipals], now: Millis) -> Vec<ModelCredentialId> {
        let is_cut = |_: &ModelCredentialId, principal: &mut Principal| {
            affected.iter().any(|one| one.concerns(principal))
                && self.view.verdict(principal, now) != AdmissionVerdict::Allow
        };
        self.sessions.extract_if(.., is_cut).map(|(proof, _)| proof).collect()
    }

    /// The principal that a handshake yields. A certificate issued by an authority in the view needs no
    /// lookup.
    pub(super) fn identify(
        &self,
        proof: ModelCredentialId,
        row: Option<&DeviceCredential>,
        look_up: impl FnOnce() -> Option<Principal>,
    ) -> Option<Principal> {
        if let ModelCredentialId::Leaf(leaf) = proof
            && let Some(principal) = self.principal_from_view(leaf)
        {
            return Some(Principal { device: row.map(|row| row.device().clone()), ..principal });
        }
        let mut principal = look_up()?;
        if let TransportCredential::Certificate { chain, .. } = &mut principal.credential
            && (self.reverted == Some(DisabledBugFix::AuthorityPaths)
                || (self.reverted == Some(DisabledBugFix::Replay)
                    && chain.as_ref().is_some_and(|chain| chain.leaf.is_none())))
        {
            *chain = None;
        }
        Some(principal)
    }

    fn principal_from_view(&self, leaf: usize) -> Option<Principal> {
        let leaf = &PKI.leaves[leaf];
        let issuer = PKI.cas[leaf.issuer?].parsed.fingerprint;
        let issuer =
            self.view.authorities().find(|authority| authority.signs && authority.fingerprint == issuer)?;
        let credential = TransportCredential::Certificate {
            fingerprint: leaf.parsed.fingerprint,
            twin: None,
            authority: Some(issuer.name.clone()),
            chain: None,
            position: None,
            not_before: START,
            not_after: leaf.parsed.not_after,
        };
        Some(Principal { tenant: issuer.tenant.clone(), device: None, credential, secret: None })
    }
}
