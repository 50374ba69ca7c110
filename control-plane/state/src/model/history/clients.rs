//! Clients, and their handshakes with the broker node.

use super::certificates::OWN;
use super::{History, tenant};
use crate::certificates::renewal::RenewalCommand;
use crate::logins::JwtStep;
use crate::model::cluster::{ModelCluster, READ_SUCCEEDS};
use crate::model::promises::{Ban, Basis, Observation};
use crate::model::steps::name;
use crate::query::AdmissionEvaluator;
use crate::*;
use revoq_credentials::*;

pub(super) struct Client {
    /// Identifies the step that issued the credential.
    pub(super) seed: u64,
    pub(super) issued: Millis,
    pub(super) holds: Held,
    /// A client whose certificate has lost its row stays offline for a while, so that denials precede its return.
    pub(super) is_offline: bool,
    /// For a JWT, a use that a recovery lost does not count.
    pub(super) has_worked: bool,
    pub(super) session: Option<Principal>,
}

#[derive(Clone)]
pub(super) enum Held {
    /// With the CA that signed it.
    Certificate(usize, Box<NewCertificate>),
    Password(Username),
    Token(Fingerprint),
    Jwt(String),
}

impl Client {
    pub(super) fn certificate(&self) -> Option<(usize, &NewCertificate)> {
        if let Held::Certificate(ca, certificate) = &self.holds { Some((*ca, certificate)) } else { None }
    }

    pub(super) fn row(&self, cluster: &ModelCluster) -> Option<DeviceCredential> {
        let store = &cluster.store;
        let found = match &self.holds {
            Held::Certificate(_, own) => {
                revocation::query::credential_by_fingerprint(store, &own.fingerprint)
            }
            Held::Token(fingerprint) => revocation::query::credential_by_fingerprint(store, fingerprint),
            Held::Password(username) => query::password(store, &tenant(), username)
                .map(|found| found.map(|password| DeviceCredential::Password(Box::new(password)))),
            Held::Jwt(_) => Ok(None),
        };
        found.expect(READ_SUCCEEDS)
    }

    /// The registration that a first-use rule would make for this client now.
    pub(super) fn first_use(&self, cluster: &ModelCluster) -> Option<Operation> {
        let (_, presented) = self.certificate()?;
        (presented.taken.is_some() && self.row(cluster).is_none())
            .then(|| Operation::AddCertificate { certificate: Box::new(presented.clone()) })
    }

    /// Returns the principal if the client is accepted.
    fn handshake(&self, cluster: &mut ModelCluster, view: &View) -> Option<Principal> {
        if let Some(registration) = self.first_use(cluster) {
            cluster.commit(registration).ok()?;
            let view = cluster.snapshot();
            return self.handshake(cluster, &view);
        }
        let principal = match &self.holds {
            Held::Certificate(OWN.., certificate) => issued_principal(certificate),
            Held::Jwt(text) => jwt_principal(cluster, text)?,
            _ => {
                let mut evaluator = AdmissionEvaluator::new(&cluster.store).expect(READ_SUCCEEDS);
                evaluator.principal(&self.row(cluster)?).expect(READ_SUCCEEDS)
            }
        };
        let mut verdict = view.verdict(&principal, cluster.time);
        if verdict == AdmissionVerdict::Deny(RejectionCause::Unrecorded) {
            let id = CertificateId(u128::from(cluster.revision.0).to_be_bytes());
            let certificate = Box::new(NewCertificate { id, ..self.certificate()?.1.clone() });
            cluster.commit(Operation::RecordCertificate { certificate }).ok()?;
            let mut view = view.clone();
            cluster.events.iter().for_each(|event| drop(view.apply(event)));
            verdict = view.verdict(&principal, cluster.time);
        }
        (verdict == AdmissionVerdict::Allow).then_some(principal)
    }
}

/// A broker node reads an issued certificate's principal from the certificate alone.
fn issued_principal(certificate: &NewCertificate) -> Principal {
    let NewCertificate { tenant, device, authority, fingerprint, not_before, not_after, .. } =
        certificate.clone();
    let credential = TransportCredential::Certificate {
        fingerprint,
        twin: None,
        authority,
        chain: None,
        position: lineage::position_of(&certificate.serial),
        not_before,
        not_after,
    };
    Principal { tenant, device: Some(device), credential, secret: None }
}

fn jwt_principal(cluster: &mut ModelCluster, text: &str) -> Option<Principal> {
    let jwt = query::jwt::evaluate(&cluster.store, &tenant(), text.as_bytes(), cluster.time, &|_| None);
    let jwt = jwt.expect(READ_SUCCEEDS).ok()?;
    if jwt.is_first_use {
        cluster.commit(JwtStep::FirstUse { device: jwt.device.clone() }.on(&tenant(), &name("i", 0))).ok()?;
    }
    let credential = TransportCredential::Anonymous;
    let secret = Some(SecretCredential::from(&jwt));
    Some(Principal { tenant: tenant(), device: Some(jwt.device), credential, secret })
}

impl History {
    /// Lets every client connect. An offline client tries a copy of the cluster, so that it leaves no row.
    pub(super) fn observe(&mut self) -> Result<Vec<Observation>, String> {
        let mut observations = Vec::new();
        for index in 0..self.clients.len() {
            self.deliver_events();
            let client = &mut self.clients[index];
            let mut copy = client.is_offline.then(|| self.cluster.clone());
            let principal = client.handshake(copy.as_mut().unwrap_or(&mut self.cluster), &self.view);
            let works = principal.is_some() || client.session.is_some();
            client.has_worked |= works;
            observations
                .push(Observation { works, is_accepted: copy.is_none().then_some(principal.is_some()) });
            client.session = client.session.take().or(principal.filter(|_| copy.is_none()));
        }
        self.deliver_events();
        if self.view != self.cluster.snapshot() {
            return Err("the events and the snapshot give different views".to_owned());
        }
        Ok(observations)
    }

    pub(super) fn deliver_events(&mut self) {
        for event in std::mem::take(&mut self.cluster.events) {
            let affected = self.view.apply(&event);
            self.sweep(&affected);
            if let Some((_, missed)) = &mut self.absent {
                missed.push(event);
            }
        }
        self.view.advance(self.cluster.revision);
    }

    pub(super) fn sweep(&mut self, affected: &[AffectedPrincipals]) {
        for client in &mut self.clients {
            client.session.take_if(|principal| {
                affected.iter().any(|one| one.concerns(principal))
                    && self.view.verdict(principal, self.cluster.time) != AdmissionVerdict::Allow
            });
        }
    }

    /// A client with an issued certificate connects, and the broker node reports that.
    pub(super) fn come_online(&mut self) {
        let is_issued = |client: &Client| matches!(client.holds, Held::Certificate(OWN.., _));
        let Some(index) = self.pick(|client| client.is_offline).or(self.pick(is_issued)) else { return };
        let client = &mut self.clients[index];
        let is_accepted = client.handshake(&mut self.cluster, &self.view).is_some();
        if std::mem::take(&mut client.is_offline) {
            self.trace.push(format!("{index} returns without a row, accepted: {is_accepted}"));
        }
        let Some((_, used)) = client.certificate().filter(|_| is_accepted) else { return };
        for operation in plan::supersessions(&self.cluster.store, &used.fingerprint).expect(READ_SUCCEEDS) {
            let Operation::Renewal { command: RenewalCommand::Supersede { certificate, .. } } = operation
            else {
                continue;
            };
            let old = (0..self.clients.len()).find(|old| self.certificate_id(*old) == Some(certificate));
            if self.cluster.commit(operation).is_ok_and(|outcome| outcome.changed > 0)
                && let Some(old) = old
            {
                self.trace.push(format!("{index} supersedes {old}"));
                self.promises.deny(Basis::Credential(old), Ban::Superseded);
            }
        }
    }

    pub(super) fn certificate_id(&self, index: usize) -> Option<CertificateId> {
        match self.clients[index].row(&self.cluster)? {
            DeviceCredential::Certificate(row) => Some(row.id),
            _ => None,
        }
    }
}
