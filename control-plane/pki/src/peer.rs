//! The identity in a certificate of the cluster authority.

use revoq_credentials::{Fingerprint, Millis, x509};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::signer::ClusterRole;

/// The contents of a certificate of the cluster authority. Its chain was verified in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    pub fingerprint: Fingerprint,
    /// `None` if the subject organization is not a known role.
    pub role: Option<ClusterRole>,
    /// The subject common name.
    pub name: String,
    pub not_before: Millis,
    pub not_after: Millis,
}

impl PeerCertificate {
    pub fn read(der: &[u8]) -> Option<PeerCertificate> {
        let parsed = x509::parse(der).ok()?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();
        let organization = subject.iter_organization().next().and_then(|name| name.as_str().ok());
        let name = subject.iter_common_name().next().and_then(|name| name.as_str().ok());
        Some(PeerCertificate {
            fingerprint: Fingerprint::of(der),
            role: organization.and_then(ClusterRole::parse),
            name: name.unwrap_or_default().to_owned(),
            not_before: parsed.not_before,
            not_after: parsed.not_after,
        })
    }
}
