//! The session state that outlives a connection.

use std::collections::BTreeSet;

use revoq_message::{InFlightExchange, InFlightStage, SessionSnapshot};
use revoq_mqtt::{PacketId, QoS, ReasonCode, TopicFilter};

use crate::acks::{AckQueue, PublishAckToken};
use crate::outbound::{EnqueueResult, OutboundQueue};
use crate::{Config, Delivery, MonotonicMillis};

/// The Session State (MQTT 5.0 section 4.1) of an offline client. [`CloseReason`](crate::CloseReason) returns
/// it, and [`AcceptOptions`](crate::AcceptOptions) takes it back when the client reconnects.
///
/// It converts to and from a [`SessionSnapshot`] for storage or for transfer to another node. It does not
/// include the subscription terms, which the router holds, as for any other session.
#[derive(Debug, Default)]
pub struct SessionState {
    pub(crate) expiry_s: u32,
    pub(crate) streams_opened: u32,
    pub(crate) subscriptions: BTreeSet<TopicFilter>,
    /// Incoming QoS 2 messages that await PUBREL. The router may still accept pending messages until the
    /// state is returned to the driver.
    pub(crate) acks: AckQueue,
    /// Like `acks`, for the data streams. Empty once the state is returned to the driver.
    pub(crate) stream_acks: Vec<AckQueue>,
    /// QoS 1 and 2 messages that were sent but not acknowledged.
    pub(crate) in_flight: Vec<InFlightExchange>,
    /// QoS 1 and 2 messages that have not been sent yet.
    pub(crate) queue: OutboundQueue,
}

impl SessionState {
    /// The session expiry interval in seconds, counted from the end of the connection. `u32::MAX` means
    /// never.
    #[must_use]
    pub fn expiry_s(&self) -> u32 {
        self.expiry_s
    }

    /// The number of data streams opened in the session so far.
    #[must_use]
    pub fn streams_opened(&self) -> u32 {
        self.streams_opened
    }

    /// Returns the number of queued messages, and the total bytes of their topics, properties and payloads.
    #[must_use]
    pub fn queued(&self) -> (usize, usize) {
        (self.queue.len(), self.queue.bytes())
    }

    /// Returns the in-flight messages in the order sent. They must be retransmitted with the same packet
    /// identifiers ([MQTT-4.4.0-1]).
    pub fn unacknowledged(&self) -> impl Iterator<Item = (PacketId, &Delivery)> {
        self.in_flight.iter().filter_map(|exchange| match &exchange.stage {
            InFlightStage::Published(delivery) => Some((exchange.packet_id, delivery)),
            InFlightStage::Released => None,
        })
    }

    /// Ends the session, and returns the messages of shared subscriptions to pass to other members. QoS 2
    /// messages that were already sent are excluded, because the client may have received them.
    pub fn into_transferable(self) -> impl Iterator<Item = Delivery> {
        let sent = self.in_flight.into_iter().filter_map(|exchange| match exchange.stage {
            InFlightStage::Published(delivery) if delivery.qos() == QoS::AtLeastOnce => Some(delivery),
            InFlightStage::Published(_) | InFlightStage::Released => None,
        });
        sent.chain(self.queue.into_deliveries()).filter(Delivery::is_transferable)
    }

    /// Records a result from the router that arrived after the connection ended.
    pub(crate) fn set_result(&mut self, token: PublishAckToken, reason: ReasonCode) {
        let mut all = std::iter::once(&mut self.acks).chain(&mut self.stream_acks);
        if let Some(acks) = all.find(|acks| acks.stream() == token.stream) {
            acks.set_result(token, reason);
        }
    }

    /// Finalizes the incoming QoS 2 state once no more messages can reach the router. The client retransmits
    /// the messages that the router has not accepted, all on one stream. An identifier that the client used
    /// on two streams is therefore forgotten: a duplicate message is better than a lost one.
    pub(crate) fn finalize(&mut self) {
        let mut received = std::mem::take(&mut self.acks).into_received();
        let mut ambiguous = Vec::new();
        for acks in std::mem::take(&mut self.stream_acks) {
            ambiguous.extend(acks.into_received().into_iter().filter(|id| !received.insert(*id)));
        }
        for packet_id in ambiguous {
            received.remove(&packet_id);
        }
        self.acks = AckQueue::resume(received);
    }

    /// Keeps the oldest queued messages for as long as `fits` accepts their total size in bytes. Returns the number
    /// of messages that it dropped.
    pub fn truncate_queue(&mut self, fits: impl Fn(usize) -> bool) -> usize {
        let queue = std::mem::take(&mut self.queue);
        let before = queue.len();
        let mut bytes = 0;
        self.queue.extend(queue.into_deliveries().take_while(|delivery| {
            bytes += delivery.message().size();
            fits(bytes)
        }));
        before - self.queue.len()
    }

    /// Queues a message for the offline client. Returns false if the message is dropped, because it is QoS 0
    /// or the queue is full. Older messages are not evicted. Stored messages must stay in their log instead,
    /// because the log would not learn that a message expired in this queue.
    pub fn handle_delivery(&mut self, now: MonotonicMillis, delivery: &Delivery, config: &Config) -> bool {
        if delivery.qos() == QoS::AtMostOnce {
            return false;
        }
        let offer = |queue: &mut OutboundQueue| {
            matches!(queue.offer(delivery.for_queue(), config), EnqueueResult::Queued { .. })
        };
        if offer(&mut self.queue) {
            return true;
        }
        self.queue.drop_expired(now) > 0 && offer(&mut self.queue)
    }
}

/// The subscription terms are left as `None`.
impl From<SessionState> for SessionSnapshot {
    fn from(state: SessionState) -> SessionSnapshot {
        SessionSnapshot {
            expiry_s: state.expiry_s,
            streams_opened: state.streams_opened,
            subscriptions: state.subscriptions.into_iter().map(|filter| (filter, None)).collect(),
            received: state.acks.into_received(),
            in_flight: state.in_flight,
            queued: state.queue.into_deliveries().collect(),
        }
    }
}

/// The queue limits are ignored. Small messages are copied out of the buffer from which the session was
/// decoded. Otherwise, a single remaining message would keep the whole buffer alive.
impl From<SessionSnapshot> for SessionState {
    fn from(snapshot: SessionSnapshot) -> SessionState {
        let for_queue = |exchange: InFlightExchange| match exchange.stage {
            InFlightStage::Published(delivery) => {
                InFlightExchange { stage: InFlightStage::Published(delivery.for_queue()), ..exchange }
            }
            InFlightStage::Released => exchange,
        };
        let mut queue = OutboundQueue::default();
        queue.extend(snapshot.queued.iter().map(Delivery::for_queue));
        SessionState {
            expiry_s: snapshot.expiry_s,
            streams_opened: snapshot.streams_opened,
            subscriptions: snapshot.subscriptions.into_keys().map(|filter| filter.detached()).collect(),
            acks: AckQueue::resume(snapshot.received),
            stream_acks: Vec::new(),
            in_flight: snapshot.in_flight.into_iter().map(for_queue).collect(),
            queue,
        }
    }
}
