//! Keys in a replica's data directory, which are encrypted with the replicas' secret.
//!
//! The format is encrypted PKCS#8 (RFC 5958) with the secret as its passphrase, so `openssl pkey` can decrypt a key.

use std::path::{Path, PathBuf};

use pkcs8::der::Encode as _;
use pkcs8::der::asn1::OctetStringRef;
use pkcs8::pkcs5::pbes2::Parameters;
use pkcs8::{AlgorithmIdentifierRef, EncryptedPrivateKeyInfoRef, ObjectIdentifier, PrivateKeyInfoRef};
use revoq_credentials::pem;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::secret::Secret;
use crate::{Error, input};

const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";
/// A secret has at least 32 random characters, so it needs no stretching.
const ITERATIONS: u32 = 2_048;
/// `id-data` (RFC 5652), the algorithm of a key that is only bytes.
const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
/// The file in a data directory that holds its [`SecretSource`].
pub const SOURCE_FILE: &str = "secret-source.toml";

/// Whether a file starts with an encrypted key.
#[must_use]
pub fn is_encrypted(content: &[u8]) -> bool {
    content.trim_ascii_start().starts_with(format!("-----BEGIN {ENCRYPTED}-----").as_bytes())
}

/// Encrypts a PKCS#8 key in PEM.
///
/// # Errors
/// [`Error::Pem`] or [`Error::Secret`] if it is not such a key.
pub fn encrypt(key_pem: &str, secret: &Secret) -> Result<String, Error> {
    let der = Zeroizing::new(pem::private_key("key", key_pem)?.der);
    let key = PrivateKeyInfoRef::try_from(&der[..]).map_err(|_| Error::Secret)?;
    let [mut salt, mut iv] = [[0; 16]; 2];
    aws_lc_rs::rand::fill(&mut salt)
        .and_then(|()| aws_lc_rs::rand::fill(&mut iv))
        .map_err(|_| Error::Secret)?;
    let parameters =
        Parameters::generate_pbkdf2_sha256_aes256cbc(ITERATIONS, &salt, iv).map_err(|_| Error::Secret)?;
    let encrypted = key.encrypt_with_params(parameters, secret.passphrase()).map_err(|_| Error::Secret)?;
    Ok(pem::encode(ENCRYPTED, encrypted.as_bytes()))
}

/// Returns a key in PEM, after decrypting it if necessary.
///
/// # Errors
/// [`Error::Pem`], or [`Error::EncryptedKey`].
pub fn decrypt(text: &str, secrets: &[Secret]) -> Result<String, Error> {
    if !is_encrypted(text.as_bytes()) {
        return Ok(text.to_owned());
    }
    let der = pem::der_or_pem("key", ENCRYPTED, text.as_bytes())?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(&der[..]).map_err(|_| Error::EncryptedKey)?;
    let mut results = secrets.iter().filter_map(|secret| encrypted.decrypt(secret.passphrase()).ok());
    // A wrong secret sometimes gives a valid padding.
    let key =
        results.find(|key| PrivateKeyInfoRef::try_from(key.as_bytes()).is_ok()).ok_or(Error::EncryptedKey)?;
    Ok(pem::encode(pem::PRIVATE_KEY, key.as_bytes()))
}

/// Like [`encrypt`], for any bytes.
///
/// # Errors
/// [`Error::Secret`].
pub fn encrypt_bytes(bytes: &[u8], secret: &Secret) -> Result<String, Error> {
    let algorithm = AlgorithmIdentifierRef { oid: DATA, parameters: None };
    let der = OctetStringRef::new(bytes).and_then(|bytes| PrivateKeyInfoRef::new(algorithm, bytes).to_der());
    let der = Zeroizing::new(der.map_err(|_| Error::Secret)?);
    encrypt(&Zeroizing::new(pem::encode(pem::PRIVATE_KEY, &der)), secret)
}

/// Like [`decrypt`], for the result of [`encrypt_bytes`].
///
/// # Errors
/// As [`decrypt`].
pub fn decrypt_bytes(content: &[u8], secrets: &[Secret]) -> Result<Zeroizing<Vec<u8>>, Error> {
    if !is_encrypted(content) {
        return Ok(Zeroizing::new(content.to_vec()));
    }
    let text = Zeroizing::new(decrypt(&String::from_utf8_lossy(content), secrets)?);
    let der = Zeroizing::new(pem::private_key("key", &text)?.der);
    let key = PrivateKeyInfoRef::try_from(&der[..]).map_err(|_| Error::EncryptedKey)?;
    Ok(Zeroizing::new(key.private_key.as_bytes().to_vec()))
}

/// The file from which a replica reads its secret, so that `revoqctl` on the same machine can read it too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretSource {
    /// A configuration file with `secret` or `secret_file`.
    Config(PathBuf),
    /// A file that holds only the secret.
    File(PathBuf),
}

impl SecretSource {
    /// Returns the secrets of a data directory that this process is able to read.
    #[must_use]
    pub fn secrets_of(directory: &Path) -> Vec<Secret> {
        let read = |path: &Path| input::read_text(path).ok();
        let texts = match read(&directory.join(SOURCE_FILE)).and_then(|text| input::toml(&text).ok()) {
            None => Vec::new(),
            Some(SecretSource::File(path)) => vec![read(&path)],
            Some(SecretSource::Config(path)) => {
                let table: toml::Table =
                    read(&path).and_then(|text| input::toml(&text).ok()).unwrap_or_default();
                let value = |key: &str| table.get(key)?.as_str().map(str::to_owned);
                let secret = |key| value(key).or_else(|| read(value(&format!("{key}_file"))?.as_ref()));
                ["secret", "previous_secret"].map(secret).into()
            }
        };
        texts.into_iter().flatten().filter_map(|text| Secret::parse(&text).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_decrypts_and_plain_content_passes() -> Result<(), Box<dyn std::error::Error>> {
        let secrets = (0..40).map(|n| Secret::parse(&format!("{n:032}"))).collect::<Result<Vec<_>, _>>()?;
        let encrypted = encrypt_bytes(b"keys", &secrets[2])?;
        assert_eq!(**decrypt_bytes(encrypted.as_bytes(), &secrets[..3])?, *b"keys");
        assert!(matches!(decrypt_bytes(encrypted.as_bytes(), &secrets[3..]), Err(Error::EncryptedKey)));
        assert!(matches!(decrypt(&encrypted, &[]), Err(Error::EncryptedKey)));
        assert_eq!(**decrypt_bytes(b"keys", &secrets)?, *b"keys");
        Ok(())
    }
}
