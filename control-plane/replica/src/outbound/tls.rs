//! Verifies the certificates of HTTPS servers and of the peers of bridges.
//!
//! By default, `openssl req -x509` makes a CA certificate without alternative names, which webpki rejects as a
//! server's certificate. It is accepted here if exactly that certificate is trusted, and it is valid for the
//! host and the time.

use std::sync::Arc;

use revoq_credentials::{Millis, x509};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_platform_verifier::Verifier;

/// Trusts `roots` and the system's CA certificates. Blocks while it reads those.
pub(crate) fn client_config(roots: Vec<Vec<u8>>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let roots: Vec<_> = roots.into_iter().map(CertificateDer::from).collect();
    let chains = Verifier::new_with_extra_roots(roots.clone(), provider.clone())?;
    configure(provider, ServerVerifier { roots, chains: Arc::new(chains) })
}

/// Trusts only `roots`.
pub(crate) fn pinned_config(roots: Vec<Vec<u8>>) -> Result<ClientConfig, Error> {
    let (provider, mut store) =
        (Arc::new(rustls::crypto::aws_lc_rs::default_provider()), RootCertStore::empty());
    let roots: Vec<_> = roots.into_iter().map(CertificateDer::from).collect();
    roots.iter().try_for_each(|root| store.add(root.clone()))?;
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider.clone()).build();
    let chains = chains.map_err(|error| Error::General(error.to_string()))?;
    configure(provider, ServerVerifier { roots, chains })
}

fn configure(provider: Arc<CryptoProvider>, verifier: ServerVerifier) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

#[derive(Debug)]
struct ServerVerifier {
    roots: Vec<CertificateDer<'static>>,
    chains: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.roots.iter().any(|root| root[..] == leaf[..]) {
            return verify_trusted(leaf, host, now).map(|()| ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(leaf, intermediates, host, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// The common name counts only if there is no alternative name (RFC 6125 section 6.4.4).
fn verify_trusted(leaf: &CertificateDer<'_>, host: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let parsed = x509::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let now = Millis(now.as_secs().saturating_mul(1_000));
    if now < parsed.not_before {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.not_after {
        return Err(CertificateError::Expired.into());
    }
    let has_common_name = parsed.common_name.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()));
    match verify_server_name(&ParsedCertificate::try_from(leaf)?, host) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
            if presented.is_empty() && has_common_name =>
        {
            Ok(())
        }
        result => result,
    }
}
