//! The result of verifying a JWT, which a connection keeps instead of the JWT.

use std::sync::Arc;

use crate::ids::{Fingerprint, Millis};
use crate::names::{DeviceName, JwtIssuerName, TenantName};

const EXPIRY_MARKER: &[u8; 24] = b"revoq: expiry of the JWT";

/// A JWT that a replica has accepted. A view may deny it later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedJwt {
    /// The issuer's tenant.
    pub tenant: TenantName,
    /// The device that the JWT names.
    pub device: DeviceName,
    /// The fingerprint of the device's [`JwtIdentity`](crate::login::jwt::JwtIdentity).
    pub identity: Fingerprint,
    /// The expiry time, inclusive, limited by [`JWT_CONNECTION_MS_MAX`](crate::limits::JWT_CONNECTION_MS_MAX).
    pub not_after: Millis,
    /// The other conditions of its acceptance.
    pub basis: Arc<JwtBasis>,
    /// Whether `JwtStep::FirstUse` must be committed before the client connects.
    pub is_first_use: bool,
}

/// The conditions on which a JWT was accepted, apart from its device.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct JwtBasis {
    /// The issuer's name, for display.
    pub issuer: JwtIssuerName,
    /// The JWT's [ID](crate::login::jwt::UnverifiedJwt::id), for display.
    pub id: String,
    /// Denied while the issuer is.
    pub issuer_fingerprint: Fingerprint,
    /// Denied once the ID is revoked.
    pub id_fingerprint: Fingerprint,
    /// Denied once the signing key is removed.
    pub key_fingerprint: Fingerprint,
    /// Denied once the issuer stops accepting this `iss`, audience, algorithm, device claim or variant.
    pub rule_fingerprint: Fingerprint,
}

impl JwtBasis {
    /// All four fingerprints.
    pub fn fingerprints(&self) -> [Fingerprint; 4] {
        [self.issuer_fingerprint, self.id_fingerprint, self.key_fingerprint, self.rule_fingerprint]
    }
}

/// Encodes a JWT's expiry time as a fingerprint. The message log knows the author of a will only by
/// fingerprints, and a JWT has no row from which to read the time.
pub fn expiry_marker(not_after: Millis) -> Fingerprint {
    let mut bytes = [0; 32];
    let (marker, time) = bytes.split_at_mut(EXPIRY_MARKER.len());
    marker.copy_from_slice(EXPIRY_MARKER);
    time.copy_from_slice(&not_after.0.to_be_bytes());
    Fingerprint(bytes)
}

/// The time in an [`expiry_marker`]; `None` for any other fingerprint.
pub fn marked_expiry(fingerprint: &Fingerprint) -> Option<Millis> {
    Some(Millis(u64::from_be_bytes(fingerprint.0.strip_prefix(EXPIRY_MARKER)?.try_into().ok()?)))
}
