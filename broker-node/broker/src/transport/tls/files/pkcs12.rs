//! PKCS#12 (RFC 7292): certificates and their key in one file, usually `.p12` or `.pfx`.

use p12_keystore::Certificate;
pub(super) use p12_keystore::Pkcs12Archive as Archive;
use p12_keystore::error::Error;
use pkcs8::pkcs5;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use webpki::EndEntityCert;

use super::super::provider;
use super::{PASSPHRASE_MISSING, PASSPHRASE_WRONG};
use crate::config::Passphrase;

/// Detects a SEQUENCE that begins with version 3. Its length may be indefinite (X.690 section 8.1.3.6).
pub(super) fn is_archive(content: &[u8]) -> bool {
    let [0x30, length @ 0x80..=0x84, rest @ ..] = content else { return false };
    rest.get(usize::from(length - 0x80)..).is_some_and(|inside| inside.starts_with(&[2, 1, 3]))
}

/// Decrypts and parses an archive, or returns an error message. Without a passphrase, tries the empty one,
/// which is valid.
pub(super) fn open(content: &[u8], passphrase: Option<&Passphrase>) -> Result<Archive, String> {
    Archive::from_pkcs12(content, passphrase.map_or("", Passphrase::text)).map_err(|error| {
        if !is_passphrase_error(&error) && !is_garbled(content, &error) {
            return format!(
                "this PKCS#12 file cannot be read ({error}): convert it to PEM with `openssl pkcs12 -in FILE -out NEW.pem`"
            );
        }
        let problem = if passphrase.is_some() { PASSPHRASE_WRONG } else { PASSPHRASE_MISSING };
        format!("this PKCS#12 file {problem}")
    })
}

fn is_passphrase_error(error: &Error) -> bool {
    match error {
        Error::MacError(_) | Error::UnpadError => true,
        // This is the only error that is reported as a string.
        Error::Pkcs5Error(problem) => *problem == pkcs5::Error::DecryptFailed.to_string(),
        _ => false,
    }
}

/// Returns whether `error` comes from parsing data decrypted with a wrong passphrase. In an archive without a
/// MAC, one wrong passphrase in 256 yields valid padding. With such an archive, other wrong passphrases fail
/// at the padding, whereas a damaged or unsupported archive fails in the same way with every passphrase.
fn is_garbled(content: &[u8], error: &Error) -> bool {
    let fails_at_padding = |probe: u8| {
        let opened = Archive::from_pkcs12(content, &format!("probe {probe}"));
        opened.is_err_and(|error| is_passphrase_error(&error) && !matches!(error, Error::MacError(_)))
    };
    matches!(error, Error::DerError(_) | Error::InvalidPrivateKey) && (0..4).any(fails_at_padding)
}

/// Returns the archive's only private key, or an error message.
pub(super) fn key(archive: &Archive) -> Result<PrivateKeyDer<'static>, String> {
    match archive.keys.as_slice() {
        [bag] => Ok(PrivatePkcs8KeyDer::from(bag.key.as_der().to_vec()).into()),
        [] => Err("this PKCS#12 file holds no private key: export the certificate with its key".to_owned()),
        keys => Err(format!(
            "this PKCS#12 file holds {} private keys: extract one with `keytool -importkeystore -srckeystore FILE -srcalias NAME -destkeystore NEW.p12 -deststoretype PKCS12`",
            keys.len()
        )),
    }
}

/// Returns the chain from the key's certificate to its root. The archive may hold the certificates in any
/// order.
pub(super) fn chain(archive: &Archive, key: &PrivateKeyDer<'_>) -> Result<Vec<Vec<u8>>, String> {
    let key = provider().key_provider.load_private_key(key.clone_key()).map_err(|error| error.to_string())?;
    let public = key.public_key();
    let is_leaf = |certificate: &&Certificate| {
        let der = CertificateDer::from(certificate.as_der());
        EndEntityCert::try_from(&der).is_ok_and(|leaf| Some(leaf.subject_public_key_info()) == public)
    };
    let mut others: Vec<&Certificate> = archive.certs.iter().map(|bag| &bag.cert).collect();
    let mut next = others.iter().position(is_leaf);
    let mut chain = Vec::new();
    while let Some(index) = next {
        let certificate = others.remove(index);
        chain.push(certificate.as_der().to_vec());
        let is_root = certificate.issuer() == certificate.subject();
        let issuer = || others.iter().position(|other| other.subject() == certificate.issuer());
        next = if is_root { None } else { issuer() };
    }
    if chain.is_empty() {
        Err("this PKCS#12 file holds no certificate for the key".to_owned())
    } else {
        Ok(chain)
    }
}
