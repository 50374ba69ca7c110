//! Tenants, devices, authorities, certificates.
use std::collections::BTreeMap;

use revoq_credentials::{RevocationReason, Serial, State, pem};
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    AuthorityKind, Password, RegistrationMode, Reported, Tabular, Timestamp, Token, fields, from_wire, hex,
    last_used_note, non_empty, own_state, parent_denial, reason, state,
};

/// A tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Tenant`")]
pub struct Tenant {
    pub name: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    pub created: Timestamp,
}

impl From<v1::Tenant> for Tenant {
    fn from(wire: v1::Tenant) -> Tenant {
        Tenant { name: wire.name, state: state(wire.state), created: wire.created_ms.into() }
    }
}

impl Tabular for Tenant {
    const COLUMNS: &'static [&'static str] = &["name", "state", "created"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: name, state, created)
    }
}

/// A device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Device`")]
pub struct Device {
    pub tenant: String,
    pub name: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    pub labels: BTreeMap<String, String>,
    pub certificates: u32,
    /// The external authority whose registration rule created the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub made_by: Option<String>,
    pub created: Timestamp,
}

impl From<v1::Device> for Device {
    fn from(wire: v1::Device) -> Device {
        Device {
            tenant: wire.tenant,
            name: wire.name,
            state: state(wire.state),
            labels: wire.labels.into_iter().map(|label| (label.key, label.value)).collect(),
            certificates: wire.certificates,
            made_by: non_empty(wire.made_by),
            created: wire.created_ms.into(),
        }
    }
}

impl Tabular for Device {
    const COLUMNS: &'static [&'static str] = &["name", "state", "certificates", "labels", "created"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        fields!(self: tenant, name, state, certificates, "labels" => labels.join(","), [made_by], created)
    }
}

/// The result of creating a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct DeviceCreated {
    /// The revision of the change.
    pub revision: u64,
    /// The device.
    pub device: Device,
}

impl DeviceCreated {
    /// Converts a response. Returns `None` if it has no device.
    #[must_use]
    pub fn new(wire: v1::CreateDeviceResponse) -> Option<DeviceCreated> {
        Some(DeviceCreated { revision: wire.revision, device: wire.device?.into() })
    }
}

/// A device with its certificates, passwords and tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `ShowDeviceResponse`")]
pub struct DeviceDetails {
    #[serde(flatten)]
    pub device: Device,
    pub all_certificates: Vec<Certificate>,
    pub passwords: Vec<Password>,
    pub tokens: Vec<Token>,
    pub revision: u64,
}

impl DeviceDetails {
    /// Converts a response. Returns `None` if it has no device.
    #[must_use]
    pub fn new(wire: v1::ShowDeviceResponse) -> Option<DeviceDetails> {
        let certificates = wire.certificates.into_iter();
        Some(DeviceDetails {
            device: wire.device?.into(),
            all_certificates: certificates.map(|one| Certificate::from(one).without_pem()).collect(),
            passwords: wire.passwords.into_iter().map(Password::from).collect(),
            tokens: wire.tokens.into_iter().map(Token::from).collect(),
            revision: wire.revision,
        })
    }
}

/// An authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Authority`")]
pub struct Authority {
    pub tenant: String,
    pub name: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    #[schema(value_type = String)]
    pub kind: AuthorityKind,
    pub fingerprint: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub created: Timestamp,
    /// For an external authority: `required`, `on-first-use` or `on-approval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub registration: Option<RegistrationMode>,
    /// The name template for devices created at their first connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_name: Option<String>,
    /// The label templates for those devices.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_labels: BTreeMap<String, String>,
    /// Present if certificates are also registered for existing devices that have those labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub existing_devices: Option<bool>,
    /// Present if only certificates that the authority signed itself are registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub direct_only: Option<bool>,
    /// Present if certificates with different keys can join one device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub several_keys: Option<bool>,
    /// The defects that the CA certificates of such a registration may have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted_defects: Vec<String>,
    /// For an issuing authority below an external CA: that CA's subject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The certificates from that CA to the root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuers_pem: Option<String>,
    pub pem: String,
}

impl From<v1::Authority> for Authority {
    fn from(wire: v1::Authority) -> Authority {
        let registration = match &wire.first_use {
            None => RegistrationMode::Required,
            Some(rule) if rule.needs_approval => RegistrationMode::OnApproval,
            Some(_) => RegistrationMode::OnFirstUse,
        };
        let existing_devices = wire.first_use.iter().any(|rule| rule.existing_devices).then_some(true);
        let accepted_defects = wire.first_use.iter().flat_map(|rule| rule.accepted_defects.clone()).collect();
        let direct_only = wire.first_use.iter().any(|rule| rule.direct_only).then_some(true);
        let several_keys = wire.first_use.iter().any(v1::FirstUse::several_keys).then_some(true);
        let (device_name, labels) = wire.first_use.map(|rule| (rule.device, rule.labels)).unzip();
        let labels = labels.unwrap_or_default().into_iter();
        Authority {
            tenant: wire.tenant,
            name: wire.name,
            state: state(wire.state),
            kind: if wire.signs { AuthorityKind::Issuing } else { AuthorityKind::Trusted },
            fingerprint: hex(&wire.fingerprint),
            not_before: wire.not_before_ms.into(),
            not_after: wire.not_after_ms.into(),
            created: wire.created_ms.into(),
            registration: (!wire.signs).then_some(registration),
            issuer: wire
                .issuers
                .first()
                .and_then(|der| revoq_credentials::x509::parse(der).ok())
                .map(|ca| ca.subject_text),
            issuers_pem: (!wire.issuers.is_empty()).then(|| pem::encode_certificates(&wire.issuers)),
            device_name,
            existing_devices,
            direct_only,
            several_keys,
            accepted_defects,
            device_labels: labels.map(|label| (label.key, label.value)).collect(),
            pem: pem::encode(pem::CERTIFICATE, &wire.certificate),
        }
    }
}

impl Tabular for Authority {
    const COLUMNS: &'static [&'static str] =
        &["name", "state", "kind", "registration", "not_after", "fingerprint"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let labels = self.device_labels.iter().map(|(key, value)| format!("{key}={value}"));
        fields! { self:
            tenant, name, state, kind, [issuer], [registration], [device_name], [existing_devices], [direct_only],
            [several_keys], "accepted_defects" => self.accepted_defects.join(","),
            "device_labels" => labels.collect::<Vec<_>>().join(","),
            fingerprint, not_before, not_after, created,
        }
    }
}

/// The result of creating or trusting an authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AuthorityCreated {
    /// The revision of the change.
    pub revision: u64,
    /// The authority.
    pub authority: Authority,
    /// For an external authority: the number of registered certificates that it signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linked: Option<u64>,
    /// Warnings for the operator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl AuthorityCreated {
    /// Converts a response. Returns `None` if it has no authority.
    #[must_use]
    pub fn new(wire: v1::CreateAuthorityResponse) -> Option<AuthorityCreated> {
        let authority = wire.authority?;
        let linked = (!authority.signs).then_some(wire.linked);
        Some(AuthorityCreated {
            revision: wire.revision,
            authority: authority.into(),
            linked,
            warnings: wire.warnings,
        })
    }
}

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Certificate`")]
pub struct Certificate {
    pub id: String,
    pub tenant: String,
    pub device: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    /// The parent, such as the device or tenant, whose state denies the certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<String>,
    /// The state that broker nodes enforce. Present with `denied_by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub effective_state: Option<Reported<State>>,
    #[schema(value_type = Option<String>)]
    pub reason: Option<Reported<RevocationReason>>,
    pub authority: Option<String>,
    pub fingerprint: String,
    pub serial: String,
    pub issuer: String,
    pub subject: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub issued: Timestamp,
    pub first_used: Timestamp,
    pub last_used: Timestamp,
    pub revision: u64,
    /// The certificate in PEM. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pem: Option<String>,
}

impl From<v1::Certificate> for Certificate {
    fn from(wire: v1::Certificate) -> Certificate {
        let serial = Serial::from_bytes(&wire.serial);
        let (denied_by, effective_state) = parent_denial(wire.denied_by, wire.effective_state);
        from_wire!(wire => Certificate {
            id, tenant, device, revision;
            state: state(wire.state),
            denied_by,
            effective_state,
            reason: reason(wire.state, wire.reason),
            authority: non_empty(wire.authority),
            fingerprint: hex(&wire.fingerprint),
            serial: serial.map_or_else(|_| hex(&wire.serial), |serial| serial.to_string()),
            issuer: wire.issuer_text,
            subject: wire.subject_text,
            not_before: wire.not_before_ms.into(),
            not_after: wire.not_after_ms.into(),
            issued: wire.issued_ms.into(),
            first_used: wire.first_used_ms.into(),
            last_used: wire.last_used_ms.into(),
            pem: (!wire.der.is_empty()).then(|| pem::encode(pem::CERTIFICATE, &wire.der)),
        })
    }
}

impl Certificate {
    /// Removes the PEM, for lists.
    #[must_use]
    pub fn without_pem(self) -> Certificate {
        Certificate { pem: None, ..self }
    }
}

impl Tabular for Certificate {
    const COLUMNS: &'static [&'static str] =
        &["id", "device", "state", "authority", "not_after", "serial", "denied_by"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            id, tenant, device,
            "state" => self.effective_state.as_ref().unwrap_or(&self.state),
            [denied_by],
            "own_state" => own_state(&self.state, self.denied_by.as_ref()),
            [reason],
            "authority" => self.authority.as_deref().unwrap_or("(registered)"),
            fingerprint, serial, issuer, subject, not_before, not_after, issued, first_used, last_used,
            "note" => last_used_note(self.last_used),
            revision,
        }
    }
}

/// Whether a credential would be accepted now, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `ExplainResponse`")]
pub struct CredentialExplanation {
    pub allowed: bool,
    pub revision: u64,
    pub checks: Vec<CredentialCheck>,
}

/// One check that a broker node makes before it accepts a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `ExplainResponse.Check`")]
pub struct CredentialCheck {
    pub passed: bool,
    pub subject: String,
    pub finding: String,
}

impl From<v1::ExplainResponse> for CredentialExplanation {
    fn from(wire: v1::ExplainResponse) -> CredentialExplanation {
        let check = |c: v1::explain_response::Check| CredentialCheck {
            passed: c.passed,
            subject: c.subject,
            finding: c.finding,
        };
        CredentialExplanation {
            allowed: wire.allowed,
            revision: wire.revision,
            checks: wire.checks.into_iter().map(check).collect(),
        }
    }
}

impl Tabular for CredentialCheck {
    const COLUMNS: &'static [&'static str] = &["check", "subject", "finding"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: "check" => if self.passed { "ok" } else { "REFUSED" }, subject, finding)
    }
}
