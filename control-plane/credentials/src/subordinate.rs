//! Subordinate authorities: issuing authorities whose certificate is signed by an external CA.
//!
//! The cluster generates the key and stores it in an [`AuthorityRequest`]. The signed chain turns the request
//! into an [`Authority`](crate::Authority), and a later chain for the same key renews it.

use std::fmt;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Millis};
use crate::names::{AuthorityName, TenantName};

/// The certificates above a subordinate authority, from its issuer to the root. Never empty.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct IssuerChain(#[n(0)] Vec<ByteVec>);

impl IssuerChain {
    /// Collects DER certificates; `None` if there are none.
    pub fn new(certificates: impl IntoIterator<Item = Vec<u8>>) -> Option<IssuerChain> {
        let certificates: Vec<_> = certificates.into_iter().map(ByteVec::from).collect();
        (!certificates.is_empty()).then_some(IssuerChain(certificates))
    }

    /// The certificates, in DER.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|der| der.as_slice())
    }
}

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
    pub(crate) fn action(&self) -> &'static str {
        match self {
            SubordinateOperation::Request(_) => "authority.request",
            SubordinateOperation::Cancel(..) => "authority.cancel-request",
            SubordinateOperation::Complete(..) => "authority.complete",
        }
    }

    pub(crate) fn subject(&self) -> String {
        let (SubordinateOperation::Request(AuthorityRequest { tenant, name, .. })
        | SubordinateOperation::Cancel(tenant, name)
        | SubordinateOperation::Complete(tenant, name, _)) = self;
        format!("authority {tenant}/{name}")
    }

    /// A request contains a key, so the audit log must not store it.
    pub(crate) fn is_replayable(&self) -> bool {
        !matches!(self, SubordinateOperation::Request(_))
    }
}
