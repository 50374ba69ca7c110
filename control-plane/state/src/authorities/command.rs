//! The contents of commands about authorities.

use minicbor::{Decode, Encode};
use revoq_credentials::subordinate::IssuerChain;
use revoq_credentials::{AuthorityName, Fingerprint, Millis, TenantName};

use super::rows::AuthorityRequest;

/// The certificates that complete or renew an authority. The proposer has verified them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SignedChain {
    /// The authority's certificate, in DER.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub certificate: Vec<u8>,
    /// The certificates above it.
    #[n(1)]
    pub issuers: IssuerChain,
    /// The latest start of validity in the chain.
    #[n(2)]
    pub not_before: Millis,
    /// The earliest end of validity in the chain.
    #[n(3)]
    pub not_after: Millis,
}

impl SignedChain {
    /// Identifies the chain in the audit log.
    pub(crate) fn digest(&self) -> Fingerprint {
        Fingerprint::of(&revoq_rows::encode(self))
    }
}

/// A step in the life of a subordinate authority.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SubordinateOperation {
    /// Stores a new key.
    #[n(0)]
    Request(#[n(0)] AuthorityRequest),
    /// Deletes a request and its key.
    #[n(1)]
    Cancel(#[n(0)] TenantName, #[n(1)] AuthorityName),
    /// Turns a request into an authority, or replaces the certificates of an existing one.
    #[n(2)]
    Complete(#[n(0)] TenantName, #[n(1)] AuthorityName, #[n(2)] SignedChain),
}

impl SubordinateOperation {
    pub(crate) fn subject(&self) -> String {
        let (SubordinateOperation::Request(AuthorityRequest { tenant, name, .. })
        | SubordinateOperation::Cancel(tenant, name)
        | SubordinateOperation::Complete(tenant, name, _)) = self;
        format!("authority {tenant}/{name}")
    }
}
