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
use revoq_credentials::{Keeping, TenantName};
use revoq_mqtt::{QoS, ReasonCode};
use revoq_session::{Message, PublishToken};
use revoq_shard::{Command, Outcome, Position, Publish};
use tokio::time::timeout;

use super::{Held, Logged, Shard};
use crate::messages::{Publisher, Space};

/// The longest that a QoS 0 message waits for the log. Its publisher is not told the outcome anyway.
const UNACKNOWLEDGED_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of pending messages per client.
const PENDING_MAX: usize = 1_000;
/// The corresponding limit in bytes. One message is always accepted.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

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

/// The reason code with which to acknowledge a routed message. Without a code, no acknowledgement is sent.
pub(crate) enum Verdict {
    Now(Option<ReasonCode>),
    Later(BoxFuture<'static, Option<ReasonCode>>),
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
                logged.map(Result::ok).boxed()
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
        let (mut outcome, mut position) = (None, Position::START);
        if next.is_log_first
            && let Some(logged) = &mut next.logged
        {
            if let Some(logged) = ready!(logged.poll_unpin(cx)) {
                outcome = Some(logged.outcome);
                position = if next.message.retain() { logged.position } else { Position::START };
            }
            next.logged = None;
        }
        let Some(Pending { message, token, logged, groups, .. }) = self.pending.pop_front() else {
            return Poll::Ready(None);
        };
        self.bytes -= message.size();
        if outcome.is_some_and(|outcome| !matches!(outcome, Outcome::Published(_))) {
            // The log rejected the message, so it is delivered to no one.
            return Poll::Ready(Some((
                token,
                Verdict::Now(outcome.and_then(|outcome| reason(outcome, false))),
            )));
        }
        let published = space.publish_logged((&message, position), &groups, from);
        let is_wanted = published.is_wanted;
        let outcome = outcome.unwrap_or(Outcome::Published(false));
        // QoS 2 does not wait for room at other nodes: if the connection ended before the acknowledgement,
        // the client would publish the message again.
        let room = published.room.filter(|_| token.is_some() && message.qos() == QoS::AtLeastOnce);
        let verdict = match (logged, room) {
            (None, None) => Verdict::Now(reason(outcome, is_wanted)),
            (None, Some(room)) => Verdict::Later(room.map(move |()| reason(outcome, is_wanted)).boxed()),
            (Some(logged), room) => Verdict::Later(
                async move {
                    let outcome = logged.await?.outcome;
                    if let Some(room) = room {
                        room.await;
                    }
                    reason(outcome, is_wanted)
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
        if self.view.load().settings().sessions == Keeping::Node {
            return reason(Outcome::Published(false), space.publish(&message, from).is_wanted);
        }
        let groups = space.kept_groups(&message, from.key);
        let (mut outcome, mut position) = (Outcome::Published(false), Position::START);
        if message.retain() || !groups.is_empty() || self.is_wanted(&space, &message) {
            self.begin_to_listen();
            let stored = self.epoch.encode(&message);
            let (tenant, groups) = (tenant.as_str(), groups.clone());
            let publish = Publish { tenant, session: None, packet_id: 0, message: &stored, groups };
            let logged = self.command(&Command::Publish(publish)).await.ok()?;
            outcome = logged.outcome;
            position = if message.retain() { logged.position } else { position };
        }
        let is_taken = matches!(outcome, Outcome::Published(_));
        let is_wanted = is_taken && space.publish_logged((&message, position), &groups, from).is_wanted;
        reason(outcome, is_wanted)
    }
}

/// Returns the acknowledgement's reason code, or `None` if another connection has taken over the session.
fn reason(outcome: Outcome, is_wanted: bool) -> Option<ReasonCode> {
    match outcome {
        Outcome::Published(is_kept) if is_kept || is_wanted => Some(ReasonCode::Success),
        Outcome::Published(_) => Some(ReasonCode::NoMatchingSubscribers),
        Outcome::TakenOver => None,
        Outcome::Full => Some(ReasonCode::QuotaExceeded),
        _ => Some(ReasonCode::ImplementationSpecificError),
    }
}
