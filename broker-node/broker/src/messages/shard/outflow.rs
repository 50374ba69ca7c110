//! Routes a client's PUBLISH to the message log and to other clients.
//!
//! | message | sent to other clients | sent to the log | acknowledged |
//! |---|---|---|---|
//! | wanted by no persistent session | immediately | no | once queued |
//! | wanted by a persistent session | immediately | yes | once stored |
//! | with RETAIN, or QoS 2 from a persistent session | once stored | yes | once stored |
//!
//! A message waits for all earlier messages from the same client, which preserves their order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use revoq_credentials::TenantName;
use revoq_message_log::{Command, Outcome, Position, Publish};
use revoq_mqtt::{QoS, ReasonCode};
use revoq_session::{Message, PublishToken};
use tokio::time::timeout;

use super::{Held, Logged, Shard};
use crate::messages::{Publisher, Space};
use crate::metrics::Counted;

/// The longest that a QoS 0 message waits for the log. Its publisher is not told the outcome anyway.
const UNACKNOWLEDGED_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of pending messages per client.
const PENDING_MAX: usize = 1_000;
/// The corresponding limit in bytes. One message is always accepted.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

const FULL: &str =
    "the message log has no room for a PUBLISH; check the quotas, and `revoqctl session queues`";
const TOO_LARGE: &str =
    "a PUBLISH is too large for the message log; it stores 16 MiB, or 1 MiB until all nodes are upgraded";

/// One client's messages that have not been routed yet, in order.
#[derive(Default)]
pub(crate) struct Outflow {
    pending: VecDeque<Pending>,
    bytes: usize,
}

struct Pending {
    message: Arc<Message>,
    token: Option<PublishToken>,
    /// The log's response. Resolves to `None` if it does not arrive in time.
    logged: Option<BoxFuture<'static, Option<Logged>>>,
    /// Whether the message is routed only after the log has stored it.
    is_log_first: bool,
    /// The shared subscriptions for which the log stores the message.
    groups: Vec<u64>,
}

/// How to acknowledge a routed message, and when that is known.
pub(crate) enum Verdict {
    Now(Acknowledgement),
    Later(BoxFuture<'static, Acknowledgement>),
}

/// The response to a PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement {
    /// The message is stored, if it had to be.
    Accepted(ReasonCode),
    /// The log rejected the message permanently. The text is the cause, for the operator.
    Refused(ReasonCode, &'static str),
    /// Another connection has taken over the session, so nothing is sent.
    TakenOver,
    /// The log was replaced before it responded. The client must reconnect and publish again.
    Void,
}

impl Acknowledgement {
    fn new(logged: Logged, is_wanted: bool) -> Acknowledgement {
        match logged.outcome {
            Outcome::Published(is_kept) => Acknowledgement::accepted(is_kept || is_wanted),
            Outcome::TakenOver if logged == Logged::VOID => Acknowledgement::Void,
            Outcome::TakenOver => Acknowledgement::TakenOver,
            Outcome::Full => Acknowledgement::Refused(ReasonCode::QuotaExceeded, FULL),
            // This node encodes only valid messages, so the size is the only other cause of a rejection.
            _ => Acknowledgement::Refused(ReasonCode::ImplementationSpecificError, TOO_LARGE),
        }
    }

    fn accepted(has_subscribers: bool) -> Acknowledgement {
        Acknowledgement::Accepted(if has_subscribers {
            ReasonCode::Success
        } else {
            ReasonCode::NoMatchingSubscribers
        })
    }

    fn reason(self) -> Option<ReasonCode> {
        match self {
            Acknowledgement::Accepted(reason) | Acknowledgement::Refused(reason, _) => Some(reason),
            Acknowledgement::TakenOver | Acknowledgement::Void => None,
        }
    }
}

impl Outflow {
    /// Enqueues an authorized message, and submits it to the log if it must be stored.
    pub(crate) fn push(
        &mut self,
        (held, space): (&Held, &Space),
        from: Publisher,
        message: Arc<Message>,
        token: Option<PublishToken>,
    ) {
        let is_log_first = message.retain() || (message.qos() == QoS::ExactlyOnce && held.is_kept());
        let groups = space.kept_groups(&message, from.key);
        let is_logged = is_log_first || !groups.is_empty() || held.shard().is_wanted(space, &message);
        let logged = is_logged.then(|| {
            let logged = held.publish(&message, token.and_then(|token| token.packet_id()), &groups);
            if token.is_some() {
                let withheld = Counted::new(&held.shard().metrics.log.withheld);
                let answered = move |logged: Result<Logged, _>| {
                    drop(withheld);
                    Some(logged.unwrap_or(Logged::VOID))
                };
                logged.map(answered).boxed()
            } else {
                timeout(UNACKNOWLEDGED_WAIT, logged).map(|logged| logged.ok()?.ok()).boxed()
            }
        });
        self.bytes += message.size();
        self.pending.push_back(Pending { message, token, logged, is_log_first, groups });
    }

    /// Whether the backlog is long enough to apply backpressure to the client.
    pub(crate) fn is_long(&self) -> bool {
        self.pending.len() > 1 && (self.pending.len() >= PENDING_MAX || self.bytes >= PENDING_BYTES_MAX)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Publishes the next message once it is ready. Returns `None` if the queue is empty.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        space: &Space,
        from: Publisher,
    ) -> Poll<Option<(Option<PublishToken>, Verdict)>> {
        let Some(next) = self.pending.front_mut() else { return Poll::Ready(None) };
        let mut stored = None;
        if next.is_log_first
            && let Some(logged) = &mut next.logged
        {
            stored = ready!(logged.poll_unpin(cx));
            next.logged = None;
        }
        let Some(Pending { message, token, logged, groups, .. }) = self.pending.pop_front() else {
            return Poll::Ready(None);
        };
        self.bytes -= message.size();
        if let Some(rejected) = stored.filter(|stored| !matches!(stored.outcome, Outcome::Published(_))) {
            // The log rejected the message, so it is delivered to no one.
            return Poll::Ready(Some((token, Verdict::Now(Acknowledgement::new(rejected, false)))));
        }
        let position = stored.filter(|_| message.retain()).map_or(Position::START, |stored| stored.position);
        let published = space.publish_logged((&message, position), &groups, from);
        let is_wanted =
            published.is_wanted || stored.is_some_and(|stored| stored.outcome == Outcome::Published(true));
        // QoS 2 does not wait for room at other nodes: if the connection ended before the acknowledgement,
        // the client would publish the message again.
        let room = published.room.filter(|_| token.is_some() && message.qos() == QoS::AtLeastOnce);
        let accepted = Acknowledgement::accepted(is_wanted);
        let verdict = match (logged, room) {
            (None, None) => Verdict::Now(accepted),
            (None, Some(room)) => Verdict::Later(room.map(move |()| accepted).boxed()),
            (Some(logged), room) => Verdict::Later(
                async move {
                    let logged = logged.await.unwrap_or(Logged::VOID);
                    if let Some(room) = room {
                        room.await;
                    }
                    Acknowledgement::new(logged, is_wanted)
                }
                .boxed(),
            ),
        };
        Poll::Ready(Some((token, verdict)))
    }

    /// Publishes the remaining messages after the client's connection has ended.
    pub(crate) async fn finish(mut self, space: Arc<Space>, from: Publisher) {
        // Its router slot may belong to another client by now.
        let from = Publisher { target: None, ..from };
        while poll_fn(|cx| self.poll_next(cx, &space, from)).await.is_some() {}
    }
}

impl Shard {
    /// Publishes a message that did not come from a client, as if from a client without a persistent session.
    ///
    /// Returns the acknowledgement's reason code once the message is accepted. That may take long if the log
    /// must store the message and has no leader.
    pub(crate) async fn publish(&self, tenant: &TenantName, message: Arc<Message>) -> Option<ReasonCode> {
        let (space, from) = (self.router.space(tenant), Publisher::default());
        space.show(&message, None);
        if !self.is_used() {
            return Acknowledgement::accepted(space.publish(&message, from).is_wanted).reason();
        }
        let groups = space.kept_groups(&message, from.key);
        let mut logged = Logged { position: Position::START, outcome: Outcome::Published(false) };
        if message.retain() || !groups.is_empty() || self.is_wanted(&space, &message) {
            self.begin_to_listen();
            let stored = self.epoch.encode(&message);
            let (tenant, groups) = (tenant.as_str(), groups.clone());
            let publish = Publish { tenant, session: None, packet_id: 0, message: &stored, groups };
            logged = self.command(&Command::Publish(publish)).await.ok()?;
        }
        let position = if message.retain() { logged.position } else { Position::START };
        let is_taken = matches!(logged.outcome, Outcome::Published(_));
        let is_wanted = is_taken && space.publish_logged((&message, position), &groups, from).is_wanted;
        Acknowledgement::new(logged, is_wanted).reason()
    }
}
