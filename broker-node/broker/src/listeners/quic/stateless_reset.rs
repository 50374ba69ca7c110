//! Stateless resets (RFC 9000 section 10.3), which tell clients immediately that the node has restarted.
//!
//! An endpoint responds to packets for an unknown connection with a token that only this node could have
//! given the client when it connected. The node must therefore derive the same tokens after a crash, and it
//! must be impossible for anyone else to derive them, because the tokens close connections.
//!
//! The node writes nothing to disk, and what the cluster issues to it differs at each start. Only the secret
//! in its configuration is stable: the join token, or the key of the node certificate. Tokens are derived
//! from that secret, the node name and the address. If a node restarts with a different join token, its
//! resets are invalid, so clients notice the lost connection no sooner than if the node had stayed down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};

/// The minimum interval between resets. With quinn's default of 20 ms, most of ten thousand clients would
/// wait for their idle timeout.
const RESET_INTERVAL: Duration = Duration::from_micros(100);

/// A secret that survives a crash of this node and is unknown outside the cluster.
pub(crate) struct StatelessResetSecret {
    node: String,
    key: hmac::Key,
}

impl StatelessResetSecret {
    /// Creates the secret from the node name and a secret in the node's configuration.
    pub(crate) fn new(node: &str, secret: &[u8]) -> StatelessResetSecret {
        StatelessResetSecret { node: node.to_owned(), key: hmac::Key::new(HMAC_SHA256, secret) }
    }

    /// Returns the configuration for the endpoint at `address`. It must be impossible for another node at
    /// that address, or for another endpoint of this node, to reset this endpoint's connections (RFC 9000
    /// section 21.11).
    pub(super) fn endpoint_config(&self, address: SocketAddr) -> EndpointConfig {
        let StatelessResetSecret { node, key } = self;
        let purpose = format!("stateless resets of MQTT over QUIC, node {node}, address {address}");
        let key = hmac::sign(key, purpose.as_bytes());
        let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(HMAC_SHA256, key.as_ref())));
        // quinn's default connection IDs are only recognized by the process that generated them.
        config.cid_generator(|| Box::new(RandomConnectionIdGenerator));
        config.min_reset_interval(RESET_INTERVAL);
        config
    }
}

/// Generates random connection IDs, and treats any ID as valid.
struct RandomConnectionIdGenerator;

impl ConnectionIdGenerator for RandomConnectionIdGenerator {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; 8]>())
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::thread::JoinHandle;

    use quinn::ConnectionError;
    use quinn::crypto::rustls::QuicClientConfig;
    use rustls::version::TLS13;
    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::oneshot;

    use super::super::endpoint;
    use super::*;
    use crate::transport::tls::tests::certificates::{setting, view};
    use crate::transport::tls::tests::{TestTlsServer, client};

    /// A node that accepts one connection.
    struct TestQuicServer {
        stop: oneshot::Sender<()>,
        thread: JoinHandle<()>,
    }

    impl TestQuicServer {
        fn start(socket: UdpSocket, secret: &str) -> TestQuicServer {
            let secret = StatelessResetSecret::new("node", secret.as_bytes());
            let (stop, end) = oneshot::channel();
            let thread = std::thread::spawn(move || {
                let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.spawn(async move {
                    let side = TestTlsServer::new(view([setting("client_certificate", "off")]));
                    let endpoint = endpoint(
                        socket,
                        side.config,
                        0,
                        &secret,
                        crate::scheduler::Scheduler::new(),
                        &crate::metrics::Metrics::new(),
                    )
                    .expect("an endpoint");
                    let connection = endpoint.accept().await.expect("an open endpoint").await;
                    std::future::pending::<()>().await;
                    drop(connection);
                });
                // This ends with an error when the sender is dropped. Nothing is sent afterwards.
                let _ = runtime.block_on(end);
            });
            TestQuicServer { stop, thread }
        }

        fn kill(self) {
            drop(self.stop);
            self.thread.join().expect("the server does not panic");
        }
    }

    async fn dial(address: SocketAddr) -> (quinn::Endpoint, quinn::Connection) {
        let mut config = rustls::ClientConfig::clone(&client(None, &TLS13));
        config.alpn_protocols = vec![b"mqtt".to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).expect("TLS 1.3")));
        let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().expect("an address"));
        let endpoint = endpoint.expect("a free port");
        let connection = endpoint.connect_with(config, address, "localhost").expect("valid parameters").await;
        (endpoint, connection.expect("the server accepts"))
    }

    /// Sends data to a node that was killed and restarted, and returns the error that the client sees within
    /// `timeout`.
    fn after_a_crash(secrets: [&str; 2], timeout: Duration) -> Option<ConnectionError> {
        let clients = Runtime::new().expect("a runtime");
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let address = socket.local_addr().expect("a bound socket");
        let first = TestQuicServer::start(socket, secrets[0]);
        let (_endpoint, connection) = clients.block_on(dial(address));
        first.kill();
        let second = TestQuicServer::start(UdpSocket::bind(address).expect("a free port"), secrets[1]);
        let learned = clients.block_on(async {
            // A delayed acknowledgement may have triggered the reset already.
            if let Ok((mut stream, _)) = connection.open_bi().await {
                let _ = stream.write_all(b"PINGREQ").await;
            }
            tokio::time::timeout(timeout, connection.closed()).await.ok()
        });
        second.kill();
        learned
    }

    #[test]
    fn a_restarted_node_resets_stale_connections() {
        let learned = after_a_crash(["secret", "secret"], Duration::from_secs(30));
        assert_eq!(learned, Some(ConnectionError::Reset));
    }

    #[test]
    fn a_node_with_another_secret_cannot_reset_connections() {
        assert_eq!(after_a_crash(["secret", "other"], Duration::from_secs(1)), None);
    }
}
