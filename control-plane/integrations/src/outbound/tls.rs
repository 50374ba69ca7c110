//! Verifies the certificates of HTTPS servers and of the peers of bridges.
//!
//! By default, `openssl req -x509` makes a CA certificate without alternative names, which webpki rejects as a
//! server's certificate. It is accepted here if exactly that certificate is trusted, and it is valid for the
//! host and the time.
//!
//! `man mosquitto-tls` makes a certificate that names its host only as its common name. It has X.509 version 1 with
//! OpenSSL 3.0, which webpki cannot read, and version 3 with later releases. It is accepted if it is trusted itself, or
//! if a CA that was given for this one server has issued it. Name constraints do not cover a common name, so no CA on
//! the path may have any.

use std::sync::Arc;

use revoq_credentials::{Millis, x509};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};
use rustls_platform_verifier::Verifier;
use webpki::RawPublicKeyEntity;

/// The reason why the common name of a certificate does not count.
#[derive(Debug, thiserror::Error)]
#[error("the certificate has only a common name, {0}; issue it with the host as a subject alternative name")]
struct CommonNameOnly(&'static str);

impl From<CommonNameOnly> for Error {
    fn from(error: CommonNameOnly) -> Error {
        Error::Other(OtherError(Arc::new(error)))
    }
}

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
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut store = RootCertStore::empty();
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

impl ServerVerifier {
    /// Verifies the path of a certificate that has only a common name.
    fn verify_unconstrained_path(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if !self.is_pinned {
            return Err(CommonNameOnly("which is not sufficient with these CA certificates").into());
        }
        if version_1_key(leaf).is_some() {
            let intermediates: Vec<_> = intermediates.iter().map(|der| der.to_vec()).collect();
            let has_issued = |root: &CertificateDer<'_>| {
                x509::verify_path(leaf, &intermediates, root, millis(now)).is_ok()
            };
            return if self.roots.iter().any(has_issued) {
                Ok(())
            } else {
                Err(CertificateError::UnknownIssuer.into())
            };
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.roots.iter().filter(|der| is_unconstrained(der)).cloned());
        let intermediates: Vec<_> =
            intermediates.iter().filter(|der| is_unconstrained(der)).cloned().collect();
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &intermediates, now, self.algorithms.all)
            .map_err(|_| CommonNameOnly("and a CA in its chain has name constraints").into())
    }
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
        if version_1_key(leaf).is_none() {
            // The name is checked last, so this error means that the path is valid.
            match self.chains.verify_server_cert(leaf, intermediates, host, ocsp_response, now) {
                Err(error) if lacks_host_names(&error) => {}
                result => return result,
            }
        }
        self.verify_unconstrained_path(leaf, intermediates, now)?;
        verify_trusted(leaf, host, now).map(|()| ServerCertVerified::assertion())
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

fn is_unconstrained(authority: &CertificateDer<'_>) -> bool {
    webpki::anchor_from_trusted_cert(authority).is_ok_and(|anchor| anchor.name_constraints.is_none())
}

/// Whether a certificate was rejected for its name, and has no alternative name that overrules its common name: a DNS
/// name (RFC 6125 section 6.4.4), or an IP address if the host is one.
fn lacks_host_names(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }) = error
    else {
        return false;
    };
    // webpki provides the names only as text. A kind that is not listed here counts as a name of the host.
    presented.iter().all(|name| match name.split('(').next() {
        Some("IpAddress") => matches!(expected, ServerName::DnsName(_)),
        Some("DirectoryName" | "UniformResourceIdentifier" | "Unsupported") => true,
        _ => false,
    })
}

/// A wildcard stands for the first label of a DNS name that has at least three.
fn matches_common_name(name: &str, host: &ServerName<'_>) -> bool {
    let text = host.to_str();
    match (name.strip_prefix("*."), text.split_once('.'), host) {
        (Some(domain), Some((_, parent)), ServerName::DnsName(_)) => {
            domain.contains('.') && domain.eq_ignore_ascii_case(parent)
        }
        _ => name.eq_ignore_ascii_case(&text),
    }
}

/// Checks the validity period and the name of a certificate whose issuer needs no further check.
fn verify_trusted(leaf: &CertificateDer<'_>, host: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let parsed = x509::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let now = millis(now);
    if now < parsed.not_before {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.not_after {
        return Err(CertificateError::Expired.into());
    }
    if parsed.version != 1 {
        match verify_server_name(&ParsedCertificate::try_from(leaf)?, host) {
            Err(error) if lacks_host_names(&error) => {}
            result => return result,
        }
    }
    if parsed.common_name.as_ref().is_some_and(|name| matches_common_name(name, host)) {
        return Ok(());
    }
    let presented = parsed.common_name.iter().map(|name| format!("CommonName({name:?})")).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_in_a_common_name_stands_for_one_label() {
        for (name, host, is_match) in [
            ("*.plant.example", "mqtt.Plant.example", true),
            ("*.plant.example", "a.mqtt.plant.example", false),
            ("*.plant.example", "plant.example", false),
            ("*.example", "plant.example", false),
            ("*.0.2.1", "192.0.2.1", false),
            ("192.0.2.1", "192.0.2.1", true),
        ] {
            let parsed = ServerName::try_from(host).expect("a host");
            assert_eq!(matches_common_name(name, &parsed), is_match, "{name}, {host}");
        }
    }
}
