//! TLS for devices: client authentication, session tickets and server certificates.

mod encrypter;
mod failure;
mod files;
mod health_check;
mod hello;
pub(super) mod packets;
mod records;
pub(crate) mod rejection;
mod server_certificate;
mod session_ids;
mod signature;
mod socket;
mod source;
#[cfg(test)]
pub(crate) mod tests;
mod tickets;
mod transcript;
mod trust;
mod verifier;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ServerConfig, SupportedCipherSuite};
use tokio_rustls::{FallibleAccept, TlsAcceptor};

pub(crate) use failure::{FailureKind, HandshakeFailureCause, describe_alert, received_alert};
use records::RecordLimits;
pub(crate) use rejection::CertificateRejection;
pub(crate) use server_certificate::ServerCertificate;
use server_certificate::new_request;
pub(crate) use session_ids::SessionIdCache;
pub(crate) use socket::TlsSocket;
pub(crate) use source::ServerCertificateSource;
use tickets::FittingTickets;
pub(crate) use tickets::SessionTicketKeys;
pub(crate) use trust::{CertificateIdentity, ClientTrustStore, FirstUseCandidate};
pub(crate) use verifier::ClientCertificateVerifier;

/// The maximum plaintext that TLS buffers for a client that does not read, in bytes.
pub(crate) const WRITE_BUFFER_MAX: usize = 32 * 1024;

/// Returns the provider for this crate's TLS configurations, which do not rely on a process-wide default.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The application protocol of a TLS listener, as negotiated by ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AlpnProtocol {
    Mqtt,
    /// HTTP, for the WebSocket upgrade. Browsers offer it.
    Http,
}

impl AlpnProtocol {
    /// Returns the ALPN protocols. A client that offers only other protocols is rejected in the handshake
    /// (RFC 7301 section 3.2). A client that offers none is accepted.
    fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            // AWS IoT Core devices request `x-amzn-mqtt-ca`.
            AlpnProtocol::Mqtt => vec![b"mqtt".to_vec(), b"x-amzn-mqtt-ca".to_vec()],
            AlpnProtocol::Http => vec![b"http/1.1".to_vec()],
        }
    }
}

/// Returns a provider that prefers AES-128 with SHA-256 to AES-256 with SHA-384, regardless of the client's
/// order.
///
/// CPUs have instructions for SHA-256, and a handshake's key schedule (RFC 8446 section 7.1) takes on the
/// order of a hundred hashes. Every implementation supports this cipher suite (section 9.1). A client that
/// offers only other suites still gets one of them.
fn device_provider() -> CryptoProvider {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    let is_first = |suite: &SupportedCipherSuite| {
        matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        )
    };
    provider.cipher_suites.sort_by_key(|suite| !is_first(suite));
    // P-384 takes many times longer than the other curves.
    provider.kx_groups.sort_by_key(|group| group.name() == rustls::NamedGroup::secp384r1);
    provider
}

/// Returns [`device_provider`] for TLS over TCP, with handshake records of at most `size_max` bytes. It
/// `restores` a hidden server name if asked to. Each variant is built once, because its suites are leaked.
fn record_provider(size_max: usize, restores: bool) -> Arc<CryptoProvider> {
    static BUILT: Mutex<BTreeMap<(usize, bool), Arc<CryptoProvider>>> = Mutex::new(BTreeMap::new());
    let build = || {
        let mut provider = device_provider();
        for suite in &mut provider.cipher_suites {
            *suite =
                encrypter::adapted(if restores { transcript::restoring(*suite) } else { *suite }, size_max);
        }
        Arc::new(provider)
    };
    BUILT.lock().entry((size_max, restores)).or_insert_with(build).clone()
}

/// How a listener divides its output into records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecordOptions {
    /// The key `tls_record_size_max`.
    pub(crate) size_max: Option<usize>,
    /// The key `tls_record_per_packet`.
    pub(crate) is_per_packet: bool,
}

/// The state shared by a node's TLS listeners. The verifier, tickets and certificate are updated at run time.
#[derive(Clone)]
pub(crate) struct TlsSetup {
    pub(crate) verifier: ClientCertificateVerifier,
    pub(crate) tickets: Arc<SessionTicketKeys>,
    pub(crate) session_ids: Arc<SessionIdCache>,
    pub(crate) certificate: Arc<ServerCertificate>,
    pub(crate) records: RecordOptions,
}

impl TlsSetup {
    /// Returns the setup of a listener with its own options.
    pub(crate) fn for_listener(&self, requests_certificate: bool, records: RecordOptions) -> TlsSetup {
        TlsSetup { verifier: self.verifier.requesting(requests_certificate), records, ..self.clone() }
    }

    /// Returns the configuration for QUIC, which has no records.
    pub(crate) fn config(&self, protocol: AlpnProtocol) -> Result<ServerConfig, rustls::Error> {
        self.config_with(Arc::new(device_provider()), self.verifier.clone(), protocol)
    }

    pub(crate) fn acceptor(&self, protocol: AlpnProtocol) -> Result<ClientTlsAcceptor, rustls::Error> {
        let limits = RecordLimits::of(self.records.size_max);
        let config = |verifier: ClientCertificateVerifier, restores: bool| {
            let mut config =
                self.config_with(record_provider(limits.handshake, restores), verifier, protocol)?;
            config.max_fragment_size = Some(limits.data + records::HEADER_SIZE);
            config.ticketer =
                Arc::new(FittingTickets { keys: self.tickets.clone(), size_max: limits.handshake });
            config.session_storage = self.session_ids.clone();
            Ok::<_, rustls::Error>(Arc::new(config))
        };
        Ok(ClientTlsAcceptor {
            usual: config(self.verifier.clone(), false)?,
            restoring: config(self.verifier.restoring(), true)?,
            verifier: self.verifier.clone(),
            records: self.records,
        })
    }

    fn config_with(
        &self,
        provider: Arc<CryptoProvider>,
        verifier: ClientCertificateVerifier,
        protocol: AlpnProtocol,
    ) -> Result<ServerConfig, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13, &TLS12])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(self.certificate.clone());
        config.ignore_client_order = true;
        config.alpn_protocols = protocol.protocols();
        config.ticketer = self.tickets.clone();
        config.send_tls13_tickets = 1;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }
}

/// Accepts TLS connections over TCP.
#[derive(Clone)]
pub(crate) struct ClientTlsAcceptor {
    usual: Arc<ServerConfig>,
    /// For clients whose server name is hidden.
    restoring: Arc<ServerConfig>,
    verifier: ClientCertificateVerifier,
    records: RecordOptions,
}

impl ClientTlsAcceptor {
    /// Whether clients are asked for a certificate that they need not have.
    pub(crate) fn requests_optional_certificate(&self) -> bool {
        self.verifier.offer_client_auth() && !self.verifier.client_auth_mandatory()
    }

    /// Performs the handshake with a client whose `ClientHello` has arrived.
    pub(crate) fn accept(&self, mut socket: TlsSocket) -> FallibleAccept<TlsSocket> {
        let mut config = if socket.hides_name() { &self.restoring } else { &self.usual }.clone();
        // rustls does not acknowledge the request, but a device that makes it rarely has room for more.
        let requested = socket.requested_record_size().map(|size| size + records::HEADER_SIZE);
        if requested.is_some() && requested < config.max_fragment_size {
            Arc::make_mut(&mut config).max_fragment_size = requested;
        }
        socket.limit_records(self.records.size_max);
        socket.packets.separates_each = self.records.is_per_packet;
        TlsAcceptor::from(config).accept(socket).into_fallible()
    }
}
