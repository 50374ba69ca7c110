//! The message log as a single in-memory replica. The storage rows, leader logic and queries are the
//! production code. Only the consensus group is missing.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer};
use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::{
    Effect, InFlightMessage, LogCommand, Position, Process, PurgeCredentialCommand, SessionRef, TenantLimits,
    apply, query,
};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::SERVER_NAME;
use revoq_proto::client::{ControlChannel, Options, Tls};
use revoq_proto::v1::messages_server::{Messages, MessagesServer};
use revoq_proto::v1::{
    MessagesFrame, PageReply, PageRequest, PagesReply, PagesRequest, ResumeReply, ResumeRequest,
    RetainedReply, RetainedRequest, StatisticsReply, StatisticsRequest, StoredMessage, resume_reply,
    retained_reply,
};
use revoq_rows::MemoryStore;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::clock;
use crate::transport::tls::tests::certificates::key;

/// Limits that no test reaches.
const GENEROUS_LIMITS: TenantLimits = TenantLimits {
    queue_messages: 10_000,
    queue_bytes: 10_000_000,
    retained_messages: 10_000,
    retained_bytes: 10_000_000,
    sessions: 10_000,
};
const LEASE: Duration = Duration::from_secs(30);
/// The interval between timer checks.
const TICK: Duration = Duration::from_millis(20);

/// An in-memory replica of the message log.
#[derive(Clone)]
pub(super) struct InMemoryReplica {
    state: Arc<Mutex<ReplicaState>>,
    address: SocketAddr,
    authority: Arc<Vec<u8>>,
}

struct ReplicaState {
    term: u64,
    rows: MemoryStore,
    applied: u64,
    limits: TenantLimits,
    /// `None` while there is no leader.
    leader: Option<LogLeader>,
    /// Whether commits are blocked.
    is_blocked: bool,
    /// The filter whose retained messages cannot be read.
    refused_filter: Option<&'static str>,
    streams: BTreeMap<u64, mpsc::UnboundedSender<Result<MessagesFrame, Status>>>,
    /// The wills that were published, and those that were left to the leader's decision.
    wills: (usize, usize),
    /// Node IDs by process incarnation, since there are no certificates to supply them.
    nodes: HashMap<Bytes, u64>,
}

impl InMemoryReplica {
    pub(super) async fn start() -> InMemoryReplica {
        let mut authority_parameters = CertificateParams::default();
        let authority_key = key();
        let leaf_key = key();
        authority_parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority =
            authority_parameters.self_signed(&authority_key).expect("signing failed").der().to_vec();
        let issuer = Issuer::new(authority_parameters, authority_key);
        let leaf = CertificateParams::new(vec![SERVER_NAME.to_owned()]).expect("a name");
        let leaf = leaf.signed_by(&leaf_key, &issuer).expect("signing failed").pem();
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(leaf, leaf_key.serialize_pem()));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a local address");
        let state = ReplicaState {
            term: 0,
            rows: MemoryStore::new(),
            applied: 0,
            limits: GENEROUS_LIMITS,
            leader: None,
            is_blocked: false,
            refused_filter: None,
            streams: BTreeMap::new(),
            wills: (0, 0),
            nodes: HashMap::new(),
        };
        let replica =
            InMemoryReplica { state: Arc::new(Mutex::new(state)), address, authority: Arc::new(authority) };
        replica.lead();
        let mut server = Server::builder().tls_config(tls).expect("a certificate");
        let serving = server
            .add_service(MessagesServer::new(replica.clone()))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        tokio::spawn(serving);
        tokio::spawn(replica.clone().run_timers());
        replica
    }

    /// Returns a channel for a node to reach this replica.
    pub(super) fn channel(&self) -> ControlChannel {
        let tls = Tls::anonymous(&self.authority);
        ControlChannel::new(&[self.address.to_string()], &tls, Options::default()).expect("an address")
    }

    /// Becomes the leader, unless it already is.
    pub(super) fn lead(&self) {
        let mut state = self.state.lock();
        if state.leader.is_none() {
            state.term += 1;
            let mut leader = LogLeader::new(clock::since_boot(), state.term, state.applied, LEASE, []);
            // This sets the time in its grants, even if commits are blocked.
            assert_eq!(leader.next_entry(clock::now().wall, state.limits), None);
            state.leader = Some(leader);
        }
    }

    /// Steps down, which closes every stream.
    pub(super) fn resign(&self) {
        let mut state = self.state.lock();
        state.leader = None;
        state.streams.clear();
    }

    /// Refuses to read the retained messages of this filter, as a replica does that lacks memory for them.
    pub(super) fn refuse_reads_of(&self, filter: Option<&'static str>) {
        self.state.lock().refused_filter = filter;
    }

    /// Blocks or unblocks commits.
    pub(super) fn block_commits(&self, is_blocked: bool) {
        let mut state = self.state.lock();
        state.is_blocked = is_blocked;
        state.drain();
    }

    pub(super) fn limit(&self, limits: impl FnOnce(&mut TenantLimits)) {
        limits(&mut self.state.lock().limits);
    }

    /// Returns the totals for the tenant `default`.
    pub(super) fn totals(&self) -> query::TenantUsage {
        query::tenant_usage(&self.state.lock().rows, "default").expect("reading from memory cannot fail")
    }

    /// Returns the numbers of wills that were published, and that were left to the leader's decision.
    pub(super) fn wills(&self) -> (usize, usize) {
        self.state.lock().wills
    }

    /// Purges a credential.
    pub(super) fn purge(&self, purge: PurgeCredentialCommand) {
        self.command(&LogCommand::Purge(purge));
    }

    /// Submits one of the leader's own commands.
    pub(super) fn command(&self, command: &LogCommand<'_>) {
        let mut state = self.state.lock();
        if let Some(leader) = &mut state.leader {
            leader.command(command);
        }
        state.drain();
    }

    fn handle_frame(&self, node: u64, frame: &MessagesFrame) {
        let mut state = self.state.lock();
        if let Some(leader) = &mut state.leader {
            leader.handle_frame(clock::since_boot(), node, &frame.items).expect("a valid frame");
        }
        state.drain();
    }

    async fn run_timers(self) {
        loop {
            tokio::time::sleep(TICK).await;
            let mut state = self.state.lock();
            let now = clock::since_boot();
            let is_due =
                query::is_due(&state.rows, clock::now().wall).expect("reading from memory cannot fail");
            if let Some(leader) = &mut state.leader {
                leader.handle_timeout(now);
                if is_due {
                    leader.command(&LogCommand::Tick);
                }
            }
            state.drain();
        }
    }
}

impl ReplicaState {
    /// Processes the leader's output until there is none left.
    fn drain(&mut self) {
        loop {
            let before = self.applied;
            self.commit();
            let Some(leader) = &mut self.leader else { return };
            let now = clock::since_boot();
            while let Some(output) = leader.poll() {
                match output {
                    LeaderAction::ConfirmLeadership => leader
                        .handle_proof(now, Some(LeadershipProof { term: self.term, commit: self.applied })),
                    LeaderAction::Announce(node) => {
                        let filters = filters(&self.rows);
                        let filters =
                            filters.iter().map(|(tenant, filter)| (tenant.as_str(), filter.as_str()));
                        leader.announce(node, self.applied, filters, true);
                    }
                }
            }
            let ready: Vec<u64> = leader.ready().collect();
            for node in ready {
                while let Some(items) = leader.take_frame(node) {
                    let frame = MessagesFrame { incarnation: Bytes::new(), items: items.into() };
                    // If a node has gone, the reader of its stream closes it.
                    self.streams.get(&node).into_iter().for_each(|stream| _ = stream.send(Ok(frame.clone())));
                }
            }
            if self.applied == before {
                return;
            }
        }
    }

    fn commit(&mut self) {
        while !self.is_blocked
            && let Some(leader) = &mut self.leader
            && let Some(entry) = leader.next_entry(clock::now().wall, self.limits)
        {
            self.applied += 1;
            let applied =
                apply(&self.rows, self.applied, &entry.into()).expect("reading from memory cannot fail");
            self.rows.commit(&applied.writes);
            for effect in &applied.effects {
                self.wills.0 += usize::from(matches!(effect, Effect::Will { .. }));
                self.wills.1 += usize::from(matches!(effect, Effect::WillPending(_)));
            }
            leader.handle_entry_completed(clock::since_boot());
            leader.handle_applied(clock::since_boot(), self.applied, &applied.effects);
        }
    }

    fn open(&mut self, incarnation: &Bytes) -> Result<(u64, FrameReceiver), Status> {
        let count = self.nodes.len() as u64;
        let node = *self.nodes.entry(incarnation.clone()).or_insert(count + 1);
        let incarnation =
            incarnation[..].try_into().map_err(|_| Status::invalid_argument("invalid incarnation"))?;
        let leader = self.leader.as_mut().ok_or_else(|| Status::failed_precondition("not the leader"))?;
        let now = clock::since_boot();
        let rows = (1..=self.nodes.len() as u64).map(|node| BrokerNodeRow {
            node,
            name: format!("node-{node}"),
            joined: 0,
            fence: None,
        });
        leader.handle_nodes(now, rows);
        leader.open(now, Process { node, incarnation });
        let (stream, frames) = mpsc::unbounded_channel();
        self.streams.insert(node, stream);
        self.drain();
        Ok((node, frames))
    }
}

type FrameReceiver = mpsc::UnboundedReceiver<Result<MessagesFrame, Status>>;

/// Returns the tenant and filter of each persistent session's subscriptions.
fn filters(rows: &MemoryStore) -> Vec<(String, String)> {
    let mut filters = Vec::new();
    for tenant in query::tenants(rows).expect("reading from memory cannot fail") {
        let each = |filter: &TopicFilter| {
            filters.push((tenant.clone(), filter.as_str().to_owned()));
            true
        };
        query::filters(rows, &tenant, each).expect("reading from memory cannot fail");
    }
    filters
}

fn stored(waiting: query::QueuedMessage) -> StoredMessage {
    StoredMessage {
        position: waiting.position.0,
        publisher: waiting.publisher.0,
        queues: waiting.filters.iter().map(|filter| filter.0).collect(),
        message: waiting.message.into(),
        is_retained: waiting.is_retained,
        is_delivery: false,
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn read_error_status(error: revoq_rows::ReadError) -> Status {
    Status::internal(error.to_string())
}

#[async_trait]
impl Messages for InMemoryReplica {
    type ServeStream = Pin<Box<dyn Stream<Item = Result<MessagesFrame, Status>> + Send>>;

    async fn serve(
        &self,
        request: Request<Streaming<MessagesFrame>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.ok_or_else(|| Status::cancelled("no first frame"))?;
        let (node, outgoing) = self.state.lock().open(&first.incarnation)?;
        let replica = self.clone();
        tokio::spawn(async move {
            let mut next = Some(first);
            while let Some(frame) = next {
                replica.handle_frame(node, &frame);
                next = frames.message().await.ok().flatten();
            }
        });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(outgoing))))
    }

    async fn resume(&self, request: Request<ResumeRequest>) -> Result<Response<ResumeReply>, Status> {
        let ResumeRequest { tenant, session, .. } = request.into_inner();
        let state = self.state.lock();
        let resumed =
            query::resume_state(&state.rows, &tenant, Position(session)).map_err(read_error_status)?;
        let subscriptions =
            resumed.subscriptions.into_iter().map(|subscription| resume_reply::Subscription {
                filter: subscription.filter,
                queue: subscription.number.unwrap_or_default().0,
                terms: subscription.terms.into(),
                reads_after: subscription.reads_after,
            });
        let exchange = |InFlightMessage { packet_id, message, is_at_least_once }: InFlightMessage| {
            let read = |position: Position| match query::in_flight_copy(
                &state.rows,
                SessionRef { tenant: &tenant, number: Position(session) },
                position,
            )? {
                Some(copy) => {
                    let position = position.0;
                    let message = copy.into();
                    Ok(Some(StoredMessage {
                        position,
                        message,
                        is_delivery: true,
                        ..StoredMessage::default()
                    }))
                }
                None => Ok(query::message(&state.rows, &tenant, position)?.map(stored)),
            };
            let message = message.map(read).transpose().map_err(read_error_status)?.flatten();
            Ok(resume_reply::Exchange { packet_id: packet_id.into(), message, is_at_least_once })
        };
        Ok(Response::new(ResumeReply {
            subscriptions: subscriptions.collect(),
            received: resumed.received.into_iter().map(Into::into).collect(),
            exchanges: resumed.exchanges.into_iter().map(exchange).collect::<Result<_, Status>>()?,
            floor: resumed.floor.0,
            ..ResumeReply::default()
        }))
    }

    async fn statistics(&self, _: Request<StatisticsRequest>) -> Result<Response<StatisticsReply>, Status> {
        Err(Status::unimplemented("as in release 0.2.0"))
    }

    async fn pages(&self, request: Request<PagesRequest>) -> Result<Response<PagesReply>, Status> {
        let state = self.state.lock();
        let page = |PageRequest { tenant, session, after, messages_max, bytes_max, .. }: PageRequest| {
            let limits =
                query::MessageLimits { messages_max: messages_max as usize, bytes_max: bytes_max as usize };
            let session = SessionRef { tenant: &tenant, number: Position(session) };
            let page = query::page(&state.rows, session, Position(after), state.applied, limits)
                .map_err(read_error_status)?;
            let messages = page.messages.into_iter().map(stored).collect();
            Ok(PageReply { messages, until: page.until.0 })
        };
        let pages = request.into_inner().pages.into_iter().map(page);
        Ok(Response::new(PagesReply { pages: pages.collect::<Result<_, Status>>()? }))
    }

    async fn retained(&self, request: Request<RetainedRequest>) -> Result<Response<RetainedReply>, Status> {
        let RetainedRequest { tenant, filter, after, messages_max, .. } = request.into_inner();
        let state = self.state.lock();
        if state.refused_filter == Some(filter.as_str()) {
            return Err(Status::unavailable("too many responses are waiting to be sent"));
        }
        let filter: TopicFilter = filter.parse().map_err(|_| Status::invalid_argument("invalid filter"))?;
        let after: Option<Topic> = after.parse().ok();
        let (found, next) =
            query::retained(&state.rows, &tenant, &filter, after.as_ref(), messages_max as usize)
                .map_err(read_error_status)?;
        let messages = found.into_iter().map(|retained| retained_reply::RetainedMessage {
            position: retained.position.0,
            message: retained.message.into(),
        });
        Ok(Response::new(RetainedReply {
            messages: messages.collect(),
            next: next.map_or_default(|topic| topic.as_str().to_owned()),
            at: Position::end_of(state.applied).0,
            further: Vec::new(),
        }))
    }
}
