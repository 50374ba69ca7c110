//! Principals: the authenticated identity of a connection.

use std::fmt;
use std::sync::Arc;

use crate::authority_path::CertificateChain;
use crate::ids::{Fingerprint, Millis};
use crate::lineage::HistoryPosition;
use crate::login::Token;
use crate::login::jwt::{self, JwtBasis, VerifiedJwt};
use crate::names::{AuthorityName, DeviceName, TenantName};

/// The authenticated identity of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Principal {
    /// The tenant.
    pub tenant: TenantName,
    /// The device; `None` for an anonymous client.
    pub device: Option<DeviceName>,
    /// How the client authenticated in the transport handshake.
    pub credential: TransportCredential,
    /// The password, token or JWT that the client sent, in addition to a certificate or instead of one.
    pub secret: Option<SecretCredential>,
}

/// A device's name together with its tenant's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QualifiedDevice {
    /// The tenant.
    pub tenant: TenantName,
    /// The device.
    pub name: DeviceName,
}

impl QualifiedDevice {
    /// Copies both names.
    pub fn new(tenant: &TenantName, name: &DeviceName) -> QualifiedDevice {
        QualifiedDevice { tenant: tenant.clone(), name: name.clone() }
    }
}

impl fmt::Display for QualifiedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.name)
    }
}

impl Principal {
    /// The device; `None` for an anonymous client.
    pub fn qualified_device(&self) -> Option<QualifiedDevice> {
        Some(QualifiedDevice::new(&self.tenant, self.device.as_ref()?))
    }

    /// The fingerprint of the client certificate.
    pub fn certificate(&self) -> Option<Fingerprint> {
        match &self.credential {
            TransportCredential::Certificate { fingerprint, .. } => Some(*fingerprint),
            TransportCredential::Anonymous => None,
        }
    }

    /// The fingerprints of the credentials that the client presented.
    pub fn presented_fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.certificate().into_iter().chain(self.secret.as_ref().map(|secret| secret.fingerprint))
    }

    /// The fingerprint of the client certificate's twin.
    pub fn twin(&self) -> Option<Fingerprint> {
        match &self.credential {
            TransportCredential::Certificate { twin, .. } => *twin,
            TransportCredential::Anonymous => None,
        }
    }

    /// All fingerprints under which the principal can be denied. A denial of any of them cuts the session.
    pub fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        let of_jwt = self.jwt().map(JwtBasis::fingerprints).into_iter().flatten();
        self.presented_fingerprints().chain(self.twin()).chain(of_jwt)
    }

    /// The keys by which a change finds the principal: its fingerprints, and one for its device.
    pub fn index_keys(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.fingerprints().chain(self.device.as_ref().map(|device| device_key(&self.tenant, device)))
    }

    /// The fingerprints that the message log stores with a session, to purge it and to authorize its will.
    pub fn session_fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.fingerprints().chain(self.jwt().and(self.not_after()).map(jwt::expiry_marker))
    }

    /// Whether the principal is a bridge, which the control plane connects instead of a listener.
    pub fn is_bridge(&self) -> bool {
        let token = self.secret.as_ref().filter(|secret| secret.kind == SecretKind::Token);
        token.is_some_and(|token| Token::is_for_bridge(&token.fingerprint))
    }

    /// The JWT that the client sent.
    pub fn jwt(&self) -> Option<&JwtBasis> {
        match &self.secret.as_ref()?.kind {
            SecretKind::Jwt(basis) => basis.as_deref(),
            SecretKind::Password | SecretKind::Token => None,
        }
    }

    /// The earliest expiry time of the principal's credentials.
    pub fn not_after(&self) -> Option<Millis> {
        let of_certificate = match &self.credential {
            TransportCredential::Certificate { not_after, .. } => Some(*not_after),
            TransportCredential::Anonymous => None,
        };
        let of_secret = self.secret.as_ref().and_then(|secret| secret.not_after);
        of_certificate.into_iter().chain(of_secret).min()
    }
}

/// The key of a device among [`Principal::index_keys`].
pub(crate) fn device_key(tenant: &TenantName, device: &DeviceName) -> Fingerprint {
    Fingerprint::of(["device", tenant.as_str(), device.as_str()].join("\0").as_bytes())
}

/// A password, token or JWT, sent separately from the transport handshake.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SecretCredential {
    /// The kind of secret.
    pub kind: SecretKind,
    /// The credential's fingerprint.
    pub fingerprint: Fingerprint,
    /// The expiry time, inclusive; `None` if the credential never expires.
    pub not_after: Option<Millis>,
}

impl From<&VerifiedJwt> for SecretCredential {
    fn from(jwt: &VerifiedJwt) -> SecretCredential {
        let kind = SecretKind::Jwt(Some(jwt.basis.clone()));
        SecretCredential { kind, fingerprint: jwt.identity, not_after: Some(jwt.not_after) }
    }
}

/// The kind of a [`SecretCredential`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SecretKind {
    /// A password.
    Password,
    /// A token.
    Token,
    /// A JWT. `None` stands for any valid JWT of the device; a connection always has a basis.
    Jwt(Option<Arc<JwtBasis>>),
}

/// How a connection authenticated in the transport handshake.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TransportCredential {
    /// No client certificate.
    Anonymous,
    /// A client certificate.
    Certificate {
        /// The credential's fingerprint.
        fingerprint: Fingerprint,
        /// The fingerprint of the certificate's [twin](crate::x509::twin), if it was verified through a
        /// chain. The twin may be the certificate that was originally issued and then denied.
        twin: Option<Fingerprint>,
        /// The nearest authority on the certificate's path when the client authenticated, if any.
        authority: Option<AuthorityName>,
        /// The rest of the authority path. `None` if this cluster issued the certificate, in which case
        /// `authority` is the whole path.
        chain: Option<Arc<CertificateChain>>,
        /// Shows whether a recovery may have lost the row of an issued certificate. Not needed if the row is known.
        position: Option<HistoryPosition>,
        /// The start of the validity period.
        not_before: Millis,
        /// The end of the validity period, inclusive.
        not_after: Millis,
    },
}
