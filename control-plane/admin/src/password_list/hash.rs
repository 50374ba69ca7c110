//! Hashes in the place of a password, as mosquitto's password file has them.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::{MosquittoAlgorithm, MosquittoHash};

pub(super) const UNKNOWN: &str = "the password is hashed in a way that is not known here: give the password itself, or a hash that \
                       `mosquitto_passwd -H sha512-pbkdf2` makes";
const DAMAGED: &str = "the hash is not complete: copy the line from mosquitto's password file again. If this is the \
                       password itself, use `revoqctl password set`";

/// The hash that a text is, `$6$salt$hash` or `$7$iterations$salt$hash`; `None` for a password.
///
/// # Errors
/// For what looks like a hash and cannot be used: taken for a password, it would let in whoever has read the file.
pub(super) fn parse(text: &str) -> Result<Option<MosquittoHash>, &'static str> {
    let parts: Vec<&str> = text.split('$').collect();
    match parts[..] {
        ["", "6", salt, hash] => new(MosquittoAlgorithm::Sha512, "1", salt, hash).map(Some),
        ["", "7", iterations, salt, hash] => {
            new(MosquittoAlgorithm::Pbkdf2Sha512, iterations, salt, hash).map(Some)
        }
        ["", "6" | "7", ..] => Err(DAMAGED),
        // As crypt(3) writes them, such as `$2b$…` and `$argon2id$…`, and plug-ins of mosquitto.
        ["", kind, _, _, ..] if !kind.is_empty() => Err(UNKNOWN),
        ["PBKDF2", _, _, _, ..] => Err(UNKNOWN),
        _ => Ok(None),
    }
}

fn new(
    algorithm: MosquittoAlgorithm,
    iterations: &str,
    salt: &str,
    hash: &str,
) -> Result<MosquittoHash, &'static str> {
    let decode = |text: &str| STANDARD.decode(text.trim_end()).map_err(|_| DAMAGED);
    let hash = decode(hash)?.try_into().map_err(|_| DAMAGED)?;
    let iterations = iterations.parse().map_err(|_| DAMAGED)?;
    MosquittoHash::new(algorithm, iterations, decode(salt)?, hash).map_err(|_| DAMAGED)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use aws_lc_rs::digest::{SHA512, digest};
    use aws_lc_rs::pbkdf2::{PBKDF2_HMAC_SHA512, verify};

    use super::*;

    /// Both from `mosquitto_passwd`.
    const PENCIL_7: &str = "$7$101$s3xAK73k/SgTgyPQ$FTZvno33hudEKxEVj29qrzgXQ2Jivfnsptzm37VXOfEbdDkhv32d6AfuqD53HhfTnqgA9lQ5muMfrwhDA/IUSg==";
    const PENCIL_6: &str = "$6$HBtlFV+Hspbdm9gd$/MAYFf3Q3hZhxQHmBNJaqcdHoAh1aRJNIjG3Se6CAq5fNH4U4cMqbnJlIxa1q4cSKh5zTCiKHhDFkxdCwm8Gyw==";

    #[test]
    fn hashes_of_mosquitto_are_those_of_their_password() {
        let hash = parse(PENCIL_7).expect("complete").expect("a hash");
        let iterations = NonZeroU32::new(hash.iterations()).expect("at least 1");
        assert_eq!((hash.algorithm(), iterations.get()), (MosquittoAlgorithm::Pbkdf2Sha512, 101));
        verify(PBKDF2_HMAC_SHA512, iterations, hash.salt(), b"pencil", hash.hash()).expect("the same");
        let hash = parse(PENCIL_6).expect("complete").expect("a hash");
        assert_eq!((hash.algorithm(), hash.iterations()), (MosquittoAlgorithm::Sha512, 1));
        let expected = digest(&SHA512, &[b"pencil", hash.salt()].concat());
        assert_eq!(expected.as_ref(), hash.hash());
    }

    #[test]
    fn what_looks_like_a_hash_is_no_password() {
        let short = PENCIL_7.trim_end_matches("Sg==");
        for damaged in [short, "$7$101$salt", "$6$", "$6$c2FsdA==$aGFzaA==", &PENCIL_7.replace("101", "0")] {
            assert_eq!(parse(damaged), Err(DAMAGED), "{damaged}");
        }
        for unknown in [
            "$argon2id$v=19$m=65536,t=3,p=1$c2FsdA$aGFzaA",
            "$2b$12$abcdefghijklmnopqrstuv",
            "$5$salt$hash",
            "PBKDF2$sha256$901$c2FsdA==$aGFzaA==",
        ] {
            assert_eq!(parse(unknown), Err(UNKNOWN), "{unknown}");
        }
        for password in ["", "$", "$$", "pa$$word$1$2", "$5 a day", "$ecret$", "PBKDF2"] {
            assert_eq!(parse(password), Ok(None), "{password}");
        }
    }
}
