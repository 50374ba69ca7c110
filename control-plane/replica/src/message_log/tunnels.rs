//! Tunnels: MQTT connections from this replica to broker nodes, for the inbound messages of bridges.
//!
//! Replicas never connect to broker nodes, so each node offers one idle call, and replaces it when it is taken.
//! The node admits the bridge like any client, so fences do not depend on this replica's state being current.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::Group;
use revoq_credentials::{Millis, NodeId, TenantName};
use revoq_proto::tunnel::TunnelEnd;
use revoq_proto::v1::tunnels_server::Tunnels;
use revoq_proto::v1::{TunnelClient, TunnelFrame};
use revoq_state::{BridgeDevice, query};
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::MessageLogHost;
use crate::error::Error;
use crate::peers::caller;

/// How long to look for a broker node.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one node may take to accept.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The idle calls that broker nodes have offered.
pub(super) struct TunnelPool {
    credentials: Group,
    /// At most one per node, oldest first, so that the nodes take turns.
    offers: Mutex<VecDeque<(NodeId, TunnelEnd)>>,
    offered: Notify,
}

impl TunnelPool {
    pub(super) fn new(credentials: Group) -> Arc<TunnelPool> {
        Arc::new(TunnelPool { credentials, offers: Mutex::default(), offered: Notify::new() })
    }

    /// Connects to a broker node as a bridge's device. The node shows `peer` as the client's address.
    ///
    /// # Errors
    /// The device is denied, or no broker node is ready.
    pub(super) async fn open(
        self: &Arc<Self>,
        tenant: &TenantName,
        device: &BridgeDevice,
        peer: SocketAddr,
    ) -> Result<DuplexStream, Error> {
        // This takes the place of the node's lookup: views forget a token some time after its deletion. The
        // token never expires, so the time is irrelevant.
        let denial = query::bridge_denial(&self.credentials.reader()?, tenant, device, Millis(0))?;
        if let Some(cause) = denial {
            return Err(Error::Unavailable(format!("cannot publish as device {}: {cause}", device.name)));
        }
        let client = TunnelClient {
            tenant: tenant.to_string(),
            device: device.name.to_string(),
            token: device.token.0.to_vec().into(),
            address: peer.to_string(),
        };
        let no_node =
            |_| Error::Unavailable("no broker node is ready; see `revoqctl cluster status`".to_owned());
        let (node, end) = timeout(OPEN_TIMEOUT, self.find_node(client)).await.map_err(no_node)?;
        let (stream, relay) = end.into_stream();
        let pool = Arc::clone(self);
        tokio::spawn(async move {
            tokio::select! {
                () = relay => {}
                () = pool.until_removed(node) => {}
            }
        });
        Ok(stream)
    }

    /// Takes offers until a node accepts the client.
    async fn find_node(&self, client: TunnelClient) -> (NodeId, TunnelEnd) {
        let request = TunnelFrame { client: Some(client), ..TunnelFrame::default() };
        loop {
            let offered = self.offered.notified();
            let offer = self.offers.lock().pop_front();
            let Some((node, mut end)) = offer else {
                offered.await;
                continue;
            };
            let is_sent = self.is_member(node) && end.outgoing.try_send(request.clone()).is_ok();
            if is_sent && matches!(timeout(ACCEPT_TIMEOUT, end.incoming.message()).await, Ok(Ok(Some(_)))) {
                return (node, end);
            }
        }
    }

    fn insert(&self, node: NodeId, end: TunnelEnd) {
        let mut offers = self.offers.lock();
        offers.retain(|(other, end)| *other != node && !end.outgoing.is_closed());
        offers.push_back((node, end));
        self.offered.notify_waiters();
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.credentials.reader().is_ok_and(|reader| matches!(query::node(&reader, node), Ok(Some(_))))
    }

    async fn until_removed(&self, node: NodeId) {
        while self.is_member(node) {
            sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        }
    }
}

#[async_trait]
impl Tunnels for MessageLogHost {
    type OfferStream = BoxStream<'static, Result<TunnelFrame, Status>>;

    async fn offer(
        &self,
        request: Request<Streaming<TunnelFrame>>,
    ) -> Result<Response<Self::OfferStream>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may call Tunnels.Offer"));
        };
        self.serving()?;
        let (outgoing, frames) = mpsc::channel(1);
        self.tunnels.insert(node, TunnelEnd { incoming: request.into_inner(), outgoing });
        Ok(Response::new(ReceiverStream::new(frames).map(Ok).boxed()))
    }
}
