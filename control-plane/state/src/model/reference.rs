//! The naive reference model: plain lists without limits, indexes or signatures. It records each successful
//! command.

use std::collections::{BTreeMap, BTreeSet};

use super::pki::PKI;
use super::reference_lifecycle::ReferenceLifecycle;
use revoq_credentials::{Millis, RevocationReason, State, Status, Transition};

pub(super) const TENANTS: usize = 2;

/// A credential that a client can present.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ModelCredentialId {
    Leaf(usize),
    Password(usize),
    Token(usize),
}

/// The numbers of a device and of its tenant.
#[derive(Debug, Clone, Copy)]
pub(super) struct ModelDevice {
    pub(super) tenant: usize,
    pub(super) device: usize,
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
    /// Whether it was suspended and not reactivated since, even if it is superseded by now.
    pub(super) holds_successors: bool,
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
    /// See [`ReferenceAuthority::holds_successors`].
    pub(super) holds_successors: bool,
}

/// A revoked serial number of a leaf or CA certificate, for one issuer key or for every issuer with that
/// name.
#[derive(Debug, Clone)]
pub(super) struct ReferenceRevokedSerial {
    pub(super) tenant: usize,
    pub(super) issuer: usize,
    pub(super) by_key: bool,
    pub(super) serial: revoq_credentials::Serial,
    pub(super) reason: RevocationReason,
}

#[derive(Debug, Clone)]
pub(super) struct ReferenceModel {
    pub(super) step: usize,
    pub(super) tenants: [Status; TENANTS],
    pub(super) authorities: Vec<ReferenceAuthority>,
    /// By tenant and CA: the intermediates that complete the path of every leaf below them.
    pub(super) intermediates: BTreeSet<(usize, usize)>,
    /// The leaves that a replay restored from audit text. Without their DER, no later intermediate can be matched to them.
    pub(super) incomplete: BTreeSet<usize>,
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
            intermediates: BTreeSet::new(),
            incomplete: BTreeSet::new(),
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
        self.path_rejection(leaf, false).or_else(|| self.lifecycle_rejection(leaf))
    }

    /// The reason why the path of a leaf rejects the leaf itself, or else its successors.
    pub(super) fn path_rejection(&self, leaf: usize, of_successors: bool) -> Option<&'static str> {
        let owned = &self.credentials[&ModelCredentialId::Leaf(leaf)];
        let spares = |reason| of_successors && reason == Some(RevocationReason::Superseded);
        let path = self.path(leaf, owned.given, Some(owned.tenant));
        let denies = |authority: &ReferenceAuthority| match authority.status.state {
            _ if spares(authority.status.reason) && !authority.holds_successors => false,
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
                revoked.tenant == owned.tenant
                    && revoked.serial == made.parsed.serial
                    && is_issuer
                    && !spares(Some(revoked.reason))
            })
        });
        is_revoked
            .then_some("a serial number on its path is revoked")
            .or_else(|| self.list_rejection(leaf, spares))
    }

    /// The CAs above a leaf, up to the first one that was neither registered with it nor ever trusted.
    /// `tenant` restricts the trusted CAs to one tenant.
    pub(super) fn path(&self, leaf: usize, given: usize, tenant: Option<usize>) -> Vec<usize> {
        let is_known = |ca| {
            self.authorities.iter().any(|one| one.ca == ca && tenant.is_none_or(|own| own == one.tenant))
                || (tenant.is_some_and(|own| self.intermediates.contains(&(own, ca)))
                    && !self.incomplete.contains(&leaf))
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
        ModelDevice { tenant, device }: ModelDevice,
        given: usize,
        issued: Millis,
    ) {
        self.devices.entry((tenant, device)).or_insert(Status::ACTIVE);
        self.credentials.insert(
            proof,
            ReferenceCredential {
                tenant,
                device,
                status: Status::INACTIVE,
                given,
                step: self.step,
                issued,
                holds_successors: false,
            },
        );
    }

    pub(super) fn transition(&mut self, target: TransitionTarget, transition: Transition) {
        let change = |status: &mut Status| {
            *status = status.escalate(transition).or(status.apply(transition).ok()).unwrap_or(*status);
            if let (Some(RevocationReason::Superseded), Transition::Revoke(reason)) =
                (status.reason, transition)
            {
                *status = Status::from_parts(status.state, None, Some(reason)).expect("it had a reason");
            }
        };
        let holds = |held: bool| match transition {
            // A label selects the successors themselves.
            Transition::Suspend => held || !matches!(target, TransitionTarget::Label(_)),
            Transition::Reactivate => false,
            _ => held,
        };
        match target {
            TransitionTarget::Tenant(tenant) => change(&mut self.tenants[tenant]),
            TransitionTarget::Authority(index) => {
                let authority = &mut self.authorities[index];
                change(&mut authority.status);
                authority.changed = self.step;
                authority.holds_successors = holds(authority.holds_successors);
            }
            TransitionTarget::Device(tenant, device) if transition != Transition::Delete => {
                self.devices.get_mut(&(tenant, device)).into_iter().for_each(change);
            }
            _ => {
                let selected: Vec<ModelCredentialId> =
                    self.credentials.keys().copied().filter(|one| self.selects(target, *one)).collect();
                for (_, one) in self.credentials.iter_mut().filter(|(one, _)| selected.contains(one)) {
                    change(&mut one.status);
                    one.holds_successors =
                        holds(one.holds_successors) || one.status.state == State::Suspended;
                }
            }
        }
        if let (TransitionTarget::Device(tenant, device), Transition::Delete) = (target, transition) {
            self.devices.remove(&(tenant, device));
        }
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
                let one = &PKI.leaves[like].parsed;
                let other = &PKI.leaves[leaf].parsed;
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
