//! Signature algorithms (RFC 7518 section 3, RFC 8037) and verification keys.

use std::str::FromStr;

use jsonwebtoken::{Algorithm, DecodingKey};
use minicbor::{Decode, Encode};

use crate::codec::numbered;
use crate::ids::Fingerprint;
use crate::limits::JWT_TEXT_BYTES_MAX;
use crate::names::NameError;
use crate::outcome::Refusal;

/// A signature algorithm. `none` is not one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "RFC 7518 and RFC 8037 define them")]
pub enum JwtAlgorithm {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    EdDsa,
}

numbered!(JwtAlgorithm, "JWT algorithm" {
    Hs256 = 1: "HS256",
    Hs384 = 2: "HS384",
    Hs512 = 3: "HS512",
    Rs256 = 4: "RS256",
    Rs384 = 5: "RS384",
    Rs512 = 6: "RS512",
    Ps256 = 7: "PS256",
    Ps384 = 8: "PS384",
    Ps512 = 9: "PS512",
    Es256 = 10: "ES256",
    Es384 = 11: "ES384",
    EdDsa = 12: "EdDSA",
});

impl JwtAlgorithm {
    /// The minimum length of an HMAC secret (RFC 7518 section 3.2); 0 for other algorithms.
    pub fn secret_bytes_min(self) -> usize {
        match self {
            JwtAlgorithm::Hs256 => 32,
            JwtAlgorithm::Hs384 => 48,
            JwtAlgorithm::Hs512 => 64,
            _ => 0,
        }
    }
}

impl FromStr for JwtAlgorithm {
    type Err = NameError;

    /// Also accepts `Ed25519`, the fully specified name of `EdDSA` on that curve.
    fn from_str(text: &str) -> Result<JwtAlgorithm, NameError> {
        let rule =
            "one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA";
        let found = JwtAlgorithm::ALL.into_iter().find(|algorithm| algorithm.to_string() == text);
        found
            .or((text == "Ed25519").then_some(JwtAlgorithm::EdDsa))
            .ok_or_else(|| NameError::new("algorithm", text, rule))
    }
}

/// A key that verifies an issuer's signatures.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JwtKey {
    /// The `kid`. A key without one is tried for every JWT.
    #[n(0)]
    pub id: Option<String>,
    /// The only algorithm for which the key may be used.
    #[n(1)]
    pub algorithm: Option<JwtAlgorithm>,
    /// The key.
    #[n(2)]
    pub material: JwtKeyMaterial,
}

/// A public key or a shared secret.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JwtKeyMaterial {
    /// An RSA key of 2,048 to 8,192 bits.
    #[n(0)]
    Rsa {
        /// Big-endian, without leading zeros.
        #[cbor(n(0), with = "minicbor::bytes")]
        modulus: Vec<u8>,
        /// Big-endian, without leading zeros.
        #[cbor(n(1), with = "minicbor::bytes")]
        exponent: Vec<u8>,
    },
    /// An uncompressed point on P-256.
    #[n(1)]
    P256(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// An uncompressed point on P-384.
    #[n(2)]
    P384(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// An Ed25519 key.
    #[n(3)]
    Ed25519(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// An HMAC secret.
    #[n(4)]
    Secret {
        /// A hash of the secret that only the cluster's replicas can compute.
        #[n(0)]
        digest: Fingerprint,
        /// The secret, sealed with the key-encryption key. Empty in a command that keeps a stored secret.
        #[cbor(n(1), with = "minicbor::bytes")]
        sealed: Vec<u8>,
    },
}

impl JwtKey {
    /// Identifies the key material, whatever its `kid`. This is not the thumbprint of RFC 7638.
    pub fn thumbprint(&self) -> Fingerprint {
        match &self.material {
            JwtKeyMaterial::Secret { digest, .. } => *digest,
            public => super::fingerprint("material", public),
        }
    }

    /// Whether the key may verify signatures of an algorithm. A public key is never an HMAC secret.
    pub fn supports(&self, algorithm: JwtAlgorithm) -> bool {
        use JwtAlgorithm::*;
        self.algorithm.is_none_or(|only| only == algorithm)
            && match self.material {
                JwtKeyMaterial::Rsa { .. } => {
                    matches!(algorithm, Rs256 | Rs384 | Rs512 | Ps256 | Ps384 | Ps512)
                }
                JwtKeyMaterial::P256(_) => algorithm == Es256,
                JwtKeyMaterial::P384(_) => algorithm == Es384,
                JwtKeyMaterial::Ed25519(_) => algorithm == EdDsa,
                JwtKeyMaterial::Secret { .. } => matches!(algorithm, Hs256 | Hs384 | Hs512),
            }
    }

    /// Whether the key is a secret that is too short for an algorithm. `open` decrypts it.
    pub fn is_too_short(&self, algorithm: JwtAlgorithm, open: &dyn Fn(&[u8]) -> Option<Vec<u8>>) -> bool {
        let JwtKeyMaterial::Secret { sealed, .. } = &self.material else { return false };
        open(sealed).is_none_or(|secret| secret.len() < algorithm.secret_bytes_min())
    }

    /// Refuses a key that is unusable or too large. Each key has one valid encoding, and so one thumbprint.
    pub fn check(&self) -> Result<(), Refusal> {
        let is_point = |point: &[u8], length: usize| point.len() == length && point[0] == 4;
        let (is_valid, rule) = match &self.material {
            _ if self.id.as_ref().is_some_and(|id| id.len() > JWT_TEXT_BYTES_MAX) => {
                (false, "its kid is too long")
            }
            _ if self.algorithm.is_some_and(|only| !self.supports(only)) => {
                (false, "its alg is for another key type")
            }
            JwtKeyMaterial::Rsa { modulus, exponent } => (
                (256..=1_024).contains(&modulus.len())
                    && (1..=5).contains(&exponent.len())
                    && modulus[0] != 0
                    && exponent[0] != 0,
                "an RSA key has 2048 to 8192 bits",
            ),
            JwtKeyMaterial::P256(point) => (is_point(point, 65), "a P-256 key is an uncompressed point"),
            JwtKeyMaterial::P384(point) => (is_point(point, 97), "a P-384 key is an uncompressed point"),
            JwtKeyMaterial::Ed25519(key) => (key.len() == 32, "an Ed25519 key has 32 bytes"),
            JwtKeyMaterial::Secret { sealed, .. } => {
                (sealed.len() <= 2 * JWT_TEXT_BYTES_MAX, "the secret is too long")
            }
        };
        if is_valid { Ok(()) } else { Err(Refusal::invalid("signing key", &self.label(), rule)) }
    }

    /// The `kid`, or else the thumbprint.
    pub fn label(&self) -> String {
        self.id.clone().unwrap_or_else(|| self.thumbprint().to_string())
    }

    /// The sealed secret; `None` for a public key.
    pub fn sealed_mut(&mut self) -> Option<&mut Vec<u8>> {
        match &mut self.material {
            JwtKeyMaterial::Secret { sealed, .. } => Some(sealed),
            _ => None,
        }
    }

    /// Verifies a base64url signature. `None` if the key is unusable.
    pub(super) fn verifies(
        &self,
        algorithm: JwtAlgorithm,
        message: &str,
        signature: &str,
        open: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<bool> {
        let key = match &self.material {
            JwtKeyMaterial::Rsa { modulus, exponent } => {
                DecodingKey::from_rsa_raw_components(modulus, exponent)
            }
            JwtKeyMaterial::P256(point) | JwtKeyMaterial::P384(point) => DecodingKey::from_ec_der(point),
            JwtKeyMaterial::Ed25519(key) => DecodingKey::from_ed_der(key),
            JwtKeyMaterial::Secret { sealed, .. } => DecodingKey::from_secret(&open(sealed)?).ok()?,
        };
        let algorithm: Algorithm = algorithm.to_string().parse().ok()?;
        jsonwebtoken::crypto::verify(signature, message.as_bytes(), &key, algorithm).ok()
    }
}
