//! A secret that processes of a cluster share before they have certificates.
//!
//! The server uses a TLS key derived from the secret, so a client that knows the secret can verify the
//! server. The client then sends a proof that is also derived from the secret. The secret itself is never
//! transmitted.

use std::fmt;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign, verify};
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use revoq_credentials::pem;
use zeroize::Zeroizing;

use crate::Error;
use crate::client::Tls;

/// Anyone who can reach a replica can test guesses against its public key, so a human-chosen secret would be
/// cracked.
const CHARACTERS_MIN: usize = 32;

const SEED_LABEL: &[u8] = b"revoq: the key of who serves those that share the secret";
const PROOF_LABEL: &[u8] = b"revoq: who asks shares the secret";
const BACKUP_LABEL: &[u8] = b"revoq: the key of a backup";

/// Binary request metadata with the [proof](Secret::proof) of the replicas' secret. It gives a caller without a
/// certificate the rights of a replica in administrative calls.
pub const PROOF_METADATA: &str = "revoq-proof-bin";

/// The group of nodes that shares a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharers {
    /// Replicas that bootstrap or discover their cluster.
    Replicas,
    /// Joining broker nodes and the replicas.
    Brokers,
}

impl Sharers {
    /// Returns the TLS server name under which replicas serve this group.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Sharers::Replicas => "founding.revoq",
            Sharers::Brokers => "joining.revoq",
        }
    }
}

/// A shared secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The TLS certificate and key that a replica presents to clients that know the secret.
pub struct ServerKey {
    /// The self-signed certificate in DER.
    pub certificate: Vec<u8>,
    /// The private key in PKCS#8 DER.
    pub key: Zeroizing<Vec<u8>>,
}

impl Secret {
    /// Accepts any text of at least 32 characters, ignoring leading and trailing whitespace.
    ///
    /// # Errors
    /// Returns a description of the expected input.
    pub fn parse(text: &str) -> Result<Secret, String> {
        let text = text.trim();
        if text.chars().count() < CHARACTERS_MIN {
            return Err(format!(
                "expected at least {CHARACTERS_MIN} random characters, identical on every node; generate them with `openssl rand -hex 32`"
            ));
        }
        Ok(Secret(Zeroizing::new(text.to_owned())))
    }

    pub(crate) fn passphrase(&self) -> &str {
        &self.0
    }

    fn key(&self) -> Key {
        Key::new(HMAC_SHA256, self.0.as_bytes())
    }

    /// Returns the proof to send to a replica, once that replica has proved that it knows the secret.
    #[must_use]
    pub fn proof(&self) -> Vec<u8> {
        sign(&self.key(), PROOF_LABEL).as_ref().to_vec()
    }

    /// Returns whether `proof` was derived from this secret.
    #[must_use]
    pub fn is_proven_by(&self, proof: &[u8]) -> bool {
        verify(&self.key(), PROOF_LABEL, proof).is_ok()
    }

    /// Derives the encryption key of one backup. Each salt yields a different key.
    #[must_use]
    pub fn backup_key(&self, salt: &[u8]) -> Zeroizing<Vec<u8>> {
        let all = Zeroizing::new(sign(&self.key(), BACKUP_LABEL).as_ref().to_vec());
        Zeroizing::new(sign(&Key::new(HMAC_SHA256, &all), salt).as_ref().to_vec())
    }

    /// Derives the server's TLS key from the secret, and self-signs a certificate for it.
    ///
    /// # Errors
    /// [`Error::Secret`] if the cryptography libraries reject the key.
    pub fn server_key(&self, sharers: Sharers) -> Result<ServerKey, Error> {
        let seed = sign(&self.key(), SEED_LABEL);
        let pair = Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).map_err(|_| Error::Secret)?;
        let der: Pkcs8V1Der<'_> = pair.as_der().map_err(|_| Error::Secret)?;
        let key = Zeroizing::new(der.as_ref().to_vec());
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key[..].into(), &PKCS_ED25519);
        let params = CertificateParams::new(vec![sharers.name().to_owned()]);
        let certificate = params.and_then(|params| params.self_signed(&pair?)).map_err(|_| Error::Secret)?;
        Ok(ServerKey { certificate: certificate.der().to_vec(), key })
    }

    /// Returns the TLS configuration for calling a replica that shares the secret.
    ///
    /// # Errors
    /// See [`Secret::server_key`].
    pub fn tls(&self, sharers: Sharers) -> Result<Tls, Error> {
        let certificate_pem = pem::encode(pem::CERTIFICATE, &self.server_key(sharers)?.certificate);
        Ok(Tls::Shared { certificate_pem, name: sharers.name() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_secret_gives_the_same_key() -> Result<(), Box<dyn std::error::Error>> {
        let text = "0123456789abcdef0123456789abcdef";
        let one = Secret::parse(text)?;
        let same = Secret::parse(&format!(" {text}\n"))?;
        let other = Secret::parse(&text.replace('0', "1"))?;
        let key = |secret: &Secret| secret.server_key(Sharers::Replicas).map(|server| server.key);
        assert_eq!(key(&one)?, key(&same)?);
        assert_ne!(key(&one)?, key(&other)?);
        assert!(
            one.is_proven_by(&same.proof()) && !one.is_proven_by(&other.proof()) && !one.is_proven_by(b"")
        );
        assert_eq!(format!("{one:?}"), "Secret(..)");
        Ok(())
    }

    #[test]
    fn a_short_secret_is_refused() {
        let error = Secret::parse("correct horse battery staple").expect_err("28 characters");
        assert!(error.contains("at least 32 random characters"), "{error}");
    }
}
