//! The `Raft` gRPC service, through which other replicas reach the groups of this process.
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use openraft::raft::{AppendEntriesRequest, AppendError};
use revoq_proto::v1::raft_call::Kind;
use revoq_proto::v1::raft_server::{Raft, RaftServer};
use revoq_proto::v1::{RaftCall, RaftReply, RaftSnapshotChunk};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use crate::config::MESSAGE_SIZE_MAX;
use crate::features::PROPOSE_IN_TERM;
use crate::format::{AppendResponse, Format, SnapshotHeader};
use crate::group::Group;
use crate::group::forward::MembershipChange;
use crate::group::succession::TermProposal;
use crate::network::channels::ANY_NODE;
use crate::snapshot::{Snapshot, SnapshotData, receive};
use crate::types::{TypeConfig, decode, decode_extended, encode};
use crate::{DiskStall, Error};

/// A follower that waits for a call sends empty replies at this interval. Otherwise the leader would send a ping,
/// which on a slow link waits behind a large call until the connection is closed as dead.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The limit on consecutive keepalives, because the leader does not read an idle stream.
const KEEPALIVES_MAX: u32 = 32;

/// Returns the gRPC service for `groups`, to be added to a router. The caller must ensure that only replicas
/// of the cluster can reach it.
pub fn service(groups: impl IntoIterator<Item = Group>) -> RaftServer<RaftService> {
    let groups = groups.into_iter().map(|group| (group.config().group, group)).collect();
    RaftServer::new(RaftService { groups })
        .max_decoding_message_size(MESSAGE_SIZE_MAX)
        .max_encoding_message_size(MESSAGE_SIZE_MAX)
}

/// Checks that a caller is still authorized. If the host adds it to the extensions of a `Raft.Append` request, it
/// runs before each call of that stream, which can outlast the caller's membership.
#[derive(Clone)]
pub struct CallerCheck(pub Arc<dyn Fn() -> Result<(), Status> + Send + Sync>);

/// Dispatches each request to the group that it names.
#[derive(Clone)]
pub struct RaftService {
    groups: HashMap<u32, Group>,
}

impl RaftService {
    fn group(&self, group: u32) -> Result<&Group, Status> {
        let found = self.groups.get(&group);
        found.ok_or_else(|| Status::not_found(format!("this replica does not host group {group}")))
    }

    /// Checks the recipient and the features of a call, and returns its group and kind.
    fn admit(&self, call: &RaftCall) -> Result<(&Group, Kind), Status> {
        let group = self.group(call.group)?;
        if call.node != ANY_NODE {
            group.check_target(call.node)?;
        }
        Ok((group, group.config().features.admit(call)?))
    }
}

/// The follower's end of `Raft.Append`.
struct IncomingAppends {
    service: RaftService,
    calls: Streaming<RaftCall>,
    caller: Option<CallerCheck>,
    /// The group of the last call.
    group: Option<Group>,
    /// The commit index of the last call, until this follower has requested a later one.
    committed: Option<u64>,
    /// The keepalives sent since the last call.
    keepalives: u32,
}

impl IncomingAppends {
    /// Returns the payload of the next reply, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let (mut stop_reason, mut awaited) = self.group.as_ref().map(Group::watches).unzip();
        let committed = self.committed;
        let has_stopped = async { stop_reason.as_mut()?.wait_for(Option::is_some).await.ok().map(drop) };
        let is_awaited =
            async { awaited.as_mut()?.wait_for(|index| Some(*index) > committed).await.ok().map(drop) };
        let call = tokio::select! {
            biased;
            call = self.calls.message() => call?,
            // An open stream would delay the server's shutdown.
            Some(()) = has_stopped => None,
            Some(()) = is_awaited, if committed.is_some() => {
                self.committed = None;
                return Ok(Some(Bytes::new()));
            }
            () = sleep(KEEPALIVE_INTERVAL), if self.keepalives < KEEPALIVES_MAX => {
                self.keepalives += 1;
                return Ok(Some(Bytes::new()));
            }
        };
        self.keepalives = 0;
        let Some(call) = call else { return Ok(None) };
        self.caller.as_ref().map_or(Ok(()), |CallerCheck(check)| check())?;
        let (group, Kind::Append) = self.service.admit(&call)? else {
            return Err(Status::invalid_argument("Raft.Append accepts only KIND_APPEND; use Raft.Call"));
        };
        let request: AppendEntriesRequest<TypeConfig> = decode_raft(&call.payload)?;
        drop(call);
        self.committed = Some(request.leader_commit.map_or(0, |id| id.index));
        self.group.insert(group.clone()).append(request).await.map(Some)
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStream = BoxStream<'static, Result<RaftReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let caller = request.extensions().get().cloned();
        let calls = request.into_inner();
        let appends = IncomingAppends {
            service: self.clone(),
            calls,
            caller,
            group: None,
            committed: None,
            keepalives: 0,
        };
        Ok(Response::new(Box::pin(stream::try_unfold(appends, |mut appends| async move {
            Ok(appends.next().await?.map(|payload| (RaftReply { payload }, appends)))
        }))))
    }

    async fn call(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let call = request.into_inner();
        let (group, kind) = self.admit(&call)?;
        let is_in_term = kind == Kind::Propose && call.needed.iter().any(|name| name == PROPOSE_IN_TERM);
        let payload = match is_in_term {
            true => group.propose_for_peer(&call.payload).await?,
            false => group.call(kind, call.payload).await?,
        };
        Ok(Response::new(RaftReply { payload }))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<RaftSnapshotChunk>>,
    ) -> Result<Response<RaftReply>, Status> {
        let mut chunks = request.into_inner();
        let first =
            chunks.message().await?.ok_or_else(|| Status::invalid_argument("the snapshot is empty"))?;
        let payload = self.group(first.group)?.snapshot(&first.header, chunks).await?;
        Ok(Response::new(RaftReply { payload }))
    }
}

impl Group {
    /// Checks that the request is addressed to this replica.
    ///
    /// A replacement replica can have its predecessor's address, but does not have the predecessor's log. If
    /// it responded in the predecessor's name, the leader would see a log that went backwards.
    fn check_target(&self, node: u64) -> Result<(), Status> {
        let own = self.config().node;
        let other = || Status::failed_precondition(format!("this is replica {own}, not {node}"));
        (node == own).then_some(()).ok_or_else(other)
    }

    /// Returns watches of the reason why the group stopped, and of the highest index that a reader waits for.
    fn watches(&self) -> (watch::Receiver<Option<Error>>, watch::Receiver<u64>) {
        (self.inner.stop_reason.subscribe(), self.inner.awaited.subscribe())
    }

    async fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> Result<Bytes, Status> {
        self.check_disk()?;
        let _contact = self.leader_contact(&request.vote);
        if !request.entries.is_empty() && !self.wait_for_log_space().await {
            return Err(Status::unavailable("this replica is still applying earlier entries"));
        }
        let result = tokio::select! {
            biased;
            result = self.raft().append_entries(request) => result.map_err(stopped)?,
            stall = self.inner.disk.stalled() => return Err(stalled(&stall)),
        };
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            *self.inner.last_append.lock() = Instant::now();
        }
        AppendResponse::encode_result(&result).map(Bytes::from).map_err(internal)
    }

    async fn propose_for_peer(&self, payload: &Bytes) -> Result<Bytes, Status> {
        let TermProposal { term, command } = TermProposal::decode(payload)
            .ok_or_else(|| Status::invalid_argument("the proposal has no term"))?;
        let result = match self.disk_stall() {
            Some(_) => Err(Error::NoLeader),
            None => self.propose_local(command, Some(term)).await,
        };
        encode(&result.map_err(Error::for_peer)).map(Bytes::from).map_err(internal)
    }

    async fn call(&self, kind: Kind, payload: Bytes) -> Result<Bytes, Status> {
        let raft = self.raft();
        let reply = match kind {
            Kind::Append => {
                let request = decode_raft(&payload)?;
                drop(payload);
                return self.append(request).await;
            }
            Kind::Vote | Kind::PreVote => {
                self.check_disk()?;
                self.handle_vote(kind, decode_raft(&payload)?).await.map_err(stopped)?.encode()
            }
            Kind::Propose | Kind::ReadIndex if self.disk_stall().is_some() => {
                encode(&Err::<(), _>(Error::NoLeader))
            }
            Kind::TransferLeader => {
                raft.handle_transfer_leader(decode_raft(&payload)?).await.map_err(stopped)?.encode()
            }
            Kind::Propose => encode(&self.propose_local(payload, None).await.map_err(Error::for_peer)),
            Kind::ReadIndex => encode(&self.read_index().await.map_err(Error::for_peer)),
            Kind::Membership => {
                let change = decode_request::<MembershipChange>(&payload)?;
                encode(&self.change_local(change).await.map_err(Error::for_peer))
            }
            Kind::Digest => return self.digest(&payload).await,
            Kind::Unspecified | Kind::Guarded => {
                return Err(Status::unimplemented("this release does not support the request kind"));
            }
        };
        reply.map(Bytes::from).map_err(internal)
    }

    /// Returns the latest digest up to an index. The request can allow some time to apply that index first.
    async fn digest(&self, payload: &[u8]) -> Result<Bytes, Status> {
        self.running().map_err(stopped)?;
        self.check_disk()?;
        let (index, max_wait) =
            decode_extended::<u64, Duration>(payload).map_err(|e| Status::invalid_argument(e.to_string()))?;
        if let Some(max_wait) = max_wait {
            _ = self.wait_applied(index, max_wait.min(self.config().response_timeout())).await;
        }
        encode(&self.shared_state().digest_until(index)).map(Bytes::from).map_err(internal)
    }

    async fn snapshot(&self, header: &[u8], chunks: Streaming<RaftSnapshotChunk>) -> Result<Bytes, Status> {
        let SnapshotHeader { node, vote, meta } = decode_request(header)?;
        self.check_target(node)?;
        let chunks = chunks.map(|chunk| {
            let chunk = chunk.map_err(io::Error::other)?;
            self.transfers().count(|counts| counts.received_bytes += chunk.data.len() as u64);
            Ok::<_, io::Error>(chunk)
        });
        let files = receive(&self.shared_state().store.shared, chunks).await;
        let files = files.map_err(|error| self.snapshot_failed(error))?;
        self.transfers().count(|counts| counts.received += 1);
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Files(files) };
        let response = self.raft().install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        response.encode().map(Bytes::from).map_err(internal)
    }

    /// Refuses work that would pile up in memory behind a stalled disk.
    fn check_disk(&self) -> Result<(), Status> {
        self.disk_stall().map_or(Ok(()), |stall| Err(stalled(&stall)))
    }

    /// Records why a snapshot was not received, and returns the status for the sender.
    fn snapshot_failed(&self, error: io::Error) -> Status {
        if error.kind() == io::ErrorKind::QuotaExceeded {
            self.transfers().count(|counts| counts.refused += 1);
            tracing::error!(group = self.config().group, "refused a snapshot: {error}");
            return Status::resource_exhausted(error.to_string());
        }
        self.transfers().count(|counts| counts.failed += 1);
        if is_local(&error) {
            self.shared_state().store.shared.database.report(format!("a snapshot cannot be stored: {error}"));
        }
        internal(error)
    }
}

/// Returns whether receiving a snapshot failed because of the local disk rather than the stream.
fn is_local(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

fn decode_request<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, Status> {
    decode(payload).map_err(|e| Status::invalid_argument(e.to_string()))
}

fn decode_raft<T: Format>(payload: &Bytes) -> Result<T, Status> {
    T::decode_shared(payload).map_err(|e| Status::invalid_argument(e.to_string()))
}

fn stalled(stall: &DiskStall) -> Status {
    Status::unavailable(stall.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the replica has stopped: {error}"))
}

#[expect(clippy::needless_pass_by_value, reason = "used as a map_err callback")]
fn internal(error: io::Error) -> Status {
    Status::internal(error.to_string())
}
