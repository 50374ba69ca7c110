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
use revoq_message_log::{LogCommand, Outcome, Position, PublishCommand};
use revoq_mqtt::{QoS, ReasonCode};
use revoq_session::{Message, PublishAckToken};
use tokio::time::timeout;

use super::{LogClient, LogCommandResult, SessionClaim};
use crate::messages::{PublisherIdentity, TenantRouter};
use crate::metrics::GaugeGuard;

/// The longest that a QoS 0 message waits for the log. Its publisher is not told the outcome anyway.
const QOS_0_LOG_TIMEOUT: Duration = Duration::from_secs(1);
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
pub(crate) struct PublishQueue {
    pending: VecDeque<PendingPublish>,
    bytes: usize,
}

struct PendingPublish {
    message: Arc<Message>,
    token: Option<PublishAckToken>,
    /// The log's response. Resolves to `None` if it does not arrive in time.
    log_result: Option<BoxFuture<'static, Option<LogCommandResult>>>,
    /// Whether the message is routed only after the log has stored it.
    is_log_first: bool,
    /// The shared subscriptions for which the log stores the message.
    groups: Vec<u64>,
}

/// How to acknowledge a routed message, and when that is known.
pub(crate) enum PendingAcknowledgement {
    Now(PublishAcknowledgement),
    Later(BoxFuture<'static, PublishAcknowledgement>),
}

/// The response to a PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishAcknowledgement {
    /// The message is stored, if it had to be.
    Accepted(ReasonCode),
    /// The log rejected the message permanently. The text is the cause, for the operator.
    Refused(ReasonCode, &'static str),
    /// Another connection has taken over the session, so nothing is sent.
    TakenOver,
    /// The log was replaced before it responded. The client must reconnect and publish again.
    LogReplaced,
}

impl PublishAcknowledgement {
    fn new(log_result: LogCommandResult, is_wanted: bool) -> PublishAcknowledgement {
        match log_result.outcome {
            Outcome::Published(is_stored) => PublishAcknowledgement::accepted(is_stored || is_wanted),
            Outcome::TakenOver if log_result == LogCommandResult::LOG_REPLACED => {
                PublishAcknowledgement::LogReplaced
            }
            Outcome::TakenOver => PublishAcknowledgement::TakenOver,
            Outcome::Full => PublishAcknowledgement::Refused(ReasonCode::QuotaExceeded, FULL),
            // This node encodes only valid messages, so the size is the only other cause of a rejection.
            _ => PublishAcknowledgement::Refused(ReasonCode::ImplementationSpecificError, TOO_LARGE),
        }
    }

    fn accepted(has_subscribers: bool) -> PublishAcknowledgement {
        PublishAcknowledgement::Accepted(if has_subscribers {
            ReasonCode::Success
        } else {
            ReasonCode::NoMatchingSubscribers
        })
    }

    fn reason(self) -> Option<ReasonCode> {
        match self {
            PublishAcknowledgement::Accepted(reason) | PublishAcknowledgement::Refused(reason, _) => {
                Some(reason)
            }
            PublishAcknowledgement::TakenOver | PublishAcknowledgement::LogReplaced => None,
        }
    }
}

impl PublishQueue {
    /// Enqueues an authorized message, and submits it to the log if it must be stored.
    pub(crate) fn push(
        &mut self,
        (claim, tenant_router): (&SessionClaim, &TenantRouter),
        from: PublisherIdentity,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
    ) {
        let is_log_first = message.retain() || (message.qos() == QoS::ExactlyOnce && claim.is_persistent());
        let groups = tenant_router.groups_for_log(&message, from.key);
        let needs_log =
            is_log_first || !groups.is_empty() || claim.log_client().is_wanted(tenant_router, &message);
        let log_result = needs_log.then(|| {
            let log_result = claim.publish(&message, token.and_then(|token| token.packet_id()), &groups);
            if token.is_some() {
                let withheld = GaugeGuard::new(&claim.log_client().metrics.log.withheld);
                let on_response = move |log_result: Result<LogCommandResult, _>| {
                    drop(withheld);
                    Some(log_result.unwrap_or(LogCommandResult::LOG_REPLACED))
                };
                log_result.map(on_response).boxed()
            } else {
                timeout(QOS_0_LOG_TIMEOUT, log_result).map(|log_result| log_result.ok()?.ok()).boxed()
            }
        });
        self.bytes += message.size();
        self.pending.push_back(PendingPublish { message, token, log_result, is_log_first, groups });
    }

    /// Whether the backlog is long enough to apply backpressure to the client.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.pending.len() > 1 && (self.pending.len() >= PENDING_MAX || self.bytes >= PENDING_BYTES_MAX)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Publishes the next message once it is ready. Returns `None` if the queue is empty.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        tenant_router: &TenantRouter,
        from: PublisherIdentity,
    ) -> Poll<Option<(Option<PublishAckToken>, PendingAcknowledgement)>> {
        let Some(next) = self.pending.front_mut() else { return Poll::Ready(None) };
        let mut stored = None;
        if next.is_log_first
            && let Some(log_result) = &mut next.log_result
        {
            stored = ready!(log_result.poll_unpin(cx));
            next.log_result = None;
        }
        let Some(PendingPublish { message, token, log_result, groups, .. }) = self.pending.pop_front() else {
            return Poll::Ready(None);
        };
        self.bytes -= message.size();
        if let Some(rejected) = stored.filter(|stored| !matches!(stored.outcome, Outcome::Published(_))) {
            // The log rejected the message, so it is delivered to no one.
            return Poll::Ready(Some((
                token,
                PendingAcknowledgement::Now(PublishAcknowledgement::new(rejected, false)),
            )));
        }
        let position = stored.filter(|_| message.retain()).map_or(Position::START, |stored| stored.position);
        let published = tenant_router.route((&message, position), &groups, from);
        let is_wanted =
            published.is_wanted || stored.is_some_and(|stored| stored.outcome == Outcome::Published(true));
        // QoS 2 does not wait for room at other nodes: if the connection ended before the acknowledgement,
        // the client would publish the message again.
        let room = published.room.filter(|_| token.is_some() && message.qos() == QoS::AtLeastOnce);
        let accepted = PublishAcknowledgement::accepted(is_wanted);
        let acknowledgement = match (log_result, room) {
            (None, None) => PendingAcknowledgement::Now(accepted),
            (None, Some(room)) => PendingAcknowledgement::Later(room.map(move |()| accepted).boxed()),
            (Some(log_result), room) => PendingAcknowledgement::Later(
                async move {
                    let log_result = log_result.await.unwrap_or(LogCommandResult::LOG_REPLACED);
                    if let Some(room) = room {
                        room.await;
                    }
                    PublishAcknowledgement::new(log_result, is_wanted)
                }
                .boxed(),
            ),
        };
        Poll::Ready(Some((token, acknowledgement)))
    }

    /// Publishes the remaining messages after the client's connection has ended.
    pub(crate) async fn finish(mut self, tenant_router: Arc<TenantRouter>, from: PublisherIdentity) {
        // The client's router slot may belong to another client by now.
        let from = PublisherIdentity { target: None, ..from };
        while poll_fn(|cx| self.poll_next(cx, &tenant_router, from)).await.is_some() {}
    }
}

impl LogClient {
    /// Publishes a message that did not come from a client, as if from a client without a persistent session.
    ///
    /// Returns the acknowledgement's reason code once the message is accepted. That may take long if the log
    /// must store the message and has no leader.
    pub(crate) async fn publish(&self, tenant: &TenantName, message: Arc<Message>) -> Option<ReasonCode> {
        let (tenant_router, from) = (self.router.for_tenant(tenant), PublisherIdentity::default());
        tenant_router.copy_to_taps(&message, None);
        if !self.is_enabled() {
            return PublishAcknowledgement::accepted(tenant_router.publish(&message, from).is_wanted)
                .reason();
        }
        let groups = tenant_router.groups_for_log(&message, from.key);
        let mut log_result =
            LogCommandResult { position: Position::START, outcome: Outcome::Published(false) };
        if message.retain() || !groups.is_empty() || self.is_wanted(&tenant_router, &message) {
            self.ensure_started();
            let stored = self.epoch.encode(&message);
            let (tenant, groups) = (tenant.as_str(), groups.clone());
            let publish = PublishCommand { tenant, session: None, packet_id: 0, message: &stored, groups };
            log_result = self.command(&LogCommand::Publish(publish)).await.ok()?;
        }
        let position = if message.retain() { log_result.position } else { Position::START };
        let is_accepted = matches!(log_result.outcome, Outcome::Published(_));
        let is_wanted = is_accepted && tenant_router.route((&message, position), &groups, from).is_wanted;
        PublishAcknowledgement::new(log_result, is_wanted).reason()
    }
}
