//! From a client's PUBLISH to the log and to other clients.
//!
//! | message | to other clients | to the log | acknowledged |
//! |---|---|---|---|
//! | no kept session wants it | at once | no | when queues have it |
//! | one does | at once | yes | when it is stored |
//! | with RETAIN, or QoS 2 from a kept session | when it is stored | yes | when it is stored |
//!
//! What a client publishes behind a message that is not out yet waits for that, so that its messages keep their order.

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

/// A message of QoS 0 waits no longer for the log: nobody is told what became of it anyway.
const UNACKNOWLEDGED_WAIT: Duration = Duration::from_secs(1);
/// Messages of one client that may wait to go out, ...
const PENDING_MAX: usize = 1_000;
/// ... and their bytes. One is always taken.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

/// Messages of one client that have not gone to others yet, in order.
#[derive(Default)]
pub(crate) struct Outflow {
    pending: VecDeque<Pending>,
    bytes: usize,
}

struct Pending {
    message: Arc<Message>,
    token: Option<PublishToken>,
    /// What the log makes of it. `None` comes out where that is not known in time.
    logged: Option<BoxFuture<'static, Option<Logged>>>,
    /// It goes out once the log has it.
    is_log_first: bool,
    /// Shared subscriptions for whose members the log has it.
    groups: Vec<u64>,
}

/// What the client is told of a message that has gone out; without a code it is told nothing.
pub(crate) enum Verdict {
    Now(Option<ReasonCode>),
    Later(BoxFuture<'static, Option<ReasonCode>>),
}

impl Outflow {
    /// Takes a message that the client may publish, and hands it to the log if that is to have it.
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

    /// Whether so much waits that the client had better wait too.
    pub(crate) fn is_long(&self) -> bool {
        self.pending.len() > 1 && (self.pending.len() >= PENDING_MAX || self.bytes >= PENDING_BYTES_MAX)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Publishes the next message when its turn has come. `None`: there is none.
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
            // It was refused, and nobody has it.
            return Poll::Ready(Some((
                token,
                Verdict::Now(outcome.and_then(|outcome| reason(outcome, false))),
            )));
        }
        let published = space.publish_logged((&message, position), &groups, from);
        let is_wanted = published.is_wanted;
        let outcome = outcome.unwrap_or(Outcome::Published(false));
        // With QoS 2 not for room at other nodes: what the client is not told before its connection ends it would publish again.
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

    /// The client's connection has ended: what is left goes out all the same.
    pub(crate) async fn finish(mut self, space: Arc<Space>, from: Publisher) {
        // Its place may be another client's by now.
        let from = Publisher { target: None, ..from };
        while poll_fn(|cx| self.poll_next(cx, &space, from)).await.is_some() {}
    }
}

impl Shard {
    /// Publishes a message that no client published, as if one without a kept session had. The code is that of an
    /// acknowledgement. It comes when the message is taken: if the log is to have it and has no leader, that may be late.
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

/// The code of the acknowledgement. `None`: there is none, because another connection has the session.
fn reason(outcome: Outcome, is_wanted: bool) -> Option<ReasonCode> {
    match outcome {
        Outcome::Published(is_kept) if is_kept || is_wanted => Some(ReasonCode::Success),
        Outcome::Published(_) => Some(ReasonCode::NoMatchingSubscribers),
        Outcome::TakenOver => None,
        Outcome::Full => Some(ReasonCode::QuotaExceeded),
        _ => Some(ReasonCode::ImplementationSpecificError),
    }
}
