//! Verifies the certificates of HTTPS servers and of the peers of bridges.
//!
//! By default, `openssl req -x509` makes a CA certificate without alternative names, which webpki rejects as a
//! server's certificate. It is accepted here if exactly that certificate is trusted, and it is valid for the
//! host and the time.
//!
//! webpki cannot read X.509 version 1, which `man mosquitto-tls` makes with OpenSSL 3.0. Such a certificate has only a
//! common name. It is accepted if it is trusted itself, or if a CA that was given for this one server has issued it.

use std::sync::Arc;

use revoq_credentials::{Millis, x509};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_platform_verifier::Verifier;
use webpki::RawPublicKeyEntity;

/// Trusts `roots` and the system's CA certificates. Blocks while it reads those.
pub(crate) fn client_config(roots: Vec<Vec<u8>>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let roots: Vec<_> = roots.into_iter().map(CertificateDer::from).collect();
    let chains = Verifier::new_with_extra_roots(roots.clone(), provider.clone())?;
    let algorithms = provider.signature_verification_algorithms;
    configure(provider, ServerVerifier { roots, is_pinned: false, chains: Arc::new(chains), algorithms })
}

/// Trusts only `roots`.
pub(crate) fn pinned_config(roots: Vec<Vec<u8>>) -> Result<ClientConfig, Error> {
    let (provider, mut store) =
        (Arc::new(rustls::crypto::aws_lc_rs::default_provider()), RootCertStore::empty());
    let roots: Vec<_> = roots.into_iter().map(CertificateDer::from).collect();
    roots.iter().try_for_each(|root| store.add(root.clone()))?;
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider.clone()).build();
    let chains = chains.map_err(|error| Error::General(error.to_string()))?;
    let algorithms = provider.signature_verification_algorithms;
    configure(provider, ServerVerifier { roots, is_pinned: true, chains, algorithms })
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
    /// Whether `roots` were given for this server alone.
    is_pinned: bool,
    chains: Arc<dyn ServerCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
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
        if self.is_pinned && version_1_key(leaf).is_some() {
            let intermediates: Vec<_> = intermediates.iter().map(|der| der.to_vec()).collect();
            let has_issued =
                |root: &CertificateDer<'_>| x509::verify_path(leaf, &intermediates, root, millis(now));
            if !self.roots.iter().any(|root| has_issued(root).is_ok()) {
                return Err(CertificateError::UnknownIssuer.into());
            }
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
        let Some(key) = version_1_key(leaf) else {
            return self.chains.verify_tls12_signature(message, leaf, signature);
        };
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // The ECDSA schemes of TLS 1.2 do not specify the curve, so several algorithms may apply.
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms
            .any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok())
        {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match version_1_key(leaf) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms),
            None => self.chains.verify_tls13_signature(message, leaf, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn version_1_key(leaf: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    x509::parse(leaf).ok().filter(|parsed| parsed.version == 1).map(|parsed| parsed.spki.into())
}

fn millis(time: UnixTime) -> Millis {
    Millis(time.as_secs().saturating_mul(1_000))
}

/// The common name counts only if there is no alternative name (RFC 6125 section 6.4.4).
fn verify_trusted(leaf: &CertificateDer<'_>, host: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let parsed = x509::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let now = millis(now);
    if now < parsed.not_before {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.not_after {
        return Err(CertificateError::Expired.into());
    }
    let has_common_name = parsed.common_name.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()));
    if parsed.version == 1 {
        return if has_common_name { Ok(()) } else { Err(CertificateError::NotValidForName.into()) };
    }
    match verify_server_name(&ParsedCertificate::try_from(leaf)?, host) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
            if presented.is_empty() && has_common_name =>
        {
            Ok(())
        }
        result => result,
    }
}
