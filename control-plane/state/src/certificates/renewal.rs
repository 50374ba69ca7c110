//! Certificate renewal and enrolment by devices.
//!
//! A device authenticates with its certificate, the *predecessor*, or with a one-time enrolment token. The
//! renewed certificate is a *successor*. Once a successor has connected, its predecessor is revoked as
//! superseded. Every other denial of a certificate also denies its successors, so that renewing a stolen
//! certificate does not escape its revocation.

use std::fmt;
use std::time::Duration;

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::LineageId;
use revoq_credentials::settings::format_duration;
use revoq_credentials::{AuthorityName, CertificateId, DeviceName, Fingerprint, Millis, Status, TenantName};

use super::command::NewCertificate;

/// A tenant's renewal settings. The devices of a tenant without them can neither renew nor enrol.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RenewalPolicy {
    /// The issuing authority. `None` selects the predecessor's, or else the tenant's only one.
    #[n(0)]
    pub authority: Option<AuthorityName>,
    /// The maximum lifetime of new certificates, in milliseconds.
    #[n(1)]
    pub ttl_ms: u64,
    /// Whether a registered certificate, such as a manufacturer's, can be exchanged for an issued one.
    #[n(2)]
    pub accepts_external: bool,
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for RenewalPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ttl {}", format_duration(Duration::from_millis(self.ttl_ms)))?;
        if let Some(authority) = &self.authority {
            write!(f, ", authority {authority}")?;
        }
        f.write_str(if self.accepts_external { ", external certificates accepted" } else { "" })
    }
}

/// A token with which a device obtains one certificate. A device has at most one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EnrolmentToken {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The device.
    #[n(1)]
    pub device: DeviceName,
    /// SHA-256 of the token. Tokens are always random, so the hash needs no key.
    #[n(2)]
    pub fingerprint: Fingerprint,
    /// The expiry time, inclusive.
    #[n(3)]
    pub not_after: Millis,
    /// The certificate that was issued for the token, once it is used.
    #[n(4)]
    pub certificate: Option<CertificateId>,
}

/// The link from a successor to its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Succession {
    /// The nearest predecessor that has a row.
    #[n(0)]
    pub predecessor: CertificateId,
    /// Before format 4, whether this or an earlier predecessor is suspended. See [`Ancestry::inherited`].
    #[n(1)]
    pub is_held: bool,
}

/// The denials that a certificate inherits from its predecessors, and passes on to its successors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ancestry {
    /// The most severe denial of any predecessor, apart from those of authority paths.
    #[n(0)]
    pub inherited: Option<Status>,
    /// The authority paths of the predecessors.
    #[n(1)]
    pub lineage: Option<LineageId>,
    /// Whether the certificate is suspended as well as superseded, which suspends its successors.
    #[n(2)]
    pub holds_successors: bool,
    /// Predecessors besides that of the [`Succession`]. They pass on denials, but are not superseded.
    #[n(3)]
    pub other_predecessors: Vec<CertificateId>,
    /// Whether a recovery lost the certificate's predecessor, so that any older certificate may be one.
    #[n(4)]
    pub is_uncertain: bool,
}

/// The credential with which a device requests a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RenewalProof {
    /// The certificate that the device presented in the TLS handshake.
    #[n(0)]
    Certificate(#[n(0)] Fingerprint),
    /// An enrolment token.
    #[n(1)]
    Token(#[n(0)] Fingerprint),
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for RenewalProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RenewalProof::Certificate(fingerprint) => write!(f, "successor of {fingerprint}"),
            RenewalProof::Token(_) => f.write_str("for an enrolment token"),
        }
    }
}

/// The commands of [`Feature::Renewal`](revoq_credentials::Feature::Renewal).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum RenewalCommand {
    /// Enables renewal for a tenant, or disables it with `None`.
    #[n(0)]
    SetPolicy {
        #[n(0)]
        tenant: TenantName,
        #[n(1)]
        policy: Option<RenewalPolicy>,
    },
    /// Creates or replaces the enrolment token of an existing device.
    #[n(1)]
    CreateToken {
        #[n(0)]
        tenant: TenantName,
        #[n(1)]
        device: DeviceName,
        #[n(2)]
        fingerprint: Fingerprint,
        #[n(3)]
        not_after: Millis,
    },
    /// Deletes the enrolment token of a device.
    #[n(2)]
    DeleteToken {
        #[n(0)]
        tenant: TenantName,
        #[n(1)]
        device: DeviceName,
    },
    /// Adds a certificate if `proof` is still valid. If `proof` has already obtained a valid certificate for
    /// the same key, nothing changes and the outcome names that certificate.
    #[n(3)]
    Issue {
        #[n(0)]
        certificate: Box<NewCertificate>,
        #[n(1)]
        proof: RenewalProof,
    },
    /// Repeats an [`Issue`](RenewalCommand::Issue) in a restored cluster. `proof` need not be valid any longer:
    /// the device already has the certificate, which cannot be revoked without a row.
    #[n(4)]
    Restore {
        #[n(0)]
        certificate: Box<NewCertificate>,
        #[n(1)]
        proof: RenewalProof,
        #[n(2)]
        issued: Millis,
    },
    /// Revokes a certificate as superseded because `successor` has connected, unless either is denied.
    #[n(5)]
    Supersede {
        #[n(0)]
        tenant: TenantName,
        #[n(1)]
        device: DeviceName,
        #[n(2)]
        certificate: CertificateId,
        #[n(3)]
        successor: CertificateId,
    },
}

/// A policy as the audit log shows it. The text is frozen.
pub(crate) fn policy_text(policy: Option<&RenewalPolicy>) -> String {
    policy.map_or_else(|| "disabled".to_owned(), ToString::to_string)
}
