//! The session state that outlives a connection.

use std::collections::{BTreeMap, BTreeSet};

use revoq_mqtt::{PacketId, TopicFilter};

use crate::{Delivery, SubscriptionParameters};

/// The Session State of an offline client (MQTT 5.0 section 4.1), as plain data that can be sent, stored and
/// read on any node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionSnapshot {
    /// The session expiry interval in seconds, counted from the end of the connection. `u32::MAX` means
    /// never.
    pub expiry_s: u32,
    /// The number of data streams opened in the session so far, which determines the next
    /// [`StreamId`](crate::StreamId).
    pub streams_opened: u32,
    /// The client's subscriptions. The terms are `None` unless they have been filled in: a session knows only
    /// the filters, and the router holds their terms.
    pub subscriptions: BTreeMap<TopicFilter, Option<SubscriptionParameters>>,
    /// The packet identifiers of incoming QoS 2 messages that were published and still await PUBREL. A
    /// retransmission of one of them is not published again.
    pub received: BTreeSet<PacketId>,
    /// Unacknowledged packets sent to the client, in retransmission order ([MQTT-4.6.0-1], [MQTT-4.6.0-4]).
    /// Each packet identifier appears once.
    pub in_flight: Vec<InFlightExchange>,
    /// QoS 1 and 2 messages that have not been sent yet, in order.
    pub queued: Vec<Delivery>,
}

/// An outgoing QoS 1 or 2 exchange that the client has not completed (section 4.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InFlightExchange {
    /// The packet identifier that all packets of the exchange share.
    pub packet_id: PacketId,
    /// The current stage of the exchange.
    pub stage: InFlightStage,
}

/// The stage of an in-flight exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InFlightStage {
    /// PUBLISH was sent. The broker awaits PUBACK at QoS 1, or PUBREC at QoS 2.
    Published(Delivery),
    /// The client has the message and PUBREL was sent. The broker awaits PUBCOMP.
    Released,
}
