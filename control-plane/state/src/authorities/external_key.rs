//! The keys of issuing authorities that stay in a signer, such as Vault or an HSM.
//!
//! The [`sealed_key`](revoq_credentials::Authority::sealed_key) of such an authority, or of its request, is that of its OCSP responder.
//! It cannot sign certificates.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, Millis, TenantName};

/// The maximum number of external keys in a cluster, including those of deleted authorities.
pub const EXTERNAL_KEYS_MAX: u64 = 1_000; // limit: signer

/// A key in the replicas' signer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExternalKey {
    /// The name by which the signer knows the key.
    #[n(0)]
    pub name: String,
    /// The `SubjectPublicKeyInfo`, in DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub spki: Vec<u8>,
}

/// An external key, its only authority, and the signatures that the replicas reuse. The row outlasts the authority.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExternalKeyRow {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The authority, which may still be a request.
    #[n(1)]
    pub authority: AuthorityName,
    /// The key.
    #[n(2)]
    pub key: ExternalKey,
    /// The certificate of the OCSP responder.
    #[n(3)]
    pub responder: Option<ResponderCertificate>,
    /// The signature of the latest edition of the CRL.
    #[n(4)]
    pub crl_signature: Option<ByteVec>,
}

/// The certificate of a delegated OCSP responder (RFC 6960 section 4.2.2.2).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ResponderCertificate {
    /// The certificate, in DER.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// The start of the validity period.
    #[n(1)]
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    #[n(2)]
    pub not_after: Millis,
}

/// A new OCSP responder.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewResponder {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The authority.
    #[n(1)]
    pub authority: AuthorityName,
    /// The certificate.
    #[n(2)]
    pub certificate: ResponderCertificate,
    /// The sealed private key.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub sealed_key: Vec<u8>,
}
