//! A client connection, from accept to close. Each connection has one task, which polls both directions.

mod admission;
mod assigned_id;
mod authenticate;
mod backpressure;
mod close;
mod effects;
mod final_input;
mod history;
mod inspection;
mod jwt;
mod jwt_refresh;
mod login;
mod masked_id;
mod memory;
mod pacing;
mod refusal_reports;
mod rejection;
mod renewal;
mod responses;
mod rights;
mod run;
mod shares;
mod streams;
#[cfg(test)]
mod tests;
mod topic_token;
mod trace;
mod waiting;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use revoq_credentials::DeniedPublishPolicy;
use revoq_message::PublisherStamp;
use revoq_message_log::bridge::MARK_BYTES_MAX;
use revoq_mqtt::PACKET_SIZE_MAX;
use revoq_session::{AdmissionDecision, CloseReason, ConnectRequest, Session};
use rustls::AlertDescription;
use tokio::time::Sleep;
use tokio_util::task::TaskTracker;

use crate::access::{AccessControl, publisher_stamp};
use crate::clock::{self, ClusterEpoch};
use crate::gate::DisconnectCause;
use crate::lookup::ClientDetails;
use crate::metrics::Metrics;
use crate::registry::{ClientTransportKind, ConnectionEntry, RegistrationGuard};
use crate::scheduler::{Owner, Scheduler};
use crate::sessions::{ClientSubscriptions, SessionManager};
use crate::transport::{
    ClientHandshakeContext, ConnectionLimiter, ConnectionPermit, IncomingConnection, ListenerTopicToken,
    OpeningBytes, PeerInfo, TransportStream, network,
};
use admission::{AdmittedClient, ConnectAttempt, KnownClient, admit};
use authenticate::EnhancedAuthentication;
use effects::Effects;
use login::AuthMethod;
pub(crate) use memory::ClientMemory;
use pacing::WritePacer;
pub(crate) use renewal::RenewalClient;
use responses::DeferredResponse;
use run::InputProgress;
pub(crate) use shares::ConnectionShares;
use shares::TenantSlot;
use topic_token::TopicTokenRule;
use waiting::WaitingClient;

/// How long a stopping node lets a handshake finish. libmosquitto never reconnects after an interrupted one.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(1);
/// The idle time before TCP keep-alive probes go to a client with Keep Alive 0, unless `keepalive_max` is set.
const PROBE_AFTER: Duration = Duration::from_secs(300); // limit: connections

/// The state shared by all client connections of a node.
pub(crate) struct MqttServer {
    pub(crate) limiter: Arc<ConnectionLimiter>,
    pub(crate) shares: ConnectionShares,
    pub(crate) handshaker: ClientHandshakeContext,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) renewals: RenewalClient,
    pub(crate) sessions: Arc<SessionManager>,
    pub(crate) session_config: Arc<revoq_session::Config>,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) metrics: Arc<Metrics>,
    /// When the node last looked for slow clients to disconnect, in milliseconds on the boot clock.
    pub(crate) shed_at: AtomicU64,
    /// The input of all clients whose packets wait for the message log or for other nodes, in bytes.
    pub(crate) pending_bytes: AtomicU64,
    pub(crate) client_memory: ClientMemory,
    pub(crate) scheduler: Arc<Scheduler>,
    /// Tracks one task per connection and one per listener.
    pub(crate) tasks: TaskTracker,
}

impl MqttServer {
    /// Spawns a task that serves a connection until it ends.
    pub(crate) fn serve(self: &Arc<MqttServer>, incoming: IncomingConnection, permit: ConnectionPermit) {
        if let IncomingConnection::Socket(.., layers) = &incoming
            && let Some(options) = layers.est
        {
            self.spawn(renewal::est::serve(self.clone(), incoming, permit, options));
        } else {
            self.spawn(serve(self.clone(), incoming, permit));
        }
    }

    fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.scheduler.spawn(Owner::default(), self.tasks.track_future(connection));
    }

    /// Closes the connection after a denied PUBLISH, if the setting requires it and the client's MQTT version
    /// cannot report the denial. Returns whether it did.
    fn disconnects_for_publish(&self, entry: &ConnectionEntry) -> bool {
        let disconnects =
            self.access.view.load().settings().denied_publish == DeniedPublishPolicy::Disconnect;
        let ends = disconnects && !entry.version.is_v5();
        if ends {
            self.shut(entry, DisconnectCause::Policy);
        }
        ends
    }

    /// Shuts the gate, which stops all traffic. The connection's task notices and closes it.
    fn shut(&self, entry: &ConnectionEntry, why: DisconnectCause) {
        if entry.gate.shut(why) {
            self.metrics.cuts.of(why).inc();
        }
    }
}

/// A connection that has completed its handshake.
///
/// An idle connection is deliberately small: buffers exist only while they hold data, and the handshake
/// future is boxed and has been dropped.
struct MqttConnection {
    server: Arc<MqttServer>,
    stream: TransportStream,
    session: Session,
    /// The start of an incomplete packet.
    unread: BytesMut,
    /// Bytes waiting to be written to the client.
    unwritten: BytesMut,
    /// Whether part of `unwritten` has been written, in which case the rest must come next.
    is_partially_written: bool,
    /// The memory of the write buffers that counts towards `outbound_bytes_max`, in bytes.
    write_memory: usize,
    /// This connection's part of [`MqttServer::client_memory`].
    client_memory: usize,
    input: InputProgress,
    needs_flush: bool,
    pacer: WritePacer,
    /// The protocol of the first bytes received, if there were any.
    opening: Option<OpeningBytes>,
    /// The TLS alert with which the client ended the connection.
    alert: Option<AlertDescription>,
    /// Whether a message that needs an acknowledgement was posted to a subscriber.
    has_posted: bool,
    /// Whether this task last yielded to let that subscriber run first.
    has_yielded: bool,
    /// How many more bytes may be drained from a connection that has ended. Zero when not draining.
    final_input_left: u32,
    timer: Option<ConnectionTimer>,
    /// Present once the client is accepted.
    accepted: Option<AcceptedClient>,
    /// Present from when the client is accepted until the socket is closed.
    slot: Option<TenantSlot>,
    /// Present until CONNECT is received.
    peer_info: Option<Arc<PeerInfo>>,
    /// Whether the listener serves one tenant, so that usernames are literal.
    is_bound_to_tenant: bool,
    /// Present during enhanced authentication.
    authentication: Option<Box<EnhancedAuthentication>>,
    /// Responses that are waiting for storage or for other nodes.
    responses: Vec<DeferredResponse>,
    /// Whether the last read was skipped because of backpressure.
    was_backpressured: bool,
    /// This connection's part of [`MqttServer::pending_bytes`].
    pending_bytes: u64,
    /// Whether a certificate request is waiting for the control plane.
    is_renewing: bool,
    /// Present while a trace matches the client.
    traced: Option<Box<trace::TracedClient>>,
    /// The version of the traces for which that was decided.
    trace_version: u32,
}

/// A timer that fires at `at`, in milliseconds on the boot clock.
struct ConnectionTimer {
    at: u64,
    /// Whether the connection's task has polled the timer and will be woken by it.
    is_armed: bool,
    sleep: Pin<Box<Sleep>>,
}

/// The state of an accepted client.
struct AcceptedClient {
    registered: RegistrationGuard,
    subscriptions: ClientSubscriptions,
    effects: Effects,
    /// The policy change count at which the client's rights were evaluated.
    policy_version: u64,
    /// Present while the tenant records publishers. It is updated with the rights.
    stamp: Option<Box<PublisherStamp>>,
    /// A pending lookup of client details that new policies need.
    details_lookup: Option<BoxFuture<'static, Arc<ClientDetails>>>,
    /// Whether the client left while its client ID was claimed, so that it was never connected, or its
    /// discarded input had a normal DISCONNECT.
    is_will_void: bool,
    /// When to check whether the client has left its waiting packets behind, in milliseconds on the boot clock.
    abandon_at: Option<u64>,
    /// The part of [`ConnectionEntry::dropped`] that is in the client's history.
    recorded_drops: u64,
    /// Until when a rate limit counts as the cause of a disconnect, in seconds on the boot clock.
    throttled_until_s: u32,
    /// Whether that limit was the tenant's quota.
    is_throttled_by_quota: bool,
    /// Whether the session takes turns under the tenant's quota.
    has_quota: bool,
}

/// Why the task stopped handling packets.
enum ConnectionEvent {
    /// The client sent CONNECT.
    Connect(Box<ConnectRequest>),
    /// A client that has already received CONNACK authenticates with this topic.
    FirstTopic(String),
    /// The session ended on its own. Its final bytes remain to be written.
    Closed(CloseReason),
    /// The gate was shut, so no more traffic passes.
    Shut(DisconnectCause),
    /// Writing failed. Input that the client sent earlier may still be unread.
    WriteFailed,
    /// The connection has closed, and its remaining packets have waited too long for storage or for its budget.
    Abandoned,
}

async fn serve(server: Arc<MqttServer>, incoming: IncomingConnection, permit: ConnectionPermit) {
    let started = async {
        tokio::select! {
            biased;
            () = permit.replaced() => None,
            started = start(server, incoming, &permit) => started,
        }
    };
    let Some(mut connection) = Box::pin(started).await else { return };
    let event = poll_fn(|cx| connection.poll(cx)).await;
    connection.close(event).await;
}

/// Runs the handshake, CONNECT and admission. This future is large, and is dropped before the session is
/// served.
///
/// Returns `None` if the connection has already ended.
async fn start(
    server: Arc<MqttServer>,
    incoming: IncomingConnection,
    permit: &ConnectionPermit,
) -> Option<Box<MqttConnection>> {
    let stopping = server.access.stopping.clone();
    let topic_token = incoming.topic_token();
    let abandoned = async {
        stopping.cancelled().await;
        tokio::time::sleep(HANDSHAKE_GRACE).await;
    };
    let (stream, peer_info) = tokio::select! {
        biased;
        performed = server.handshaker.perform(permit, incoming) => performed?,
        () = abandoned => return None,
    };
    let peer_info = Arc::new(peer_info);
    let mut connection = Box::new(MqttConnection::new(server, stream, peer_info.clone()));
    let opened = stopping.run_until_cancelled(connection.open(permit, &peer_info, topic_token)).await;
    let Some(event) = opened.unwrap_or(Some(ConnectionEvent::Shut(DisconnectCause::Draining))) else {
        return Some(connection);
    };
    connection.close(event).await;
    None
}

impl MqttConnection {
    fn new(server: Arc<MqttServer>, stream: TransportStream, peer_info: Arc<PeerInfo>) -> MqttConnection {
        let mut config = server.session_config.clone();
        if matches!(peer_info.transport, ClientTransportKind::Bridge) {
            let config = Arc::make_mut(&mut config);
            config.packet_size_max =
                PACKET_SIZE_MAX.min(config.packet_size_max.saturating_add(MARK_BYTES_MAX));
            // A bridge always reconnects, and reports the reason in its status.
            config.transient_reason_codes = true;
        }
        stream.reset_on_crash(true);
        let session = Session::new(config, clock::tick(clock::now()));
        MqttConnection {
            server,
            stream,
            session,
            unread: BytesMut::new(),
            unwritten: BytesMut::new(),
            is_partially_written: false,
            write_memory: 0,
            client_memory: 0,
            input: InputProgress::Handled,
            needs_flush: false,
            pacer: WritePacer::default(),
            opening: None,
            alert: None,
            has_posted: false,
            has_yielded: false,
            final_input_left: 0,
            timer: None,
            accepted: None,
            slot: None,
            is_bound_to_tenant: peer_info.listener.tenant.is_some(),
            peer_info: Some(peer_info),
            authentication: None,
            responses: Vec::new(),
            was_backpressured: false,
            pending_bytes: 0,
            is_renewing: false,
            traced: None,
            trace_version: 0,
        }
    }

    /// Reads CONNECT, and accepts or rejects the client. Returns an event unless it was accepted.
    async fn open(
        &mut self,
        permit: &ConnectionPermit,
        peer_info: &Arc<PeerInfo>,
        topic_token: Option<ListenerTopicToken>,
    ) -> Option<ConnectionEvent> {
        let event = poll_fn(|cx| self.poll(cx)).await;
        let ConnectionEvent::Connect(mut request) = event else { return Some(event) };
        self.peer_info = None;
        self.detect_loss(&request);
        let token_rule = self.topic_token_rule(topic_token);
        let auth_method = match &token_rule {
            Some(rule) if self.needs_topic_token(peer_info, &request, rule) => {
                match self.await_topic_token(&mut request, &rule.pattern).await {
                    Ok(auth_method) => auth_method,
                    Err(event) => return Some(event),
                }
            }
            _ => self.take_auth_method(),
        };
        permit.keep().await;
        let admission = self.admit(peer_info, &request, auth_method, token_rule).await;
        let now = clock::now();
        self.session.handle_admission(clock::tick(now), admission);
        // A resumed session may hold subscriptions and messages that the client is no longer authorized for.
        self.withdraw_unauthorized(now);
        if self.accepted.is_some() {
            return None;
        }
        // A rejected client counts towards no tenant, and may leave its socket open.
        permit.expose();
        Some(poll_fn(|cx| self.poll(cx)).await)
    }

    /// Enables TCP keep-alive for a client without a Keep Alive. Other clients are never probed, because a probe
    /// would wake a sleeping device.
    fn detect_loss(&self, request: &ConnectRequest) {
        let keepalive_s_max = self.server.session_config.keepalive_s_max;
        let has_server_keepalive = request.version.is_v5() && keepalive_s_max.is_some();
        if request.keepalive_s == 0 && !has_server_keepalive {
            self.stream
                .probe_after(keepalive_s_max.map_or(PROBE_AFTER, |max| Duration::from_secs(max.into())));
        }
    }

    /// Takes the result of enhanced authentication, if there is one.
    fn take_auth_method(&mut self) -> AuthMethod {
        self.authentication
            .take()
            .map_or(AuthMethod::ConnectFields, |authentication| authentication.into_method())
    }

    async fn admit(
        &mut self,
        peer_info: &PeerInfo,
        request: &ConnectRequest,
        auth_method: AuthMethod,
        token_rule: Option<TopicTokenRule>,
    ) -> AdmissionDecision {
        let server = self.server.clone();
        let mut known =
            KnownClient { owner: None, masked_id: masked_id::unverified(peer_info, request, &auth_method) };
        let mut client = WaitingClient::new(self, request, &auth_method);
        let attempt = ConnectAttempt { peer_info, request, auth_method, token_rule };
        // Boxed, so that a connection is small while it waits for its handshake.
        match Box::pin(admit(&server, attempt, &mut client, &mut known)).await {
            Ok(AdmittedClient { registered, slot, subscriptions, policy_version, accept }) => {
                // A delayed will stays, because the claim has cancelled that of the previous connection.
                let is_will_void = request.will_delay_s == 0 && client.would_fire_will();
                server.limiter.shedder.record_verdict(network(peer_info.address.ip()), false);
                self.server.metrics.admitted.inc();
                let effects = Effects::default();
                let entry = registered.entry();
                let stamp = publisher_stamp(&server.access.view.load(), &entry.principal(), &entry.client_id);
                self.trace_opening(peer_info, &entry.identity());
                server.record_start(entry);
                self.slot = Some(slot);
                self.accepted = Some(AcceptedClient {
                    registered,
                    subscriptions,
                    effects,
                    policy_version,
                    stamp,
                    details_lookup: None,
                    is_will_void,
                    abandon_at: None,
                    recorded_drops: 0,
                    throttled_until_s: 0,
                    is_throttled_by_quota: false,
                    has_quota: false,
                });
                AdmissionDecision::Accept(accept)
            }
            Err(rejection) => {
                server.deprioritize(peer_info.address, &rejection);
                let tenant = admission::tenant_of_rejected(peer_info, known.owner.as_ref(), &rejection);
                self.record_refusal(
                    peer_info,
                    request.client_id.as_ref(),
                    known.masked_id,
                    &rejection.why,
                    known.owner,
                );
                rejection.into_decision(&server.access.view.load(), tenant.as_ref())
            }
        }
    }
}

impl Drop for MqttConnection {
    fn drop(&mut self) {
        self.set_write_memory(0);
        self.set_client_memory(0);
        self.set_pending_bytes(0);
    }
}
