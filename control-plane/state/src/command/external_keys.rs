//! The commands for authorities whose key is in a signer.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use revoq_credentials::{Authority, AuthorityName, TenantName};

use crate::authorities::{AuthorityRequest, ExternalKey, NewResponder};
use crate::revocation::NewCrlEdition;

/// A change that involves an external key. The proposer has verified the signatures.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ExternalKeyStep {
    /// Creates an authority.
    #[n(0)]
    Create(#[n(0)] Box<Authority>, #[n(1)] ExternalKey),
    /// Stores the signing request of a subordinate authority.
    #[n(1)]
    Request(#[n(0)] AuthorityRequest, #[n(1)] ExternalKey),
    /// Replaces the OCSP responder.
    #[n(2)]
    Responder(#[n(0)] NewResponder),
    /// Records an edition of the CRL with its signature.
    #[n(3)]
    Crl(#[n(0)] NewCrlEdition, #[n(1)] ByteVec),
}

impl ExternalKeyStep {
    pub(crate) fn authority(&self) -> (&TenantName, &AuthorityName) {
        match self {
            ExternalKeyStep::Create(authority, _) => (&authority.tenant, &authority.name),
            ExternalKeyStep::Request(request, _) => (&request.tenant, &request.name),
            ExternalKeyStep::Responder(new) => (&new.tenant, &new.authority),
            ExternalKeyStep::Crl(new, _) => (&new.tenant, &new.authority),
        }
    }

    pub(crate) fn action(&self) -> &'static str {
        match self {
            ExternalKeyStep::Create(..) => "authority.create",
            ExternalKeyStep::Request(..) => "authority.request",
            ExternalKeyStep::Responder(_) => "authority.responder",
            ExternalKeyStep::Crl(..) => "authority.crl",
        }
    }

    pub(crate) fn subject(&self) -> String {
        let (tenant, name) = self.authority();
        format!("authority {tenant}/{name}")
    }
}
