//! Principals: the authenticated identity of a connection.

use std::sync::Arc;

use crate::authority_path::Chain;
use crate::ids::{Fingerprint, Millis};
use crate::names::{AuthorityName, DeviceName, TenantName};

/// The authenticated identity of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Principal {
    /// Where it belongs.
    pub tenant: TenantName,
    /// Absent for an anonymous client.
    pub device: Option<DeviceName>,
    /// How it proved that in the handshake of the transport.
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

    /// All by which its credentials may be denied: its session falls with each of them.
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

/// A credential that a client says, and does not show in the handshake of the transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Secret {
    /// What it is.
    pub kind: SecretKind,
    /// Which.
    pub fingerprint: Fingerprint,
    /// Valid until, inclusive; `None`: it does not expire.
    pub not_after: Option<Millis>,
}

/// What a [`Secret`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SecretKind {
    /// A password.
    Password,
    /// A token.
    Token,
}

/// How a connection proved who it is in the handshake of the transport.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Credential {
    /// Not at all.
    Anonymous,
    /// By a client certificate.
    Certificate {
        /// Which.
        fingerprint: Fingerprint,
        /// Of its [twin](crate::x509::twin), where a chain vouched for it: that may be the one that was issued, and is denied.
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
