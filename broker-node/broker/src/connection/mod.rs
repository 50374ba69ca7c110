//! A client connection, from accept to close. Each connection has one task, which polls both directions.

mod admission;
mod answers;
mod authenticate;
mod backlog;
mod close;
mod introduce;
mod last_words;
mod logged;
mod login;
mod rights;
mod run;
mod streams;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use revoq_credentials::{DeniedPublish, DeviceName, TenantName};
use revoq_mqtt::ClientId;
use revoq_session::{Admission, CloseReason, ConnectRequest, Session};
use tokio::time::Sleep;
use tokio_util::task::TaskTracker;

use crate::access::{Access, Details, Entry, Refusal, Registered, Shut};
use crate::clock;
use crate::messages::{Sessions, Subscriptions};
use crate::metrics::Metrics;
use crate::transport::{Arrival, Entrance, Handshake, Slot, Slots, Stream, TopicToken, network};
use admission::{Admitted, admit};
use answers::Delayed;
use authenticate::Authentication;
use logged::LogSide;
use login::Saying;

/// The state shared by all client connections of a node.
pub(crate) struct Server {
    pub(crate) slots: Arc<Slots>,
    pub(crate) handshake: Handshake,
    pub(crate) access: Arc<Access>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) session_config: Arc<revoq_session::Config>,
    pub(crate) metrics: Arc<Metrics>,
    /// When the node last looked for slow clients to disconnect, in milliseconds on the boot clock.
    pub(crate) shed_at: AtomicU64,
    /// Tracks one task per connection and one per listener.
    pub(crate) tasks: TaskTracker,
}

impl Server {
    /// Spawns a task that serves a connection until it ends.
    pub(crate) fn serve(self: &Arc<Server>, entrance: Entrance, slot: Slot) {
        self.tasks.spawn(serve(self.clone(), entrance, slot));
    }

    /// Closes the connection after a denied PUBLISH, if the setting requires it and the client's MQTT version
    /// cannot report the denial. Returns whether it did.
    fn disconnects_for_publish(&self, entry: &Entry) -> bool {
        let disconnects = self.access.view.load().settings().denied_publish == DeniedPublish::Disconnect;
        let ends = disconnects && !entry.version.is_v5();
        if ends {
            self.shut(entry, Shut::Policy);
        }
        ends
    }

    /// Shuts the gate, which stops all traffic. The connection's task notices and closes it.
    fn shut(&self, entry: &Entry, why: Shut) {
        if entry.gate.shut(why) {
            self.metrics.cuts.of(why).inc();
        }
    }
}

/// A connection that has completed its handshake.
///
/// An idle connection is deliberately small: buffers exist only while they hold data, and the handshake
/// future is boxed and has been dropped.
struct Connection {
    server: Arc<Server>,
    stream: Stream,
    session: Session,
    /// The start of an incomplete packet.
    unread: BytesMut,
    /// Bytes waiting to be written to the client.
    unwritten: BytesMut,
    /// Whether part of `unwritten` has been written, in which case the rest must come next.
    is_midway: bool,
    needs_flush: bool,
    /// Whether a message that needs an acknowledgement was posted to a subscriber.
    has_posted: bool,
    /// Whether this task last yielded to let that subscriber run first.
    gave_way: bool,
    /// How many more bytes may be drained from a connection that has ended. Zero when not draining.
    last_words: u32,
    timer: Option<Timer>,
    /// Present once the client is accepted.
    attached: Option<Attached>,
    /// Present until CONNECT is received.
    arrival: Option<Arc<Arrival>>,
    /// Present during enhanced authentication.
    authentication: Option<Box<Authentication>>,
    /// Responses that are waiting for other nodes.
    answers: Vec<Delayed>,
    /// Present if the client's session is in the message log.
    log: Option<Box<LogSide>>,
}

/// A timer that fires at `at`, in milliseconds on the boot clock.
struct Timer {
    at: u64,
    /// Whether the connection's task has polled the timer and will be woken by it.
    is_armed: bool,
    sleep: Pin<Box<Sleep>>,
}

/// The state of an accepted client.
struct Attached {
    registered: Registered,
    subscriptions: Subscriptions,
    /// The policy change count at which the client's rights were evaluated.
    judged: u64,
    /// A pending lookup of client details that new policies need.
    asked: Option<BoxFuture<'static, Arc<Details>>>,
}

/// Why the task stopped handling packets.
enum Event {
    /// The client sent CONNECT.
    Connect(Box<ConnectRequest>),
    /// A client that has already received CONNACK authenticates with this topic.
    Introduced(String),
    /// The session ended on its own. Its final bytes remain to be written.
    Closed(CloseReason),
    /// The gate was shut, so no more traffic passes.
    Shut(Shut),
    /// Writing failed. Input that the client sent earlier may still be unread.
    Broken,
}

async fn serve(server: Arc<Server>, entrance: Entrance, slot: Slot) {
    let stopping = server.access.stopping.clone();
    let start = Box::pin(start(server, entrance, &slot));
    let Some(Some((mut connection, ended))) = stopping.run_until_cancelled(start).await else { return };
    let event = match ended {
        Some(event) => event,
        None => poll_fn(|cx| connection.poll(cx)).await,
    };
    connection.close(event).await;
}

/// Runs the handshake, CONNECT and admission. This future is large, and is dropped before the session is
/// served.
///
/// If an event is returned, the connection has already ended. Returns `None` if the handshake failed.
async fn start(
    server: Arc<Server>,
    entrance: Entrance,
    slot: &Slot,
) -> Option<(Box<Connection>, Option<Event>)> {
    let topic_token = entrance.topic_token();
    let (stream, arrival) = server.handshake.perform(slot, entrance).await?;
    let arrival = Arc::new(arrival);
    let mut connection = Box::new(Connection::new(server, stream, arrival.clone()));
    let event = poll_fn(|cx| connection.poll(cx)).await;
    let Event::Connect(mut request) = event else { return Some((connection, Some(event))) };
    connection.arrival = None;
    let saying = match &topic_token {
        Some((form, is_required)) if connection.needs_topic_token(&arrival, &request, *is_required) => {
            match connection.introduce(&mut request, form).await {
                Ok(saying) => saying,
                Err(event) => return Some((connection, Some(event))),
            }
        }
        _ => connection.take_proven(),
    };
    let required = topic_token.and_then(|(form, is_required)| is_required.then_some(form));
    let admission = connection.admit(&arrival, &request, saying, required).await;
    let now = clock::now();
    connection.session.handle_admission(clock::tick(now), admission);
    // A resumed session may hold subscriptions and messages that the client is no longer authorized for.
    connection.narrow(now);
    Some((connection, None))
}

impl Connection {
    fn new(server: Arc<Server>, stream: Stream, arrival: Arc<Arrival>) -> Connection {
        let session = Session::new(server.session_config.clone(), clock::tick(clock::now()));
        Connection {
            server,
            stream,
            session,
            unread: BytesMut::new(),
            unwritten: BytesMut::new(),
            is_midway: false,
            needs_flush: false,
            has_posted: false,
            gave_way: false,
            last_words: 0,
            timer: None,
            attached: None,
            arrival: Some(arrival),
            authentication: None,
            answers: Vec::new(),
            log: None,
        }
    }

    /// Records a rejected client for the operator. Repeats are only logged at debug level.
    fn tell(
        &self,
        address: SocketAddr,
        client_id: Option<&ClientId>,
        cause: &str,
        device: Option<(TenantName, DeviceName)>,
    ) {
        let now = clock::now();
        let client_id = client_id.map(|id| id.as_str().to_owned()).unwrap_or_default();
        let refusal = Refusal { time: now.millis(), address, device, client_id, cause: cause.to_owned() };
        let who = refusal.who();
        if self.server.access.refusals.note(refusal, network(address.ip()), now.boot) {
            tracing::info!(address = %address.ip(), device = who, cause, "client rejected");
        } else {
            tracing::debug!(%address, device = who, cause, "client rejected");
        }
    }

    /// Takes the result of enhanced authentication, if there is one.
    fn take_proven(&mut self) -> Saying {
        let authentication = self.authentication.take();
        authentication
            .and_then(|authentication| authentication.proven())
            .map_or(Saying::InConnect, Saying::Proven)
    }

    async fn admit(
        &mut self,
        arrival: &Arrival,
        request: &ConnectRequest,
        saying: Saying,
        required: Option<TopicToken>,
    ) -> Admission {
        let mut who = None;
        match admit(&self.server, arrival, request, saying, required, &mut who).await {
            Ok(Admitted { registered, subscriptions, judged, accept }) => {
                self.server.metrics.admitted.inc();
                self.log = subscriptions.held.as_ref().map(|_| Box::default());
                self.attached = Some(Attached { registered, subscriptions, judged, asked: None });
                Admission::Accept(accept)
            }
            Err(refused) => {
                self.tell(arrival.address, request.client_id.as_ref(), &refused.text, who);
                refused.into()
            }
        }
    }
}
