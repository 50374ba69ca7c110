//! Listeners: binds the configured sockets, and sets up the transport layers between them and MQTT.

mod est;
pub(crate) mod quic;
mod sockets;
pub(crate) mod tcp;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use revoq_lease::LeaseState;

use socket2::Socket;
use tokio::net::TcpListener;

use crate::clock;
use crate::config::{Config, Listener};
use crate::connection::MqttServer;
use crate::error::Error;
use crate::transport::tls::{AlpnProtocol, RecordOptions, ServerCertificate, TlsSetup};
use crate::transport::websocket::WebSocketOptions;
use crate::transport::{ListenerRules, TransportLayers};
pub(crate) use sockets::ListenerSockets;
use sockets::{BoundSocket, listen};
#[cfg(test)]
pub(crate) use sockets::{bind, bind_udp};

/// The interval between checks of whether the node is ready for clients.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The delay between attempts to listen on a port that another process has taken.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts listening on bound sockets, and builds their transport layers.
pub(crate) struct ListenerStarter {
    server: Arc<MqttServer>,
    /// The number of sockets that do not yet accept clients.
    unopened: Arc<AtomicUsize>,
    /// Present if any listener uses TLS.
    tls: Option<TlsSetup>,
    wss_request_certificate: bool,
    /// The defaults for WebSocket listeners.
    websocket_defaults: WebSocketOptions,
    proxy_protocol: bool,
    quic_multi_stream: bool,
    quic_streams_max: u32,
    quic_secret: quic::StatelessResetSecret,
}

impl ListenerStarter {
    /// Creates the listeners. `unopened` counts the sockets that do not yet accept clients. `tls` is `None`
    /// if no listener uses TLS.
    pub(crate) fn new(
        config: &Config,
        server: Arc<MqttServer>,
        tls: Option<TlsSetup>,
        unopened: Arc<AtomicUsize>,
        quic_secret: quic::StatelessResetSecret,
    ) -> ListenerStarter {
        ListenerStarter {
            server,
            unopened,
            tls,
            wss_request_certificate: config.wss_request_certificate,
            websocket_defaults: WebSocketOptions {
                path: config.ws_path.clone(),
                origins: config.ws_origins.clone(),
                trusted_proxies: config.trusted_proxies.clone(),
            },
            proxy_protocol: config.proxy_protocol,
            quic_multi_stream: config.quic_multi_stream,
            quic_streams_max: config.limits.quic_streams_max,
            quic_secret,
        }
    }

    /// Accepts connections from when the node is ready until it stops.
    pub(crate) fn serve(
        &self,
        listener: &Listener,
        records: RecordOptions,
        socket: BoundSocket,
    ) -> Result<(), Error> {
        let server = self.server.clone();
        let unopened = self.unopened.clone();
        let what = listener.kind.description();
        let by_default =
            !listener.kind.is_websocket() || self.wss_request_certificate || listener.require_certificate;
        let tls = self.tls.as_ref().filter(|_| listener.kind.is_secure());
        let tls =
            tls.map(|tls| tls.for_listener(listener.request_certificate.unwrap_or(by_default), records));
        let ready = wait_until_ready(server.clone(), tls.as_ref().map(|tls| tls.certificate.clone()));
        unopened.fetch_add(1, Ordering::SeqCst);
        match (socket, tls) {
            (BoundSocket::Tcp(socket), tls) => {
                self.serve_tcp(what, socket, self.layers(listener, tls.as_ref())?, ready);
            }
            (BoundSocket::Udp(socket), Some(tls)) => {
                let multi_stream = listener.multi_stream.unwrap_or(self.quic_multi_stream);
                let data_streams_max = if multi_stream { self.quic_streams_max } else { 0 };
                let tls = Arc::new(tls.config(AlpnProtocol::Mqtt)?);
                let endpoint = quic::endpoint(
                    socket,
                    tls,
                    data_streams_max,
                    &self.quic_secret,
                    server.scheduler.clone(),
                    &server.metrics,
                )?;
                let rules = ListenerRules::of(listener);
                self.server.tasks.spawn(async move {
                    let refuse = quic::refuse_until(&endpoint, ready);
                    if server.access.stopping.run_until_cancelled(refuse).await.is_some() {
                        unopened.fetch_sub(1, Ordering::SeqCst);
                    }
                    quic::serve(&server, &endpoint, multi_stream, rules).await;
                });
            }
            // Cannot happen: QUIC always uses TLS, so a node with a QUIC listener has a TLS configuration.
            (BoundSocket::Udp(_), None) => {}
        }
        Ok(())
    }

    fn serve_tcp(
        &self,
        what: &'static str,
        socket: Socket,
        layers: Arc<TransportLayers>,
        ready: impl Future<Output = ()> + Send + 'static,
    ) {
        let server = self.server.clone();
        let unopened = self.unopened.clone();
        self.server.tasks.spawn(async move {
            let opening = async {
                ready.await;
                open(what, socket).await
            };
            let opened = server.access.stopping.run_until_cancelled(opening).await;
            let Some(socket) = opened else { return };
            unopened.fetch_sub(1, Ordering::SeqCst);
            tcp::serve(&server, socket, layers).await;
        });
    }

    fn layers(&self, listener: &Listener, tls: Option<&TlsSetup>) -> Result<Arc<TransportLayers>, Error> {
        let is_websocket = listener.kind.is_websocket();
        let protocol = if is_websocket { AlpnProtocol::Http } else { AlpnProtocol::Mqtt };
        let options = || WebSocketOptions {
            path: listener.path.as_ref().unwrap_or(&self.websocket_defaults.path).clone(),
            origins: listener.origins.as_ref().unwrap_or(&self.websocket_defaults.origins).clone(),
            trusted_proxies: listener
                .trusted_proxies
                .as_ref()
                .unwrap_or(&self.websocket_defaults.trusted_proxies)
                .clone(),
        };
        Ok(Arc::new(TransportLayers {
            proxy: listener.proxy_protocol.unwrap_or(self.proxy_protocol),
            tls: tls.map(|tls| tls.acceptor(protocol)).transpose()?,
            websocket: is_websocket.then(options),
            topic_token: listener.topic_token.clone(),
            topic_token_required: listener.topic_token_required,
            rules: ListenerRules::of(listener),
            est: None,
        }))
    }
}

/// Waits until the view is fresh and, if one is needed, a server certificate is available.
async fn wait_until_ready(server: Arc<MqttServer>, certificate: Option<Arc<ServerCertificate>>) {
    let is_ready = || {
        server.access.freshness.state(clock::now()) == LeaseState::Fresh
            && certificate.as_ref().is_none_or(|certificate| certificate.is_set())
    };
    while !is_ready() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Starts listening on a bound socket, retrying until it succeeds.
async fn open(what: &str, socket: Socket) -> TcpListener {
    loop {
        match listen(&socket) {
            Ok(listener) => return listener,
            Err(error) => {
                let address = socket.local_addr().ok().and_then(|address| address.as_socket());
                tracing::error!(%error, ?address, "cannot listen for {what}; trying again");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
