//! The reference model's revocation lists and renewals.

use std::collections::{BTreeMap, BTreeSet};

use super::pki::{GeneratedCertificate, PKI};
use super::reference::{ModelCredentialId, ReferenceModel, ReferenceRevokedSerial, TransitionTarget};
use crate::ids::{Millis, Serial};
use crate::state::{RevocationReason, State, Status, Transition};

pub(super) const HOLD: RevocationReason = RevocationReason::CertificateHold;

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
    pub(super) awaits_reload: bool,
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
    /// The predecessor of each renewed leaf.
    pub(super) predecessors: BTreeMap<usize, usize>,
}

impl ReferenceModel {
    /// The reason why a list or a predecessor requires a registered leaf to be rejected.
    pub(super) fn lifecycle_rejection(&self, leaf: usize) -> Option<&'static str> {
        if self.is_listed(leaf, |_| true) {
            return Some("it is listed");
        }
        let is_held =
            |one| self.status(one).state == State::Suspended || self.is_listed(one, |reason| reason == HOLD);
        if self.ancestors(leaf).any(is_held) {
            return Some("a predecessor is suspended");
        }
        self.sources_on_path(leaf).into_iter().find_map(|(made, source)| {
            let is_listed = !source.is_importing && source.entries.contains_key(&made.parsed.serial);
            let is_locked_out = source.awaits_reload || source.is_locked_out;
            is_listed.then_some("a CA above it is listed").or(is_locked_out.then_some("its list is missing"))
        })
    }

    /// Whether an unfinished import may already have denied a CA above the credential.
    pub(super) fn may_be_listed(&self, proof: ModelCredentialId) -> bool {
        let ModelCredentialId::Leaf(leaf) = proof else { return false };
        let tenant = self.credentials[&proof].tenant;
        PKI.above(leaf).into_iter().any(|ca| self.lifecycle.listed_cas.contains(&(tenant, ca)))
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

    /// Whether a leaf that is not deleted has an entry with such a reason.
    pub(super) fn is_listed(&self, leaf: usize, is_wanted: impl Fn(RevocationReason) -> bool) -> bool {
        let made = &PKI.leaves[leaf];
        let mut sources = self.tenant_of(leaf).into_iter().flat_map(|tenant| self.sources_of(tenant, made));
        sources.any(|source| source.entries.get(&made.parsed.serial).is_some_and(|reason| is_wanted(*reason)))
    }

    fn tenant_of(&self, leaf: usize) -> Option<usize> {
        let owned = self.credentials.get(&ModelCredentialId::Leaf(leaf))?;
        (owned.status.state != State::Deleted).then_some(owned.tenant)
    }

    /// Records one stored or removed entry.
    pub(super) fn write_entry(
        &mut self,
        id: ModelSourceId,
        serial: &Serial,
        reason: Option<RevocationReason>,
    ) {
        let entries = &mut self.source(id).entries;
        match reason {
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
                    && self.source(id).entries.get(&serial).is_some_and(|reason| *reason != HOLD)
                {
                    self.serials.push(ReferenceRevokedSerial {
                        tenant: id.tenant,
                        issuer: id.ca,
                        by_key: true,
                        serial,
                    });
                }
            }
        }
    }

    pub(super) fn source(&mut self, id: ModelSourceId) -> &mut ReferenceSource {
        self.lifecycle.sources.get_mut(&id).expect("the source exists")
    }

    /// Revokes the successors of revoked and deleted leaves, and takes deleted leaves out of their chains.
    pub(super) fn follow_predecessors(&mut self) {
        let (mut revoked, mut predecessors) = (Vec::new(), BTreeMap::new());
        for leaf in self.lifecycle.predecessors.keys().copied().filter(|leaf| self.tenant_of(*leaf).is_some())
        {
            for Status { state, reason, .. } in self.ancestors(leaf).map(|one| self.status(one)) {
                if state >= State::Revoked && reason != Some(RevocationReason::Superseded) {
                    revoked.push((leaf, Transition::Revoke(reason.unwrap_or_default())));
                }
            }
            predecessors.extend(
                self.ancestors(leaf).find(|one| self.tenant_of(*one).is_some()).map(|one| (leaf, one)),
            );
        }
        self.lifecycle.predecessors = predecessors;
        for (leaf, revoke) in revoked {
            self.credentials.entry(ModelCredentialId::Leaf(leaf)).and_modify(|owned| {
                if owned.status.reason != Some(RevocationReason::KeyCompromise) {
                    owned.status = Status::ACTIVE.apply(revoke).expect("an active leaf can be revoked");
                }
            });
        }
    }

    fn ancestors(&self, leaf: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(leaf), |one| self.lifecycle.predecessors.get(one).copied()).skip(1)
    }

    fn status(&self, leaf: usize) -> Status {
        self.credentials[&ModelCredentialId::Leaf(leaf)].status
    }
}
