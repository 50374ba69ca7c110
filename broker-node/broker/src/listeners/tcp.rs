//! Accepts TCP connections and spawns a task for each. The loop only waits for the next connection, and for a
//! file descriptor if there is none.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use revoq_resources::open_files::{self, Peer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{unconstrained, yield_now};

use crate::connection::MqttServer;
use crate::transport::{ConnectionLimit, IncomingConnection, TransportLayers, canonical};

/// The delay after running out of file descriptors, to let other connections close before a retry.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Accepting must far outpace handshakes, which tokio's own budget does not allow. Otherwise clients wait in the
/// kernel's backlog, which returns the oldest first, when they are about to time out.
const ACCEPTS_PER_TURN: usize = 1024;

/// Serves a socket until the node stops.
pub(crate) async fn serve(server: &Arc<MqttServer>, listener: TcpListener, layers: Arc<TransportLayers>) {
    for count in (1..=ACCEPTS_PER_TURN).cycle() {
        let accepted = tokio::select! {
            accepted = unconstrained(listener.accept()) => accepted,
            () = server.access.stopping.cancelled() => return,
        };
        match accepted {
            Ok((socket, address)) => match find_descriptor(server, socket).await {
                Some(socket) => accept_connection(server, socket, canonical(address), &layers),
                None => server.limiter.refuse(canonical(address), ConnectionLimit::Descriptors),
            },
            Err(error) => handle_accept_error(server, &error).await,
        }
        if count == ACCEPTS_PER_TURN {
            yield_now().await;
        }
    }
}

/// Moves a socket that has a reserved file descriptor to that of a connection which has not sent CONNECT.
async fn find_descriptor(server: &MqttServer, mut socket: TcpStream) -> Option<TcpStream> {
    while open_files::is_reserved(Peer::Client, &socket) {
        server.limiter.replace_newcomer(ConnectionLimit::Descriptors)?.await;
        // A duplicate gets the lowest free descriptor.
        socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned().ok()?.into()).ok()?;
    }
    Some(socket)
}

fn accept_connection(
    server: &Arc<MqttServer>,
    socket: TcpStream,
    address: SocketAddr,
    layers: &Arc<TransportLayers>,
) {
    // Behind a proxy, the client's address is only known from the PROXY header or the HTTP request.
    let is_client = !layers.proxy && !layers.trusts(address);
    // Without a slot, drop the socket, which is the cheapest way to reject it.
    let Some(slot) = server.limiter.try_acquire(address, is_client) else { return };
    server.serve(IncomingConnection::Socket(socket, address, layers.clone()), slot);
}

async fn handle_accept_error(server: &MqttServer, error: &io::Error) {
    // A peer that disconnects before it is accepted is not a server failure.
    if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) {
        return;
    }
    server.metrics.limits.descriptors.inc();
    tracing::warn!(%error, "cannot accept connections");
    tokio::time::sleep(ACCEPT_BACKOFF).await;
}
