//! The certificates that TLS listeners present, which can be replaced at run time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use revoq_credentials::expiry::Validity;
use revoq_credentials::{Millis, x509};
use revoq_proto::v1;
use rustls::InconsistentKeys;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use webpki::EndEntityCert;

use super::provider;
use crate::error::Error;

/// Selects the current certificate for the name that the client requests. Handshakes fail until a certificate
/// is set.
#[derive(Debug, Default)]
pub(crate) struct ServerCertificate {
    current: ArcSwapOption<ServerCertificateSet>,
}

#[derive(Debug)]
struct ServerCertificateSet {
    /// The default, for clients that request an unknown name or none.
    first: Arc<CertifiedKey>,
    /// All certificates by lowercase DNS name. Wildcard names keep their `*`.
    names: HashMap<String, Arc<CertifiedKey>>,
    earliest_validity: Option<Validity>,
}

impl ServerCertificate {
    /// Replaces all certificates. If two have the same name, the earlier one wins.
    pub(crate) fn set(&self, first: CertifiedKey, others: Vec<CertifiedKey>) {
        let earliest_validity = Validity::earliest(others.iter().chain([&first]).flat_map(|key| &key.cert));
        let first = Arc::new(first);
        let mut names = HashMap::new();
        for certificate in std::iter::once(first.clone()).chain(others.into_iter().map(Arc::new)) {
            for name in dns_names(&certificate) {
                names.entry(name).or_insert_with(|| certificate.clone());
            }
        }
        self.current.store(Some(Arc::new(ServerCertificateSet { first, names, earliest_validity })));
    }

    /// The validity period of the first certificate to expire, in all chains.
    pub(crate) fn earliest_validity(&self) -> Option<Validity> {
        self.current.load().as_ref()?.earliest_validity
    }

    /// Returns the first DNS name of the default certificate that is not a wildcard.
    pub(crate) fn host_name(&self) -> Option<String> {
        dns_names(&self.current.load().as_ref()?.first).into_iter().find(|name| !name.starts_with('*'))
    }

    /// Whether the default certificate has the expected issuer and, during an overlap, the cross-certificate.
    pub(super) fn has_chain_for(&self, issuers: &v1::ClusterIssuers) -> bool {
        let length = if issuers.of_listeners == issuers.current { 2 } else { 3 };
        self.current.load().as_ref().is_some_and(|current| {
            current.first.cert.len() == length && *current.first.cert[1] == *issuers.of_listeners
        })
    }

    pub(crate) fn is_set(&self) -> bool {
        self.current.load().is_some()
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificates = self.current.load();
        let certificates = certificates.as_ref()?;
        let named = hello.server_name().and_then(|name| certificates.find(name));
        Some(named.unwrap_or(&certificates.first).clone())
    }
}

impl ServerCertificateSet {
    /// Looks up a lowercase name, as rustls provides it. A wildcard matches the first label (RFC 6125 section
    /// 6.4.3).
    fn find(&self, name: &str) -> Option<&Arc<CertifiedKey>> {
        let wildcard = || self.names.get(&format!("*.{}", name.split_once('.')?.1));
        self.names.get(name).or_else(wildcard)
    }
}

/// Returns the DNS names that select this certificate, or none if it cannot be parsed, as with X.509 v1.
fn dns_names(certificate: &CertifiedKey) -> Vec<String> {
    let leaf = certificate.cert.first().and_then(|leaf| EndEntityCert::try_from(leaf).ok());
    leaf.map(|leaf| leaf.valid_dns_names().map(str::to_ascii_lowercase).collect()).unwrap_or_default()
}

/// Generates a key and a certificate signing request for these names.
pub(crate) fn new_request(names: &[String]) -> Result<(Vec<u8>, KeyPair), Error> {
    let to_error =
        |error: rcgen::Error| Error::Certificate { what: "tls_names".to_owned(), problem: error.to_string() };
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(to_error)?;
    let mut parameters = CertificateParams::default();
    for name in names {
        let name = match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.as_str().try_into().map_err(to_error)?),
        };
        parameters.subject_alt_names.push(name);
    }
    let request = parameters.serialize_request(&key).map_err(to_error)?;
    Ok((request.der().to_vec(), key))
}

/// Returns the certificate that the control plane issued, and its renewal time, at two thirds of its
/// lifetime.
pub(crate) fn from_issued(chain: Vec<Vec<u8>>, key: &KeyPair) -> Result<(CertifiedKey, Millis), Error> {
    let what = "the server certificate that the control plane issued";
    let to_error = |problem: String| Error::Certificate { what: what.to_owned(), problem };
    let leaf = chain.first().ok_or_else(|| to_error("the chain is empty".to_owned()))?;
    let renew = Validity::of(leaf).ok_or_else(|| to_error("it is malformed".to_owned()))?.renewal_time();
    let chain = chain.into_iter().map(CertificateDer::from).collect();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    Ok((certified(chain, key, what)?, renew))
}

/// Checks that the certificate and key match.
pub(super) fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    what: &str,
) -> Result<CertifiedKey, Error> {
    let to_error =
        |error: rustls::Error| Error::Certificate { what: what.to_owned(), problem: error.to_string() };
    let certified =
        CertifiedKey::new(chain, provider().key_provider.load_private_key(key).map_err(to_error)?);
    let matches = match certified.cert.first().map(|leaf| x509::parse(leaf)) {
        // rustls parses only version 3, and `openssl x509 -req` before OpenSSL 3.2 writes version 1.
        Some(Ok(leaf)) if leaf.version < 3 => match certified.key.public_key() {
            Some(key) if *key == *leaf.spki => Ok(()),
            _ => Err(InconsistentKeys::KeyMismatch.into()),
        },
        _ => certified.keys_match(),
    };
    match matches {
        Ok(()) => Ok(certified),
        Err(rustls::Error::InconsistentKeys(_)) => Err(Error::Certificate {
            what: what.to_owned(),
            problem: "the key does not match the certificate, which must be the first in its file".to_owned(),
        }),
        Err(error) => Err(to_error(error)),
    }
}
