//! The reference model's revocation lists and renewals.

use std::collections::{BTreeMap, BTreeSet};

use super::pki::{GeneratedCertificate, PKI};
use super::reference::{ModelCredentialId, ReferenceModel, ReferenceRevokedSerial, TransitionTarget};
use revoq_credentials::{Millis, RevocationReason, Serial, State, Status, Transition};

pub(super) const HOLD: RevocationReason = RevocationReason::CertificateHold;
const SUPERSEDED: RevocationReason = RevocationReason::Superseded;

pub(super) type ReferenceEntries = BTreeMap<Serial, RevocationReason>;

/// Identifies a source. A CA has one partition for even and one for odd serial numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ModelSourceId {
    pub(super) tenant: usize,
    pub(super) ca: usize,
    pub(super) partition: u8,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ReferenceSource {
    /// The step that created the source.
    pub(super) created: usize,
    pub(super) entries: ReferenceEntries,
    /// The highest number of a list whose import began; zero after a reset.
    pub(super) newest: Option<usize>,
    pub(super) is_loaded: bool,
    pub(super) is_importing: bool,
    /// Whether the pending import came from a backup. It may remove entries that a lost list had, because the source
    /// denies everything until it is reloaded.
    pub(super) has_restored_import: bool,
    pub(super) awaits_reload: bool,
    /// The newest list at the last restore. It ends the wait even if the import of a later one has begun.
    pub(super) awaited: usize,
    /// When the last full list becomes stale.
    pub(super) next_update: Option<Millis>,
    pub(super) is_locked_out: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ReferenceLifecycle {
    pub(super) sources: BTreeMap<ModelSourceId, ReferenceSource>,
    /// By tenant and CA: the CAs that an import began to revoke.
    pub(super) listed_cas: BTreeSet<(usize, usize)>,
    /// The leaves whose entry their CA has dropped, as it does after they expire.
    pub(super) dropped: BTreeSet<usize>,
    /// Successors of a leaf without a known signer, which any CA of that name can deny.
    pub(super) in_doubt: BTreeSet<usize>,
    /// The predecessor of each renewed leaf.
    pub(super) predecessors: BTreeMap<usize, usize>,
}

impl ReferenceModel {
    /// The reason why a list or a predecessor requires a registered leaf to be rejected.
    pub(super) fn lifecycle_rejection(&self, leaf: usize) -> Option<&'static str> {
        if self.is_listed(leaf, |_| true) {
            return Some("it is listed");
        }
        let denies_successors = |one| {
            let owned = &self.credentials[&ModelCredentialId::Leaf(one)];
            let is_revoked = owned.status.state >= State::Revoked && owned.status.reason != Some(SUPERSEDED);
            is_revoked || owned.holds_successors || self.path_rejection(one, true).is_some()
        };
        self.ancestors(leaf).any(denies_successors).then_some("a predecessor is denied")
    }

    /// The reason why a list rejects the path of a leaf, unless an entry's reason `spares` it.
    pub(super) fn list_rejection(
        &self,
        leaf: usize,
        spares: impl Fn(Option<RevocationReason>) -> bool,
    ) -> Option<&'static str> {
        self.sources_on_path(leaf).into_iter().find_map(|(made, source)| {
            let entry = source.entries.get(&made.parsed.serial).copied();
            let is_listed = !source.is_importing && entry.is_some() && !spares(entry);
            let is_locked_out = source.awaits_reload || source.is_locked_out;
            is_listed.then_some("its path is listed").or(is_locked_out.then_some("its list is missing"))
        })
    }

    /// Whether an unfinished import may already have denied a CA above the credential or a predecessor.
    pub(super) fn may_be_listed(&self, proof: ModelCredentialId) -> bool {
        let ModelCredentialId::Leaf(leaf) = proof else { return false };
        let tenant = self.credentials[&proof].tenant;
        let predecessor = self.lifecycle.predecessors.get(&leaf).map(|one| ModelCredentialId::Leaf(*one));
        self.lifecycle.in_doubt.contains(&leaf)
            || predecessor.is_some_and(|one| self.may_be_listed(one))
            || PKI.above(leaf).into_iter().any(|ca| self.lifecycle.listed_cas.contains(&(tenant, ca)))
            || self
                .sources_on_path(leaf)
                .iter()
                .any(|(made, source)| source.entries.contains_key(&made.parsed.serial))
    }

    /// Each certificate on the path of a registered leaf, with each source of its issuer.
    pub(super) fn sources_on_path(
        &self,
        leaf: usize,
    ) -> Vec<(&'static GeneratedCertificate, &ReferenceSource)> {
        let owned = &self.credentials[&ModelCredentialId::Leaf(leaf)];
        let cas = self.path(leaf, owned.given, Some(owned.tenant)).into_iter().map(|ca| &PKI.cas[ca]);
        let with_sources = |made| self.sources_of(owned.tenant, made).map(move |source| (made, source));
        cas.chain([&PKI.leaves[leaf]]).flat_map(with_sources).collect()
    }

    fn sources_of(
        &self,
        tenant: usize,
        made: &'static GeneratedCertificate,
    ) -> impl Iterator<Item = &ReferenceSource> {
        let all = self.lifecycle.sources.iter();
        all.filter(move |(id, _)| id.tenant == tenant && Some(id.ca) == made.issuer).map(|(_, source)| source)
    }

    /// Whether a leaf has an entry with such a reason.
    pub(super) fn is_listed(&self, leaf: usize, is_wanted: impl Fn(RevocationReason) -> bool) -> bool {
        let made = &PKI.leaves[leaf];
        let mut sources = self.tenant_of(leaf).into_iter().flat_map(|tenant| self.sources_of(tenant, made));
        sources.any(|source| source.entries.get(&made.parsed.serial).is_some_and(|reason| is_wanted(*reason)))
    }

    /// `None` once a leaf and all its successors are deleted.
    fn tenant_of(&self, leaf: usize) -> Option<usize> {
        let owned = self.credentials.get(&ModelCredentialId::Leaf(leaf))?;
        let is_live = |one: usize| self.status(one).state != State::Deleted;
        let mut successors = self.lifecycle.predecessors.keys().copied();
        (is_live(leaf) || successors.any(|one| is_live(one) && self.ancestors(one).any(|old| old == leaf)))
            .then_some(owned.tenant)
    }

    /// Records one stored or removed entry.
    pub(super) fn write_entry(
        &mut self,
        id: ModelSourceId,
        serial: &Serial,
        reason: Option<RevocationReason>,
    ) {
        let entries = &mut self.source(id).entries;
        let before = match reason {
            Some(reason) => entries.insert(serial.clone(), reason),
            None => entries.remove(serial),
        };
        let Some(reason) = reason.filter(|reason| *reason != HOLD) else { return };
        let is_named =
            |made: &GeneratedCertificate| made.issuer == Some(id.ca) && made.parsed.serial == *serial;
        self.lifecycle.listed_cas.extend(PKI.cas.iter().position(is_named).map(|ca| (id.tenant, ca)));
        if let Some(leaf) = PKI.leaves.iter().position(is_named)
            && self.tenant_of(leaf) == Some(id.tenant)
        {
            if before == Some(HOLD) {
                self.transition(TransitionTarget::One(ModelCredentialId::Leaf(leaf)), Transition::Suspend);
            }
            self.transition(TransitionTarget::One(ModelCredentialId::Leaf(leaf)), Transition::Revoke(reason));
            self.record_compromised_keys();
        }
    }

    /// Makes the revocations of CAs above registered leaves permanent, once an import has finished.
    pub(super) fn revoke_listed_cas(&mut self, id: ModelSourceId) {
        for leaf in 0..PKI.leaves.len() {
            if self.tenant_of(leaf) != Some(id.tenant) {
                continue;
            }
            let given = self.credentials[&ModelCredentialId::Leaf(leaf)].given;
            for made in self.path(leaf, given, Some(id.tenant)).into_iter().map(|ca| &PKI.cas[ca]) {
                let serial = made.parsed.serial.clone();
                if made.issuer == Some(id.ca)
                    && let Some(reason) =
                        self.source(id).entries.get(&serial).copied().filter(|reason| *reason != HOLD)
                {
                    self.serials.push(ReferenceRevokedSerial {
                        tenant: id.tenant,
                        issuer: id.ca,
                        by_key: true,
                        serial,
                        reason,
                    });
                }
            }
        }
    }

    pub(super) fn source(&mut self, id: ModelSourceId) -> &mut ReferenceSource {
        self.lifecycle.sources.get_mut(&id).expect("the source exists")
    }

    fn ancestors(&self, leaf: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(leaf), |one| self.lifecycle.predecessors.get(one).copied()).skip(1)
    }

    fn status(&self, leaf: usize) -> Status {
        self.credentials[&ModelCredentialId::Leaf(leaf)].status
    }
}
