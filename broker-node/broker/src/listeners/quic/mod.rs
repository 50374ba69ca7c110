//! MQTT over QUIC. The client opens one bidirectional stream, which carries the same bytes as a TCP
//! connection. If the listener allows multi-stream mode, this is the control stream, and data streams may
//! follow.
//!
//! The ALPN protocol is `mqtt`. Early data (which could be replayed), datagrams and unidirectional streams
//! are disabled. The verifier and session tickets are shared with TLS over TCP, so the same verdict follows
//! the handshake.

mod counting_socket;
mod runtime;
mod stateless_reset;

use std::future::Future;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, Incoming, TransportConfig, VarInt};

use crate::connection::MqttServer;
use crate::error::Error;
use crate::metrics::Metrics;
use crate::scheduler::Scheduler;
use crate::transport::quic::{INITIAL_WINDOW, WINDOW};
use crate::transport::{IncomingConnection, ListenerRules, canonical};
use runtime::QuicRuntime;
pub(crate) use stateless_reset::StatelessResetSecret;

/// The QUIC idle timeout, which applies regardless of the MQTT keep-alive.
const IDLE_MAX: Duration = Duration::from_secs(60); // limit: connections
/// Well below the idle timeout, and below the 30 s after which many NATs drop a mapping.
const KEEP_ALIVE: Duration = Duration::from_secs(25);
/// The maximum bytes buffered for one connection that has not been accepted yet.
const INCOMING_BUFFER: u64 = 16 * 1024;
/// The maximum bytes buffered for all such connections.
const INCOMING_BUFFERS: u64 = 16 * 1024 * 1024;

/// Creates a QUIC endpoint on a bound socket, allowing `data_streams_max` data streams per connection. Must
/// be called within a tokio runtime.
pub(crate) fn endpoint(
    socket: UdpSocket,
    tls: Arc<rustls::ServerConfig>,
    data_streams_max: u32,
    secret: &StatelessResetSecret,
    scheduler: Arc<Scheduler>,
    metrics: &Metrics,
) -> Result<Endpoint, Error> {
    let crypto =
        QuicServerConfig::try_from(tls).map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.incoming_buffer_size(INCOMING_BUFFER).incoming_buffer_size_total(INCOMING_BUFFERS);
    config.transport_config(Arc::new(transport(data_streams_max)));
    let address = socket.local_addr().unwrap_or_else(|_| SocketAddr::from(([0; 4], 0)));
    let endpoint_config = secret.endpoint_config(address);
    let no_endpoint = |source| Error::Listen { what: "MQTT over QUIC", address, source };
    let runtime = Arc::new(QuicRuntime::new(scheduler, metrics.limits.quic_backlog.clone()));
    Endpoint::new(endpoint_config, Some(config), socket, runtime).map_err(no_endpoint)
}

fn transport(data_streams_max: u32) -> TransportConfig {
    let streams_max = data_streams_max.saturating_add(1);
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(streams_max))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(WINDOW))
        .receive_window(VarInt::from_u32(INITIAL_WINDOW))
        .send_window(u64::from(WINDOW))
        // With it, every connection would keep a buffer for ten datagrams from its handshake on.
        .enable_segmentation_offload(false)
        .max_idle_timeout(Some(IDLE_MAX.try_into().expect("a minute is far below 2^62 ms")))
        .keep_alive_interval(Some(KEEP_ALIVE));
    transport
}

/// Serves an endpoint until the node stops, then refuses new connections until the last one has closed.
/// `multi_stream` allows data streams.
pub(crate) async fn serve(
    server: &Arc<MqttServer>,
    endpoint: &Endpoint,
    multi_stream: bool,
    rules: ListenerRules,
) {
    let stop = &server.access.stopping;
    while let Some(Some(incoming)) = stop.run_until_cancelled(endpoint.accept()).await {
        accept_connection(server, incoming, multi_stream, rules.clone());
    }
    refuse_until(endpoint, endpoint.wait_idle()).await;
}

/// Refuses connections until `end` completes, so that clients try another node.
pub(super) async fn refuse_until(endpoint: &Endpoint, end: impl Future<Output = ()>) {
    let refuse = async {
        while let Some(incoming) = endpoint.accept().await {
            incoming.refuse();
        }
    };
    tokio::select! {
        () = refuse => {}
        () = end => {}
    }
}

fn accept_connection(server: &Arc<MqttServer>, incoming: Incoming, multi_stream: bool, rules: ListenerRules) {
    // An unvalidated address may be spoofed, so it must not take a slot that others need.
    if !incoming.remote_address_validated()
        && incoming.may_retry()
        && server.limiter.needs_address_validation()
    {
        if let Err(error) = incoming.retry() {
            tracing::debug!(%error, "cannot send a QUIC Retry packet");
        }
        return;
    }
    let Some(slot) = server.limiter.try_acquire_quic(canonical(incoming.remote_address())) else {
        incoming.refuse();
        return;
    };
    server.serve(IncomingConnection::Quic(Box::new(incoming), multi_stream, rules), slot);
}
