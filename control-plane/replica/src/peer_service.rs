//! The service that replicas offer each other.
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::stream::{Stream, StreamExt, unfold};
use revoq_proto::v1;
use revoq_proto::v1::control_message::{Action, SessionsQuery};
use revoq_proto::v1::peer_server::Peer;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::disk_reserve::CREDENTIAL_STORE;
use crate::cluster::survey::shutdown::STOPPING;
use crate::fence::lease::{LeaseGrantSink, LeaseKeeper};
use crate::fence::relay::LeaseGrantQueue;
use crate::peers::caller;
use crate::plane::ControlPlane;

/// The maximum batch of messages from another replica. Its brokers acknowledge an event almost
/// simultaneously.
const RECEIVE_BATCH_MAX: usize = 256;

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The service that replicas offer each other. The access layer requires a replica's certificate.
pub struct PeerService {
    plane: Arc<ControlPlane>,
}

impl PeerService {
    /// Creates the service of this replica.
    pub fn new(plane: Arc<ControlPlane>) -> PeerService {
        PeerService { plane }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type LiaiseStream = ResponseStream<v1::LeaderMessage>;
    type FenceStream = ResponseStream<v1::FenceUpdate>;
    type SessionsStream = ResponseStream<v1::PeerSessionsReply>;
    type TapStream = ResponseStream<v1::PeerTapped>;

    async fn liaise(
        &self,
        request: Request<Streaming<v1::PeerMessage>>,
    ) -> Result<Response<Self::LiaiseStream>, Status> {
        let leadership = self.plane.state.group.leadership();
        if !leadership.borrow().is_leader {
            return Err(not_leader());
        }
        let grants = Arc::new(LeaseGrantQueue::default());
        let outlet: Arc<dyn LeaseGrantSink> = Arc::<LeaseGrantQueue>::clone(&grants);
        let ended = CancellationToken::new();
        let keeper = Arc::clone(&self.plane.fencing.leases);
        tokio::spawn(receive_messages(keeper, request.into_inner(), outlet, ended.clone()));
        let replies = LeaseGrantStream { grants, leadership, _guard: ended.clone().drop_guard(), ended };
        Ok(Response::new(Box::pin(unfold(replies, |mut replies| async {
            replies.next().await.map(|reply| (reply, replies))
        }))))
    }

    async fn fence(
        &self,
        request: Request<v1::PeerFenceRequest>,
    ) -> Result<Response<Self::FenceStream>, Status> {
        let revision = request.into_inner().revision;
        Ok(Response::new(self.plane.fencing.leases.fence(revision).await?.boxed()))
    }

    async fn brokers(
        &self,
        _: Request<v1::PeerBrokersRequest>,
    ) -> Result<Response<v1::PeerBrokersReply>, Status> {
        Ok(Response::new(v1::PeerBrokersReply { brokers: self.plane.fencing.leases.status()? }))
    }

    async fn progress(
        &self,
        request: Request<v1::PeerProgressRequest>,
    ) -> Result<Response<v1::PeerProgressReply>, Status> {
        let mut response = Response::new(self.plane.cluster.progress_for_peer(request.into_inner()).await);
        if self.plane.cluster.is_stopping.load(Ordering::Relaxed) {
            response.metadata_mut().insert(STOPPING, MetadataValue::from_static(""));
        }
        Ok(response)
    }

    async fn recover_messages(
        &self,
        request: Request<v1::PeerRecoverMessagesRequest>,
    ) -> Result<Response<v1::PeerRecoverMessagesReply>, Status> {
        self.plane.messages.recover(request.into_inner().term).await?;
        Ok(Response::new(v1::PeerRecoverMessagesReply {}))
    }

    async fn features(
        &self,
        _: Request<v1::PeerFeaturesRequest>,
    ) -> Result<Response<v1::PeerFeaturesReply>, Status> {
        Ok(Response::new(self.plane.cluster.features_for_peer()))
    }

    async fn clock(&self, _: Request<v1::PeerClockRequest>) -> Result<Response<v1::PeerClockReply>, Status> {
        Ok(Response::new(self.plane.state.clock_for_peer()))
    }

    async fn disk(
        &self,
        request: Request<v1::PeerDiskRequest>,
    ) -> Result<Response<v1::PeerDiskReply>, Status> {
        if request.metadata().contains_key(CREDENTIAL_STORE) {
            return Ok(self.plane.cluster.report_disk().await?);
        }
        Ok(Response::new(self.plane.state.disk_for_peer().await?))
    }

    async fn sessions(
        &self,
        request: Request<v1::PeerSessionsRequest>,
    ) -> Result<Response<Self::SessionsStream>, Status> {
        let request = request.into_inner();
        let action = i32::try_from(request.action).ok().and_then(|action| Action::try_from(action).ok());
        let action = action.filter(|action| *action != Action::Unspecified).ok_or_else(|| {
            Status::invalid_argument(format!("action {} is unknown to this replica", request.action))
        })?;
        let v1::PeerSessionsRequest { filter, limit, page, .. } = request;
        let query = SessionsQuery { query: 0, filter, action: action.into(), limit, page };
        let replies = self.plane.brokers.local_sessions(&query).await;
        let parts = replies.into_iter().flat_map(crate::brokers::sessions::split_reply).map(Ok);
        Ok(Response::new(Box::pin(tokio_stream::iter(parts))))
    }

    async fn tap(&self, request: Request<v1::FollowRequest>) -> Result<Response<Self::TapStream>, Status> {
        let full = || Status::resource_exhausted("too many clients are following messages at this replica");
        let (tap, copies) = self.plane.fencing.taps().open(caller(&request).requested()).ok_or_else(full)?;
        self.plane.tasks.spawn(Arc::clone(&self.plane.brokers).tap_here(tap, request.into_inner()));
        Ok(Response::new(Box::pin(ReceiverStream::new(copies).map(Ok))))
    }
}

/// Processes another replica's messages about its brokers, until either side ends the stream.
async fn receive_messages(
    keeper: Arc<LeaseKeeper>,
    messages: Streaming<v1::PeerMessage>,
    outlet: Arc<dyn LeaseGrantSink>,
    ended: CancellationToken,
) {
    let mut messages = messages.ready_chunks(RECEIVE_BATCH_MAX);
    loop {
        let ready = tokio::select! {
            ready = messages.next() => ready,
            () = ended.cancelled() => return,
        };
        let result = match ready {
            Some(ready) => keeper.receive(ready, &outlet),
            None => Err(Status::cancelled("the replica closed the stream")),
        };
        if let Err(status) = result {
            tracing::debug!(reason = status.message(), "a replica's stream ended");
            ended.cancel();
            return;
        }
    }
}

struct LeaseGrantStream {
    grants: Arc<LeaseGrantQueue>,
    leadership: watch::Receiver<revoq_consensus::Leadership>,
    ended: CancellationToken,
    _guard: DropGuard,
}

impl LeaseGrantStream {
    /// Returns the next grant, or a final error when this replica loses the leadership.
    async fn next(&mut self) -> Option<Result<v1::LeaderMessage, Status>> {
        if self.ended.is_cancelled() {
            return None;
        }
        tokio::select! {
            grant = self.grants.next() => Some(Ok(v1::LeaderMessage { grant: Some(grant) })),
            () = self.ended.cancelled() => None,
            _ = self.leadership.wait_for(|now| !now.is_leader) => {
                self.ended.cancel();
                Some(Err(not_leader()))
            }
        }
    }
}

fn not_leader() -> Status {
    Status::failed_precondition("this replica is not the leader")
}
