//! Reads one certificate and its key, in any of the common formats.

use std::path::Path;

use revoq_proto::{input, pem};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::super::server_certificate::certified;
use super::{Pair, encrypted, pkcs12};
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

impl Pair {
    /// Reads the certificate and key, and checks that they match.
    pub(super) fn read(&self, passphrase: Option<&Passphrase>) -> Result<CertifiedKey, Error> {
        let file = Content::read(&self.certificate, passphrase)?;
        let key = || match &self.key {
            None => file.own_key(passphrase),
            // The same file may be configured for both.
            Some(key) if *key == self.certificate => file.key(passphrase),
            Some(key) => Content::read(key, passphrase)?.key(passphrase),
        };
        let (chain, key) = match &file.form {
            Form::Pem(text) => (pem::decode_all(&file.what, pem::CERTIFICATE, text)?, key()?),
            Form::Pkcs12(archive) => {
                let key = key()?;
                (pkcs12::chain(archive, &key).map_err(|problem| file.wrong(problem))?, key)
            }
        };
        certified(chain.into_iter().map(CertificateDer::from).collect(), key, &file.what)
    }
}

/// The contents of a file.
struct Content {
    /// The file name, for error messages.
    what: String,
    form: Form,
}

enum Form {
    Pem(Zeroizing<String>),
    Pkcs12(pkcs12::Archive),
}

impl Content {
    fn read(path: &Path, passphrase: Option<&Passphrase>) -> Result<Content, Error> {
        let what = path.display().to_string();
        let wrong = |problem: String| Error::Certificate { what: what.clone(), problem };
        let content = Zeroizing::new(input::read(path).map_err(|error| wrong(error.to_string()))?);
        if let Some((_, remedy)) = KEYSTORES.iter().find(|(start, _)| content.starts_with(start)) {
            return Err(wrong((*remedy).to_owned()));
        }
        let form = if pkcs12::is_archive(&content) {
            Form::Pkcs12(pkcs12::open(&content, passphrase).map_err(wrong)?)
        } else {
            Form::Pem(Zeroizing::new(input::loose_text(&content)))
        };
        Ok(Content { what, form })
    }

    fn key(&self, passphrase: Option<&Passphrase>) -> Result<PrivateKeyDer<'static>, Error> {
        let text = match &self.form {
            Form::Pem(text) => text,
            Form::Pkcs12(archive) => return pkcs12::key(archive).map_err(|problem| self.wrong(problem)),
        };
        let key = match pem::any_private_key(&self.what, text)? {
            pem::PrivateKey::Plain(key) => key,
            pem::PrivateKey::Encrypted(key) => {
                encrypted::open(&key, passphrase).map_err(|problem| self.wrong(problem))?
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

    fn wrong(&self, problem: String) -> Error {
        Error::Certificate { what: self.what.clone(), problem }
    }
}
