//! A client's PUBLISH, from its submission to storage until it is routed and acknowledged.
//!
//! | message | sent to other clients | sent to the log | acknowledged |
//! |---|---|---|---|
//! | wanted by no persistent session in the log | immediately | no | once queued |
//! | wanted by a persistent session in the log | immediately | yes | once stored |
//! | retained in the log, or QoS 2 from a persistent session in the log | once stored | yes | once stored |
//!
//! If no member on a broker node accepts a message for a shared subscription, routing submits it to the log for
//! that group. The acknowledgement waits for that response too.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_message_log::{Outcome, Position};
use revoq_mqtt::{QoS, ReasonCode};
use revoq_session::{Message, PublishAckToken};

use super::LogCommandResult;
use crate::mesh::{GroupOwners, GroupStoreResponse};
use crate::router::{PublisherIdentity, Retention, TenantRouter};

const FULL: &str =
    "the message log has no room for a PUBLISH; check the quotas, and `revoqctl session queues`";
const TOO_LARGE: &str =
    "a PUBLISH is too large for the message log; it stores 16 MiB, or 1 MiB until all nodes are upgraded";

/// The log's response to a message. Resolves to `None` if it does not arrive in time.
pub(crate) type PendingLogResult = BoxFuture<'static, Option<LogCommandResult>>;

/// An authorized message that has not been routed yet.
pub(crate) struct PendingPublish {
    pub(crate) message: Arc<Message>,
    pub(crate) token: Option<PublishAckToken>,
    pub(crate) stage: PublishStage,
    /// Present if the log can store the message. Otherwise routing selects the owners.
    pub(crate) owners: Option<GroupOwners>,
}

/// The storage state of a message that has not been routed yet.
pub(crate) enum PublishStage {
    /// Ready to route. The node stores the message if it is retained.
    OnNode(Retention),
    /// Ready to route. The acknowledgement waits for the log's response, if the log stores the message.
    RouteFirst(Option<PendingLogResult>),
    LogFirst(PendingLogResult),
    /// The log has responded, or has not responded in time.
    Logged(Option<LogCommandResult>),
}

/// How to acknowledge a routed message, and when that is known.
pub(crate) enum PendingAcknowledgement {
    Now(PublishAcknowledgement),
    Later(BoxFuture<'static, PublishAcknowledgement>),
}

/// The response to a PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishAcknowledgement {
    /// The message is stored, if it had to be, or the reason code tells an MQTT 5.0 client that the node's
    /// retained store is full.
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

    /// Waits until the log has stored an accepted message for one more group. A message that `is_committed`
    /// cannot be refused, because the log has already recorded its exchange. The log counts that drop.
    async fn after(self, response: GroupStoreResponse, is_committed: bool) -> PublishAcknowledgement {
        let PublishAcknowledgement::Accepted(reason) = self else { return self };
        let Some(outcome) = response.await else { return PublishAcknowledgement::LogReplaced };
        if is_committed && !matches!(outcome, Outcome::Published(_)) {
            return self;
        }
        let log_result = LogCommandResult { position: Position::START, outcome };
        PublishAcknowledgement::new(log_result, reason == ReasonCode::Success)
    }

    fn accepted(has_subscribers: bool) -> PublishAcknowledgement {
        PublishAcknowledgement::Accepted(if has_subscribers {
            ReasonCode::Success
        } else {
            ReasonCode::NoMatchingSubscribers
        })
    }

    pub(crate) fn reason(self) -> Option<ReasonCode> {
        match self {
            PublishAcknowledgement::Accepted(reason) | PublishAcknowledgement::Refused(reason, _) => {
                Some(reason)
            }
            PublishAcknowledgement::TakenOver | PublishAcknowledgement::LogReplaced => None,
        }
    }
}

impl PendingPublish {
    /// Whether the message may be routed without waiting.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        !matches!(self.stage, PublishStage::LogFirst(_))
    }

    /// Waits until the message may be routed.
    pub(crate) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let PublishStage::LogFirst(log_result) = &mut self.stage {
            self.stage = PublishStage::Logged(ready!(log_result.poll_unpin(cx)));
        }
        Poll::Ready(())
    }

    /// Routes a message that is ready. Also returns whether it was sent to another node.
    #[inline]
    pub(crate) fn route(
        self,
        router: &TenantRouter,
        from: PublisherIdentity,
    ) -> (PendingAcknowledgement, bool) {
        let PendingPublish { message, token, stage, owners } = self;
        let is_committed =
            matches!(stage, PublishStage::Logged(Some(result)) if result.position != Position::START);
        let (retention, is_queued, log_result) = match stage {
            PublishStage::OnNode(retention) => (retention, false, None),
            PublishStage::Logged(Some(LogCommandResult {
                position,
                outcome: Outcome::Published(is_queued),
            })) => (Retention::InLog(position), is_queued, None),
            // The log rejected the message, so it is delivered to no one.
            PublishStage::Logged(Some(rejected)) => {
                return (PendingAcknowledgement::Now(PublishAcknowledgement::new(rejected, false)), false);
            }
            PublishStage::Logged(None) => (Retention::InLog(Position::START), false, None),
            PublishStage::RouteFirst(log_result) => (Retention::InLog(Position::START), false, log_result),
            PublishStage::LogFirst(log_result) => {
                (Retention::InLog(Position::START), false, Some(log_result))
            }
        };
        let published = router.route(&message, retention, owners, from);
        if published.is_refused {
            return (
                PendingAcknowledgement::Now(PublishAcknowledgement::Accepted(ReasonCode::QuotaExceeded)),
                false,
            );
        }
        let is_wanted = published.is_wanted || is_queued;
        // QoS 2 does not wait for room at other nodes: if the connection ended before the acknowledgement,
        // the client would publish the message again.
        let room = published.room.filter(|_| token.is_some() && message.qos() == QoS::AtLeastOnce);
        let stored = published.stored;
        if log_result.is_none() && stored.is_empty() && room.is_none() {
            return (
                PendingAcknowledgement::Now(PublishAcknowledgement::accepted(is_wanted)),
                published.is_forwarded,
            );
        }
        let acknowledgement = async move {
            let mut acknowledgement = PublishAcknowledgement::accepted(is_wanted);
            if let Some(log_result) = log_result {
                let log_result = log_result.await.unwrap_or(LogCommandResult::LOG_REPLACED);
                acknowledgement = PublishAcknowledgement::new(log_result, is_wanted);
            }
            for response in stored {
                acknowledgement = acknowledgement.after(response, is_committed).await;
            }
            if let Some(room) = room {
                room.await;
            }
            acknowledgement
        };
        (PendingAcknowledgement::Later(acknowledgement.boxed()), published.is_forwarded)
    }
}
