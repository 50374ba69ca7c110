//! The certificates and TLS configuration of clients.

use std::sync::Arc;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde::{Deserialize, Serialize};

/// A certificate chain and its key, in DER.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientCertificate {
    pub(crate) chain: Vec<Vec<u8>>,
    pub(crate) key: Vec<u8>,
}

/// A client's certificate and trust anchor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientTlsCredentials {
    /// The trusted root certificate, in DER.
    pub(crate) root: Vec<u8>,
    pub(crate) leaf: ClientCertificate,
}

impl ClientTlsCredentials {
    pub(crate) fn config(&self, resume: bool) -> Result<Arc<ClientConfig>> {
        let mut config = config(std::slice::from_ref(&self.root))?;
        if resume {
            config.resumption = Resumption::default();
        }
        with_certificate(&config, self.leaf.clone())
    }
}

/// Configures full TLS 1.3 handshakes with X25519, which all servers support. `roots` are in DER.
pub(crate) fn config(roots: &[Vec<u8>]) -> Result<ClientConfig> {
    config_for(roots, &[&rustls::version::TLS13])
}

/// Like [`config`], with a choice of protocol versions.
pub(crate) fn config_for(
    roots: &[Vec<u8>],
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Result<ClientConfig> {
    let mut store = RootCertStore::empty();
    let kx_groups = vec![aws_lc_rs::kx_group::X25519];
    roots.iter().try_for_each(|der| store.add(der.as_slice().into()))?;
    let provider = Arc::new(CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() });
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
    let mut config = builder.with_root_certificates(store).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

pub(crate) fn with_certificate(shared: &ClientConfig, leaf: ClientCertificate) -> Result<Arc<ClientConfig>> {
    let key = aws_lc_rs::sign::any_ecdsa_type(&PrivatePkcs8KeyDer::from(leaf.key).into())?;
    let certified = CertifiedKey::new(leaf.chain.into_iter().map(CertificateDer::from).collect(), key);
    let mut config = shared.clone();
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    Ok(Arc::new(config))
}

/// Begins a handshake with a server that the benchmark started.
pub(crate) fn to_localhost(config: Arc<ClientConfig>) -> Result<Box<ClientConnection>> {
    Ok(Box::new(ClientConnection::new(config, "localhost".try_into()?)?))
}

/// Returns the parameters of a certificate with this common name.
pub(crate) fn named(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

/// A P-256 CA and its certificate.
pub(crate) type ExternalCa = CertifiedIssuer<'static, KeyPair>;

/// Creates a root, or an intermediate below `parent`.
pub(crate) fn external_ca(name: &str, parent: Option<&ExternalCa>) -> Result<ExternalCa> {
    let mut parameters = named(name);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(match parent {
        Some(parent) => CertifiedIssuer::signed_by(parameters, key, parent)?,
        None => CertifiedIssuer::self_signed(parameters, key)?,
    })
}
