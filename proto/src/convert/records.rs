//! Conversions of the stored records that queries return.
use revoq_credentials::{
    Administrator, AuditEntry, Authority, AuthorityView, Certificate, Device, Millis, MosquittoAlgorithm,
    MosquittoHash, Node, Password, Revision, RevocationReason, Shown, State, Status, Tenant, Token, Verifier,
};

use super::ConvertError;
use super::values::{
    array, certificate_id, fingerprint, labels, optional_time, parse, parse_optional, revocation_reason,
    role, serial, state, to_bytes, to_labels,
};
use crate::v1;

impl From<&Tenant> for v1::Tenant {
    fn from(tenant: &Tenant) -> v1::Tenant {
        v1::Tenant {
            name: tenant.name.to_string(),
            state: v1::State::from(tenant.status.state).into(),
            created_ms: tenant.created.0,
        }
    }
}

impl From<&Device> for v1::Device {
    fn from(device: &Device) -> v1::Device {
        v1::Device {
            tenant: device.tenant.to_string(),
            name: device.name.to_string(),
            labels: to_labels(&device.labels),
            state: v1::State::from(device.status.state).into(),
            created_ms: device.created.0,
            certificates: device.certificates,
            made_by: device.made_by.as_ref().map_or_default(ToString::to_string),
        }
    }
}

impl TryFrom<v1::Device> for Device {
    type Error = ConvertError;

    fn try_from(wire: v1::Device) -> Result<Device, ConvertError> {
        Ok(Device {
            tenant: parse("device.tenant", &wire.tenant)?,
            name: parse("device.name", &wire.name)?,
            labels: labels("device.labels", &wire.labels)?,
            status: status(state("device.state", wire.state)?, RevocationReason::Unspecified),
            created: Millis(wire.created_ms),
            certificates: wire.certificates,
            made_by: parse_optional("device.made_by", &wire.made_by)?,
        })
    }
}

impl From<&Authority> for v1::Authority {
    fn from(authority: &Authority) -> v1::Authority {
        v1::Authority::from(&AuthorityView::from(authority))
    }
}

impl From<&Certificate> for v1::Certificate {
    fn from(certificate: &Certificate) -> v1::Certificate {
        let reason = certificate.status.reason.unwrap_or_default();
        v1::Certificate {
            id: certificate.id.to_string(),
            tenant: certificate.tenant.to_string(),
            device: certificate.device.to_string(),
            authority: certificate.authority.as_ref().map_or_default(ToString::to_string),
            fingerprint: to_bytes(&certificate.fingerprint.0),
            serial: to_bytes(certificate.serial.as_bytes()),
            issuer: to_bytes(&certificate.issuer),
            issuer_text: certificate.issuer_text.clone(),
            subject_text: certificate.subject_text.clone(),
            not_before_ms: certificate.not_before.0,
            not_after_ms: certificate.not_after.0,
            state: v1::State::from(certificate.status.state).into(),
            reason: v1::RevocationReason::from(reason).into(),
            issued_ms: certificate.issued.0,
            first_used_ms: certificate.first_used.unwrap_or_default().0,
            last_used_ms: certificate.last_used.unwrap_or_default().0,
            revision: certificate.revision.0,
            der: to_bytes(&certificate.der),
            ..Default::default()
        }
    }
}

impl From<&Password> for v1::Password {
    /// Omits the verifier, which only brokers receive.
    fn from(password: &Password) -> v1::Password {
        let reason = password.status.reason.unwrap_or_default();
        v1::Password {
            tenant: password.tenant.to_string(),
            username: password.username.to_string(),
            device: password.device.to_string(),
            fingerprint: to_bytes(&password.fingerprint.0),
            state: v1::State::from(password.status.state).into(),
            reason: v1::RevocationReason::from(reason).into(),
            iterations: password.verifier.iterations(),
            client_id: password.client_id.clone().unwrap_or_default(),
            set_ms: password.set.0,
            first_used_ms: password.first_used.unwrap_or_default().0,
            last_used_ms: password.last_used.unwrap_or_default().0,
            revision: password.revision.0,
            ..Default::default()
        }
    }
}

impl From<&Token> for v1::Token {
    fn from(token: &Token) -> v1::Token {
        let reason = token.status.reason.unwrap_or_default();
        v1::Token {
            id: token.id().to_string(),
            tenant: token.tenant.to_string(),
            device: token.device.to_string(),
            fingerprint: to_bytes(&token.fingerprint.0),
            state: v1::State::from(token.status.state).into(),
            reason: v1::RevocationReason::from(reason).into(),
            not_after_ms: token.not_after.unwrap_or_default().0,
            created_ms: token.created.0,
            first_used_ms: token.first_used.unwrap_or_default().0,
            last_used_ms: token.last_used.unwrap_or_default().0,
            revision: token.revision.0,
            ..Default::default()
        }
    }
}

impl From<&Verifier> for v1::Verifier {
    fn from(verifier: &Verifier) -> v1::Verifier {
        match verifier {
            Verifier::Scram(scram) => v1::Verifier {
                salt: to_bytes(scram.salt()),
                iterations: scram.iterations(),
                stored_key: to_bytes(scram.stored_key()),
                server_key: to_bytes(scram.server_key()),
                ..Default::default()
            },
            Verifier::Imported(hash) => {
                v1::Verifier { imported: hash.as_str().to_owned(), ..Default::default() }
            }
            Verifier::Mosquitto(hash) => {
                let mosquitto = v1::MosquittoHash {
                    algorithm: hash.algorithm().code().into(),
                    iterations: hash.iterations(),
                    salt: to_bytes(hash.salt()),
                    hash: to_bytes(hash.hash()),
                };
                v1::Verifier { mosquitto: Some(mosquitto), ..Default::default() }
            }
        }
    }
}

impl TryFrom<v1::MosquittoHash> for MosquittoHash {
    type Error = ConvertError;

    fn try_from(wire: v1::MosquittoHash) -> Result<MosquittoHash, ConvertError> {
        let code = u8::try_from(wire.algorithm).ok();
        let algorithm = code.and_then(MosquittoAlgorithm::from_code).ok_or_else(|| {
            ConvertError::new("mosquitto.algorithm", wire.algorithm.to_string(), "expected 6 or 7")
        })?;
        let hash = array("mosquitto.hash", &wire.hash)?;
        MosquittoHash::new(algorithm, wire.iterations, wire.salt.to_vec(), hash)
            .map_err(|error| ConvertError::name("mosquitto", error))
    }
}

impl TryFrom<v1::Verifier> for Verifier {
    type Error = ConvertError;

    fn try_from(wire: v1::Verifier) -> Result<Verifier, ConvertError> {
        if let Some(mosquitto) = wire.mosquitto {
            return mosquitto.try_into().map(Verifier::Mosquitto);
        }
        if !wire.imported.is_empty() {
            let hash = wire.imported.parse().map(Verifier::Imported);
            return hash.map_err(|error| ConvertError::new("verifier.imported", "…", error.to_string()));
        }
        // Errors report lengths and ranges, but never the keys.
        let stored_key = array("verifier.stored_key", &wire.stored_key)?;
        let server_key = array("verifier.server_key", &wire.server_key)?;
        Verifier::new(wire.salt.to_vec(), wire.iterations, stored_key, server_key)
            .map_err(|error| ConvertError::name("verifier", error))
    }
}

impl TryFrom<v1::Certificate> for Certificate {
    type Error = ConvertError;

    /// The message does not carry the state before a suspension, so it is assumed to be active.
    fn try_from(wire: v1::Certificate) -> Result<Certificate, ConvertError> {
        let reason = revocation_reason("certificate.reason", wire.reason)?;
        Ok(Certificate {
            id: certificate_id("certificate.id", &wire.id)?,
            tenant: parse("certificate.tenant", &wire.tenant)?,
            device: parse("certificate.device", &wire.device)?,
            authority: parse_optional("certificate.authority", &wire.authority)?,
            fingerprint: fingerprint("certificate.fingerprint", &wire.fingerprint)?,
            serial: serial("certificate.serial", &wire.serial)?,
            issuer: wire.issuer.to_vec(),
            issuer_text: wire.issuer_text,
            subject_text: wire.subject_text,
            not_before: Millis(wire.not_before_ms),
            not_after: Millis(wire.not_after_ms),
            status: status(state("certificate.state", wire.state)?, reason),
            issued: Millis(wire.issued_ms),
            first_used: optional_time(wire.first_used_ms),
            last_used: optional_time(wire.last_used_ms),
            revision: Revision(wire.revision),
            der: wire.der.to_vec(),
        })
    }
}

/// Builds a status from the state and reason in a message.
fn status(state: State, reason: RevocationReason) -> Status {
    let before = (state == State::Suspended).then_some(State::Active);
    let outlives = state == State::Deleted && reason != RevocationReason::Unspecified;
    let reason = (state == State::Revoked || outlives).then_some(reason);
    Status::from_parts(state, before, reason).expect("the parts are consistent with the state")
}

impl From<&Administrator> for v1::Administrator {
    fn from(administrator: &Administrator) -> v1::Administrator {
        v1::Administrator {
            name: administrator.name.to_string(),
            role: administrator.role.code().into(),
            fingerprint: to_bytes(&administrator.fingerprint.0),
            not_after_ms: administrator.not_after.0,
            tenant: administrator.tenant.as_ref().map_or_default(ToString::to_string),
            by_token: administrator.shows == Some(Shown::Token),
        }
    }
}

impl TryFrom<v1::Administrator> for Administrator {
    type Error = ConvertError;

    fn try_from(wire: v1::Administrator) -> Result<Administrator, ConvertError> {
        Ok(Administrator {
            name: parse("administrator.name", &wire.name)?,
            role: role("administrator.role", wire.role)?,
            fingerprint: fingerprint("administrator.fingerprint", &wire.fingerprint)?,
            not_after: Millis(wire.not_after_ms),
            tenant: parse_optional("administrator.tenant", &wire.tenant)?,
            shows: wire.by_token.then_some(Shown::Token),
        })
    }
}

impl From<&Node> for v1::NodeStatus {
    /// Converts the stored fields. The caller fills in the status, revision, sessions and lease.
    fn from(node: &Node) -> v1::NodeStatus {
        v1::NodeStatus {
            node: node.id.0,
            name: node.name.to_string(),
            kind: v1::NodeKind::from(node.kind).into(),
            address: node.address.clone().unwrap_or_default(),
            joined_ms: node.joined.0,
            ..Default::default()
        }
    }
}

impl From<&Node> for v1::Replica {
    fn from(node: &Node) -> v1::Replica {
        v1::Replica {
            node: node.id.0,
            name: node.name.to_string(),
            address: node.address.clone().unwrap_or_default(),
        }
    }
}

impl From<&AuditEntry> for v1::AuditEntry {
    fn from(entry: &AuditEntry) -> v1::AuditEntry {
        v1::AuditEntry {
            number: entry.number,
            revision: entry.revision.0,
            time_ms: entry.time.0,
            actor: entry.actor.clone(),
            action: entry.action.clone(),
            subject: entry.subject.clone(),
            before: entry.before.clone(),
            after: entry.after.clone(),
            detail: entry.detail.clone(),
            outcome: entry.outcome.clone(),
            previous_hash: to_bytes(&entry.previous_hash),
            hash: to_bytes(&entry.hash),
            record: to_bytes(entry.record.as_deref().unwrap_or_default()),
        }
    }
}

impl TryFrom<v1::AuditEntry> for AuditEntry {
    type Error = ConvertError;

    fn try_from(wire: v1::AuditEntry) -> Result<AuditEntry, ConvertError> {
        Ok(AuditEntry {
            number: wire.number,
            revision: Revision(wire.revision),
            time: Millis(wire.time_ms),
            actor: wire.actor,
            action: wire.action,
            subject: wire.subject,
            before: wire.before,
            after: wire.after,
            detail: wire.detail,
            outcome: wire.outcome,
            previous_hash: array("entry.previous_hash", &wire.previous_hash)?,
            hash: array("entry.hash", &wire.hash)?,
            record: (!wire.record.is_empty()).then(|| wire.record.to_vec()),
            target: None,
        })
    }
}
