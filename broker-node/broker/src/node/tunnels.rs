//! Offers tunnels to the leader of the message log, and serves the bridges that connect through them.
//!
//! Each tunnel has a TCP connection of its own, so its traffic cannot delay a lease, a revocation, the log's
//! stream or another bridge.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::{Fingerprint, Principal, SecretCredential, SecretKind, TransportCredential};
use revoq_proto::tunnel::TunnelEnd;
use revoq_proto::v1::tunnels_client::TunnelsClient;
use revoq_proto::v1::{TunnelClient, TunnelFrame};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use crate::clock;
use crate::connection::MqttServer;
use crate::log_client::LogClient;
use crate::registry::ClientTransportKind;
use crate::transport::{HandshakeIdentity, IncomingConnection, ListenerRules, PeerInfo};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Keeps one offer open at the current leader.
pub(crate) async fn run(server: Arc<MqttServer>, log_client: Arc<LogClient>) {
    let mut is_wanted = log_client.wants_tunnels.subscribe();
    while is_wanted.wait_for(|is_wanted| *is_wanted).await.is_ok() {
        let offered = tokio::select! {
            offered = offer(&server, log_client.connect_to_leader()) => offered,
            _ = is_wanted.changed() => continue,
        };
        if let Err(status) = offered {
            tracing::debug!(reason = status.message(), "the offer of a tunnel ended");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Waits until the leader takes the offer, and starts to serve its client. After an error, the leader tries
/// another node.
async fn offer(server: &Arc<MqttServer>, leader: Channel) -> Result<(), Status> {
    let (outgoing, frames) = mpsc::channel(1);
    let mut leader = TunnelsClient::new(leader);
    let mut incoming = leader.offer(ReceiverStream::new(frames)).await?.into_inner();
    let peer_info = incoming.message().await?.and_then(|frame| identify(&frame.client?));
    let peer_info = peer_info.ok_or_else(|| Status::aborted("the leader named no bridge"))?;
    let is_ready =
        server.access.not_ready_reason().is_none() && server.access.accepts_new_clients(clock::now());
    let permit = is_ready.then(|| server.limiter.try_acquire(peer_info.address, false)).flatten();
    let permit = permit.ok_or_else(|| Status::unavailable("this node accepts no new clients"))?;
    outgoing.try_send(TunnelFrame::default()).map_err(|_| Status::aborted("the leader closed the tunnel"))?;
    let (stream, relay) = TunnelEnd { incoming, outgoing }.into_stream();
    tokio::spawn(async move {
        relay.await;
        drop(leader);
    });
    server.serve(IncomingConnection::Tunnel(Box::new(stream), Box::new(peer_info)), permit);
    Ok(())
}

fn identify(client: &TunnelClient) -> Option<PeerInfo> {
    let fingerprint = Fingerprint(client.token[..].try_into().ok()?);
    let principal = Principal {
        tenant: client.tenant.parse().ok()?,
        device: Some(client.device.parse().ok()?),
        credential: TransportCredential::Anonymous,
        secret: Some(SecretCredential { kind: SecretKind::Token, fingerprint, not_after: None }),
    };
    Some(PeerInfo {
        identity: HandshakeIdentity::Bridge(Some(principal).filter(Principal::is_bridge)?),
        address: client.address.parse().ok()?,
        transport: ClientTransportKind::Bridge,
        listener: ListenerRules::default(),
    })
}
