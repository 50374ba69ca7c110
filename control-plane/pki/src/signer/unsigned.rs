//! Certificates, CRLs and signing requests that await their signature.
//!
//! The signature is a separate step, so that no reader or lock is held while a signer makes it.

use std::cell::RefCell;

use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1, EcdsaKeyPair,
    KeyPair as _, UnparsedPublicKey,
};
use rcgen::{
    Issuer, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData, SignatureAlgorithm, SigningKey,
};
use x509_cert::der::asn1::BitStringRef;
use x509_cert::der::oid::db::rfc5912::{ECDSA_WITH_SHA_256, ECDSA_WITH_SHA_384};
use x509_cert::der::{self, Encode, Header, Tag};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

use super::asn1::{ca_certificate, encoding_error};
use super::{PublicKey, SealedKeySigner, signing_error};
use crate::error::Error;

/// An ECDSA signature that is well-formed, but not valid.
const PLACEHOLDER_SIGNATURE: [u8; 8] = [0x30, 6, 2, 1, 1, 2, 1, 1];

/// The public key of an issuing authority: P-256 or P-384.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityPublicKey(PublicKey);

impl AuthorityPublicKey {
    /// Parses a `SubjectPublicKeyInfo` in DER. Returns `None` for any other kind of key.
    pub fn from_spki(der: &[u8]) -> Option<AuthorityPublicKey> {
        let key = PublicKey::accept("key", &SubjectPublicKeyInfo::from_der(der).ok()?.1).ok()?;
        let is_supported = [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384].contains(&key.algorithm());
        is_supported.then_some(AuthorityPublicKey(key))
    }

    pub(super) fn of_certificate(der: &[u8]) -> Result<AuthorityPublicKey, Error> {
        AuthorityPublicKey::from_spki(ca_certificate(der)?.public_key().raw)
            .ok_or_else(|| Error::corrupt("a CA certificate", "its key is neither P-256 nor P-384"))
    }

    /// Returns the `SubjectPublicKeyInfo` in DER.
    pub fn spki(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    fn is_p384(&self) -> bool {
        self.0.algorithm() == &PKCS_ECDSA_P384_SHA384
    }
}

/// The content of a signed structure, and the key that must sign it.
pub struct Unsigned {
    content: Vec<u8>,
    pub digest: ContentDigest,
}

/// The input of a signature: SHA-256 of the content for a P-256 key, and SHA-384 for a P-384 key.
#[derive(Clone)]
pub struct ContentDigest {
    digest: Digest,
    key: AuthorityPublicKey,
}

impl ContentDigest {
    fn new(content: &[u8], key: AuthorityPublicKey) -> ContentDigest {
        let algorithm = if key.is_p384() { &digest::SHA384 } else { &digest::SHA256 };
        ContentDigest { digest: digest::digest(algorithm, content), key }
    }

    /// Tests a signer. The content is not DER, so its signature is of no use to anyone.
    pub fn probe(key: AuthorityPublicKey) -> ContentDigest {
        ContentDigest::new(b"revoq signer probe", key)
    }

    pub fn bytes(&self) -> &[u8] {
        self.digest.as_ref()
    }

    /// Whether this is a valid signature in DER.
    pub fn is_signed_by(&self, signature: &[u8]) -> bool {
        let algorithm = if self.key.is_p384() { &ECDSA_P384_SHA384_ASN1 } else { &ECDSA_P256_SHA256_ASN1 };
        UnparsedPublicKey::new(algorithm, self.key.0.der_bytes())
            .verify_digest(&self.digest, signature)
            .is_ok()
    }
}

impl Unsigned {
    pub(super) fn new(content: Vec<u8>, key: AuthorityPublicKey) -> Unsigned {
        Unsigned { digest: ContentDigest::new(&content, key), content }
    }

    /// Takes the content that `write` has `rcgen` sign.
    pub(super) fn capture<T>(
        key: AuthorityPublicKey,
        write: impl FnOnce(&CapturingKey) -> Result<T, rcgen::Error>,
    ) -> Result<Unsigned, Error> {
        let capturing = CapturingKey { key, content: RefCell::default() };
        write(&capturing).map_err(signing_error)?;
        Ok(Unsigned::new(capturing.content.into_inner(), capturing.key))
    }

    /// Like [`Unsigned::capture`], for something that the authority with this DER certificate issues.
    pub(super) fn issued_by<T>(
        certificate: &[u8],
        write: impl FnOnce(&Issuer<'_, &CapturingKey>) -> Result<T, rcgen::Error>,
    ) -> Result<Unsigned, Error> {
        let key = AuthorityPublicKey::of_certificate(certificate)?;
        Unsigned::capture(key, |key| write(&Issuer::from_ca_cert_der(&certificate.into(), key)?))
    }

    /// Returns the complete structure in DER. The signature is not verified.
    pub fn with_signature(&self, signature: &[u8]) -> Result<Vec<u8>, Error> {
        let oid = if self.digest.key.is_p384() { ECDSA_WITH_SHA_384 } else { ECDSA_WITH_SHA_256 };
        let encode = || -> der::Result<Vec<u8>> {
            let algorithm = AlgorithmIdentifierOwned { oid, parameters: None }.to_der()?;
            let signature = BitStringRef::from_bytes(signature)?.to_der()?;
            let length = self.content.len() + algorithm.len() + signature.len();
            let header = Header::new(Tag::Sequence, length)?.to_der()?;
            Ok([&header[..], &self.content, &algorithm, &signature].concat())
        };
        encode().map_err(encoding_error)
    }

    /// Returns the structure with an invalid signature, for a dry run.
    pub(super) fn draft(&self) -> Result<Vec<u8>, Error> {
        self.with_signature(&PLACEHOLDER_SIGNATURE)
    }
}

impl SealedKeySigner {
    /// Returns the signature of a sealed key.
    pub fn signature(&self, sealed_key: &[u8], content: &ContentDigest) -> Result<Vec<u8>, Error> {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &self.seal.open(sealed_key)?);
        let key = key.map_err(|error| Error::corrupt("a sealed key", error))?;
        if key.public_key().as_ref() != content.key.0.der_bytes() {
            return Err(Error::Signing("the sealed key is not that of the authority".to_owned()));
        }
        let signature =
            key.sign_digest(&content.digest).map_err(|error| Error::Signing(error.to_string()))?;
        Ok(signature.as_ref().to_vec())
    }

    /// Generates a key, and returns it sealed.
    pub fn new_key(&self) -> Result<NewSealedKey, Error> {
        let key = super::GeneratedKey::new()?;
        Ok(NewSealedKey { sealed: self.seal.seal(&key.private())?, public: AuthorityPublicKey(key.public()) })
    }
}

/// A generated P-256 key.
pub struct NewSealedKey {
    pub sealed: Vec<u8>,
    pub public: AuthorityPublicKey,
}

/// Keeps the message instead of signing it.
pub(super) struct CapturingKey {
    key: AuthorityPublicKey,
    content: RefCell<Vec<u8>>,
}

impl PublicKeyData for CapturingKey {
    fn der_bytes(&self) -> &[u8] {
        self.key.0.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.key.0.algorithm()
    }
}

impl SigningKey for CapturingKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.content.replace(message.to_vec());
        Ok(Vec::new())
    }
}
