//! The clients of external signers, which hold the keys of authorities.
//!
//! A signer comes only from a replica's configuration, so the allow list does not apply. The caller verifies each
//! signature, and sets the time limit by dropping the future.

mod command;
mod transit;

use std::path::PathBuf;

use async_recursion::async_recursion as boxed;
use revoq_credentials::pem;
use revoq_state::authorities::ExternalKey;

use crate::Error;
use command::SignerCommand;
use transit::Transit;
pub use transit::{TransitConfig, parse_address, parse_path};

/// The maximum size of a signer's response.
const RESPONSE_BYTES_MAX: usize = 1 << 20; // limit: signer
/// The maximum length of a key's name.
const KEY_NAME_BYTES_MAX: usize = 128; // limit: signer
const DETAIL_CHARACTERS_MAX: usize = 400;

/// Vault or `OpenBao` Transit, or a command.
pub struct ExternalSigner(Client);

enum Client {
    Transit(Box<Transit>),
    Command(SignerCommand),
}

/// Why a signer did not deliver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{summary}: {detail}")]
pub struct SignerError {
    /// Reveals nothing about the signer, so tenants may see it.
    pub summary: &'static str,
    /// For cluster administrators. It may quote the signer.
    detail: String,
    /// Whether the signer works, but has reached its rate limit.
    pub is_busy: bool,
}

impl SignerError {
    /// Makes one short line of `detail`.
    pub fn new(summary: &'static str, detail: impl std::fmt::Display) -> SignerError {
        let text = detail.to_string();
        let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
        let line = words.collect::<Vec<_>>().join(" ");
        let ellipsis = line.chars().nth(DETAIL_CHARACTERS_MAX).map(|_| '…');
        SignerError {
            summary,
            is_busy: false,
            detail: line.chars().take(DETAIL_CHARACTERS_MAX).chain(ellipsis).collect(),
        }
    }

    pub fn bad_response(detail: impl std::fmt::Display) -> SignerError {
        SignerError::new("the signer's response is not usable", detail)
    }

    fn unreachable(detail: impl std::fmt::Display) -> SignerError {
        SignerError::new("the signer is unreachable", detail)
    }

    fn refused(detail: impl std::fmt::Display) -> SignerError {
        SignerError::new("the signer refused the request", detail)
    }
}

impl ExternalSigner {
    /// Reads the CA certificates, but contacts nothing.
    pub fn transit(config: TransitConfig) -> Result<ExternalSigner, String> {
        Ok(ExternalSigner(Client::Transit(Box::new(Transit::new(config)?))))
    }

    pub fn command(program: PathBuf) -> ExternalSigner {
        ExternalSigner(Client::Command(SignerCommand { program }))
    }

    /// Returns the `SubjectPublicKeyInfo` of a key in DER. That of a Transit key is its latest version.
    #[boxed]
    pub async fn public_key(&self, name: &str) -> Result<Vec<u8>, SignerError> {
        match &self.0 {
            Client::Transit(transit) => transit.latest_public_key(name).await,
            Client::Command(command) => command.public_key(name).await,
        }
    }

    /// Checks that the signer still has a key, without using it.
    #[boxed]
    pub async fn find(&self, key: &ExternalKey) -> Result<(), SignerError> {
        match &self.0 {
            Client::Transit(transit) => transit.find_version(key).await.map(drop),
            Client::Command(command) if command.public_key(&key.name).await? == key.spki => Ok(()),
            Client::Command(_) => Err(replaced_key()),
        }
    }

    /// Returns the ECDSA signature of a digest, in DER.
    #[boxed]
    pub async fn sign(&self, key: &ExternalKey, digest: &[u8]) -> Result<Vec<u8>, SignerError> {
        match &self.0 {
            Client::Transit(transit) => transit.sign(key, digest).await,
            Client::Command(command) => command.sign(&key.name, digest).await,
        }
    }

    /// Keeps the credentials from expiring. Returns only if they need no care.
    #[boxed]
    pub async fn keep_credentials(&self) {
        if let Client::Transit(transit) = &self.0 {
            transit.keep_token().await;
        }
    }
}

/// Accepts only names that are safe in a URL's path and as an argument of a command.
pub fn check_key_name(name: &str) -> Result<(), Error> {
    let is_valid = name.len() <= KEY_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let remedy =
        format!("use 1 to {KEY_NAME_BYTES_MAX} letters, digits and . _ -, beginning with a letter or digit");
    if is_valid { Ok(()) } else { Err(Error::invalid("key", name, remedy)) }
}

fn parse_public_key(text: &[u8]) -> Result<Vec<u8>, SignerError> {
    pem::der_or_pem("public key", "PUBLIC KEY", text).map_err(SignerError::bad_response)
}

fn replaced_key() -> SignerError {
    let detail = "the key with this name does not have the authority's public key; restore the key, or replace the authority";
    SignerError::new("the signer has lost the key", detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_name_is_no_path_and_no_option() {
        let longest = "k".repeat(KEY_NAME_BYTES_MAX);
        for name in ["devices", "0", "Acme_CA-2.v1", &longest] {
            check_key_name(name).expect(name);
        }
        for name in ["", "-x", "..", "a/b", "a b", "a?x", "a%2f", "\u{fc}", &format!("{longest}k")] {
            check_key_name(name).expect_err(name);
        }
    }

    #[test]
    fn a_detail_is_one_short_line() {
        assert_eq!(SignerError::new("a", " b\r\n\t* c\u{1b}\n").to_string(), "a: b * c");
        assert_eq!(SignerError::new("a", "x".repeat(999)).detail.chars().count(), DETAIL_CHARACTERS_MAX + 1);
    }
}
