//! Certificates for the other servers and their clients. All use P-256, as the control plane's do.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};

use crate::client::tls::{ClientCertificate, ClientTlsCredentials, external_ca, named};

/// An authority with a server certificate and a client certificate, in files and in memory.
pub(crate) struct BenchAuthority {
    /// The directory of the files. Servers also write their own files there.
    pub(crate) directory: PathBuf,
    pub(crate) root: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) credentials: ClientTlsCredentials,
}

impl BenchAuthority {
    pub(crate) fn new(directory: &Path) -> Result<BenchAuthority> {
        let root = external_ca("bench authority", None)?;
        let mut server = named("localhost");
        server.subject_alt_names = vec![SanType::DnsName("localhost".try_into()?)];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let server_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let server = server.signed_by(&server_key, &root)?;
        let mut client = named("device");
        client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let client_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let client = client.signed_by(&client_key, &root)?;
        let file = |name: &str, text: String| {
            let path = directory.join(name);
            std::fs::write(&path, text).map(|()| path)
        };
        let leaf = ClientCertificate { chain: vec![client.der().to_vec()], key: client_key.serialize_der() };
        Ok(BenchAuthority {
            directory: directory.to_owned(),
            root: file("root.pem", root.pem())?,
            certificate: file("server.pem", server.pem())?,
            key: file("server.key", server_key.serialize_pem())?,
            credentials: ClientTlsCredentials { root: root.der().to_vec(), leaf },
        })
    }
}
