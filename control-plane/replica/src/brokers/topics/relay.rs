//! The streams that carry publish requests to a broker node, directly or through another replica.
//!
//! Requests share one stream per destination. As calls of their own, those that wait for a reply could use up the
//! streams of the connection between two replicas.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::Member;
use revoq_credentials::Fingerprint;
use revoq_proto::v1;
use revoq_proto::v1::publish_relay_client::PublishRelayClient;
use revoq_proto::v1::publish_relay_server::{PublishRelay, PublishRelayServer};
use revoq_proto::v1::relayed_result::Result as Relayed;
use revoq_state::query;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::open_requests::{REQUESTS_MAX, RequestSlot};
use crate::brokers::BrokerNodes;
use crate::clock::moment;
use crate::peers::caller;

/// How long another replica may take to accept a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for a silent replica to respond, or for its broker nodes to move to another one.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The capacity of the queue to a stream.
const QUEUED_MAX: usize = 32;
const NO_NODE: &str = "no broker node is available to publish";

/// A request that is open until its broker node responds, even if its caller has left.
struct OpenRequest {
    result: oneshot::Sender<Option<Relayed>>,
    /// `None` if the request counts at another replica.
    _slot: Option<Arc<RequestSlot>>,
}

type UnsentRequest = (v1::PublishMessageRequest, OpenRequest);

/// The open streams.
#[derive(Default)]
pub(crate) struct Relays {
    /// By node ID.
    brokers: Mutex<HashMap<u64, mpsc::Sender<UnsentRequest>>>,
    /// By address.
    replicas: Mutex<HashMap<String, mpsc::Sender<UnsentRequest>>>,
}

impl BrokerNodes {
    pub fn relay_service(self: Arc<Self>) -> PublishRelayServer<RelayService> {
        PublishRelayServer::new(RelayService(self))
    }

    /// Publishes through a broker node of any replica. Returns `None` if the outcome is unknown.
    pub(super) async fn relay(
        &self,
        request: &v1::PublishMessageRequest,
        slot: RequestSlot,
    ) -> Option<Relayed> {
        let slot = Arc::new(slot);
        let give_up = Instant::now() + MOVE_TIMEOUT;
        if request.wait_ms == 0 {
            let result = self.relay_here(request, Some(&slot)).await?;
            if !matches!(result, Relayed::Unavailable(_)) {
                return Some(result);
            }
        }
        let probed = |address: String| (self.state.peers.probe(&address), address);
        let route = Vec::from_iter(self.route(request).into_iter().map(|other| other.map(probed)));
        loop {
            let mut result = unsent();
            let mut has_skipped = false;
            for replica in &route {
                let sent = match replica {
                    None => self.relay_here(request, Some(&slot)).await?,
                    // A message that was sent to a replica that hangs could not be sent elsewhere.
                    Some((probe, _)) if probe.is_silent().await => {
                        has_skipped = true;
                        continue;
                    }
                    Some((_, address)) => {
                        send(&self.stream_to(address.clone()), request, Some(&slot)).await?
                    }
                };
                match sent {
                    Relayed::Unavailable(why) if why == NO_NODE => {}
                    unavailable @ Relayed::Unavailable(_) => result = unavailable,
                    done => return Some(done),
                }
            }
            if !has_skipped || Instant::now() >= give_up {
                return Some(result);
            }
        }
    }

    /// Prefers the same broker node each time, which keeps consecutive messages in order.
    async fn relay_here(
        &self,
        request: &v1::PublishMessageRequest,
        slot: Option<&Arc<RequestSlot>>,
    ) -> Option<Relayed> {
        let mut watchers = self.fencing.watchers.all();
        let now = moment();
        // A healthy node renews its lease three times per period. One that has missed a renewal is tried last.
        let settings = self.state.stale_read().ok().and_then(|state| query::settings(&state).ok());
        let silence_max = settings.unwrap_or_default().lease / 2;
        watchers.sort_by_cached_key(|watcher| (watcher.silent(now) > silence_max, watcher.node.0));
        let mut result = unsent();
        for watcher in watchers {
            let Some(stream) = self.relays.brokers.lock().get(&watcher.node.0).cloned() else { continue };
            result = send(&stream, request, slot).await?;
            if !matches!(result, Relayed::Unavailable(_)) {
                break;
            }
        }
        Some(result)
    }

    /// The addresses of the replicas to try in turn, with `None` for this one.
    ///
    /// A broker node gives a reply to one of its own requests. So those that wait on one response topic take the same
    /// route from every replica. For the others, replicas with a stream come first, because the rest may be down.
    fn route(&self, request: &v1::PublishMessageRequest) -> Vec<Option<String>> {
        let status = self.state.group.status();
        let mut members = status.members;
        let mut streams = self.relays.replicas.lock();
        streams.retain(|address, stream| {
            !stream.is_closed() && members.iter().any(|one| one.address == *address)
        });
        members.sort_by_key(|member| (member.node != status.node, !streams.contains_key(&member.address)));
        drop(streams);
        let response_topic = request.properties.as_ref().and_then(|of| of.response_topic.as_deref());
        if let Some(topic) = response_topic.filter(|_| request.wait_ms > 0) {
            members.sort_by_cached_key(|member| {
                let key = format!("{} {} {topic}", member.node, request.tenant);
                Fingerprint::of(key.as_bytes()).0
            });
        }
        let address = |member: Member| (member.node != status.node).then_some(member.address);
        members.into_iter().map(address).collect()
    }

    fn stream_to(&self, address: String) -> mpsc::Sender<UnsentRequest> {
        let mut streams = self.relays.replicas.lock();
        let stream = streams.entry(address).or_insert_with_key(|address| {
            let (sender, requests) = mpsc::channel(REQUESTS_MAX);
            let (messages, outbound) = mpsc::channel(QUEUED_MAX);
            let channel = self.state.peers.channel(address);
            self.tasks.spawn(async move {
                let open =
                    async { PublishRelayClient::new(channel?).forward(ReceiverStream::new(outbound)).await };
                match timeout(OPEN_TIMEOUT, open).await {
                    Ok(Ok(results)) => exchange(requests, messages, results.into_inner()).await,
                    _ => return_unsent(requests).await,
                }
            });
            sender
        });
        stream.clone()
    }
}

fn unsent() -> Relayed {
    Relayed::Unavailable(NO_NODE.to_owned())
}

async fn send(
    stream: &mpsc::Sender<UnsentRequest>,
    request: &v1::PublishMessageRequest,
    slot: Option<&Arc<RequestSlot>>,
) -> Option<Relayed> {
    let (result, response) = oneshot::channel();
    if stream.try_send((request.clone(), OpenRequest { result, _slot: slot.cloned() })).is_err() {
        return Some(unsent());
    }
    response.await.ok()?
}

/// Matches results to requests, until the stream ends.
async fn exchange(
    mut requests: mpsc::Receiver<UnsentRequest>,
    messages: mpsc::Sender<v1::RelayedMessage>,
    mut results: Streaming<v1::RelayedResult>,
) {
    let mut open = HashMap::<u64, OpenRequest>::new();
    for number in 1.. {
        tokio::select! {
            next = async {
                let room = messages.reserve().await.ok()?;
                Some((room, requests.recv().await?))
            } => {
                let Some((room, (request, caller))) = next else { break };
                // A message whose caller has given up is not published.
                if !caller.result.is_closed() {
                    open.insert(number, caller);
                    room.send(v1::RelayedMessage { number, request: Some(request) });
                }
            }
            result = results.message() => {
                let Ok(Some(result)) = result else { return return_unsent(requests).await };
                finish(&mut open, result);
            }
        }
    }
    return_unsent(requests).await;
    // A broker node that has opened another stream still completes the requests of this one.
    while !open.is_empty()
        && let Ok(Some(result)) = results.message().await
    {
        finish(&mut open, result);
    }
}

fn finish(open: &mut HashMap<u64, OpenRequest>, v1::RelayedResult { number, result }: v1::RelayedResult) {
    // The caller may have left.
    _ = open.remove(&number).map(|caller| caller.result.send(result).is_ok());
}

async fn return_unsent(mut requests: mpsc::Receiver<UnsentRequest>) {
    requests.close();
    while let Some((_, caller)) = requests.recv().await {
        // The caller may have left.
        _ = caller.result.send(Some(unsent()));
    }
}

/// Serves broker nodes and other replicas.
pub struct RelayService(Arc<BrokerNodes>);

#[tonic::async_trait]
impl PublishRelay for RelayService {
    type ServeStream = BoxStream<'static, Result<v1::RelayedMessage, Status>>;
    type ForwardStream = BoxStream<'static, Result<v1::RelayedResult, Status>>;

    async fn serve(
        &self,
        request: Request<Streaming<v1::RelayedResult>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may publish for the API"));
        };
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let (messages, outbound) = mpsc::channel(QUEUED_MAX);
        let mut streams = self.0.relays.brokers.lock();
        streams.retain(|_, stream| !stream.is_closed());
        streams.insert(node.0, sender);
        self.0.tasks.spawn(exchange(requests, messages, request.into_inner()));
        Ok(Response::new(ReceiverStream::new(outbound).map(Ok).boxed()))
    }

    async fn forward(
        &self,
        request: Request<Streaming<v1::RelayedMessage>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let brokers = Arc::clone(&self.0);
        let (results, outbound) = mpsc::channel(QUEUED_MAX);
        let forward = move |v1::RelayedMessage { number, request }| {
            let brokers = Arc::clone(&brokers);
            let results = results.clone();
            async move {
                let result = brokers.relay_here(&request.unwrap_or_default(), None).await;
                let sent = results.send(v1::RelayedResult { number, result }).await;
                sent.map_err(|_| Status::unavailable("the stream is closed"))
            }
        };
        let forwarding = request.into_inner().try_for_each_concurrent(None, forward);
        // The other replica reports the outcome of its open requests as unknown.
        self.0.tasks.spawn(async move { _ = forwarding.await });
        Ok(Response::new(ReceiverStream::new(outbound).map(Ok).boxed()))
    }
}
