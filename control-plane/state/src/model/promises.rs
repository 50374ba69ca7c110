//! The promises about denials, as properties of what operators did and which clients were accepted.
//!
//! This file uses nothing from the product. It knows every credential that was ever issued, whether or not the
//! cluster has a row for it. It never requires that a client be accepted: the [reference](super::reference) does.

use std::collections::{BTreeMap, BTreeSet};

/// Something that an operator can deny, and on which credentials depend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Basis {
    Tenant,
    Device(usize),
    /// The existence of a device, which only a JWT can precede.
    DeviceName(usize),
    Ca(usize),
    Credential(usize),
    JwtIssuer,
    JwtKey(usize),
}

/// How something is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ban {
    Suspended,
    /// On hold in the CRL of this CA.
    HeldBy(usize),
    /// The only denial that spares successors.
    Superseded,
    Revoked,
    Compromised,
    Deleted,
    DeletedWithDevice,
}

/// The true origin of a credential.
#[derive(Debug, Clone, Default)]
pub(super) struct Provenance {
    pub(super) device: usize,
    /// The CAs that the cluster was shown for it, or its JWT issuer and key.
    pub(super) signers: Vec<Basis>,
    /// Further things for which the cluster may reject it.
    pub(super) possible: Vec<Basis>,
    pub(super) predecessor: Option<usize>,
    /// Whether a recovery lost its origin, so that the cluster may reject it for any denial.
    pub(super) is_in_doubt: bool,
}

/// The changes that the cluster has confirmed. Only these can be lost in a recovery.
#[derive(Debug, Clone, Default)]
pub(super) struct Confirmed {
    pub(super) bans: BTreeSet<(Basis, Ban)>,
    /// The issuer of each intermediate that the whole tenant knows.
    pub(super) issuers: BTreeMap<Basis, Basis>,
}

/// The fate of one client after a step.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    /// Whether it has a session, or would get one.
    pub(super) works: bool,
    /// The result of its handshake; `None` if it stayed offline.
    pub(super) is_accepted: Option<bool>,
}

#[derive(Default)]
pub(super) struct Promises {
    pub(super) credentials: Vec<Provenance>,
    pub(super) confirmed: Confirmed,
    /// The credentials that were refused, and that no grant has concerned since.
    refused: BTreeSet<usize>,
    /// Whether there was a denial since the last check.
    has_denied: bool,
}

impl Promises {
    pub(super) fn deny(&mut self, basis: Basis, ban: Ban) {
        self.has_denied = true;
        let bans = &mut self.confirmed.bans;
        match (basis, ban) {
            // The name is free again, but not for anything that was issued so far.
            (Basis::Device(device), Ban::Deleted) => {
                bans.retain(|(of, _)| *of != basis);
                let owned = self.credentials.iter().enumerate().filter(|(_, one)| one.device == device);
                bans.extend(owned.map(|(index, _)| (Basis::Credential(index), Ban::DeletedWithDevice)));
            }
            (_, Ban::Deleted) if bans.contains(&(basis, Ban::Superseded)) => {}
            _ => _ = bans.insert((basis, ban)),
        }
    }

    /// Records an explicit reactivation.
    pub(super) fn lift(&mut self, basis: Basis, ban: Ban) {
        self.confirmed.bans.remove(&(basis, ban));
        self.grant(basis);
    }

    /// Records a new grant. It may admit the credentials that depend on it, but lifts no denial.
    pub(super) fn grant(&mut self, basis: Basis) {
        let depends = |index: usize| {
            let Provenance { possible, is_in_doubt, .. } = &self.credentials[index];
            *is_in_doubt || possible.contains(&basis) || self.bases(index).contains(&basis)
        };
        self.refused = self.refused.iter().copied().filter(|one| !self.ancestry(*one).any(depends)).collect();
    }

    /// Records a recovery, which may end a refusal that no denial requires.
    pub(super) fn recover(&mut self) {
        self.refused = self.refused.iter().copied().filter(|one| !self.bans_on(*one).is_empty()).collect();
    }

    /// Checks one observation for each credential, and returns the first broken promise.
    pub(super) fn check(&mut self, observations: &[Observation]) -> Result<(), String> {
        let result = observations.iter().enumerate().try_for_each(|(index, seen)| {
            self.a_denial_never_admits(index, *seen)
                .and(self.only_a_grant_admits(index, *seen))
                .and(self.nothing_of_a_denied_device_works(index, *seen))
                .and(self.a_denial_reaches_everything_below_it(index, *seen))
                .map_err(|promise| {
                    format!("{promise}: credential {index}, {seen:?}, {:?}", self.bans_on(index))
                })
        });
        for (index, seen) in observations.iter().enumerate() {
            match seen.is_accepted {
                Some(true) => self.refused.remove(&index),
                Some(false) => self.refused.insert(index),
                None => continue,
            };
        }
        self.has_denied = false;
        result
    }

    fn a_denial_never_admits(&self, index: usize, seen: Observation) -> Result<(), &'static str> {
        forbid(self.has_denied && self.is_readmitted(index, seen), "a denial admitted what was refused")
    }

    fn only_a_grant_admits(&self, index: usize, seen: Observation) -> Result<(), &'static str> {
        forbid(self.is_readmitted(index, seen), "admitted without a reactivation or grant")
    }

    fn nothing_of_a_denied_device_works(&self, index: usize, seen: Observation) -> Result<(), &'static str> {
        forbid(
            seen.works && self.bans_on(index).iter().any(|&(basis, ban)| is_of_device(basis, ban)),
            "a denied device still works",
        )
    }

    fn a_denial_reaches_everything_below_it(
        &self,
        index: usize,
        seen: Observation,
    ) -> Result<(), &'static str> {
        forbid(seen.works && !self.bans_on(index).is_empty(), "a denial missed a credential")
    }

    fn is_readmitted(&self, index: usize, seen: Observation) -> bool {
        self.refused.contains(&index) && seen.is_accepted == Some(true)
    }

    /// The denials of a credential, of its predecessors, and of everything that these depend on.
    fn bans_on(&self, index: usize) -> Vec<(Basis, Ban)> {
        let own = self.bases(index);
        let all: Vec<Basis> = self.ancestry(index).flat_map(|one| self.bases(one)).collect();
        let reaches = |(basis, ban): &(Basis, Ban)| {
            own.contains(basis) || (all.contains(basis) && *ban != Ban::Superseded)
        };
        self.confirmed.bans.iter().copied().filter(reaches).collect()
    }

    fn bases(&self, index: usize) -> Vec<Basis> {
        let Provenance { device, signers, .. } = &self.credentials[index];
        let above = signers.iter().filter_map(|signer| self.confirmed.issuers.get(signer));
        let own = [Basis::Tenant, Basis::Device(*device), Basis::Credential(index)];
        signers.iter().chain(above).copied().chain(own).collect()
    }

    /// A credential and its predecessors.
    pub(super) fn ancestry(&self, index: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(index), |one| self.credentials[*one].predecessor)
    }
}

pub(super) fn is_of_device(basis: Basis, ban: Ban) -> bool {
    matches!(basis, Basis::Device(_)) || ban == Ban::DeletedWithDevice
}

fn forbid(is_broken: bool, promise: &'static str) -> Result<(), &'static str> {
    if is_broken { Err(promise) } else { Ok(()) }
}
