//! Password hashes in the text formats of other brokers: Argon2id (RFC 9106), bcrypt and `PBKDF2$…`.
//!
//! EMQX's salted hashes have no text format of their own, and are stored as `SALTED$sha256$SALT$DIGEST`.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use argon2::Argon2;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::features::Feature;
use crate::limits::{ARGON2_MEMORY_KIB_MAX, ARGON2_WORK_KIB_MAX, BCRYPT_COST_MAX, ITERATIONS_MAX};

const TEXT_BYTES_MAX: usize = 512;
/// A shorter digest would match wrong passwords by chance.
const DIGEST_BYTES: RangeInclusive<usize> = 16..=128;

/// A well-formed hash whose cost is within the limits. It is secret, and is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct ImportedHash {
    text: Arc<str>,
    scheme: Arc<HashScheme>,
}

#[derive(PartialEq, Eq)]
enum HashScheme {
    Argon2id { parameters: argon2::Params, salt: Vec<u8>, digest: Vec<u8> },
    Bcrypt { cost: u32 },
    Pbkdf2 { algorithm: pbkdf2::Algorithm, iterations: NonZeroU32, salts: Vec<Vec<u8>>, digest: Vec<u8> },
    Salted { algorithm: &'static digest::Algorithm, salt: Vec<u8>, digest: Vec<u8> },
}

/// The algorithms of salted hashes, by name.
static SALTED_ALGORITHMS: [(&str, &digest::Algorithm); 3] =
    [("sha1", &digest::SHA1_FOR_LEGACY_USE_ONLY), ("sha256", &digest::SHA256), ("sha512", &digest::SHA512)];

/// The reason why a hash cannot be imported. It contains no part of the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The algorithm or its version is unknown.
    #[error(
        "unsupported password hash: give the plaintext password, or a hash from mosquitto_passwd, or one that \
         begins with `$argon2id$v=19$`, `$2a$`, `$2b$`, `$2y$` or `PBKDF2$`"
    )]
    Unsupported,
    /// The hash is truncated or damaged.
    #[error(
        "the hash is malformed: copy it from the original file again. If this is the plaintext password, use \
         `revoqctl password set`"
    )]
    Malformed,
    /// A cost parameter exceeds its limit.
    #[error("the hash is too expensive to verify: its {0} is above {1}; give the plaintext password instead")]
    TooExpensive(&'static str, u32),
}

impl ImportedHash {
    /// Reads a single round of SHA-1, SHA-256 or SHA-512 over a password and a salt, in hexadecimal.
    ///
    /// # Errors
    /// The digest is none of these, or the salt is too long.
    pub fn salted(salt: &[u8], hexadecimal: &str) -> Result<ImportedHash, HashError> {
        let digest = hex::decode(hexadecimal).map_err(|_| HashError::Unsupported)?;
        let found = SALTED_ALGORITHMS.iter().find(|(_, algorithm)| algorithm.output_len() == digest.len());
        let (name, _) = found.ok_or(HashError::Unsupported)?;
        format!("SALTED${name}${}${}", STANDARD_NO_PAD.encode(salt), STANDARD_NO_PAD.encode(digest)).parse()
    }

    /// Whether this is a single round of a digest, as [`ImportedHash::salted`] reads.
    pub fn is_salted_digest(&self) -> bool {
        matches!(*self.scheme, HashScheme::Salted { .. })
    }

    /// The feature that this hash requires.
    pub fn feature(&self) -> Feature {
        if self.is_salted_digest() { Feature::Format6 } else { Feature::ImportedPasswords }
    }

    /// The hash as it was imported.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The name of the algorithm. It is frozen because `apply` writes it to the audit log.
    pub fn algorithm(&self) -> &'static str {
        match *self.scheme {
            HashScheme::Argon2id { .. } => "argon2id",
            HashScheme::Bcrypt { .. } => "bcrypt",
            HashScheme::Pbkdf2 { .. } => "PBKDF2",
            HashScheme::Salted { .. } => "salted SHA",
        }
    }

    /// The passes of Argon2id, the rounds of bcrypt, or the iterations of PBKDF2.
    pub fn iterations(&self) -> u32 {
        match &*self.scheme {
            HashScheme::Argon2id { parameters, .. } => parameters.t_cost(),
            HashScheme::Bcrypt { cost } => 1 << cost,
            HashScheme::Pbkdf2 { iterations, .. } => iterations.get(),
            HashScheme::Salted { .. } => 1,
        }
    }

    /// The memory that [`ImportedHash::matches`] allocates, in KiB.
    pub fn memory_kib(&self) -> u32 {
        match &*self.scheme {
            HashScheme::Argon2id { parameters, .. } => parameters.m_cost(),
            HashScheme::Bcrypt { .. } | HashScheme::Pbkdf2 { .. } | HashScheme::Salted { .. } => 0,
        }
    }

    /// Whether this is the hash of `password`, which is not normalized. It can take seconds of CPU time.
    pub fn matches(&self, password: &[u8]) -> bool {
        match &*self.scheme {
            HashScheme::Argon2id { parameters, salt, digest } => {
                let argon2 =
                    Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, parameters.clone());
                let mut computed = vec![0; digest.len()];
                argon2.hash_password_into(password, salt, &mut computed).is_ok()
                    && verify_slices_are_equal(&computed, digest).is_ok()
            }
            HashScheme::Bcrypt { .. } => bcrypt::verify(password, &self.text).unwrap_or(false),
            HashScheme::Pbkdf2 { algorithm, iterations, salts, digest } => salts
                .iter()
                .any(|salt| pbkdf2::verify(*algorithm, *iterations, salt, password, digest).is_ok()),
            // EMQX puts the salt before or after the password, and its files do not record which.
            HashScheme::Salted { algorithm, salt, digest: expected } => {
                [[&salt[..], password], [password, &salt[..]]].iter().any(|parts| {
                    verify_slices_are_equal(digest::digest(algorithm, &parts.concat()).as_ref(), expected)
                        .is_ok()
                })
            }
        }
    }
}

impl FromStr for ImportedHash {
    type Err = HashError;

    fn from_str(text: &str) -> Result<ImportedHash, HashError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(HashError::Malformed);
        }
        let scheme = match text.split('$').collect::<Vec<_>>().as_slice() {
            ["", "argon2id", "v=19", fields @ ..] => parse_argon2id(fields)?,
            ["", "2a" | "2b" | "2y", ..] => parse_bcrypt(text)?,
            ["PBKDF2", fields @ ..] => parse_pbkdf2(fields)?,
            ["SALTED", fields @ ..] => parse_salted(fields)?,
            _ => return Err(HashError::Unsupported),
        };
        Ok(ImportedHash { text: text.into(), scheme: Arc::new(scheme) })
    }
}

/// The `argon2` crate's own parser does not accept the 64-byte salts that mosquitto writes.
fn parse_argon2id(fields: &[&str]) -> Result<HashScheme, HashError> {
    let [costs, salt, digest] = fields else { return Err(HashError::Malformed) };
    let ["m", memory, "t", passes, "p", lanes] = costs.split([',', '=']).collect::<Vec<_>>()[..] else {
        return Err(HashError::Malformed);
    };
    let memory: u32 = number(memory)?;
    let passes: u32 = number(passes)?;
    let lanes: u8 = number(lanes)?;
    check_cost("memory in KiB", memory, ARGON2_MEMORY_KIB_MAX)?;
    // Each pass has a fixed cost too, which dominates if there is little memory.
    let work = memory.max(128 * u32::from(lanes)).saturating_mul(passes);
    check_cost("memory in KiB times passes", work, ARGON2_WORK_KIB_MAX)?;
    let parameters =
        argon2::Params::new(memory, passes, lanes.into(), None).map_err(|_| HashError::Malformed)?;
    let salt = from_base64(salt, argon2::MIN_SALT_LEN..=TEXT_BYTES_MAX)?;
    Ok(HashScheme::Argon2id { parameters, salt, digest: from_base64(digest, DIGEST_BYTES)? })
}

fn parse_bcrypt(text: &str) -> Result<HashScheme, HashError> {
    let cost = text.parse::<bcrypt::HashParts>().map(|parts| parts.get_cost());
    let Ok(cost @ 4..) = cost else { return Err(HashError::Malformed) };
    check_cost("bcrypt cost", cost, BCRYPT_COST_MAX)?;
    Ok(HashScheme::Bcrypt { cost })
}

fn parse_pbkdf2(fields: &[&str]) -> Result<HashScheme, HashError> {
    let [algorithm, iterations, salt, digest] = *fields else { return Err(HashError::Malformed) };
    let (algorithm, block_bytes) = match algorithm {
        "sha1" => (pbkdf2::PBKDF2_HMAC_SHA1, 20),
        "sha256" => (pbkdf2::PBKDF2_HMAC_SHA256, 32),
        "sha512" => (pbkdf2::PBKDF2_HMAC_SHA512, 64),
        _ => return Err(HashError::Unsupported),
    };
    let iterations: NonZeroU32 = number(iterations)?;
    check_cost("iteration count", iterations.get(), ITERATIONS_MAX)?;
    if salt.is_empty() {
        return Err(HashError::Malformed);
    }
    // By default, mosquitto-go-auth decodes the salt and mosquitto-auth-plug uses its text. Both can be
    // configured to do the opposite, and the hash does not record the choice.
    let salts = from_base64(salt, 1..=TEXT_BYTES_MAX).into_iter().chain([salt.as_bytes().to_vec()]).collect();
    // Each further block would repeat all iterations (RFC 8018 section 5.2) and prove nothing more.
    let mut digest = from_base64(digest, DIGEST_BYTES)?;
    digest.truncate(block_bytes);
    Ok(HashScheme::Pbkdf2 { algorithm, iterations, salts, digest })
}

fn parse_salted(fields: &[&str]) -> Result<HashScheme, HashError> {
    let [name, salt, digest] = *fields else { return Err(HashError::Malformed) };
    let &(_, algorithm) =
        SALTED_ALGORITHMS.iter().find(|(known, _)| *known == name).ok_or(HashError::Unsupported)?;
    let salt = from_base64(salt, 0..=TEXT_BYTES_MAX)?;
    let length = algorithm.output_len();
    Ok(HashScheme::Salted { algorithm, salt, digest: from_base64(digest, length..=length)? })
}

fn number<T: FromStr>(text: &str) -> Result<T, HashError> {
    text.parse().map_err(|_| HashError::Malformed)
}

fn check_cost(name: &'static str, cost: u32, limit: u32) -> Result<(), HashError> {
    if cost > limit { Err(HashError::TooExpensive(name, limit)) } else { Ok(()) }
}

/// Decodes base64 with or without padding.
fn from_base64(text: &str, length: RangeInclusive<usize>) -> Result<Vec<u8>, HashError> {
    let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok();
    bytes.filter(|bytes| length.contains(&bytes.len())).ok_or(HashError::Malformed)
}

impl fmt::Debug for ImportedHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ImportedHash").field("algorithm", &self.algorithm()).finish_non_exhaustive()
    }
}

impl<C> Encode<C> for ImportedHash {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, c: &mut C) -> Result<(), encode::Error<W::Error>> {
        [self.as_str()].encode(e, c)
    }
}

impl<'b, C> Decode<'b, C> for ImportedHash {
    fn decode(d: &mut Decoder<'b>, c: &mut C) -> Result<Self, decode::Error> {
        let [text]: [&str; 1] = d.decode_with(c)?;
        text.parse().map_err(|error: HashError| decode::Error::message(error))
    }
}
