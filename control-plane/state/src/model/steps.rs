//! The random steps of a run, and the comparison with the reference after each.

pub(super) mod jwts;
mod list_rules;
mod lists;
mod renewals;

use std::str::FromStr;

use super::broker::ModelBroker;
use super::clocks::{REPLICAS, ReplicaClocks};
use super::cluster::{ModelCluster, READ_SUCCEEDS};
use super::pki::{DAY, FIRST_OWN_CA, PKI, START};
use super::reference::{
    ModelCredentialId, ModelDevice, ReferenceAuthority, ReferenceModel, ReferenceRevokedSerial, TENANTS,
    TransitionTarget,
};
use super::stability::Transcript;
use super::{DisabledBugFix, SeededRng};
use crate::query::{self, AdmissionEvaluator};
use crate::*;
use revoq_credentials::*;

const DEVICES: usize = 4;
const SECRETS: usize = 3;
/// Tokens expire with the short-lived leaves.
const TOKEN_EXPIRY: Millis = Millis(START.0 + 7 * DAY);

pub(super) struct ModelTestRun {
    random: SeededRng,
    clocks: ReplicaClocks,
    cluster: ModelCluster,
    backup: (ModelCluster, ReferenceModel),
    broker: ModelBroker,
    /// Sessions that began before a restore. The replay renumbers revisions, so a session below a deleted
    /// authority may be cut once, although its client can reconnect.
    before_restore: Vec<ModelCredentialId>,
    reference: ReferenceModel,
    /// False if the cluster may deny more than the reference model, because it started on an earlier release.
    is_exact: bool,
    /// Whether half of the steps concern revocation lists and renewals.
    has_lifecycle: bool,
    lists: lists::ListActivity,
    /// Whether half of the steps concern JWTs.
    has_jwts: bool,
    jwts: jwts::JwtActivity,
    trace: Vec<String>,
}

type CheckResult = Result<(), String>;

pub(super) fn name<T: FromStr<Err = NameError>>(prefix: &str, number: usize) -> T {
    format!("{prefix}{number}").parse().expect("a valid name")
}

pub(super) fn tenant_name(tenant: usize) -> TenantName {
    name("t", tenant)
}

fn token_fingerprint(number: usize) -> Fingerprint {
    Fingerprint::of(&number.to_be_bytes())
}

/// Each password and each token belongs to one device.
fn owner_of_secret(number: usize) -> ModelDevice {
    ModelDevice { tenant: number % TENANTS, device: number % DEVICES }
}

pub(super) fn labels(device: usize) -> Labels {
    device.is_multiple_of(2).then(|| (name("key", 0), name("value", 0))).into_iter().collect()
}

impl ModelTestRun {
    pub(super) fn new(seed: u64, reverted: Option<DisabledBugFix>) -> ModelTestRun {
        let cluster = ModelCluster::initialized(reverted);
        let mut world = ModelTestRun {
            random: SeededRng(seed),
            clocks: ReplicaClocks::new(),
            backup: (cluster.clone(), ReferenceModel::new()),
            cluster,
            broker: ModelBroker { view: View::new(), sessions: Default::default(), reverted },
            before_restore: Vec::new(),
            reference: ReferenceModel::new(),
            is_exact: seed % 4 != 3 && reverted.is_none(),
            has_lifecycle: false,
            lists: lists::ListActivity::default(),
            has_jwts: false,
            jwts: jwts::JwtActivity::default(),
            trace: Vec::new(),
        };
        world.initialize();
        world.backup = (world.cluster.clone(), world.reference.clone());
        world
    }

    pub(super) fn trace(&self) -> &[String] {
        &self.trace
    }

    pub(super) fn transcript(self) -> Transcript {
        self.cluster.transcript
    }

    fn initialize(&mut self) {
        while self.is_exact && self.cluster.upkeep() {}
        for tenant in 0..TENANTS {
            self.cluster
                .commit(Operation::CreateTenant { name: tenant_name(tenant) })
                .expect("the tenant is created");
            self.trust(tenant, FIRST_OWN_CA + tenant, false);
        }
    }

    pub(super) fn step(&mut self) -> CheckResult {
        self.reference.step += 1;
        self.clocks.advance(1_000);
        let replica = self.random.below(REPLICAS);
        let uses_wall = self.cluster.reverted == Some(DisabledBugFix::Pruning);
        self.cluster.time = if uses_wall { self.clocks.wall(replica) } else { self.clocks.stamp(replica) };
        // Most certificates go to one tenant, so that they exceed its limits.
        let tenant = usize::from(self.random.one_in(4));
        if self.has_lifecycle && self.random.one_in(2) {
            return self.lifecycle_step(tenant);
        }
        if self.has_jwts && self.random.one_in(2) {
            return self.jwt_step(tenant);
        }
        match self.random.below(100) {
            0..10 => {
                let ca = self.random.below(FIRST_OWN_CA);
                let has_first_use = self.random.one_in(2);
                self.trust(tenant, ca, has_first_use);
            }
            10..38 => self.add_certificate(tenant)?,
            38..44 => self.first_use()?,
            44..50 => self.add_secret(),
            50..78 => self.transition(tenant),
            78..81 => self.revoke_serial(tenant),
            81..88 if self.cluster.is_upgraded() || self.random.one_in(8) => {
                self.trace.push("upkeep".to_owned());
                for _ in 0..self.random.below(12) {
                    self.cluster.upkeep();
                }
            }
            88..91 => self.backup = (self.cluster.clone(), self.reference.clone()),
            91..94 => self.restore(),
            94.. => self.change_clocks(),
            _ => {}
        }
        self.check()
    }

    fn trust(&mut self, tenant: usize, ca: usize, has_first_use: bool) {
        let authority = Authority {
            sealed_key: (ca >= FIRST_OWN_CA).then(|| vec![4]),
            first_use: has_first_use
                .then(|| FirstUse::new(false, Template::common_name(), [].into()).expect("a rule")),
            ..PKI.cas[ca].authority(tenant_name(tenant), name("a", self.reference.authorities.len()))
        };
        if plan::crosses_tenants(&self.cluster.store, &authority).expect(READ_SUCCEEDS)
            && !self.is_cluster_administrator()
        {
            return;
        }
        if self.cluster.commit(Operation::CreateAuthority { authority }).is_ok() {
            self.trace.push(format!("tenant {tenant} trusts CA {ca}, first use {has_first_use}"));
            self.reference.authorities.push(ReferenceAuthority {
                tenant,
                ca,
                has_first_use,
                status: Status::ACTIVE,
                changed: 0,
                holds_successors: false,
            });
        }
    }

    fn is_cluster_administrator(&mut self) -> bool {
        self.random.one_in(2)
    }

    /// Creates a device with its labels, unless it exists.
    fn create_device(&mut self, ModelDevice { tenant, device }: ModelDevice) {
        let create = Operation::CreateDevice {
            tenant: tenant_name(tenant),
            name: name("d", device),
            labels: labels(device),
        };
        if self.cluster.commit(create).is_ok() {
            self.reference.devices.insert((tenant, device), Status::ACTIVE);
        }
    }

    fn new_certificate(&self, leaf: usize, ModelDevice { tenant, device }: ModelDevice) -> NewCertificate {
        let id = CertificateId((self.reference.step as u128).to_be_bytes());
        NewCertificate {
            not_before: START,
            ..PKI.leaves[leaf].new_certificate(id, tenant_name(tenant), name("d", device))
        }
    }

    fn add_certificate(&mut self, tenant: usize) -> CheckResult {
        let leaf = self.random.below(PKI.leaves.len());
        let device = self.random.below(DEVICES);
        let is_known = self.reference.credentials.get(&ModelCredentialId::Leaf(leaf));
        if PKI.is_issued_here(leaf) {
            let tenant = PKI.above(leaf)[0] - FIRST_OWN_CA;
            // An authority never issues the same certificate twice.
            if is_known.is_some() {
                return Ok(());
            }
            let owner = ModelDevice { tenant, device };
            self.create_device(owner);
            let new =
                NewCertificate { authority: Some(name("a", tenant)), ..self.new_certificate(leaf, owner) };
            return self.commit_certificate(leaf, new, owner, 0);
        }
        // The reference has one record for each leaf, and a successor needs that of its predecessor.
        let is_predecessor = self.reference.lifecycle.predecessors.values().any(|old| *old == leaf);
        if is_predecessor || is_known.is_some_and(|known| known.status.state != State::Deleted) {
            return Ok(());
        }
        let given = self.random.below(3).min(PKI.above(leaf).len());
        let Ok(placed) = plan::place_certificate(
            &self.cluster.store,
            &tenant_name(tenant),
            &PKI.leaves[leaf].der,
            &chain(leaf, given),
        ) else {
            return Ok(());
        };
        if !self.is_cluster_administrator() {
            if placed.crosses_tenants && self.cluster.reverted != Some(DisabledBugFix::Overlaps) {
                return Ok(());
            }
            let path = self.reference.path(leaf, given, None);
            let claims = |one: &ReferenceAuthority| {
                one.has_first_use && one.status.state != State::Deleted && path.contains(&one.ca)
            };
            if self.is_exact_or(DisabledBugFix::Overlaps)
                && self.reference.authorities.iter().any(|one| one.tenant != tenant && claims(one))
            {
                return Err(format!("leaf {leaf} was taken from another tenant"));
            }
        }
        let owner = ModelDevice { tenant, device };
        self.create_device(owner);
        let authority = placed.authority;
        let registration = Some(placed.registration);
        let new = NewCertificate { authority, registration, ..self.new_certificate(leaf, owner) };
        self.commit_certificate(leaf, new, owner, given)
    }

    fn is_exact_or(&self, reverted: DisabledBugFix) -> bool {
        self.is_exact || self.cluster.reverted == Some(reverted)
    }

    fn first_use(&mut self) -> CheckResult {
        let leaf = self.random.below(PKI.leaves.len());
        let given = PKI.above(leaf).len().min(2);
        let unregistered =
            UnregisteredCertificate { leaf: PKI.leaves[leaf].der.clone(), intermediates: chain(leaf, given) };
        let authorities = query::external_authorities(&self.cluster.store).expect(READ_SUCCEEDS);
        let Ok(by) = authorities.registering_authority(&unregistered, self.cluster.time) else {
            return Ok(());
        };
        let Ok(placed) = plan::place_certificate(
            &self.cluster.store,
            &by.tenant,
            &unregistered.leaf,
            &unregistered.intermediates,
        ) else {
            return Ok(());
        };
        let was_known = self.reference.credentials.contains_key(&ModelCredentialId::Leaf(leaf));
        if was_known && !self.is_exact {
            return Ok(());
        }
        // The audit text of earlier releases lacks the labels of such devices.
        let owner = ModelDevice {
            tenant: usize::from(by.tenant == tenant_name(1)),
            device: DEVICES + 1 + 2 * leaf - usize::from(self.is_exact),
        };
        let taken = Some(Taken { needs_approval: false, labels: labels(owner.device), twin: None });
        let authority = placed.authority;
        let registration = Some(placed.registration);
        let new = NewCertificate { authority, registration, taken, ..self.new_certificate(leaf, owner) };
        self.commit_certificate(leaf, new, owner, given)?;
        let is_new = self
            .reference
            .credentials
            .get(&ModelCredentialId::Leaf(leaf))
            .is_some_and(|one| one.step == self.reference.step);
        if was_known && is_new { Err(format!("leaf {leaf} came back by first use")) } else { Ok(()) }
    }

    fn commit_certificate(
        &mut self,
        leaf: usize,
        new: NewCertificate,
        owner: ModelDevice,
        given: usize,
    ) -> CheckResult {
        if self.reference.lifecycle.dropped.contains(&leaf) {
            return Ok(());
        }
        let id = new.id;
        let is_first_use = new.taken.is_some();
        // The cluster may have added intermediates that were registered with other certificates.
        let companions = new.registration.iter().flat_map(|registration| &registration.companions);
        let heights =
            companions.filter_map(|one| PKI.above(leaf).iter().position(|ca| PKI.cas[*ca].der == one.der));
        let given = heights.map(|height| height + 1).fold(given, usize::max);
        if self.cluster.commit(Operation::AddCertificate { certificate: Box::new(new) }).is_err() {
            return Ok(());
        }
        self.trace.push(format!("leaf {leaf} with {given} intermediates is added to {owner:?}"));
        self.cluster.write_links(plan::missing_links(&self.cluster.store, &id).expect(READ_SUCCEEDS));
        // Every leaf predates the first restore.
        let gap = recovery::query::gaps(&self.cluster.store).expect(READ_SUCCEEDS).into_iter().next();
        let is_backdated = is_first_use && query::derives_denials(&self.cluster.store).expect(READ_SUCCEEDS);
        let issued = gap.filter(|_| is_backdated).map_or(self.cluster.time, |gap| gap.from.min(gap.until));
        self.reference.add(ModelCredentialId::Leaf(leaf), owner, given, issued);
        self.broker.sessions.remove(&ModelCredentialId::Leaf(leaf));
        if is_first_use && self.reference.sources_on_path(leaf).iter().any(|(_, source)| !source.is_loaded) {
            return Err(format!("leaf {leaf} was registered on first use before its list was loaded"));
        }
        if self.is_exact && self.reference.compromised.contains(&(owner.tenant, PKI.leaves[leaf].key)) {
            return Err(format!("leaf {leaf} has a compromised key"));
        }
        if self.is_exact && self.reference.is_below_revoked(leaf, given, owner.tenant) {
            return Err(format!("leaf {leaf} is below a revoked authority"));
        }
        Ok(())
    }

    fn add_secret(&mut self) {
        let number = self.random.below(SECRETS);
        let owner = owner_of_secret(number);
        self.create_device(owner);
        let tenant = tenant_name(owner.tenant);
        let device = name("d", owner.device);
        let (proof, operation) = if self.random.one_in(2) {
            let token = NewToken {
                fingerprint: token_fingerprint(number),
                tenant,
                device,
                not_after: Some(TOKEN_EXPIRY),
            };
            (ModelCredentialId::Token(number), Operation::AddToken { token: Box::new(token) })
        } else {
            let salt = (self.reference.step as u64).to_be_bytes().to_vec();
            let verifier = Verifier::new(salt, 4_096, [1; 32], [2; 32]).expect("the parameters are in range");
            let password = NewPassword {
                tenant,
                username: name("u", number),
                device,
                verifier,
                client_id: None,
                as_token: None,
            };
            (ModelCredentialId::Password(number), Operation::SetPassword { password: Box::new(password) })
        };
        if self.cluster.commit(operation).is_ok() {
            self.trace.push(format!("{proof:?} is set"));
            // A new password does not end a suspension.
            let suspension = self
                .reference
                .credentials
                .get(&proof)
                .map(|old| old.status)
                .filter(|old| old.state == State::Suspended);
            self.reference.add(proof, owner, 0, self.cluster.time);
            self.reference
                .credentials
                .entry(proof)
                .and_modify(|new| new.status = suspension.unwrap_or(new.status));
            self.broker.sessions.remove(&proof);
        }
    }

    fn transition(&mut self, tenant: usize) {
        let Some((target, selector)) = self.target(tenant) else { return };
        let reason = self
            .random
            .pick(&[RevocationReason::Superseded, RevocationReason::KeyCompromise])
            .unwrap_or_default();
        let transition = match (self.random.below(10), target) {
            (0..3, _) => Transition::Suspend,
            (3..7, _) | (_, TransitionTarget::Tenant(_)) => Transition::Reactivate,
            // Earlier releases accept a deleted authority's devices again if any other authority is above
            // them.
            (_, TransitionTarget::Authority(_)) if !self.is_exact => Transition::Revoke(reason),
            (7..9, _) => Transition::Revoke(reason),
            _ => Transition::Delete,
        };
        // Reactivating a certificate that was suspended as a precaution is the operator's decision.
        let lifts_precaution =
            !plan::incomplete_certificates(&self.cluster.store, None).expect(READ_SUCCEEDS).is_empty();
        if transition == Transition::Reactivate && lifts_precaution {
            return;
        }
        if self
            .cluster
            .change_state(Operation::Transition { selector, transition, comment: String::new() })
            .is_ok()
        {
            self.trace.push(format!("{transition:?} {target:?}"));
            self.record_jwt_transition(target, transition);
            self.reference.transition(target, transition);
            self.reference.record_compromised_keys();
        }
    }

    fn target(&mut self, tenant: usize) -> Option<(TransitionTarget, Selector)> {
        let is_usable = |one: &ReferenceAuthority| one.tenant == tenant && one.status.state != State::Deleted;
        let authorities = self.reference.authorities.iter().enumerate().filter(|(_, one)| is_usable(one));
        let authority = self.random.pick(&authorities.map(|(index, _)| index).collect::<Vec<_>>());
        let named = tenant_name(tenant);
        let device = self.random.below(DEVICES);
        Some(match self.random.below(16) {
            0 => (TransitionTarget::Tenant(tenant), Selector::Tenant(named)),
            1..6 => (
                TransitionTarget::Authority(authority?),
                Selector::Authority { tenant: named, name: name("a", authority?) },
            ),
            6 => (
                TransitionTarget::Device(tenant, device),
                Selector::Device { tenant: named, name: name("d", device) },
            ),
            7 => (
                TransitionTarget::Label(tenant),
                Selector::Label { tenant: named, key: name("key", 0), value: name("value", 0) },
            ),
            8..11 => {
                let time = self.clocks.now().minus(1_000 * self.random.below(30) as u64);
                let index = authority.filter(|_| !self.random.one_in(4));
                let authority = index.map(|index| name("a", index));
                (
                    TransitionTarget::IssuedBefore(tenant, index, time),
                    Selector::IssuedBefore { tenant: named, authority, time },
                )
            }
            _ => {
                let proof =
                    self.random.pick(&self.reference.credentials.keys().copied().collect::<Vec<_>>())?;
                self.one(proof)?
            }
        })
    }

    fn one(&mut self, proof: ModelCredentialId) -> Option<(TransitionTarget, Selector)> {
        let selector = match (self.row(proof)?, proof, self.random.below(3)) {
            (DeviceCredential::Certificate(row), ModelCredentialId::Leaf(leaf), 0) if self.is_exact => {
                return Some((
                    TransitionTarget::Serial(leaf),
                    Selector::Serial { issuer: Issuer::Der(row.issuer), serial: row.serial },
                ));
            }
            (DeviceCredential::Certificate(row), _, 1) => Selector::Fingerprint(row.fingerprint),
            (DeviceCredential::Certificate(row), ..) => Selector::Id(row.id),
            (DeviceCredential::Password(row), ..) => {
                Selector::Password { tenant: row.tenant, username: row.username }
            }
            (DeviceCredential::Token(row), ..) => Selector::Token(row.id()),
            (DeviceCredential::Jwt(_), ..) => return None,
        };
        Some((TransitionTarget::One(proof), selector))
    }

    fn revoke_serial(&mut self, tenant: usize) {
        let all: Vec<_> = PKI.cas.iter().chain(&PKI.leaves).collect();
        let made = all[self.random.below(all.len())];
        let Some(issuer) = made.issuer.filter(|_| self.cluster.is_upgraded() && self.is_exact) else {
            return;
        };
        let ca = &PKI.cas[issuer];
        let by_key = self.random.one_in(2);
        let scope = tenant_name(tenant);
        let name = Issuer::Text(ca.parsed.subject_text.clone());
        let found =
            plan::serial_issuers(&self.cluster.store, Some(&scope), &name, by_key.then_some(&ca.der[..]));
        let Some(found) = found.expect(READ_SUCCEEDS).pop() else { return };
        let serial = made.parsed.serial.clone();
        let reason = RevocationReason::Unspecified;
        let revoked = RevokedSerial {
            tenant: scope,
            issuer: found.name,
            serial: serial.clone(),
            issuer_key: found.key,
            reason,
        };
        if self
            .cluster
            .change_state(Operation::RevokeSerial { serial: revoked, comment: String::new() })
            .is_ok()
        {
            self.trace
                .push(format!("tenant {tenant} revokes serial {serial} of CA {issuer}, by key {by_key}"));
            self.reference.serials.push(ReferenceRevokedSerial { tenant, issuer, by_key, serial, reason });
        }
    }

    fn change_clocks(&mut self) {
        const FORTY_DAYS: i64 = 40 * 86_400_000;
        let mut errors = [0; REPLICAS];
        match self.random.below(12) {
            0 if self.reference.step > 60 => self.clocks.advance(20 * DAY),
            1 if self.is_exact => errors = [FORTY_DAYS; REPLICAS],
            2..7 => errors[self.random.below(REPLICAS)] = FORTY_DAYS,
            7 => errors[self.random.below(REPLICAS)] = -FORTY_DAYS,
            _ => {}
        }
        self.trace.push(format!("it is {}, and the clocks are off by {errors:?}", self.clocks.now()));
        self.clocks.set_errors(errors);
    }

    fn restore(&mut self) {
        if self.cluster.reverted == Some(DisabledBugFix::AuthorityPaths) {
            return;
        }
        self.trace.push(format!("restore the backup of step {}", self.backup.1.step));
        self.cluster.restore_with_log(&self.backup.0, &self.cluster.store.clone());
        self.restore_lists();
        self.cluster.events.clear();
        // Passwords and tokens that were set after the backup are lost.
        let is_lost = |proof: &ModelCredentialId, step| {
            !matches!(proof, ModelCredentialId::Leaf(_)) && step > self.backup.1.step
        };
        for (proof, _) in self.reference.credentials.extract_if(.., |proof, owned| is_lost(proof, owned.step))
        {
            self.broker.sessions.remove(&proof);
        }
        self.backup = (self.cluster.clone(), self.reference.clone());
        self.broker.view = self.broker.snapshot(&self.cluster.store, self.cluster.revision);
        self.broker.sweep(&[AffectedPrincipals::All], self.clocks.now());
        self.restore_jwts();
        self.before_restore = self.broker.sessions.keys().copied().collect();
    }

    fn row(&self, proof: ModelCredentialId) -> Option<DeviceCredential> {
        let store = &self.cluster.store;
        match proof {
            ModelCredentialId::Leaf(leaf) => {
                revocation::query::credential_by_fingerprint(store, &PKI.leaves[leaf].parsed.fingerprint)
                    .expect(READ_SUCCEEDS)
            }
            ModelCredentialId::Token(number) => {
                revocation::query::credential_by_fingerprint(store, &token_fingerprint(number))
                    .expect(READ_SUCCEEDS)
            }
            ModelCredentialId::Password(number) => {
                let password =
                    query::password(store, &tenant_name(owner_of_secret(number).tenant), &name("u", number));
                password.expect(READ_SUCCEEDS).map(|password| DeviceCredential::Password(Box::new(password)))
            }
        }
    }

    /// Whether a credential must be accepted. The cluster may deny too much until prematurely pruned denials
    /// are restored.
    fn must_be_accepted(&self, proof: ModelCredentialId) -> bool {
        let end = match proof {
            ModelCredentialId::Leaf(leaf) => PKI.leaves[leaf].parsed.not_after,
            ModelCredentialId::Token(_) => TOKEN_EXPIRY,
            ModelCredentialId::Password(_) => Millis(u64::MAX),
        };
        let now = self.clocks.now().max(self.broker.view.horizon());
        self.is_exact
            && now <= end
            && self.reference.rejection_reason(proof).is_none()
            && !self.reference.may_be_listed(proof)
    }

    fn check_cut(&mut self, cut: &[ModelCredentialId]) -> CheckResult {
        let excused: Vec<_> = self.before_restore.extract_if(.., |proof| cut.contains(proof)).collect();
        cut.iter()
            .find(|proof| self.must_be_accepted(**proof) && !excused.contains(proof))
            .map_or(Ok(()), |proof| Err(format!("{proof:?} was cut")))
    }

    /// Copies the intermediates that the cluster has made known to a whole tenant, and the leaves that cannot use them.
    fn learn_intermediates(&mut self) {
        let incomplete = plan::incomplete_certificates(&self.cluster.store, None).expect(READ_SUCCEEDS);
        let is_incomplete = |leaf: &usize| {
            incomplete.iter().any(|row| row.fingerprint == PKI.leaves[*leaf].parsed.fingerprint)
        };
        self.reference.incomplete = (0..PKI.leaves.len()).filter(is_incomplete).collect();
        self.reference.intermediates.clear();
        for tenant in 0..TENANTS {
            let known = revocation::query::crls::announced(&self.cluster.store, &tenant_name(tenant), None)
                .expect(READ_SUCCEEDS);
            let cas = (0..FIRST_OWN_CA).filter(|ca| known.contains(&PKI.cas[*ca].der));
            self.reference.intermediates.extend(cas.map(|ca| (tenant, ca)));
        }
    }

    fn check(&mut self) -> CheckResult {
        self.learn_intermediates();
        for event in std::mem::take(&mut self.cluster.events) {
            self.sweep_jwts(&event)?;
            let cut = self.broker.apply(event, self.clocks.now());
            self.check_cut(&cut)?;
        }
        self.broker.view.advance(self.cluster.revision);
        if self.broker.view != self.broker.snapshot(&self.cluster.store, self.cluster.revision) {
            return Err("the events and the snapshot give different views".to_owned());
        }
        let is_repaired = !query::needs_repair(&self.cluster.store, self.clocks.now()).expect(READ_SUCCEEDS);
        if is_repaired && self.broker.view.horizon() > self.clocks.now() {
            return Err("the horizon stays in the future".to_owned());
        }
        let proofs: Vec<ModelCredentialId> = self.reference.credentials.keys().copied().collect();
        proofs.into_iter().try_for_each(|proof| self.check_credential(proof))?;
        self.check_jwts()
    }

    fn check_credential(&mut self, proof: ModelCredentialId) -> CheckResult {
        let store = &self.cluster.store;
        let now = self.clocks.now();
        let row = self.row(proof);
        let lookup = std::cell::LazyCell::new(|| {
            let row = row.as_ref()?;
            let mut admissions = AdmissionEvaluator::new(store).expect(READ_SUCCEEDS);
            Some((admissions.principal(row).expect(READ_SUCCEEDS), admissions))
        });
        let principal = self.broker.identify(proof, row.as_ref(), || Some(lookup.as_ref()?.0.clone()));
        let is_accepted_at = |now| {
            principal
                .as_ref()
                .is_some_and(|one| self.broker.view.verdict(one, now) == AdmissionVerdict::Allow)
        };
        let is_accepted = is_accepted_at(now);
        // Before the upgrade there is no horizon to correct a broker node's slow clock.
        let has_horizon = query::is_migrated(store).expect(READ_SUCCEEDS) && self.cluster.reverted.is_none();
        if let Some(objection) = self.reference.rejection_reason(proof)
            && (is_accepted
                || (has_horizon && is_accepted_at(START))
                || self.broker.sessions.contains_key(&proof))
        {
            return Err(format!("{proof:?} is accepted, although {objection}"));
        }
        if self.must_be_accepted(proof) && !is_accepted {
            return Err(format!(
                "{proof:?} is rejected: {:?}",
                principal.map(|one| self.broker.view.verdict(&one, now))
            ));
        }
        if self.is_exact
            && let Some((explained, admissions)) = &*lookup
            && (admissions.view().verdict(explained, now) == AdmissionVerdict::Allow) != is_accepted
        {
            return Err(format!("`explain` and the handshake disagree about {proof:?}"));
        }
        if is_accepted && let Some(principal) = principal {
            self.broker.sessions.entry(proof).or_insert(principal);
        }
        Ok(())
    }
}

/// The first CA certificates above a leaf.
fn chain(leaf: usize, count: usize) -> Vec<Vec<u8>> {
    PKI.above(leaf).into_iter().take(count).map(|ca| PKI.cas[ca].der.clone()).collect()
}
