//! Sends queries about the history of clients to all broker nodes, through all replicas.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_proto::v1::inquiries_client::InquiriesClient;
use revoq_proto::v1::inquiries_server::{Inquiries, InquiriesServer};
use revoq_proto::v1::inquiry::Query;
use revoq_proto::{GRPC_PAGE_MAX, v1};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::BrokerNodes;
use super::gather::NodeQuery;
use super::sessions::{BROKER_TIMEOUT, BrokerResponses, REPLICA_TIMEOUT};
use crate::counts::LimitKind;
use crate::peers::caller;

/// The maximum number of unsent queries per broker node.
const UNSENT_MAX: usize = 64;

type PendingInquiry = (Query, oneshot::Sender<v1::InquiryReply>);

/// The streams of the broker nodes that this replica serves, by node ID.
#[derive(Default)]
pub(super) struct InquiryStreams(Mutex<BTreeMap<u64, mpsc::Sender<PendingInquiry>>>);

impl BrokerNodes {
    pub fn inquiry_service(self: Arc<Self>) -> InquiriesServer<BrokerNodes> {
        InquiriesServer::from_arc(self).max_decoding_message_size(GRPC_PAGE_MAX)
    }

    /// Returns one reply from each broker node that responds.
    #[boxed]
    pub async fn inquire(&self, query: Query) -> BrokerResponses<v1::InquiryReply> {
        let send = |replica| match replica {
            Some(address) => self.inquire_through(address, &query).map(Option::unwrap_or_default).boxed(),
            None => self.inquire_locally(&query).boxed(),
        };
        let is_repeatable = !matches!(query, Query::Census(_) | Query::Conclusions(_) | Query::Trace(_));
        self.gather(NodeQuery { send: &send, node: |reply| reply.node, is_repeatable }).await
    }

    async fn inquire_through(&self, address: String, query: &Query) -> Option<Vec<v1::InquiryReply>> {
        let mut replica = InquiriesClient::new(self.state.peers.channel(&address).ok()?)
            .max_decoding_message_size(GRPC_PAGE_MAX);
        let inquiry = v1::Inquiry { number: 0, query: Some(query.clone()) };
        let replies =
            async { InquiriesClient::collect(&mut replica, inquiry).await?.into_inner().try_collect().await };
        timeout(REPLICA_TIMEOUT, replies).await.ok()?.ok()
    }

    async fn inquire_locally(&self, query: &Query) -> Vec<v1::InquiryReply> {
        let inquiries = self.broker_names().into_iter().map(|(node, node_name)| async move {
            let stream = self.inquiries.0.lock().get(&node).filter(|stream| !stream.is_closed())?.clone();
            let (sender, reply) = oneshot::channel();
            let is_full = stream.try_send((query.clone(), sender)).is_err();
            self.state.counts.limit(LimitKind::Queries, is_full.into());
            Some(v1::InquiryReply { node, node_name, ..timeout(BROKER_TIMEOUT, reply).await.ok()?.ok()? })
        });
        join_all(inquiries).await.into_iter().flatten().collect()
    }
}

#[tonic::async_trait]
impl Inquiries for BrokerNodes {
    type ServeStream = BoxStream<'static, Result<v1::Inquiry, Status>>;
    type CollectStream = BoxStream<'static, Result<v1::InquiryReply, Status>>;

    async fn serve(
        &self,
        request: Request<Streaming<v1::InquiryReply>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may report on clients"));
        };
        let (sender, pending) = mpsc::channel(UNSENT_MAX);
        let (inquiries, outbound) = mpsc::channel(1);
        let mut streams = self.inquiries.0.lock();
        streams.retain(|_, stream| !stream.is_closed());
        streams.insert(node.0, sender);
        self.tasks.spawn(relay(pending, inquiries, request.into_inner()));
        Ok(Response::new(ReceiverStream::new(outbound).map(Ok).boxed()))
    }

    async fn collect(&self, request: Request<v1::Inquiry>) -> Result<Response<Self::CollectStream>, Status> {
        let query = request.into_inner().query.ok_or_else(|| Status::unimplemented("unknown query"))?;
        Ok(Response::new(stream::iter(self.inquire_locally(&query).await).map(Ok).boxed()))
    }
}

/// Matches a node's replies to its queries, until the stream ends or is replaced.
async fn relay(
    mut pending: mpsc::Receiver<PendingInquiry>,
    inquiries: mpsc::Sender<v1::Inquiry>,
    mut replies: Streaming<v1::InquiryReply>,
) {
    let mut open = HashMap::<u64, oneshot::Sender<_>>::new();
    for number in 1.. {
        tokio::select! {
            next = async { inquiries.reserve().await.ok().zip(pending.recv().await) } => {
                let Some((room, (query, caller))) = next else { return };
                open.retain(|_, earlier| !earlier.is_closed());
                if !caller.is_closed() {
                    open.insert(number, caller);
                    room.send(v1::Inquiry { number, query: Some(query) });
                }
            }
            reply = replies.message() => {
                let Ok(Some(reply)) = reply else { return };
                // The caller may have timed out.
                _ = open.remove(&reply.number).map(|caller| caller.send(reply).is_ok());
            }
        }
    }
}
