//! Certificate issuance and the keys of authorities.
//!
//! A sealed key exists in plaintext only inside the [`SealedKeySigner`], for the duration of one signature. The key of
//! a device authority may be in an external signer instead, so whatever such an authority signs is first built as an
//! [`Unsigned`]. Every leaf certificate is parsed again and compared with its profile before it is returned (`lint`).

mod asn1;
mod authority_chain;
mod authority_request;
mod cluster;
mod crl;
mod csr;
pub mod device;
mod key;
mod lint;
pub mod ocsp;
mod profile;
pub mod renewal;
pub mod responder;
mod san;
mod status_urls;
mod unsigned;

use std::sync::Arc;

use rcgen::{Issuer, KeyPair};
use revoq_credentials::Authority;

use crate::error::Error;
use crate::seal::Seal;
pub use authority_chain::CheckedChain;
pub use authority_request::AuthoritySubject;
pub use cluster::{
    ClusterAuthority, ClusterCertificateRequest, ClusterRole, ListenerIssuer, new_cluster_authority,
};
pub use crl::unsigned_crl;
pub use csr::VerifiedCsr;
pub use key::{GeneratedKey, PublicKey};
pub(crate) use key::{random_id, random_serial};
pub use profile::{AuthorityProfile, BACKDATED_MS, SUBJECT_CHARACTERS_MAX, not_before, seconds};
pub(crate) use profile::{CertificateSubject, LeafKeyUsage, LeafProfile};
pub use san::{NAMES_MAX, SubjectAltName};
pub(crate) use status_urls::StatusUrls;
pub use unsigned::{AuthorityPublicKey, ContentDigest, NewSealedKey, Unsigned};

/// An authority's certificate and sealed key, as the cluster stores them.
pub struct SealedAuthority {
    /// The certificate in DER.
    pub certificate: Vec<u8>,
    /// The sealed PKCS#8 key.
    pub sealed_key: Vec<u8>,
}

/// The authority that signs a certificate.
#[derive(Clone, Copy)]
pub struct IssuingAuthority<'a> {
    /// The certificate in DER.
    pub certificate: &'a [u8],
    /// The sealed key, as created by the same signer.
    pub sealed_key: &'a [u8],
}

/// A signer whose keys are in the replicated state, sealed with the cluster's key-encryption key.
#[derive(Clone)]
pub struct SealedKeySigner {
    seal: Arc<dyn Seal>,
}

impl SealedKeySigner {
    pub fn new(seal: Arc<dyn Seal>) -> SealedKeySigner {
        SealedKeySigner { seal }
    }

    fn open_key(&self, sealed_key: &[u8]) -> Result<GeneratedKey, Error> {
        GeneratedKey::from_pkcs8(&self.seal.open(sealed_key)?)
    }

    /// Generates a key and a CA certificate, which is signed by `parent` or else self-signed.
    pub fn new_authority(
        &self,
        profile: &AuthorityProfile,
        parent: Option<&Issuer<'_, &KeyPair>>,
    ) -> Result<SealedAuthority, Error> {
        let key = GeneratedKey::new()?;
        let params = profile.params()?;
        let certificate = match parent {
            Some(parent) => params.signed_by(key.pair(), parent),
            None => params.self_signed(key.pair()),
        };
        let sealed_key = self.seal.seal(&key.private())?;
        Ok(SealedAuthority { certificate: certificate.map_err(signing_error)?.der().to_vec(), sealed_key })
    }

    /// Signs a leaf certificate and returns its DER, which has passed the `lint`.
    pub(crate) fn sign(&self, issuing: IssuingAuthority<'_>, leaf: &LeafProfile) -> Result<Vec<u8>, Error> {
        let unsigned = leaf.unsigned(issuing.certificate)?;
        let der = unsigned.with_signature(&self.signature(issuing.sealed_key, &unsigned.digest)?)?;
        lint::check(&der.as_slice().into(), leaf, issuing.certificate)?;
        Ok(der)
    }
}

/// Returns the [sealed key](Authority::sealed_key). Fails for an external authority.
pub fn sealed_key(authority: &Authority) -> Result<&[u8], Error> {
    authority.sealed_key.as_deref().ok_or_else(|| {
        Error::Precondition(format!(
            "authority `{}/{}` is external, so Revoq does not hold its key; use one created by Revoq",
            authority.tenant, authority.name
        ))
    })
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub fn signing_error(error: rcgen::Error) -> Error {
    Error::Signing(error.to_string())
}

#[cfg(test)]
mod tests;
