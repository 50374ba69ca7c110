//! Steps that concern JWTs, with their part of the reference. Both tenants trust the same provider.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;

use super::{CheckResult, DAY, DEVICES, ModelTestRun, READ_SUCCEEDS, TransitionTarget, name, tenant_name};
use crate::limits::JWT_CLOCK_SKEW_MS;
use crate::logins::JwtStep;
use crate::model::reference::ModelDevice;
use crate::query;
use revoq_credentials::login::jwt::{JwtAlgorithm, JwtIssuerConfig, JwtKey, JwtKeyMaterial};
use revoq_credentials::*;

const JWTS: usize = 8;
const IDS: usize = 12;
const KEYS: usize = 4;

#[derive(Default)]
pub(super) struct JwtActivity {
    issuers: BTreeMap<usize, ReferenceIssuer>,
    /// By tenant and ID.
    revoked: BTreeSet<(usize, usize)>,
    /// By tenant and key. They stay removed if the issuer is deleted and trusted again.
    removed_keys: BTreeSet<(usize, usize)>,
    /// By tenant and device.
    identities: BTreeMap<(usize, usize), ReferenceIdentity>,
    clients: BTreeMap<usize, JwtClient>,
}

struct ReferenceIssuer {
    status: Status,
    config: JwtIssuerConfig,
    /// The key that each of the two key ids names.
    keys: [usize; 2],
}

#[derive(Default)]
struct ReferenceIdentity {
    status: Option<Status>,
    /// The step of the last deletion, and its time.
    deleted: Option<(usize, Millis)>,
}

#[derive(Clone)]
struct JwtClient {
    text: String,
    owner: (usize, usize),
    kid: usize,
    key: usize,
    id: usize,
    audience: String,
    step: usize,
    issued: Millis,
    expires: Millis,
    /// The first verification, as a cache that is never invalidated would keep it.
    cached: Option<Principal>,
    session: Option<Principal>,
}

fn key_pair(key: usize) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&Fingerprint::of(&key.to_be_bytes()).0).expect("any seed is a key")
}

/// A JWT, signed with a key under a key id.
pub(in crate::model) fn sign(kid: usize, key: usize, claims: &serde_json::Value) -> String {
    let header = json!({"alg": "EdDSA", "kid": kid.to_string()});
    let signed = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key_pair(key).sign(signed.as_bytes())))
}

pub(in crate::model) fn public_key(kid: usize, key: usize) -> JwtKey {
    let material = JwtKeyMaterial::Ed25519(key_pair(key).public_key().as_ref().to_vec());
    JwtKey { id: Some(kid.to_string()), algorithm: None, material }
}

impl ModelTestRun {
    pub(in crate::model) fn with_jwts(self) -> ModelTestRun {
        ModelTestRun { has_jwts: true, ..self }
    }

    pub(super) fn jwt_step(&mut self, tenant: usize) -> CheckResult {
        match self.random.below(20) {
            _ if !self.jwts.issuers.contains_key(&tenant) => self.configure_issuer(tenant),
            0..2 => self.configure_issuer(tenant),
            2..4 => self.change_keys(tenant),
            4..7 => self.change_issuer_state(tenant),
            7 => {
                let id = self.random.below(IDS);
                let reason = RevocationReason::Unspecified;
                if self.commit_jwt(
                    tenant,
                    JwtStep::RevokeId { id: id.to_string(), reason, comment: String::new() },
                ) {
                    self.jwts.revoked.insert((tenant, id));
                }
            }
            8..12 => self.transition(tenant),
            _ => self.issue_jwt(tenant),
        }
        self.check()
    }

    fn commit_jwt(&mut self, tenant: usize, step: JwtStep) -> bool {
        self.trace.push(format!("tenant {tenant}: {step:?}"));
        self.cluster.commit(step.on(&tenant_name(tenant), &name("i", 0))).is_ok()
    }

    fn configure_issuer(&mut self, tenant: usize) {
        let config = JwtIssuerConfig {
            issuer: "provider".to_owned(),
            audiences: (self.random.below(2)..2).map(|audience| audience.to_string()).collect(),
            algorithms: vec![if self.random.one_in(8) { JwtAlgorithm::Es256 } else { JwtAlgorithm::EdDsa }],
            device_claim: if self.random.one_in(8) { "other" } else { "sub" }.to_owned(),
            create_devices: self.random.one_in(2),
            jwks_url: Some("https://provider.example/keys".to_owned()),
            refresh_ms: None,
            ca_certificates: None,
            variant: None,
            sealed_authorization: None,
        };
        let step = match self.jwts.issuers.get_mut(&tenant) {
            Some(issuer) => {
                issuer.config = config.clone();
                JwtStep::Update { config, keys: None, expected: None }
            }
            None => {
                self.jwts.issuers.insert(
                    tenant,
                    ReferenceIssuer { status: Status::ACTIVE, config: config.clone(), keys: [0, 1] },
                );
                JwtStep::Create { config, keys: [public_key(0, 0), public_key(1, 1)].into() }
            }
        };
        assert!(self.commit_jwt(tenant, step), "the settings are valid");
    }

    fn change_keys(&mut self, tenant: usize) {
        let issuer = self.jwts.issuers.get_mut(&tenant).expect("the tenant has an issuer");
        let kid = self.random.below(2);
        let step = if self.random.one_in(5) {
            self.jwts.removed_keys.insert((tenant, issuer.keys[kid]));
            JwtStep::RemoveKey { thumbprint: public_key(kid, issuer.keys[kid]).thumbprint() }
        } else {
            issuer.keys[kid] = self.random.below(KEYS);
            JwtStep::Fetched {
                keys: issuer.keys.into_iter().enumerate().map(|(kid, key)| public_key(kid, key)).collect(),
                expected: None,
            }
        };
        assert!(self.commit_jwt(tenant, step), "the keys are valid");
    }

    fn change_issuer_state(&mut self, tenant: usize) {
        let issuer = self.jwts.issuers.get_mut(&tenant).expect("the tenant has an issuer");
        let transition = match (issuer.status.state, self.random.below(8)) {
            (State::Revoked, _) | (_, 0) => Transition::Delete,
            (_, 1) => Transition::Revoke(RevocationReason::Unspecified),
            (State::Suspended, _) => Transition::Reactivate,
            (_, 2..4) => Transition::Suspend,
            _ => return,
        };
        issuer.status = issuer.status.apply(transition).expect("the transition is legal");
        self.jwts.issuers.retain(|_, issuer| issuer.status.state != State::Deleted);
        assert!(self.commit_jwt(tenant, JwtStep::Transition { transition, comment: String::new() }));
    }

    fn issue_jwt(&mut self, tenant: usize) {
        let [slot, device, kid, id, audience] =
            [JWTS, DEVICES, 2, IDS, 2].map(|bound| self.random.below(bound));
        // Devices with even numbers must have labels, so only the others are created by a JWT.
        if device.is_multiple_of(2) {
            self.create_device(ModelDevice { tenant, device });
        }
        let key = self.jwts.issuers[&tenant].keys[kid];
        let issued = self.clocks.now();
        let expires = issued.plus(if self.random.one_in(4) { 20_000 } else { 3_650 * DAY });
        let audience = audience.to_string();
        let owner = (tenant, device);
        let step = self.reference.step;
        let claims = json!({
            "iss": "provider", "aud": audience, "sub": format!("d{device}"), "jti": id.to_string(),
            "iat": issued.0 / 1_000, "exp": expires.0 / 1_000,
        });
        self.trace.push(format!("JWT {slot} of tenant {tenant} with key {key} as {kid}: {claims}"));
        let text = sign(kid, key, &claims);
        let client = JwtClient {
            text,
            owner,
            kid,
            key,
            id,
            audience,
            step,
            issued,
            expires,
            cached: None,
            session: None,
        };
        self.jwts.clients.insert(slot, client);
    }

    /// Records the effect of a selector on JWTs. The reference must still have the selected devices.
    pub(super) fn record_jwt_transition(&mut self, target: TransitionTarget, transition: Transition) {
        for &(tenant, device) in self.reference.devices.keys() {
            let is_label =
                matches!(target, TransitionTarget::Label(of) if of == tenant && device.is_multiple_of(2));
            let is_device =
                matches!(target, TransitionTarget::Device(of, one) if (of, one) == (tenant, device));
            let stored = self.jwts.identities.get(&(tenant, device)).and_then(|identity| identity.status);
            let next = stored.unwrap_or(Status::ACTIVE).apply(transition).ok();
            if !(is_device || (is_label && next.is_some())) {
                continue;
            }
            let identity = self.jwts.identities.entry((tenant, device)).or_default();
            if transition == Transition::Delete {
                let time =
                    identity.deleted.map_or(self.cluster.time, |(_, time)| time.max(self.cluster.time));
                *identity = ReferenceIdentity { status: None, deleted: Some((self.reference.step, time)) };
            } else if is_label {
                identity.status = next;
            }
        }
    }

    /// Sessions outlive a restore, unless the new view denies them.
    pub(super) fn restore_jwts(&mut self) {
        for client in self.jwts.clients.values_mut() {
            client
                .session
                .take_if(|one| self.broker.view.verdict(one, self.clocks.now()) != AdmissionVerdict::Allow);
        }
    }

    /// Cuts the sessions that an event concerns. The broker node's view must not have the event yet.
    pub(super) fn sweep_jwts(&mut self, event: &Event) -> CheckResult {
        let mut view = self.broker.view.clone();
        let now = self.clocks.now();
        let affected = if self.has_jwts { view.apply(event) } else { return Ok(()) };
        for (slot, mut client) in self.jwts.clients.clone() {
            let Some(principal) = client.session.take() else { continue };
            if let AdmissionVerdict::Deny(cause) = view.verdict(&principal, now)
                && affected.iter().any(|one| one.concerns(&principal))
            {
                self.trace.push(format!("JWT {slot} is cut: {cause}"));
                if cause != RejectionCause::TokenExpired && self.jwt_objection(&client).is_none() {
                    return Err(format!("JWT {slot} was cut"));
                }
                self.jwts.clients.insert(slot, client);
            }
        }
        Ok(())
    }

    /// The reason why a JWT must be rejected, other than expiry.
    fn jwt_objection(&self, client: &JwtClient) -> Option<&'static str> {
        let tenant = client.owner.0;
        let Some(issuer) = self.jwts.issuers.get(&tenant) else { return Some("its issuer is deleted") };
        let config = &issuer.config;
        let device = self.reference.devices.get(&client.owner);
        let identity = self.jwts.identities.get(&client.owner);
        let deleted = identity.and_then(|identity| identity.deleted);
        let objections = [
            (self.reference.tenants[tenant].state.is_denied(), "its tenant is denied"),
            (issuer.status.state.is_denied(), "its issuer is denied"),
            (
                issuer.keys[client.kid] != client.key
                    || self.jwts.removed_keys.contains(&(tenant, client.key)),
                "its key is gone",
            ),
            (!config.audiences.contains(&client.audience), "its audience is gone"),
            (config.algorithms != [JwtAlgorithm::EdDsa] || config.device_claim != "sub", "its rule is gone"),
            (self.jwts.revoked.contains(&(tenant, client.id)), "it is revoked"),
            (device.is_some_and(|device| device.state.is_denied()), "its device is denied"),
            (device.is_none() && (deleted.is_some() || !config.create_devices), "it has no device"),
            (
                identity.and_then(|one| one.status).is_some_and(|one| one.state.is_denied()),
                "its label is denied",
            ),
            (deleted.is_some_and(|(step, _)| client.step < step), "it predates a deletion"),
        ];
        objections.into_iter().find_map(|(applies, objection)| applies.then_some(objection))
    }

    /// Connects every client, and compares the results with the reference.
    pub(super) fn check_jwts(&mut self) -> CheckResult {
        let now = self.clocks.now();
        for (slot, mut client) in self.jwts.clients.clone() {
            let objection = self.jwt_objection(&client);
            let fresh = self.log_in(&client);
            let view = &self.broker.view;
            client.session.take_if(|one| one.not_after() < Some(now));
            let is_cached =
                client.cached.as_ref().is_some_and(|one| view.verdict(one, now) == AdmissionVerdict::Allow);
            if let Some(objection) = objection.or((now >= client.expires).then_some("it has expired"))
                && (fresh.is_ok() || is_cached || client.session.is_some())
            {
                return Err(format!("JWT {slot} is accepted, although {objection}"));
            }
            let deleted = self.jwts.identities.get(&client.owner).and_then(|identity| identity.deleted);
            // A first use may have moved the horizon since the view was updated.
            let is_timely = now < client.expires
                && crate::revocation::query::horizon(&self.cluster.store).expect(READ_SUCCEEDS) <= now
                && deleted.is_none_or(|(_, time)| client.issued > time.plus(JWT_CLOCK_SKEW_MS));
            match fresh {
                Ok(principal) if view.verdict(&principal, now) != AdmissionVerdict::Allow => {
                    return Err(format!("the replica and the view disagree about JWT {slot}"));
                }
                Ok(principal) => {
                    client.cached.get_or_insert(principal.clone());
                    client.session.get_or_insert(principal);
                }
                Err(why) if objection.is_none() && is_timely => {
                    return Err(format!("JWT {slot} is rejected: {why}"));
                }
                Err(_) => {}
            }
            self.jwts.clients.insert(slot, client);
        }
        Ok(())
    }

    fn log_in(&mut self, client: &JwtClient) -> Result<Principal, query::jwt::JwtRejection> {
        let tenant = tenant_name(client.owner.0);
        let now = self.clocks.now();
        let jwt = query::jwt::evaluate(&self.cluster.store, &tenant, client.text.as_bytes(), now, &|_| None);
        let jwt = jwt.expect(READ_SUCCEEDS)?;
        if jwt.is_first_use {
            assert!(self.commit_jwt(client.owner.0, JwtStep::FirstUse { device: jwt.device.clone() }));
            self.reference.devices.entry(client.owner).or_insert(Status::ACTIVE);
            self.jwts.identities.entry(client.owner).or_default();
        }
        let secret = Some(SecretCredential::from(&jwt));
        Ok(Principal { tenant, device: Some(jwt.device), credential: TransportCredential::Anonymous, secret })
    }
}
