//! Stored rows for authorities.

use std::fmt;

use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, DeviceName, Fingerprint, Millis, TenantName};

/// The most unrecorded certificates of one authority that become findings. Further ones are only recorded.
pub const UNRECORDED_PER_AUTHORITY_MAX: usize = 100; // limit: diagnostics

/// The key of an authority that has no certificate yet.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct AuthorityRequest {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The name of the future authority.
    #[n(1)]
    pub name: AuthorityName,
    /// The PKCS#10 request, in DER.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub csr: Vec<u8>,
    /// The `SubjectPublicKeyInfo`, in DER.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub spki: Vec<u8>,
    /// The sealed private key.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub sealed_key: Vec<u8>,
    /// The creation time.
    #[n(5)]
    pub created: Millis,
}

impl fmt::Debug for AuthorityRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AuthorityRequest { tenant, name, .. } = self;
        f.debug_struct("AuthorityRequest").field("tenant", tenant).field("name", name).finish_non_exhaustive()
    }
}

/// A certificate that a device presented, and that an issuing authority's key signed outside this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UnrecordedCertificate {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The authority.
    #[n(1)]
    pub authority: AuthorityName,
    /// The device that the certificate names.
    #[n(2)]
    pub device: DeviceName,
    /// SHA-256 of the certificate.
    #[n(3)]
    pub fingerprint: Fingerprint,
    /// When it was noticed.
    #[n(4)]
    pub time: Millis,
}
