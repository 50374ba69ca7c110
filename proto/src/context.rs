//! The TOML bundle with which an administrator or a tool connects to a cluster.
//!
//! Callers read and write the files. A bundle contains a private key, so its file must have the mode 0600.
use std::fmt;

use revoq_credentials::pem;
use serde::{Deserialize, Serialize};

use crate::client::Identity;
use crate::secret::Secret;
use crate::{Error, SERVER_NAME, input, key_file};

/// A cluster's endpoints, and an administrator's credentials for it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The cluster's name.
    pub cluster: String,
    /// The replicas' `host:port` addresses, in any order. Must not be empty.
    pub endpoints: Vec<String>,
    /// The cluster authority's certificate in PEM.
    pub authority: String,
    /// The administrator's certificate chain in PEM, leaf first.
    pub certificate: String,
    /// The administrator's private key in PKCS#8 PEM.
    pub key: String,
}

impl Bundle {
    /// Parses and validates a bundle. Unknown keys are ignored, so that an older release can read a newer
    /// bundle.
    ///
    /// # Errors
    /// [`Error::Bundle`] if the TOML is invalid or lacks a key, and the errors of [`Bundle::check`].
    pub fn parse(text: &str) -> Result<Bundle, Error> {
        Bundle::open(text, &[])
    }

    /// Like [`Bundle::parse`], but also reads the first bundle, whose key is [encrypted](key_file).
    ///
    /// # Errors
    /// Also [`Error::EncryptedKey`].
    pub fn open(text: &str, secrets: &[Secret]) -> Result<Bundle, Error> {
        let mut bundle: Bundle = input::toml(text).map_err(Error::Bundle)?;
        bundle.key = key_file::decrypt(&bundle.key, secrets)?;
        bundle.check()?;
        Ok(bundle)
    }

    /// Checks that there are endpoints, that they are valid, and that the PEM fields hold certificates and a
    /// key.
    ///
    /// # Errors
    /// [`Error::NoEndpoint`], [`Error::Address`] or [`Error::Pem`].
    pub fn check(&self) -> Result<(), Error> {
        if self.endpoints.is_empty() {
            return Err(Error::NoEndpoint);
        }
        for endpoint in &self.endpoints {
            crate::client::check_address(endpoint)?;
        }
        pem::decode_all("authority", pem::CERTIFICATE, &self.authority)?;
        pem::decode_all("certificate", pem::CERTIFICATE, &self.certificate)?;
        pem::private_key("key", &self.key)?;
        Ok(())
    }

    /// Serializes the bundle. Write the result to a file with the mode 0600.
    ///
    /// The key `server_name` tells other gRPC clients which name to verify.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let fields = toml::to_string_pretty(self).expect("strings always serialize to TOML");
        format!("{fields}server_name = \"{SERVER_NAME}\"\n")
    }

    /// Returns the identity for a [`crate::client::ControlChannel`].
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity {
            certificates_pem: self.certificate.clone(),
            key_pem: self.key.clone(),
            authority_pem: self.authority.clone(),
        }
    }
}

impl fmt::Debug for Bundle {
    // Keep the key out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle")
            .field("cluster", &self.cluster)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle() -> Bundle {
        Bundle {
            cluster: "north".to_owned(),
            endpoints: vec!["10.0.0.1:9440".to_owned(), "[::1]:9440".to_owned()],
            authority: pem::encode(pem::CERTIFICATE, &[0x30, 1]),
            certificate: pem::encode(pem::CERTIFICATE, &[0x30, 2]),
            key: pem::encode(pem::PRIVATE_KEY, &[0x30, 3]),
        }
    }

    #[test]
    fn round_trip() {
        let text = bundle().to_toml();
        assert_eq!(Bundle::parse(&text).expect("round trip"), bundle());
        let newer = format!("later = true\n{text}");
        assert_eq!(Bundle::parse(&newer).expect("unknown keys are ignored"), bundle());
        assert!(!format!("{:?}", bundle()).contains("PRIVATE"));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let broken = |change: fn(&mut Bundle), expected: &str| {
            let mut bundle = bundle();
            change(&mut bundle);
            let error = Bundle::parse(&bundle.to_toml()).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        };
        broken(|b| b.endpoints.clear(), "no control-plane endpoint");
        broken(|b| b.endpoints[0] = "10.0.0.1".to_owned(), "\"10.0.0.1\": expected host:port");
        broken(|b| b.authority.clear(), "authority: expected a PEM block CERTIFICATE");
        broken(|b| b.certificate = b.key.clone(), "certificate: expected a PEM block CERTIFICATE");
        broken(|b| b.key = b.certificate.clone(), "key: expected a PEM block PRIVATE KEY");
        let error = Bundle::parse("cluster = 'x'").expect_err("fields missing").to_string();
        assert!(error.contains("endpoints"), "{error}");
    }
}
