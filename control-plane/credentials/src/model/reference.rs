//! The naive reference model: plain lists without limits, indexes or signatures. It records each successful
//! command.

use std::collections::{BTreeMap, BTreeSet};

use super::pki::PKI;
use super::reference_lifecycle::ReferenceLifecycle;
use crate::ids::Millis;
use crate::state::{RevocationReason, State, Status, Transition};

pub(super) const TENANTS: usize = 2;

/// A credential that a client can present.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ModelCredentialId {
    Leaf(usize),
    Password(usize),
    Token(usize),
}

/// The target of a transition.
#[derive(Debug, Clone, Copy)]
pub(super) enum TransitionTarget {
    One(ModelCredentialId),
    Device(usize, usize),
    /// The devices of a tenant that have even numbers.
    Label(usize),
    Tenant(usize),
    Authority(usize),
    IssuedBefore(usize, Option<usize>, Millis),
    /// Every registered certificate with the issuer name and serial number of this leaf.
    Serial(usize),
}

#[derive(Debug, Clone)]
pub(super) struct ReferenceAuthority {
    pub(super) tenant: usize,
    pub(super) ca: usize,
    pub(super) has_first_use: bool,
    pub(super) status: Status,
    /// The step of its last transition.
    pub(super) changed: usize,
}

#[derive(Debug, Clone)]
pub(super) struct ReferenceCredential {
    pub(super) tenant: usize,
    pub(super) device: usize,
    pub(super) status: Status,
    /// The number of CA certificates that were registered with the leaf.
    pub(super) given: usize,
    pub(super) step: usize,
    pub(super) issued: Millis,
}

/// A revoked serial number of a leaf or CA certificate, for one issuer key or for every issuer with that
/// name.
#[derive(Debug, Clone)]
pub(super) struct ReferenceRevokedSerial {
    pub(super) tenant: usize,
    pub(super) issuer: usize,
    pub(super) by_key: bool,
    pub(super) serial: crate::ids::Serial,
}

#[derive(Debug, Clone)]
pub(super) struct ReferenceModel {
    pub(super) step: usize,
    pub(super) tenants: [Status; TENANTS],
    pub(super) authorities: Vec<ReferenceAuthority>,
    pub(super) devices: BTreeMap<(usize, usize), Status>,
    pub(super) credentials: BTreeMap<ModelCredentialId, ReferenceCredential>,
    pub(super) serials: Vec<ReferenceRevokedSerial>,
    /// By tenant and key.
    pub(super) compromised: BTreeSet<(usize, usize)>,
    pub(super) lifecycle: ReferenceLifecycle,
}

impl ReferenceModel {
    pub(super) fn new() -> ReferenceModel {
        ReferenceModel {
            step: 0,
            tenants: [Status::ACTIVE; TENANTS],
            authorities: Vec::new(),
            devices: BTreeMap::new(),
            credentials: BTreeMap::new(),
            serials: Vec::new(),
            compromised: BTreeSet::new(),
            lifecycle: ReferenceLifecycle::default(),
        }
    }

    /// The reason why a credential must be rejected, other than expiry.
    pub(super) fn rejection_reason(&self, proof: ModelCredentialId) -> Option<&'static str> {
        let Some(owned) = self.credentials.get(&proof) else { return Some("it is not registered") };
        let device = self.devices.get(&(owned.tenant, owned.device));
        if owned.status.state.is_denied() || device.is_none_or(|device| device.state.is_denied()) {
            return Some("it is denied");
        }
        if self.tenants[owned.tenant].state.is_denied() {
            return Some("its tenant is denied");
        }
        let ModelCredentialId::Leaf(leaf) = proof else { return None };
        let path = self.path(leaf, owned.given, Some(owned.tenant));
        let denies = |authority: &ReferenceAuthority| match authority.status.state {
            State::Deleted => authority.changed > owned.step && !self.is_trusted(owned.tenant, authority.ca),
            state => state.is_denied(),
        };
        if self
            .authorities
            .iter()
            .any(|one| one.tenant == owned.tenant && path.contains(&one.ca) && denies(one))
        {
            return Some("an authority above it is denied");
        }
        let mut certificates = path.iter().map(|ca| &PKI.cas[*ca]).chain([&PKI.leaves[leaf]]);
        let is_revoked = certificates.any(|made| {
            self.serials.iter().any(|revoked| {
                let is_issuer = made.parsed.issuer == PKI.cas[revoked.issuer].parsed.subject
                    && (!revoked.by_key || made.issuer == Some(revoked.issuer));
                revoked.tenant == owned.tenant && revoked.serial == made.parsed.serial && is_issuer
            })
        });
        is_revoked
            .then_some("a serial number on its path is revoked")
            .or_else(|| self.lifecycle_rejection(leaf))
    }

    /// The CAs above a leaf, up to the first one that was neither registered with it nor ever trusted.
    /// `tenant` restricts the trusted CAs to one tenant.
    pub(super) fn path(&self, leaf: usize, given: usize, tenant: Option<usize>) -> Vec<usize> {
        let is_known = |ca| {
            self.authorities.iter().any(|one| one.ca == ca && tenant.is_none_or(|own| own == one.tenant))
        };
        let above = PKI.above(leaf).into_iter().enumerate();
        above.take_while(|(height, ca)| *height < given || is_known(*ca)).map(|(_, ca)| ca).collect()
    }

    /// Whether a leaf is below an authority that was revoked, then deleted, and not trusted again.
    pub(super) fn is_below_revoked(&self, leaf: usize, given: usize, tenant: usize) -> bool {
        let path = self.path(leaf, given, Some(tenant));
        let mut above = self.authorities.iter().filter(|one| one.tenant == tenant && path.contains(&one.ca));
        above.any(|one| one.status.reason.is_some() && !self.is_trusted(tenant, one.ca))
    }

    fn is_trusted(&self, tenant: usize, ca: usize) -> bool {
        self.authorities
            .iter()
            .any(|one| (one.tenant, one.ca) == (tenant, ca) && one.status.state != State::Deleted)
    }

    pub(super) fn add(
        &mut self,
        proof: ModelCredentialId,
        (tenant, device): (usize, usize),
        given: usize,
        issued: Millis,
    ) {
        self.devices.entry((tenant, device)).or_insert(Status::ACTIVE);
        self.credentials.insert(
            proof,
            ReferenceCredential { tenant, device, status: Status::INACTIVE, given, step: self.step, issued },
        );
    }

    pub(super) fn transition(&mut self, target: TransitionTarget, transition: Transition) {
        let change = |status: &mut Status| {
            *status = status.escalate(transition).or(status.apply(transition).ok()).unwrap_or(*status);
        };
        match target {
            TransitionTarget::Tenant(tenant) => change(&mut self.tenants[tenant]),
            TransitionTarget::Authority(index) => {
                change(&mut self.authorities[index].status);
                self.authorities[index].changed = self.step;
            }
            TransitionTarget::Device(tenant, device) if transition != Transition::Delete => {
                self.devices.get_mut(&(tenant, device)).into_iter().for_each(change);
            }
            _ => {
                let selected: Vec<ModelCredentialId> =
                    self.credentials.keys().copied().filter(|one| self.selects(target, *one)).collect();
                self.credentials
                    .iter_mut()
                    .filter(|(one, _)| selected.contains(one))
                    .for_each(|(_, one)| change(&mut one.status));
            }
        }
        if let (TransitionTarget::Device(tenant, device), Transition::Delete) = (target, transition) {
            self.devices.remove(&(tenant, device));
        }
        self.follow_predecessors();
    }

    fn selects(&self, target: TransitionTarget, proof: ModelCredentialId) -> bool {
        let owned = &self.credentials[&proof];
        match (target, proof) {
            (TransitionTarget::One(one), _) => one == proof,
            (TransitionTarget::Device(tenant, device), _) => (owned.tenant, owned.device) == (tenant, device),
            (TransitionTarget::Label(tenant), _) => owned.tenant == tenant && owned.device.is_multiple_of(2),
            (TransitionTarget::IssuedBefore(tenant, authority, time), ModelCredentialId::Leaf(leaf)) => {
                let is_below = |index: usize| {
                    self.path(leaf, owned.given, Some(tenant)).contains(&self.authorities[index].ca)
                };
                owned.tenant == tenant && owned.issued < time && authority.is_none_or(is_below)
            }
            (TransitionTarget::Serial(like), ModelCredentialId::Leaf(leaf)) => {
                let (one, other) = (&PKI.leaves[like].parsed, &PKI.leaves[leaf].parsed);
                (&one.issuer, &one.serial) == (&other.issuer, &other.serial)
            }
            _ => false,
        }
    }

    /// Records the keys of the certificates that are currently revoked for key compromise.
    pub(super) fn record_compromised_keys(&mut self) {
        let is_compromised = |status: &Status| status.reason == Some(RevocationReason::KeyCompromise);
        for (proof, owned) in
            self.credentials.iter().filter(|(_, owned)| owned.status.state != State::Deleted)
        {
            let device = self.devices.get(&(owned.tenant, owned.device));
            if let ModelCredentialId::Leaf(leaf) = proof
                && (is_compromised(&owned.status) || device.is_some_and(is_compromised))
            {
                self.compromised.insert((owned.tenant, PKI.leaves[*leaf].key));
            }
        }
    }
}
