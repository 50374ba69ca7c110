//! Principals: the authenticated identity of a connection.

use std::sync::Arc;

use crate::authority_path::Chain;
use crate::ids::{Fingerprint, Millis};
use crate::names::{AuthorityName, DeviceName, TenantName};

/// The authenticated identity of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Principal {
    /// The tenant.
    pub tenant: TenantName,
    /// Absent for an anonymous client.
    pub device: Option<DeviceName>,
    /// How the client authenticated in the transport handshake.
    pub credential: Credential,
    /// The password or token that it has, besides a certificate or instead of one.
    pub secret: Option<Secret>,
}

impl Principal {
    /// The fingerprint of the client certificate.
    pub fn certificate(&self) -> Option<Fingerprint> {
        match &self.credential {
            Credential::Certificate { fingerprint, .. } => Some(*fingerprint),
            Credential::Anonymous => None,
        }
    }

    /// The fingerprints of the credentials that it authenticated with.
    pub fn shown(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.certificate().into_iter().chain(self.secret.map(|secret| secret.fingerprint))
    }

    /// The fingerprint of the client certificate's twin.
    pub fn twin(&self) -> Option<Fingerprint> {
        match &self.credential {
            Credential::Certificate { twin, .. } => *twin,
            Credential::Anonymous => None,
        }
    }

    /// All fingerprints under which the principal can be denied. A denial of any of them cuts the session.
    pub fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.shown().chain(self.twin())
    }

    /// When the first of its credentials expires.
    pub fn not_after(&self) -> Option<Millis> {
        let of_certificate = match &self.credential {
            Credential::Certificate { not_after, .. } => Some(*not_after),
            Credential::Anonymous => None,
        };
        let of_secret = self.secret.and_then(|secret| secret.not_after);
        of_certificate.into_iter().chain(of_secret).min()
    }
}

/// A password or token, sent separately from the transport handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Secret {
    /// The kind of secret.
    pub kind: SecretKind,
    /// The credential's fingerprint.
    pub fingerprint: Fingerprint,
    /// Valid until, inclusive; `None`: it does not expire.
    pub not_after: Option<Millis>,
}

/// The kind of a [`Secret`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SecretKind {
    /// A password.
    Password,
    /// A token.
    Token,
}

/// How a connection authenticated in the transport handshake.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Credential {
    /// No client certificate.
    Anonymous,
    /// A client certificate.
    Certificate {
        /// The credential's fingerprint.
        fingerprint: Fingerprint,
        /// The fingerprint of its [twin](crate::x509::twin), if it was verified through a chain. The twin may
        /// be the certificate that was issued and denied.
        twin: Option<Fingerprint>,
        /// The nearest authority above it when the client authenticated, if there was one.
        authority: Option<AuthorityName>,
        /// The rest of its authority path. `None` if it was issued here: `authority` is then the whole path.
        chain: Option<Arc<Chain>>,
        /// Valid from.
        not_before: Millis,
        /// Valid until, inclusive.
        not_after: Millis,
    },
}
