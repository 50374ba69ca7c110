//! The server side of a [shared secret](revoq_proto::secret) that may be in the middle of a rotation.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use revoq_credentials::Fingerprint;
use revoq_proto::secret::{Secret, ServerKey, Sharers};
use zeroize::Zeroizing;

use crate::error::Error;
use crate::signer::signing_error;

/// The length of a secret's digest, in hexadecimal digits.
const DIGEST_LEN: usize = 8;

/// A shared secret, and the one that it is replacing.
#[derive(Clone)]
pub struct AcceptedSecrets {
    pub current: Secret,
    pub previous: Option<Secret>,
}

/// The TLS credentials that a replica presents to clients that know one of its secrets.
pub struct SecretServerKey {
    /// The certificates in DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The private key in PKCS#8 DER.
    pub key: Zeroizing<Vec<u8>>,
}

impl AcceptedSecrets {
    /// Returns the secrets, the current one first.
    pub fn iter(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    /// Returns short digests, by which an operator can compare the secrets of replicas.
    pub fn digests(&self) -> Vec<String> {
        self.iter()
            .map(|secret| Fingerprint::of(&secret.proof()).to_string()[..DIGEST_LEN].to_owned())
            .collect()
    }

    /// Derives the server's TLS credentials.
    ///
    /// A client trusts only the key of its own secret, and does not say which secret that is. The previous
    /// secret's key therefore cross-signs the current one, so that one chain is valid for both.
    pub fn server_key(&self, sharers: Sharers) -> Result<SecretServerKey, Error> {
        let derive =
            |secret: &Secret| secret.server_key(sharers).map_err(|error| Error::Signing(error.to_string()));
        let current = derive(&self.current)?;
        let chain = match &self.previous {
            Some(previous) => cross_sign(&current, &derive(previous)?, sharers).map_err(signing_error)?,
            None => vec![current.certificate],
        };
        Ok(SecretServerKey { chain, key: current.key })
    }
}

fn cross_sign(
    current: &ServerKey,
    previous: &ServerKey,
    sharers: Sharers,
) -> Result<Vec<Vec<u8>>, rcgen::Error> {
    let current = KeyPair::try_from(&current.key[..])?;
    let previous = KeyPair::try_from(&previous.key[..])?;
    // The clients' trust anchors have the default subject.
    let mut anchor = CertificateParams::default();
    anchor.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let cross = anchor.signed_by(&current, &Issuer::from_params(&anchor, &previous))?;
    // A path must not repeat a subject with the same key (RFC 4158 section 5.2).
    let mut leaf = CertificateParams::new([sharers.name().to_owned()])?;
    leaf.distinguished_name.push(DnType::CommonName, sharers.name());
    let leaf = leaf.signed_by(&current, &Issuer::from_params(&anchor, &current))?;
    Ok(vec![leaf.der().to_vec(), cross.der().to_vec()])
}
