//! The certificates that TLS listeners present, which can be replaced at run time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use revoq_credentials::expiry::Validity;
use revoq_credentials::{Millis, x509};
use revoq_proto::v1;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureScheme};
use webpki::EndEntityCert;

use super::provider;
use crate::error::Error;

/// Selects the current certificate for the name that the client requests, and for the algorithms that it supports.
/// Handshakes fail until a certificate is set.
#[derive(Debug, Default)]
pub(crate) struct ServerCertificate {
    current: ArcSwapOption<ServerCertificateSet>,
    /// The smallest `tls_record_size_max` of any listener.
    record_size_max: Option<usize>,
}

#[derive(Debug)]
struct ServerCertificateSet {
    /// The default certificate.
    first: Arc<CertifiedKey>,
    /// For clients that request an unknown name or none: the default, those that share a name with it, then the rest.
    defaults: Vec<Arc<CertifiedKey>>,
    /// All certificates by lowercase DNS name, in the configured order. Wildcard names keep their `*`, and
    /// certificates without a name are under the empty one.
    names: HashMap<String, Vec<Arc<CertifiedKey>>>,
    earliest_validity: Option<Validity>,
}

impl ServerCertificate {
    pub(super) fn new(record_size_max: Option<usize>) -> ServerCertificate {
        ServerCertificate { record_size_max, ..ServerCertificate::default() }
    }

    /// Replaces all certificates. Of those for one name, a client gets the first that it supports.
    pub(crate) fn set(&self, first: CertifiedKey, others: Vec<CertifiedKey>) {
        let earliest_validity = Validity::earliest(others.iter().chain([&first]).flat_map(|key| &key.cert));
        self.install(first, others, earliest_validity);
    }

    /// Installs the chain that the control plane has issued `now`, and returns when to renew it.
    pub(super) fn set_issued(
        &self,
        chain: Vec<Vec<u8>>,
        key: &KeyPair,
        now: Millis,
    ) -> Result<Millis, Error> {
        let what = "the server certificate that the control plane issued";
        let malformed =
            || Error::Certificate { what: what.to_owned(), problem: "it is malformed".to_owned() };
        let not_after = Validity::earliest(&chain).ok_or_else(malformed)?.not_after;
        // The certificate is backdated, perhaps by years, which must advance neither its renewal nor a warning.
        let validity = Validity { not_before: now.min(not_after), not_after };
        let chain = chain.into_iter().map(CertificateDer::from).collect();
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        self.install(certified(chain, key, what)?, Vec::new(), Some(validity));
        Ok(validity.renewal_time())
    }

    fn install(&self, first: CertifiedKey, others: Vec<CertifiedKey>, earliest_validity: Option<Validity>) {
        let first_names = dns_names(&first);
        let first = Arc::new(first);
        let mut defaults: Vec<_> =
            std::iter::once(first.clone()).chain(others.into_iter().map(Arc::new)).collect();
        let mut names = HashMap::<String, Vec<Arc<CertifiedKey>>>::new();
        for (number, certificate) in (1_usize..).zip(&defaults) {
            self.warn_if_too_large(number, certificate);
            let mut own = dns_names(certificate);
            let mut is_used = false;
            own.resize(own.len().max(1), String::new());
            for name in own {
                let earlier = names.entry(name).or_default();
                is_used |= earlier.iter().all(|earlier| key_type(earlier) != key_type(certificate));
                earlier.push(certificate.clone());
            }
            if !is_used {
                tracing::warn!(
                    number,
                    "a server certificate is never used, because earlier ones have its names and key type; \
                     reorder tls_certificate, or remove one"
                );
            }
        }
        defaults[1..].sort_by_key(|other| !dns_names(other).iter().any(|name| first_names.contains(name)));
        self.current.store(Some(Arc::new(ServerCertificateSet {
            first,
            defaults,
            names,
            earliest_validity,
        })));
    }

    fn warn_if_too_large(&self, number: usize, certificate: &CertifiedKey) {
        // The size of the Certificate message in TLS 1.3 (RFC 8446 section 4.4.2), which is larger than in 1.2.
        let bytes = 8 + certificate.cert.iter().map(|der| der.len() + 5).sum::<usize>();
        if let Some(tls_record_size_max) = self.record_size_max.filter(|size_max| bytes > *size_max) {
            tracing::warn!(
                number,
                bytes,
                tls_record_size_max,
                "a server certificate does not fit into one TLS record, so mbedTLS before 3.6.3 cannot connect; \
                 raise tls_record_size_max, or use a shorter chain in tls_certificate"
            );
        }
    }

    /// The validity period of the first certificate to expire, in all chains.
    pub(crate) fn earliest_validity(&self) -> Option<Validity> {
        self.current.load().as_ref()?.earliest_validity
    }

    /// Returns the first DNS name of the default certificate that is neither a wildcard nor an address.
    pub(crate) fn host_name(&self) -> Option<String> {
        let is_host = |name: &String| !name.starts_with('*') && name.parse::<IpAddr>().is_err();
        dns_names(&self.current.load().as_ref()?.first).into_iter().find(is_host)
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
        // rustls has removed the schemes for which the client has no usable cipher suite.
        certificates.select(hello.server_name(), hello.signature_schemes()).cloned()
    }
}

impl ServerCertificateSet {
    /// Looks up a lowercase name, as rustls provides it. A wildcard matches the first label (RFC 6125 section
    /// 6.4.3). If the client supports no candidate, returns the first, so that rustls reports what is missing.
    fn select(&self, name: Option<&str>, schemes: &[SignatureScheme]) -> Option<&Arc<CertifiedKey>> {
        if let [only] = &self.defaults[..] {
            return Some(only);
        }
        let wildcard = name.and_then(|name| name.split_once('.')).map(|(_, parent)| format!("*.{parent}"));
        let named = [name, wildcard.as_deref()].into_iter().flatten().filter_map(|name| self.names.get(name));
        let mut candidates: Vec<_> = named.flatten().collect();
        if candidates.is_empty() {
            candidates.extend(&self.defaults);
        } else {
            candidates.extend(self.names.get("").into_iter().flatten());
        }
        let supported = candidates.iter().find(|candidate| candidate.key.choose_scheme(schemes).is_some());
        supported.or(candidates.first()).copied()
    }
}

/// Returns a value that is equal for two certificates if every client supports both keys or neither.
fn key_type(certificate: &CertifiedKey) -> Option<SignatureScheme> {
    let all = provider().signature_verification_algorithms.supported_schemes();
    certificate.key.choose_scheme(&all).map(|signer| signer.scheme())
}

/// Returns the DNS names that select this certificate, or none if it cannot be parsed, as with X.509 v1.
fn dns_names(certificate: &CertifiedKey) -> Vec<String> {
    let leaf = certificate.cert.first().and_then(|leaf| EndEntityCert::try_from(leaf).ok());
    leaf.map_or_default(|leaf| leaf.valid_dns_names().map(str::to_ascii_lowercase).collect())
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
