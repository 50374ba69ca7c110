//! Opens connections at the lowest cost to the client, which may share its cores with the servers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{ConnAck, Connect};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};

use crate::client::tls::{self, ClientCertificate, with_certificate};
use crate::client::{BufferedStream, MqttClient, QuicStream, Socket, Waiting, clean};

/// Each client of a local cluster has its own address, so the kernel never searches for a free port.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 0);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Credential {
    /// Connects without TLS.
    Anonymous,
    Certificate(ClientCertificate),
    Login {
        username: String,
        password: String,
    },
}

/// The listeners that clients connect to.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Network {
    pub(crate) brokers: Vec<BrokerAddress>,
    /// The CA certificates of an existing cluster, in DER. `None` for a cluster that the benchmark started on
    /// loopback, whose certificates are not verified.
    pub(crate) roots: Option<Vec<Vec<u8>>>,
    /// Whether clients repeat an [`UnansweredHello`], and delay attempts while their process is busy.
    pub(crate) spares_cpu: bool,
    /// Only for a cluster that the benchmark started.
    pub(crate) is_quic: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BrokerAddress {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) server_name: String,
}

impl Network {
    pub(crate) fn local(listeners: impl IntoIterator<Item = SocketAddr>) -> Network {
        let broker = |address| BrokerAddress { addresses: vec![address], server_name: "localhost".into() };
        Network {
            brokers: listeners.into_iter().map(broker).collect(),
            roots: None,
            spares_cpu: true,
            is_quic: false,
        }
    }

    /// Returns a connector for each credential. The clients are numbered from `first`.
    pub(crate) fn connectors(&self, first: usize, credentials: Vec<Credential>) -> Result<Vec<Connector>> {
        let network = Arc::new(self.clone());
        let shared = Arc::new(self.tls()?);
        let connector = |(credential, number)| {
            let (tls, login) = match credential {
                Credential::Anonymous => (None, None),
                Credential::Certificate(leaf) => (Some(with_certificate(&shared, leaf)?), None),
                Credential::Login { username, password } => {
                    (Some(shared.clone()), Some((username, password)))
                }
            };
            Ok(Connector { number, network: network.clone(), tls, login })
        };
        credentials.into_iter().zip(first..).map(connector).collect()
    }

    pub(crate) fn connector(&self, number: usize, credential: Credential) -> Result<Connector> {
        Ok(self.connectors(number, vec![credential])?.remove(0))
    }

    fn tls(&self) -> Result<ClientConfig> {
        let mut config = tls::config(self.roots.as_deref().unwrap_or_default())?;
        if self.roots.is_none() {
            let schemes = config.crypto_provider().signature_verification_algorithms.supported_schemes();
            config.dangerous().set_certificate_verifier(Arc::new(AnyServer(schemes)));
        }
        Ok(config)
    }
}

/// The address and credential of one client.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) number: usize,
    pub(super) network: Arc<Network>,
    tls: Option<Arc<ClientConfig>>,
    login: Option<(String, String)>,
}

/// A `ClientHello` that no server has responded to. The next attempt sends it again, so an attempt that is
/// refused before TLS needs no cryptography.
pub(crate) struct UnansweredHello {
    server_name: ServerName<'static>,
    connection: Box<ClientConnection>,
    bytes: Vec<u8>,
}

impl Connector {
    pub(crate) fn nodes(&self) -> usize {
        self.network.brokers.len()
    }

    /// Connects to `node` with a clean session.
    pub(crate) async fn open_clean(&self, node: usize) -> Result<MqttClient> {
        Ok(self.open(node, clean(&format!("clean-{}-{node}", self.number))?, &mut None).await?.0)
    }

    /// Connects to `node`, and waits for a successful CONNACK.
    pub(crate) async fn open(
        &self,
        node: usize,
        mut connect: Connect,
        hello: &mut Option<Box<UnansweredHello>>,
    ) -> Result<(MqttClient, ConnAck)> {
        let broker = &self.network.brokers[node];
        let stream = match &self.tls {
            Some(tls) if self.network.is_quic => {
                let waiting = Waiting::Wake(Box::pin(tokio::time::sleep(Duration::ZERO)));
                let stream = QuicStream::connect(self.source()?.into(), broker.addresses[0], tls, waiting)?;
                BufferedStream::open(Socket::Quic(stream), None).await?
            }
            _ => self.open_tcp(broker, hello).await?,
        };
        if let Some((username, password)) = &self.login {
            connect.username = Some(username.parse()?);
            connect.password = Some(password.clone().into());
        }
        MqttClient::over(stream, connect).await
    }

    fn source(&self) -> Result<Ipv4Addr> {
        Ok(Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + u32::try_from(self.number)?))
    }

    async fn open_tcp(
        &self,
        broker: &BrokerAddress,
        hello: &mut Option<Box<UnansweredHello>>,
    ) -> Result<BufferedStream> {
        let tcp = if self.network.roots.is_some() {
            TcpStream::connect(broker.addresses.as_slice()).await?
        } else {
            let socket = TcpSocket::new_v4()?;
            socket.bind((self.source()?, 0).into())?;
            socket.connect(broker.addresses[0]).await?
        };
        tcp.set_nodelay(true)?;
        hello.take_if(|_| !self.network.spares_cpu);
        match &self.tls {
            Some(tls) => handshake(tcp, tls, &broker.server_name, hello).await,
            None => BufferedStream::open(Socket::Tokio(tcp), None).await,
        }
    }
}

async fn handshake(
    mut tcp: TcpStream,
    tls: &Arc<ClientConfig>,
    name: &str,
    saved: &mut Option<Box<UnansweredHello>>,
) -> Result<BufferedStream> {
    let server_name = ServerName::try_from(name.to_owned())?;
    let hello = match saved.take().filter(|hello| hello.server_name == server_name) {
        Some(hello) => hello,
        None => {
            let mut connection = ClientConnection::new(tls.clone(), server_name.clone())?;
            let mut bytes = Vec::new();
            while connection.wants_write() {
                connection.write_tls(&mut bytes)?;
            }
            Box::new(UnansweredHello { server_name, connection: Box::new(connection), bytes })
        }
    };
    let is_sent = tcp.write_all(&saved.insert(hello).bytes).await.is_ok();
    ensure!(is_sent && matches!(tcp.peek(&mut [0]).await, Ok(1)), "closed before TLS");
    let hello = saved.take().expect("it was saved above");
    BufferedStream::open(Socket::Tokio(tcp), Some(hello.connection)).await
}

/// Accepts any certificate and signature of these schemes.
#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
