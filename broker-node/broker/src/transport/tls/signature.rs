//! Verifies the handshake signature with the leaf's raw public key.
//!
//! `webpki` does not parse X.509 v1, and a directly registered certificate need not pass its checks.
//! Proof of possession only needs the certificate's key.

use std::sync::Arc;

use revoq_credentials::x509;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, PeerMisbehaved};
use webpki::{EndEntityCert, RawPublicKeyEntity};

/// The error for a key that can never authenticate, whatever it signs.
#[derive(Debug, thiserror::Error)]
#[error("the certificate's key cannot be used: {0}")]
struct UnusableKey(x509::PublicKeyType);

/// Verifies a TLS 1.3 signature (RFC 8446 section 4.4.3).
pub(super) fn verify_tls13(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &public_key(leaf)?, signed, algorithms)
        .map_err(|error| unusable_key(leaf).unwrap_or(error))
}

/// Verifies a TLS 1.2 signature (RFC 5246 section 7.4.8). Its ECDSA schemes do not specify the curve, so
/// several algorithms may apply.
pub(super) fn verify_tls12(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(leaf)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let fitting = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, fitting) = fitting.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    for algorithm in *fitting {
        if key.verify_signature(*algorithm, message, signed.signature()).is_ok() {
            return Ok(HandshakeSignatureValid::assertion());
        }
    }
    Err(unusable_key(leaf).unwrap_or_else(|| CertificateError::BadSignature.into()))
}

/// Extracts the public key. Tries `webpki` first, which does less work than a full parse but cannot read
/// every certificate.
fn public_key(leaf: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    if let Ok(leaf) = EndEntityCert::try_from(leaf) {
        return Ok(leaf.subject_public_key_info());
    }
    let parsed = x509::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    Ok(SubjectPublicKeyInfoDer::from(parsed.spki))
}

/// Returns why no signature from this leaf's key can be accepted, or `None` if the key is not the problem.
fn unusable_key(leaf: &CertificateDer<'_>) -> Option<Error> {
    let key = x509::parse(leaf).ok()?.key;
    let why = || CertificateError::Other(OtherError(Arc::new(UnusableKey(key))));
    (!key.can_authenticate()).then(|| why().into())
}
