//! Reads one certificate and its key, in any of the common formats.

use std::path::Path;

use revoq_credentials::pem;
use revoq_proto::input;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::super::server_certificate::certified;
use super::{CertificateAndKeyPaths, encrypted, pkcs12};
use crate::config::Passphrase;
use crate::error::Error;

/// The magic bytes of Java keystores other than PKCS#12, with instructions for converting them.
const KEYSTORES: [([u8; 4], &str); 2] = [
    (
        [0xfe, 0xed, 0xfe, 0xed],
        "this is a Java keystore (JKS): convert it to PKCS#12 with `keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12 -deststoretype PKCS12`",
    ),
    (
        [0xce, 0xce, 0xce, 0xce],
        "this is a Java keystore (JCEKS): convert it to PKCS#12 with `keytool -importkeystore -srckeystore FILE -srcstoretype JCEKS -destkeystore NEW.p12 -deststoretype PKCS12`",
    ),
];

impl CertificateAndKeyPaths {
    /// Reads the certificate and key, and checks that they match.
    pub(super) fn read(&self, passphrase: Option<&Passphrase>) -> Result<CertifiedKey, Error> {
        let file = LoadedCertificateFile::read(&self.certificate, passphrase)?;
        let key = || match &self.key {
            None => file.own_key(passphrase),
            // The same file may be configured for both.
            Some(key) if *key == self.certificate => file.key(passphrase),
            Some(key) => LoadedCertificateFile::read(key, passphrase)?.key(passphrase),
        };
        let (chain, key) = match &file.format {
            CertificateFileFormat::Pem(text) => {
                (pem::decode_all(&file.file_name, pem::CERTIFICATE, text)?, key()?)
            }
            CertificateFileFormat::Pkcs12(archive) => {
                let key = key()?;
                (pkcs12::chain(archive, &key).map_err(|problem| file.to_error(problem))?, key)
            }
        };
        certified(chain.into_iter().map(CertificateDer::from).collect(), key, &file.file_name)
    }
}

/// The contents of a file.
struct LoadedCertificateFile {
    /// The file name, for error messages.
    file_name: String,
    format: CertificateFileFormat,
}

enum CertificateFileFormat {
    Pem(Zeroizing<String>),
    Pkcs12(pkcs12::Archive),
}

impl LoadedCertificateFile {
    fn read(path: &Path, passphrase: Option<&Passphrase>) -> Result<LoadedCertificateFile, Error> {
        let file_name = path.display().to_string();
        let to_error = |problem: String| Error::Certificate { what: file_name.clone(), problem };
        let content = Zeroizing::new(input::read(path).map_err(|error| to_error(error.to_string()))?);
        if let Some((_, remedy)) = KEYSTORES.iter().find(|(start, _)| content.starts_with(start)) {
            return Err(to_error((*remedy).to_owned()));
        }
        let format = if pkcs12::is_archive(&content) {
            CertificateFileFormat::Pkcs12(pkcs12::open(&content, passphrase).map_err(to_error)?)
        } else {
            let text = input::pem_text(&content)
                .map_err(|error| to_error(format!("it is neither PEM nor PKCS#12: {error}")))?;
            CertificateFileFormat::Pem(Zeroizing::new(text.into_owned()))
        };
        Ok(LoadedCertificateFile { file_name, format })
    }

    fn key(&self, passphrase: Option<&Passphrase>) -> Result<PrivateKeyDer<'static>, Error> {
        let text = match &self.format {
            CertificateFileFormat::Pem(text) => text,
            CertificateFileFormat::Pkcs12(archive) => {
                return pkcs12::key(archive).map_err(|problem| self.to_error(problem));
            }
        };
        let key = match pem::any_private_key(&self.file_name, text)? {
            pem::PrivateKey::Plain(key) => key,
            pem::PrivateKey::Encrypted(key) => {
                encrypted::open(&key, passphrase).map_err(|problem| self.to_error(problem))?
            }
        };
        let text = Zeroizing::new(pem::encode(&key.label, &key.der));
        Ok(PrivateKeyDer::from_pem_slice(text.as_bytes())
            .expect("a freshly encoded PEM block with a key label should parse"))
    }

    /// Returns the key from a certificate file that has no separate key file.
    fn own_key(&self, passphrase: Option<&Passphrase>) -> Result<PrivateKeyDer<'static>, Error> {
        self.key(passphrase).map_err(|error| match error {
            Error::Proto(error) => Error::Incomplete(format!(
                "each tls_certificate needs a tls_key, unless the certificate file also contains the key: {error}"
            )),
            error => error,
        })
    }

    fn to_error(&self, problem: String) -> Error {
        Error::Certificate { what: self.file_name.clone(), problem }
    }
}
