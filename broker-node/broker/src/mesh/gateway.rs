//! Connections between nodes. The node with the higher id connects, so each pair has a single link.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use futures_util::{Stream, StreamExt};
use hyper_util::rt::TokioIo;
use revoq_credentials::{Fingerprint, NodeId, View};
use revoq_limits::Backoff;
use revoq_mqtt::PACKET_SIZE_MAX;
use revoq_proto::net;
use revoq_proto::v1::MeshFrame;
use revoq_proto::v1::mesh_client::MeshClient;
use revoq_proto::v1::mesh_server::{self, MeshServer};
use revoq_resources::open_files::{self, Peer as OpenFiles};
use rustls::pki_types::ServerName;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming, async_trait};
use tower::util::MapRequestLayer;

use super::driver::{IncomingMeshFrames, MeshReceiver, OutgoingMeshFrames};
use super::peer::MeshPeer;
use super::tls::MeshCredentials;
use super::{Mesh, MeshInboundHandler, capacity};
use crate::config::with_port;
use crate::error::Error;
use crate::receive_progress::ReceiveProgress;
use crate::scheduler::Scheduler;

/// Covers the TCP handshake with each address. Short, so that a link recovers soon after the peer becomes reachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reachable peer may take for the TLS handshake, and again to open the stream.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(800));
const OUTAGE_WARNING_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of concurrent incoming handshakes. Further connections wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 64;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The maximum frame size in bytes: the largest message that MQTT permits, plus metadata. The peer may accept
/// larger messages from its clients than this node does.
const FRAME_MAX: usize = PACKET_SIZE_MAX as usize + 1024 * 1024;
/// The HTTP/2 flow control window. About one second of a fast network, so a pending frame does not block the
/// next.
const WINDOW: u32 = 16 * 1024 * 1024;

/// Opens and accepts links to other nodes.
pub(crate) struct MeshGateway {
    links: Arc<MeshLinkContext>,
    /// The local listening address.
    listener: SocketAddr,
    advertise: Option<String>,
    workers: Handle,
}

/// State shared by all links.
struct MeshLinkContext {
    receiver: MeshReceiver,
    node: NodeId,
    credentials: MeshCredentials,
    stop: CancellationToken,
}

/// The dependencies of a [`MeshGateway`].
pub(crate) struct MeshGatewayDependencies {
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) inbound: Arc<dyn MeshInboundHandler>,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) node: NodeId,
    pub(crate) credentials: MeshCredentials,
    /// Determines which nodes may connect.
    pub(crate) view: Arc<ArcSwap<View>>,
    /// The address at which other nodes reach this one. Detected automatically if `None`.
    pub(crate) advertise: Option<String>,
    pub(crate) stop: CancellationToken,
}

impl MeshGateway {
    /// Starts accepting connections from other nodes. Must be called within the runtime that will serve all
    /// links.
    pub(crate) fn open(parts: MeshGatewayDependencies, socket: TcpListener) -> Result<MeshGateway, Error> {
        let MeshGatewayDependencies { mesh, inbound, scheduler, node, credentials, view, advertise, stop } =
            parts;
        let listener = socket.local_addr().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let tls = TlsAcceptor::from(Arc::new(credentials.server(view)?));
        let receiver = MeshReceiver { mesh, inbound, scheduler };
        let links = Arc::new(MeshLinkContext { receiver, node, credentials, stop });
        tokio::spawn(links.clone().accept(socket, tls));
        Ok(MeshGateway { links, listener, advertise, workers: Handle::current() })
    }

    /// Returns the address at which other nodes reach this one.
    pub(crate) async fn address(&self, control_plane: &[String]) -> io::Result<String> {
        advertised_address(self.advertise.as_deref(), self.listener, control_plane).await
    }

    /// Returns the ids of peers that have no link.
    pub(crate) fn unlinked_peers(&self) -> Vec<u64> {
        self.links.receiver.mesh.unlinked_peers()
    }

    /// Updates the set of peers from a view, and connects to the new peers that have a lower id. A node that
    /// is waiting for room in the mesh has no peers.
    pub(crate) fn update(&self, view: &View, is_waiting: bool) {
        let links = &self.links;
        let mut others = capacity::members(view).filter(|peer| !is_waiting && peer.node != links.node);
        for peer in links.receiver.mesh.update(&*links.receiver.inbound, &mut others) {
            if peer.listed.node < links.node {
                let stop = links.stop.clone();
                let links = links.clone();
                self.workers.spawn(async move { stop.run_until_cancelled(links.maintain_link(peer)).await });
            }
        }
    }
}

impl MeshLinkContext {
    /// Connects to a peer, and keeps reconnecting until it leaves the cluster.
    async fn maintain_link(&self, peer: Arc<MeshPeer>) {
        let mut backoff = BACKOFF;
        let mut outage = LinkOutage::default();
        while !peer.gone.is_cancelled() {
            let ended = match self.link(&peer).await {
                Ok((stream, frames)) => {
                    backoff.reset();
                    outage.end(&peer);
                    self.serve(&peer, stream, frames).await
                }
                Err(status) => Err(status),
            };
            if let Err(status) = ended {
                outage.record_failure(&peer, &status);
            }
            tokio::time::sleep(backoff.fail(rand::random())).await;
        }
    }

    /// Serves a stream until it ends.
    async fn serve(
        &self,
        peer: &Arc<MeshPeer>,
        stream: u64,
        frames: IncomingMeshFrames,
    ) -> Result<(), Status> {
        let ended = self.receiver.read_stream(peer, stream, frames).await;
        peer.sending.lock().end(stream);
        ended
    }

    /// Opens a stream.
    async fn link(&self, peer: &Arc<MeshPeer>) -> Result<(u64, IncomingMeshFrames), Status> {
        let progress = ReceiveProgress::default();
        let channel = progress.channel(self.connect(peer).await?);
        let mut client = MeshClient::new(channel).max_decoding_message_size(FRAME_MAX);
        let stream = peer.begin_stream();
        let opened = timeout(HANDSHAKE_TIMEOUT, client.link(self.outgoing_frames(peer, stream))).await;
        let frames = opened.map_err(|_| Status::unavailable("the peer did not respond"))??.into_inner();
        Ok((stream, IncomingMeshFrames { frames, progress }))
    }

    fn outgoing_frames(&self, peer: &Arc<MeshPeer>, stream: u64) -> OutgoingMeshFrames {
        OutgoingMeshFrames {
            peer: peer.clone(),
            stream,
            frames: self.receiver.mesh.metrics.mesh.frames.clone(),
        }
    }

    async fn connect(&self, peer: &MeshPeer) -> Result<Channel, Status> {
        let config = self.credentials.client(peer.listed.fingerprint);
        let tls = TlsConnector::from(Arc::new(config.map_err(|error| Status::internal(error.to_string()))?));
        let address = peer.listed.address.clone();
        let connector = tower::service_fn(move |_| {
            let tls = tls.clone();
            let address = address.clone();
            async move {
                let socket = net::connect_node(&address, CONNECT_TIMEOUT).await?;
                // Nodes identify each other by certificate, so the server name is irrelevant.
                let name = ServerName::try_from("revoq").map_err(io::Error::other)?;
                timeout(HANDSHAKE_TIMEOUT, tls.connect(name, socket)).await?.map(TokioIo::new)
            }
        });
        let endpoint = Endpoint::from_static("http://revoq")
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW);
        endpoint.connect_with_connector(connector).await.map_err(|error| {
            let cause =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            Status::unavailable(cause)
        })
    }

    /// Accepts and serves connections from other nodes.
    async fn accept(self: Arc<MeshLinkContext>, listener: TcpListener, tls: TlsAcceptor) {
        let (ready, accepted) = mpsc::channel(HANDSHAKES_MAX);
        let accepting = accept_tls(listener, tls, ready);
        let service = MeshServer::new(MeshService(self.clone())).max_decoding_message_size(FRAME_MAX);
        let serving = Server::builder()
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .layer(MapRequestLayer::new(ReceiveProgress::attach))
            .add_service(service)
            .serve_with_incoming(ReceiverStream::new(accepted));
        tokio::select! {
            served = serving => {
                if let Err(error) = served {
                    tracing::error!(%error, "the listener for other broker nodes failed");
                }
            }
            () = accepting => {}
            () = self.stop.cancelled() => {}
        }
    }
}

/// Tracks how long a link has been down. An outage is logged once, and only if it persists, because starting
/// nodes learn of each other at different times.
#[derive(Default)]
struct LinkOutage {
    since: Option<Instant>,
    is_reported: bool,
}

impl LinkOutage {
    fn record_failure(&mut self, peer: &MeshPeer, status: &Status) {
        let since = *self.since.get_or_insert_with(Instant::now);
        let name = &peer.listed.name;
        let address = &peer.listed.address;
        let reason = status.message();
        if self.is_reported {
            tracing::debug!(%name, address, reason, "still no link");
        } else if since.elapsed() < OUTAGE_WARNING_DELAY {
            tracing::debug!(%name, address, reason, "no link yet");
        } else {
            tracing::warn!(%name, address, reason, "no link to another broker node: its messages are queued");
            self.is_reported = true;
        }
    }

    fn end(&mut self, peer: &MeshPeer) {
        if self.is_reported {
            tracing::info!(name = %peer.listed.name, "linked again");
        }
        *self = LinkOutage::default();
    }
}

/// Returns the address at which other nodes reach a listener: the advertised address if one is configured,
/// and otherwise the listener's own. If it listens on all interfaces, uses the local address that routes to
/// the control plane.
async fn advertised_address(
    advertise: Option<&str>,
    listener: SocketAddr,
    control_plane: &[String],
) -> io::Result<String> {
    let port = listener.port();
    if let Some(advertise) = advertise {
        return Ok(with_port(advertise, port));
    }
    if !listener.ip().is_unspecified() {
        return Ok(listener.to_string());
    }
    let mut failed = io::Error::other("the control plane has no address");
    for replica in control_plane {
        let mut addresses = net::lookup_node(replica).await.unwrap_or_else(|error| {
            failed = error;
            Vec::new()
        });
        // An IPv4 listener cannot be reached at an IPv6 address.
        addresses.sort_by_key(|to| to.is_ipv6() && listener.is_ipv4());
        for to in addresses {
            match own_address(to) {
                Ok(address) => return Ok(SocketAddr::new(address, port).to_string()),
                Err(error) => failed = error,
            }
        }
    }
    Err(failed)
}

/// Returns the local address that routes to a replica. This is only a route lookup: no packet is sent.
fn own_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Accepts connections and performs their TLS handshakes.
async fn accept_tls(
    listener: TcpListener,
    tls: TlsAcceptor,
    ready: mpsc::Sender<io::Result<TlsStream<TcpStream>>>,
) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let Ok(permit) = handshakes.clone().acquire_owned().await else { return };
        let socket = match listener.accept().await {
            Ok((socket, _)) if open_files::admits(OpenFiles::Cluster, &socket) => socket,
            Ok(_) => continue,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections from other broker nodes");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let tls = tls.clone();
        let ready = ready.clone();
        tokio::spawn(async move {
            // If this fails, the socket is only slower.
            let _ = socket.set_nodelay(true);
            match timeout(HANDSHAKE_TIMEOUT, tls.accept(socket)).await {
                // The send fails only when the node is shutting down.
                Ok(Ok(stream)) => _ = ready.send(Ok(stream)).await,
                Ok(Err(error)) => tracing::debug!(%error, "a handshake with another node failed"),
                Err(_) => tracing::debug!("a handshake with another node timed out"),
            }
            drop(permit);
        });
    }
}

struct MeshService(Arc<MeshLinkContext>);

#[async_trait]
impl mesh_server::Mesh for MeshService {
    type LinkStream = Pin<Box<dyn Stream<Item = Result<MeshFrame, Status>> + Send>>;

    async fn link(
        &self,
        request: Request<Streaming<MeshFrame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let links = &self.0;
        let certificates = request.peer_certs();
        let leaf = certificates.as_ref().and_then(|chain| chain.first());
        let peer = leaf.and_then(|leaf| links.receiver.mesh.peer_by_fingerprint(&Fingerprint::of(leaf)));
        // The peer may learn of this node before this node learns of the peer.
        let peer =
            peer.ok_or_else(|| Status::unavailable("the peer does not know the connecting node yet"))?;
        let progress = request.extensions().get().cloned().expect("the server's layer has attached it");
        let frames = IncomingMeshFrames { frames: request.into_inner(), progress };
        let stream = peer.begin_stream();
        let outgoing = links.outgoing_frames(&peer, stream);
        let links = links.clone();
        let remote = peer.clone();
        tokio::spawn(async move {
            let ended = links.serve(&remote, stream, frames).await;
            tracing::debug!(name = %remote.listed.name, ?ended, "a link ended");
        });
        Ok(Response::new(Box::pin(outgoing.map(Ok))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_advertised_address_is_the_configured_one_or_the_listeners() {
        for (advertise, listener, expected) in [
            (Some("host"), "127.0.0.5:7", "host:7"),
            (Some("host:9"), "[::]:7", "host:9"),
            (Some("::1"), "[::]:7", "[::1]:7"),
            (Some("[::1]"), "[::]:7", "[::1]:7"),
            (Some("[::1]:9"), "[::]:7", "[::1]:9"),
            (None, "127.0.0.5:7", "127.0.0.5:7"),
            (None, "0.0.0.0:7", "127.0.0.1:7"),
            (None, "[::]:7", "127.0.0.1:7"),
        ] {
            let listener = listener.parse().expect("an address");
            let found = advertised_address(advertise, listener, &["127.0.0.1:1".to_owned()]).await;
            assert_eq!(found.expect("loopback has a route"), expected, "{advertise:?}, {listener}");
        }
    }
}
