//! openraft's network interface, implemented on the `Raft` gRPC service.

mod append_stream;
pub(crate) mod channels;
mod held;
pub(crate) mod standby;

use std::future::{Future, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use revoq_proto::v1::raft_call::Kind;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tracing::{info, warn};

use crate::config::APPEND_RATE_MIN;
use crate::format::{AppendResponse, Format, SnapshotHeader};
use crate::log::size::LogSize;
use crate::snapshot::{self, Snapshot, SnapshotData, SnapshotTransfers};
use crate::store::GroupStore;
use crate::store::disk_stall::StallDetector;
use crate::types::{TypeConfig, Vote, encode, encode_with_entries};
use append_stream::AppendStream;
use channels::{CallError, ReplicaChannels, TrafficClass};
use held::HeldRequest;
use standby::Standbys;

/// The delay before another snapshot is sent to a replica that had no space for the last one.
const REFUSAL_DELAY: Duration = Duration::from_secs(10);
/// How long a replica may take to confirm that it can receive a snapshot, including the time to connect.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

type AppendResults<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates the per-peer clients for openraft.
pub(crate) struct NetworkFactory {
    pub(crate) node: u64,
    pub(crate) replication_delay: Duration,
    pub(crate) standbys: Arc<Mutex<Standbys>>,
    pub(crate) channels: Arc<ReplicaChannels>,
    pub(crate) store: Arc<GroupStore>,
    pub(crate) disk: StallDetector,
    pub(crate) log_size: Arc<LogSize>,
    pub(crate) transfers: Arc<SnapshotTransfers>,
    /// Whether append requests may be sent. It is closed while the leader cannot reach a quorum.
    pub(crate) gate: watch::Receiver<bool>,
    pub(crate) closing: watch::Receiver<bool>,
}

impl NetworkFactory {
    fn peer(&self, target: u64, node: &BasicNode, class: TrafficClass) -> PeerClient {
        PeerClient {
            node: self.node,
            target,
            address: node.addr.clone(),
            class,
            appends: AppendStream::new(Arc::clone(&self.channels), node.addr.clone(), target, class),
            replication_delay: self.replication_delay,
            standbys: Arc::clone(&self.standbys),
            channels: Arc::clone(&self.channels),
            store: Arc::clone(&self.store),
            disk: self.disk.clone(),
            log_size: Arc::clone(&self.log_size),
            transfers: Arc::clone(&self.transfers),
            gate: self.gate.clone(),
            closing: self.closing.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, TrafficClass::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, TrafficClass::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, TrafficClass::Snapshot)
    }
}

/// A client for one other replica, used by one openraft task.
pub(crate) struct PeerClient {
    node: u64,
    target: u64,
    address: String,
    class: TrafficClass,
    appends: AppendStream,
    replication_delay: Duration,
    standbys: Arc<Mutex<Standbys>>,
    channels: Arc<ReplicaChannels>,
    store: Arc<GroupStore>,
    disk: StallDetector,
    log_size: Arc<LogSize>,
    transfers: Arc<SnapshotTransfers>,
    gate: watch::Receiver<bool>,
    closing: watch::Receiver<bool>,
}

impl PeerClient {
    async fn call<Req: Format, Resp: Format>(
        &self,
        kind: Kind,
        action: RPCTypes,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, RPCError<TypeConfig>> {
        let payload = request.encode().map_err(|e| NetworkError::new(&e))?;
        let response =
            self.channels.call(&self.address, self.target, self.class, kind, payload, timeout).await;
        response.map_err(|e| self.rpc_error(&e, action)).and_then(|bytes| parse(&bytes))
    }

    /// Returns the next request to send. One that no commit waits for is held back, and joined by those after it.
    /// The input of a heartbeat or a probe ends at once, so neither is delayed.
    async fn next_request(
        &mut self,
        input: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        let mut held = HeldRequest::new(input.next().await?, self.replication_delay, Instant::now());
        while !self.replication_delay.is_zero()
            && !held.is_full()
            && (held.request.entries.is_empty() || self.standbys.lock().decide(self.target))
        {
            let later = tokio::select! {
                biased;
                later = input.next() => later,
                () = self.appends.commit_requested() => None,
                () = sleep_until(held.deadline()) => {
                    if held.is_commit_late(Instant::now()) {
                        self.standbys.lock().record_late_commit(self.target);
                    }
                    None
                }
            };
            let Some(later) = later else { break };
            held.extend(later, Instant::now());
        }
        Some(held.request)
    }

    fn rpc_error(&self, error: &CallError, action: RPCTypes) -> RPCError<TypeConfig> {
        match error {
            CallError::Timeout(timeout) => {
                Timeout { action, id: self.node, target: self.target, timeout: *timeout }.into()
            }
            CallError::Unsent(_) | CallError::Rejected(_) | CallError::Broken(_) => {
                Unreachable::new(error).into()
            }
        }
    }

    /// Sends a snapshot, and sets `has_progressed` whenever the connection takes a chunk.
    async fn send(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        has_progressed: Arc<AtomicBool>,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let probed = self.channels.probe(&self.address, self.target, PROBE_TIMEOUT).await;
        probed.map_err(|e| self.rpc_error(&e, RPCTypes::InstallSnapshot))?;
        let header = SnapshotHeader { node: self.target, vote, meta: snapshot.meta.clone() };
        let header = encode(&header).map_err(|e| NetworkError::new(&e))?;
        let mut client = self
            .channels
            .client(&self.address, self.class)
            .map_err(|e| Unreachable::<TypeConfig>::new(&e))?;
        let group = self.channels.group;
        let replica = self.target;
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        info!(group, replica, index, "sending a snapshot");
        let outgoing = self.transfers.start(replica, index);
        let transfers = Arc::clone(&self.transfers);
        let chunks = snapshot::stream(Arc::clone(&self.store), group, header, snapshot.snapshot);
        let chunks = ReceiverStream::new(chunks).map(move |chunk| {
            transfers.count(|counts| counts.sent_bytes += chunk.data.len() as u64);
            has_progressed.store(true, Ordering::Relaxed);
            chunk
        });
        match client.snapshot(chunks).await {
            Ok(reply) => {
                outgoing.complete();
                parse(&reply.into_inner().payload)
            }
            Err(status) => {
                drop(outgoing);
                warn!(group, replica, "a snapshot transfer failed and will be retried: {}", status.message());
                if status.code() == Code::ResourceExhausted {
                    sleep(REFUSAL_DELAY).await;
                }
                Err(Unreachable::new(&CallError::from(status)).into())
            }
        }
    }
}

/// Returns once `has_progressed` has stayed unset for `timeout`.
async fn stalled(has_progressed: &AtomicBool, timeout: Duration) {
    loop {
        sleep(timeout).await;
        if !has_progressed.swap(false, Ordering::Relaxed) {
            return;
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if self.gate.wait_for(|is_open| *is_open).await.is_err() {
            return Err(Unreachable::new(&io::Error::other("this replica has stopped")).into());
        }
        if let Some(stall) = self.disk.stall() {
            return Err(Unreachable::new(&stall).into());
        }
        if rpc.entries.first().is_some_and(|first| first.log_id.index < self.log_size.first_retained()) {
            let reason = "the entries are about to be purged, so the replica needs a snapshot";
            return Err(NetworkError::new(&io::Error::other(reason)).into());
        }
        let payload =
            encode_with_entries(&rpc.to_layout(), &rpc.entries).map_err(|e| NetworkError::new(&e))?;
        let previous = rpc.prev_log_id;
        let last = rpc.last_log_id();
        drop(rpc);
        let transfer = Duration::from_millis(payload.len() as u64 * 1000 / APPEND_RATE_MIN);
        let timeout = option.soft_ttl() + transfer;
        let response = tokio::select! {
            biased;
            response = self.appends.send(payload) => response,
            () = sleep(timeout) => Err(CallError::Timeout(timeout)),
            // openraft never cancels a request, and this client keeps the store open.
            _ = self.closing.wait_for(|closing| *closing) => Err(CallError::Broken("this replica is shutting down".to_owned())),
        };
        let response = response.map_err(|e| self.rpc_error(&e, RPCTypes::AppendEntries))?;
        AppendResponse::decode_result(&response, previous, last).map_err(|e| NetworkError::new(&e).into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Like openraft's default, except that `next_request` holds back requests.
        let results = stream::unfold(Some((self, input.fuse(), option)), |state| async move {
            let (peer, mut input, option) = state?;
            let request = peer.next_request(&mut input).await?;
            let last = request.last_log_id();
            let sent_at = (!request.entries.is_empty()).then(Instant::now);
            let result = peer.append_entries(request, option.clone()).await;
            let is_accepted = matches!(result, Ok(Ok(matching)) if matching == last);
            if let Some(sent_at) = sent_at.filter(|_| is_accepted) {
                peer.standbys.lock().record_round_trip(peer.target, sent_at.elapsed());
            }
            Some((result, is_accepted.then_some((peer, input, option))))
        });
        let results: AppendResults<'s> = Box::pin(results);
        Box::pin(ready(Ok(results)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(Kind::Vote, RPCTypes::Vote, &rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(Kind::PreVote, RPCTypes::PreVote, &rpc, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let timeout = option.soft_ttl();
        let has_progressed = Arc::new(AtomicBool::new(false));
        tokio::select! {
            sent = self.send(vote, snapshot, Arc::clone(&has_progressed)) => Ok(sent?),
            () = stalled(&has_progressed, timeout) => {
                Err(self.rpc_error(&CallError::Timeout(timeout), RPCTypes::InstallSnapshot).into())
            }
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(Kind::TransferLeader, RPCTypes::TransferLeader, &req, option.soft_ttl()).await
    }
}

fn parse<Resp: Format>(bytes: &Bytes) -> Result<Resp, RPCError<TypeConfig>> {
    Resp::decode(bytes).map_err(|e| NetworkError::new(&e).into())
}
