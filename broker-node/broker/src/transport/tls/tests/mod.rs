pub(crate) mod certificates;
mod devices;
mod files;
mod handshakes;
mod parameters;
mod record_sizes;
mod resumption;
mod server_names;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::View;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig, ServerConnection,
    SignatureScheme, SupportedProtocolVersion,
};

use super::*;
use certificates::{TestCertificate, self_signed_ca};

/// A node's TLS server state, for in-memory handshakes.
pub(crate) struct TestTlsServer {
    pub(crate) view: Arc<ArcSwap<View>>,
    pub(crate) trust: Arc<ClientTrustStore>,
    pub(crate) tickets: Arc<SessionTicketKeys>,
    pub(crate) certificate: Arc<ServerCertificate>,
    pub(crate) setup: TlsSetup,
    pub(crate) config: Arc<ServerConfig>,
}

impl TestTlsServer {
    pub(crate) fn new(view: View) -> TestTlsServer {
        let algorithms = provider().signature_verification_algorithms;
        let trust = Arc::new(ClientTrustStore::new(algorithms, 100));
        trust.update(&view);
        let view = Arc::new(ArcSwap::from_pointee(view));
        let verifier = ClientCertificateVerifier::new(view.clone(), trust.clone(), algorithms);
        let tickets = Arc::<SessionTicketKeys>::default();
        let certificate = Arc::<ServerCertificate>::default();
        let leaf = self_signed_ca();
        let certified =
            CertifiedKey::from_der(leaf.chain(), leaf.key(), &provider()).expect("the key should match");
        certificate.set(certified, Vec::new());
        let setup = TlsSetup {
            verifier,
            tickets: tickets.clone(),
            session_ids: Arc::new(SessionIdCache::new(100, tickets.clone())),
            certificate: certificate.clone(),
            records: RecordOptions::default(),
        };
        let config = Arc::new(setup.config(AlpnProtocol::Mqtt).expect("a configuration"));
        TestTlsServer { view, trust, tickets, certificate, setup, config }
    }

    pub(crate) fn publish(&self, view: View) {
        self.trust.update(&view);
        self.view.store(Arc::new(view));
    }
}

/// Returns a client that trusts any server, since these tests are not about server verification.
pub(crate) fn client(
    leaf: Option<&TestCertificate>,
    version: &'static SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    counting_client(leaf, version).0
}

/// Like `client`, but also counts full handshakes. A resumed handshake presents no server certificate.
pub(crate) fn counting_client(
    leaf: Option<&TestCertificate>,
    version: &'static SupportedProtocolVersion,
) -> (Arc<ClientConfig>, Arc<AtomicUsize>) {
    let full = Arc::<AtomicUsize>::default();
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])
        .expect("a version")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServerVerifier(full.clone())))
        .with_no_client_auth();
    if let Some(leaf) = leaf {
        config.client_auth_cert_resolver = resolver(leaf.chain(), leaf);
    }
    config.resumption = Resumption::in_memory_sessions(8);
    (Arc::new(config), full)
}

/// Presents a chain and signs with a key, without checking that they match or that rustls accepts the
/// certificate.
pub(crate) fn resolver(chain: Vec<CertificateDer<'static>>, key: &TestCertificate) -> Arc<SingleCertAndKey> {
    let key = provider().key_provider.load_private_key(key.key()).expect("a key");
    Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)))
}

/// The errors of both sides.
#[derive(Debug)]
pub(crate) struct HandshakeErrors {
    pub(crate) server: Error,
    pub(crate) client: Option<Error>,
}

/// Runs a handshake in memory, and returns the server side.
pub(crate) fn connect(
    tls: &TestTlsServer,
    client: &Arc<ClientConfig>,
) -> Result<ServerConnection, Box<HandshakeErrors>> {
    let name = ServerName::try_from("localhost").expect("a name");
    let client = ClientConnection::new(client.clone(), name).expect("a client");
    handshake(tls, client).map(|(server, _)| server)
}

/// Runs a handshake with this client, and returns both sides.
pub(crate) fn handshake(
    tls: &TestTlsServer,
    mut client: ClientConnection,
) -> Result<(ServerConnection, ClientConnection), Box<HandshakeErrors>> {
    let mut server = ServerConnection::new(tls.config.clone()).expect("a server");
    let mut failed = None;
    for _ in 0..10 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).expect("writing to memory cannot fail");
        }
        let mut wire = &wire[..];
        while !wire.is_empty() && failed.is_none() {
            server.read_tls(&mut wire).expect("reading from memory cannot fail");
            failed = server.process_new_packets().err();
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).expect("writing to memory cannot fail");
        }
        let mut wire = &wire[..];
        while !wire.is_empty() {
            client.read_tls(&mut wire).expect("reading from memory cannot fail");
            if let Err(error) = client.process_new_packets() {
                let server = failed.unwrap_or(Error::HandshakeNotComplete);
                return Err(Box::new(HandshakeErrors { server, client: Some(error) }));
            }
        }
        if let Some(failed) = failed {
            return Err(Box::new(HandshakeErrors { server: failed, client: None }));
        }
    }
    assert!(!server.is_handshaking() && !client.is_handshaking(), "the handshake did not complete");
    Ok((server, client))
}

#[derive(Debug)]
struct AcceptAnyServerVerifier(Arc<AtomicUsize>);

impl ServerCertVerifier for AcceptAnyServerVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
