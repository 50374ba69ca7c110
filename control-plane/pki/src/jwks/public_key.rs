//! Public keys and certificates in PEM or DER.

use revoq_credentials::login::jwt::JwtKeyMaterial;
use revoq_credentials::pem;
use revoq_proto::input;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

use super::{KeyError, rsa};

/// Returns at least one key.
pub(super) fn parse_all(content: &[u8]) -> Result<Vec<JwtKeyMaterial>, KeyError> {
    match parse_der(content) {
        Err(KeyError::Format) => {}
        der => return Ok(vec![der?]),
    }
    let blocks = pem::decode("PEM", &input::pem_text(content).map_err(|_| KeyError::Format)?)
        .map_err(KeyError::other)?;
    if blocks.is_empty() {
        return Err(KeyError::Format);
    }
    if blocks.iter().any(|block| block.label.ends_with(pem::PRIVATE_KEY)) {
        return Err(KeyError::Private);
    }
    // The CAs of a chain must not become signing keys.
    if blocks.iter().filter(|block| block.label == pem::CERTIFICATE).count() > 1 {
        return Err(KeyError::other("there are several certificates: give only the signer's, one per file"));
    }
    blocks.iter().map(|block| parse_der(&block.der)).collect()
}

fn parse_der(der: &[u8]) -> Result<JwtKeyMaterial, KeyError> {
    if let Ok(([], info)) = SubjectPublicKeyInfo::from_der(der) {
        material(&info)
    } else if let Ok(([], certificate)) = X509Certificate::from_der(der) {
        material(certificate.public_key())
    } else {
        parse_pkcs1(der)
    }
}

fn material(info: &SubjectPublicKeyInfo<'_>) -> Result<JwtKeyMaterial, KeyError> {
    let key = info.subject_public_key.data.to_vec();
    match info.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok()) {
        Some(curve) if curve == OID_EC_P256 => Ok(JwtKeyMaterial::P256(key)),
        Some(curve) if curve == OID_NIST_EC_P384 => Ok(JwtKeyMaterial::P384(key)),
        _ if info.algorithm.algorithm == OID_SIG_ED25519 => Ok(JwtKeyMaterial::Ed25519(key)),
        _ if info.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION => parse_pkcs1(&key),
        _ => Err(KeyError::Type),
    }
}

fn parse_pkcs1(der: &[u8]) -> Result<JwtKeyMaterial, KeyError> {
    match RSAPublicKey::from_der(der) {
        // A private key starts with its version.
        Ok(([], key)) if key.modulus == [0] => Err(KeyError::Private),
        Ok(([], key)) => Ok(rsa(key.modulus, key.exponent)),
        _ => Err(KeyError::Format),
    }
}
