//! Subordinate authorities: issuing authorities whose certificate is signed by an external CA.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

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
