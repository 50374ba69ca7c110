//! Reads the keys that verify JWTs: JWK Sets (RFC 7517), public keys, certificates and HMAC secrets.

mod jwk;
mod public_key;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use revoq_credentials::Fingerprint;
use revoq_credentials::limits::{JWT_KEYS_MAX, JWT_TEXT_BYTES_MAX};
use revoq_credentials::login::jwt::{JwtKey, JwtKeyMaterial};
use revoq_proto::input;
use serde_json::Value;

use crate::{Keyring, Seal as _};
pub use jwk::to_jwk;

/// RFC 7518 section 3.2 sets the minimum for HS256.
const SECRET_BYTES: RangeInclusive<usize> = 32..=JWT_TEXT_BYTES_MAX;
/// The limit on the entries of a JWKS, including those that are not signing keys.
const ENTRIES_MAX: usize = 4 * JWT_KEYS_MAX;

/// A key or a key set is unusable. The message contains no key material.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("not a JWKS: the JSON is invalid or truncated at line {line}, column {column}")]
    Json { line: usize, column: usize },
    #[error("not a JWKS: expected a JSON object with an array of objects named `keys`")]
    NotASet,
    #[error("not a JWKS, but an OpenID discovery document: use the URL in its `jwks_uri`")]
    Discovery,
    #[error("the JWKS exceeds the limit of {JWT_KEYS_MAX} signing keys or {ENTRIES_MAX} entries")]
    TooMany,
    #[error("expected a JWKS, a JWK, or a public key or certificate in PEM or DER")]
    Format,
    #[error("this is a private key: give its public key, which `openssl pkey -in FILE -pubout` prints")]
    Private,
    #[error("the key type is not supported: use RSA, P-256, P-384 or Ed25519")]
    Type,
    #[error("the key is not for signatures")]
    Usage,
    #[error("the key is for JWT-SVIDs: set the issuer's device format to spiffe://TRUST_DOMAIN")]
    Spiffe,
    #[error("the member `{0}` is missing, invalid or not supported")]
    Member(&'static str),
    #[error("a secret is not accepted from a URL")]
    PublishedSecret,
    #[error("a secret must have {least} to {most} bytes, not {0}", least = SECRET_BYTES.start(), most = SECRET_BYTES.end())]
    SecretLength(usize),
    #[error("{0}")]
    Other(String),
}

impl KeyError {
    fn other(error: impl std::fmt::Display) -> KeyError {
        KeyError::Other(error.to_string())
    }
}

/// The usable keys of a file or a response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    pub keys: Vec<JwtKey>,
    /// Describes the other entries, which RFC 7517 section 5 says to ignore.
    pub skipped: Vec<String>,
}

/// Parses the JWKS that a provider publishes. It may be empty. `is_spiffe` admits keys with `use: jwt-svid`.
pub fn parse_published(content: &[u8], is_spiffe: bool) -> Result<KeySet, KeyError> {
    parse_set(&json(content)?, None, is_spiffe)
}

/// Parses a key file in any supported format. Symmetric JWKs are sealed with `keyring`.
pub fn parse_file(content: &[u8], keyring: &Keyring, is_spiffe: bool) -> Result<KeySet, KeyError> {
    let keys = if input::text(content).is_ok_and(|text| text.trim_start().starts_with('{')) {
        let document = json(content)?;
        if document.get("kty").is_none() {
            return parse_set(&document, Some(keyring), is_spiffe);
        }
        vec![jwk::parse(&document, Some(keyring), is_spiffe)?]
    } else {
        public_key::parse_all(content)?.into_iter().map(unnamed).collect::<Result<_, _>>()?
    };
    Ok(KeySet { keys, skipped: Vec::new() })
}

/// Seals an HMAC secret.
pub fn seal_secret(secret: &[u8], keyring: &Keyring) -> Result<JwtKey, KeyError> {
    if !SECRET_BYTES.contains(&secret.len()) {
        return Err(KeyError::SecretLength(secret.len()));
    }
    // Anyone could sign with a public key that is mistaken for a secret (RFC 8725 section 2.1).
    let text = input::text(secret).unwrap_or_else(|_| String::from_utf8_lossy(secret));
    if text.contains("-----BEGIN") || text.contains("\"kty\"") {
        return Err(KeyError::other("this is a key file, not a secret: give it as a key"));
    }
    let digest = Fingerprint(keyring.keyed_hash(b"revoq: JWT secrets", secret));
    unnamed(JwtKeyMaterial::Secret { digest, sealed: keyring.seal(secret).map_err(KeyError::other)? })
}

fn json(content: &[u8]) -> Result<Value, KeyError> {
    serde_json::from_str(&input::text(content).map_err(KeyError::other)?)
        .map_err(|error| KeyError::Json { line: error.line(), column: error.column() })
}

fn parse_set(document: &Value, keyring: Option<&Keyring>, is_spiffe: bool) -> Result<KeySet, KeyError> {
    let Some(entries) = document["keys"].as_array().filter(|entries| entries.iter().all(Value::is_object))
    else {
        return Err(if document["jwks_uri"].is_string() { KeyError::Discovery } else { KeyError::NotASet });
    };
    if entries.len() > ENTRIES_MAX {
        return Err(KeyError::TooMany);
    }
    let mut set = KeySet::default();
    for (number, entry) in (1..).zip(entries) {
        match jwk::parse(entry, keyring, is_spiffe) {
            Ok(key) if set.keys.contains(&key) => {}
            Ok(key) => set.keys.push(key),
            Err(error) => set.skipped.push(format!("entry {number} of the JWKS was skipped: {error}")),
        }
    }
    if set.keys.len() > JWT_KEYS_MAX { Err(KeyError::TooMany) } else { Ok(set) }
}

fn unnamed(material: JwtKeyMaterial) -> Result<JwtKey, KeyError> {
    checked(JwtKey { id: None, algorithm: None, material })
}

fn checked(key: JwtKey) -> Result<JwtKey, KeyError> {
    key.check().map_err(KeyError::other)?;
    // `check` counts only whole bytes, and is frozen because `apply` calls it.
    if matches!(&key.material, JwtKeyMaterial::Rsa { modulus, .. } if modulus.len() == 256 && modulus[0] < 0x80)
    {
        return Err(KeyError::other("an RSA key has 2048 to 8192 bits"));
    }
    Ok(key)
}

/// DER integers, and the JWKs of some Java libraries, have a leading zero.
fn rsa(modulus: &[u8], exponent: &[u8]) -> JwtKeyMaterial {
    let trimmed = |integer: &[u8]| integer.iter().copied().skip_while(|byte| *byte == 0).collect();
    JwtKeyMaterial::Rsa { modulus: trimmed(modulus), exponent: trimmed(exponent) }
}
