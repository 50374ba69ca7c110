//! Steps that add authorities, devices and credentials.

use serde_json::json;

use super::certificates::{self, CAS, LINE, OWN, Quirk, REKEYED, ROOT};
use super::clients::{Client, Held};
use super::{History, tenant};
use crate::certificates::renewal::{RenewalCommand, RenewalProof};
use crate::logins::JwtStep;
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::promises::{Ban, Basis, Provenance};
use crate::model::steps::jwts::{public_key, sign};
use crate::model::steps::{labels, name};
use crate::*;
use revoq_credentials::login::jwt::{JwtAlgorithm, JwtIssuerConfig};
use revoq_credentials::*;

const JWT_KEYS: usize = 2;

impl History {
    pub(super) fn device(&self, device: usize) -> Option<Device> {
        query::device(&self.cluster.store, &tenant(), &name("d", device)).expect(READ_SUCCEEDS)
    }

    /// `None` if the CA was never an authority.
    pub(super) fn authority_state(&self, ca: usize) -> Option<State> {
        let row = read::row::<Authority>(
            &self.cluster.store,
            &authorities::keys::authority(&tenant(), &name("a", ca)),
        );
        row.expect(READ_SUCCEEDS).map(|authority| authority.status.state)
    }

    pub(super) fn trust(&mut self) {
        let ca = [ROOT, ROOT, ROOT, LINE, LINE, REKEYED, OWN + 1][self.random.below(7)];
        // The key of a lost issuing authority cannot be created again.
        if ca > OWN && self.clients.iter().filter_map(Client::certificate).any(|(by, _)| by == ca) {
            return;
        }
        if self.cluster.commit(Operation::CreateAuthority { authority: certificates::authority(ca) }).is_ok()
        {
            self.trace.push(format!("trust CA {ca}"));
            self.learn(ca);
            self.promises.grant(Basis::Ca(ca));
            if ca > OWN {
                self.save();
            }
        }
    }

    /// Records that the tenant has the certificate of a CA.
    pub(super) fn learn(&mut self, ca: usize) {
        self.promises.confirmed.issuers.extend(CAS[ca].issuer.map(|above| (Basis::Ca(ca), Basis::Ca(above))));
    }

    pub(super) fn create_device(&mut self, device: usize) {
        let create = Operation::CreateDevice { tenant: tenant(), name: name("d", device), labels: labels(0) };
        if self.cluster.commit(create).is_ok() {
            self.trace.push(format!("create device {device} with the label"));
        }
    }

    pub(super) fn add_client(&mut self, holds: Held, provenance: Provenance, how: &str) {
        let Provenance { device, signers, .. } = &provenance;
        self.trace.push(format!("{} of device {device} is {how}, {signers:?}", self.clients.len()));
        let seed = self.random.0;
        let issued = self.cluster.time;
        self.clients.push(Client {
            seed,
            issued,
            holds,
            is_offline: false,
            has_worked: false,
            session: None,
        });
        self.promises.credentials.push(provenance);
    }

    pub(super) fn register(&mut self, device: usize) {
        let ca = [ROOT, LINE, LINE, REKEYED][self.random.below(4)];
        let quirk = [None, None, Some(Quirk::OtherEncoding), Some(Quirk::Unverifiable)][self.random.below(4)];
        let has_chain = self.random.one_in(2) && ca != ROOT;
        // A deleted authority denies only the certificates that were registered before.
        if [ca, ROOT].into_iter().any(|ca| self.authority_state(ca) == Some(State::Deleted)) {
            return;
        }
        let new = certificates::leaf(
            ca,
            &certificates::serial(self.clients.len()),
            quirk,
            device,
            self.cluster.time,
        );
        let chain = Vec::from_iter(has_chain.then(|| CAS[ca].der.clone()));
        let Ok(placed) = plan::place_certificate(&self.cluster.store, &tenant(), &new.der, &chain) else {
            return;
        };
        let new = Box::new(NewCertificate {
            authority: placed.authority,
            registration: Some(placed.registration),
            ..new
        });
        if self.cluster.commit(Operation::AddCertificate { certificate: new.clone() }).is_ok() {
            self.cluster.write_links(plan::missing_links(&self.cluster.store, &new.id).expect(READ_SUCCEEDS));
            let signers = [ca].into_iter().chain(has_chain.then_some(ROOT)).map(Basis::Ca).collect();
            let possible = if ca == ROOT { Vec::new() } else { [ROOT, LINE, REKEYED].map(Basis::Ca).into() };
            let provenance = Provenance { device, signers, possible, ..Provenance::default() };
            self.add_client(
                Held::Certificate(ca, new),
                provenance,
                &format!("registered with quirk {quirk:?}"),
            );
        }
    }

    pub(super) fn issue(&mut self, device: usize) {
        self.sign(device, None);
    }

    /// Any client may ask, because it may have been denied after it connected.
    pub(super) fn renew(&mut self) {
        if let Some(old) = self.pick(|client| client.certificate().is_some() && !client.is_offline) {
            self.sign(self.promises.credentials[old].device, Some(old));
        }
    }

    fn sign(&mut self, device: usize, predecessor: Option<usize>) {
        let ca = OWN + usize::from(self.random.one_in(2) && self.authority_state(OWN + 1).is_some());
        let old = predecessor.and_then(|old| self.clients[old].certificate()).map(|(_, old)| old.fingerprint);
        let random = certificates::serial(self.clients.len());
        let position = query::position(&self.cluster.store).expect(READ_SUCCEEDS);
        let current = lineage::issued_serial(random, position, old.as_ref());
        let serial = if self.cluster.may_use_format_4 { &current[..] } else { &random };
        let certificate = Box::new(certificates::leaf(ca, serial, None, device, self.cluster.time));
        let holds = Held::Certificate(ca, certificate.clone());
        let operation = match old.map(RenewalProof::Certificate) {
            Some(proof) => RenewalCommand::Issue { certificate, proof }.into(),
            None => Operation::AddCertificate { certificate },
        };
        if self.cluster.commit(operation).is_ok() {
            let provenance =
                Provenance { device, signers: vec![Basis::Ca(ca)], predecessor, ..Provenance::default() };
            let how = predecessor.map_or("issued".to_owned(), |old| format!("renewed from {old}"));
            self.add_client(holds, provenance, &how);
        }
    }

    /// Adds a password or a token, which creates a missing device implicitly.
    pub(super) fn add_secret(&mut self, owner: usize) {
        let tenant = tenant();
        let device = name("d", owner);
        let unique = certificates::serial(self.clients.len());
        let (how, holds, operation) = if self.random.one_in(2) {
            let token =
                Box::new(NewToken { fingerprint: Fingerprint::of(&unique), tenant, device, not_after: None });
            ("a token", Held::Token(token.fingerprint), Operation::AddToken { token })
        } else {
            let verifier =
                Verifier::new(unique.into(), 4_096, [1; 32], [2; 32]).expect("the parameters are in range");
            let username = name("u", self.clients.len());
            let password =
                Box::new(NewPassword { tenant, username, device, verifier, client_id: None, as_token: None });
            ("a password", Held::Password(password.username.clone()), Operation::SetPassword { password })
        };
        if self.cluster.commit(operation).is_ok() {
            self.add_client(holds, Provenance { device: owner, ..Provenance::default() }, how);
        }
    }

    /// The provider issues JWTs whether or not the cluster trusts it.
    pub(super) fn issue_jwt(&mut self, device: usize) {
        let key = self.random.below(JWT_KEYS);
        let now = self.cluster.time.0 / 1_000;
        let claims = json!({
            "iss": "provider", "aud": "mqtt", "sub": format!("d{device}"), "jti": self.clients.len().to_string(),
            "iat": now, "exp": now + 1_000_000,
        });
        let signers = vec![Basis::JwtIssuer, Basis::JwtKey(key)];
        let possible = vec![Basis::DeviceName(device)];
        let provenance = Provenance { device, signers, possible, ..Provenance::default() };
        self.add_client(Held::Jwt(sign(key, key, &claims)), provenance, "a JWT");
    }

    pub(super) fn commit_jwt(&mut self, step: JwtStep) -> bool {
        self.cluster.commit(step.on(&tenant(), &name("i", 0))).is_ok()
    }

    /// Trusts the provider, or else changes its keys.
    pub(super) fn change_jwt_issuer(&mut self) {
        let config = JwtIssuerConfig {
            issuer: "provider".to_owned(),
            audiences: vec!["mqtt".to_owned()],
            algorithms: vec![JwtAlgorithm::EdDsa],
            device_claim: "sub".to_owned(),
            create_devices: true,
            jwks_url: Some("https://provider.example/keys".to_owned()),
            refresh_ms: None,
            ca_certificates: None,
            variant: None,
            sealed_authorization: None,
        };
        let keys = |first| (first..JWT_KEYS).map(|key| public_key(key, key)).collect();
        let key = self.random.below(JWT_KEYS);
        if self.commit_jwt(JwtStep::Create { config, keys: keys(0) }) {
            self.trace.push("trust the JWT issuer".to_owned());
            self.promises.confirmed.bans.retain(|(basis, _)| *basis != Basis::JwtIssuer);
            self.promises.grant(Basis::JwtIssuer);
        } else if self.random.one_in(3) {
            if self.commit_jwt(JwtStep::RemoveKey { thumbprint: public_key(key, key).thumbprint() }) {
                self.trace.push(format!("remove JWT key {key}"));
                self.promises.deny(Basis::JwtKey(key), Ban::Revoked);
            }
        } else if self.commit_jwt(JwtStep::Fetched { keys: keys(key), expected: None }) {
            self.trace.push(format!("the provider lists the keys from {key}"));
            (key..JWT_KEYS).for_each(|key| self.promises.grant(Basis::JwtKey(key)));
        }
    }
}
