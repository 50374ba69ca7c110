//! Every allowed difference between mosquitto and Revoq, with its reason. Any other difference fails the
//! test.
//!
//! Section and statement numbers refer to MQTT 5.0.

use revoq_mqtt::{ForwardedProperty, Publish, ReasonCode};

use crate::script::{
    ConnectOptions, MqttTestScript, OVERLAPPING_TOPICS, POOLED_TOPIC, ScriptStepKind, ScriptSubscription,
};
use crate::transcript::{DeliveryOrigin, ObservedDelivery};

// Differences that the comparison ignores.

/// A server may report 0x10 (No matching subscribers) instead of success, but need not (3.4.2.1).
pub(crate) fn publish_reason(reason: ReasonCode) -> ReasonCode {
    if reason == ReasonCode::NoMatchingSubscribers { ReasonCode::Success } else { reason }
}

/// The remaining Message Expiry Interval depends on timing ([MQTT-3.3.2-6]), so only its presence is
/// compared.
pub(crate) fn expiry(publish: &Publish) -> bool {
    publish.properties.expiry_s.is_some()
}

/// Only User Properties have a defined order (2.2.2.2).
pub(crate) fn properties(publish: &Publish) -> Vec<String> {
    let mut properties: Vec<_> = publish.properties.forwarded.iter().collect();
    properties.sort_by_key(|one| (!matches!(one, ForwardedProperty::User(..))).then(|| format!("{one:?}")));
    properties.iter().map(|one| format!("{one:?}")).collect()
}

/// Overlapping subscriptions may receive one copy with all their identifiers, or one copy each (3.3.4). A
/// message is therefore recorded once per identifier.
pub(crate) fn copies(publish: &Publish) -> Vec<Option<u32>> {
    let ids: Vec<_> = publish.properties.subscription_ids.iter().map(|id| Some(id.get())).collect();
    if ids.is_empty() { vec![None] } else { ids }
}

/// Whether [`copies`] gives these overlapping subscriptions the same result on every correct broker.
pub(crate) fn may_overlap(one: &ScriptSubscription, other: &ScriptSubscription) -> bool {
    one.options == other.options
        && one.id != other.id
        && [one, other].iter().all(|it| it.id.is_some() && it.filter.as_str().contains(OVERLAPPING_TOPICS))
}

/// A server may choose any member of a shared subscription (4.8.2), so these deliveries are compared as one set
/// for all clients. Their Subscription Identifier tells the groups apart.
pub(crate) fn is_pooled(delivery: &ObservedDelivery) -> bool {
    delivery.content.topic == POOLED_TOPIC
}

/// Responses are compared as a set. Responses of different types have no defined order, and messages may
/// precede SUBACK (3.8.4). The following are not recorded at all:
///
/// - Packet identifiers, which the server chooses. A redelivery must keep its identifier.
/// - CONNACK properties and reason strings, which describe the server.
/// - Responses that a client did not await before its connection ended.
/// - The DISCONNECT that precedes the close in a takeover, which mosquitto 2.0.11 omits.
pub(crate) fn responses(mut responses: Vec<String>) -> Vec<String> {
    responses.sort();
    responses
}

/// Whether two deliveries that mosquitto made in this order may arrive in the opposite order.
pub(crate) fn may_reorder(first: &ObservedDelivery, second: &ObservedDelivery) -> bool {
    let is_copy = first.content.topic.starts_with(OVERLAPPING_TOPICS)
        && first.content.payload == second.content.payload;
    if is_copy || is_pooled(first) {
        return true;
    }
    // MQTT orders messages only within one QoS (4.6). Revoq orders messages across QoS levels too. The
    // exception is a subscriber with a persistent session, whose QoS 0 messages bypass the message log.
    if second.is_persistent && first.content.qos != second.content.qos {
        return true;
    }
    match (first.origin, second.origin) {
        // The client cannot tell which of the rules below applies.
        (DeliveryOrigin::Unknown, _) | (_, DeliveryOrigin::Unknown) => true,

        // Different publishers are not ordered (4.6).
        (DeliveryOrigin::Live, DeliveryOrigin::Live) => {
            first.publisher().is_none() || first.publisher() != second.publisher()
        }
        // Retained messages precede the live messages of their own subscription only.
        (DeliveryOrigin::Retained, DeliveryOrigin::Live) => first.filter != second.filter,
        // The retained messages of different topics have no defined order.
        (_, DeliveryOrigin::Retained) => first.content.topic != second.content.topic,
    }
}

// Differences that the runner removes by driving mosquitto differently.

/// A server may forward a QoS 2 message on PUBLISH, as Revoq does, or on PUBREL, as mosquitto does (4.3.3).
/// To make mosquitto follow script order, the client completes each QoS 2 exchange before its next packet.
pub(crate) fn must_complete_qos2(is_mosquitto: bool) -> bool {
    is_mosquitto
}

/// mosquitto 2.0.11 discards the will when a takeover resumes the session, contrary to 3.1.4. The client
/// therefore drops the previous connection first, which the specification treats in the same way.
pub(crate) fn must_drop_before_takeover(
    is_mosquitto: bool,
    previous: &ConnectOptions,
    next: &ConnectOptions,
) -> bool {
    is_mosquitto && previous.will.is_some() && next.resume
}

/// mosquitto 2.0.11 can postpone a delayed will for as long as other clients' delayed wills keep arriving, so
/// a script that waits for a delayed will runs on its own mosquitto process.
pub(crate) fn needs_own_mosquitto(script: &MqttTestScript) -> bool {
    script.0.iter().any(|step| matches!(step.kind, ScriptStepKind::Elapse))
}

// Scripts that are not run, because correct brokers may differ on them.

pub(crate) const PUBLISH_RACES_SUBSCRIPTION: &str = "a message and another client's change to a matching subscription or session can take effect in either order";
pub(crate) const RETAINED_WRITES_RACE: &str =
    "two clients' retained messages on one topic can be stored in either order";
pub(crate) const RETAINED_WRITE_RACES_READ: &str =
    "retained messages may be read after SUBACK, so they can include another client's later message";
pub(crate) const DELIVERY_IN_PROGRESS: &str =
    "a server may deliver or discard buffered messages when their subscription or connection ends (3.10.4)";
pub(crate) const OVERLAPPING_SUBSCRIPTIONS: &str =
    "overlapping subscriptions may receive one copy of a message, or one each (3.3.4)";
pub(crate) const OWN_WILL: &str =
    "a will may be published before or after its own session goes offline or resumes";
pub(crate) const TIMER_RUNNING: &str = "the outcome depends on whether an interval of one second has passed";
pub(crate) const VERSION_CHANGE: &str =
    "no specification covers resuming a session with another MQTT version";
pub(crate) const ABANDONED_SESSION: &str = "a server may or may not process the CONNECT of a closed connection, which would end the existing session";

// Scripts that are not run, because mosquitto 2.0.11 departs from the specification. `tests/conformance`
// checks Revoq against the specification itself.

pub(crate) const DELAYED_WILL_AT_SESSION_END: &str = "mosquitto does not publish a delayed will when a clean start or a zero expiry ends the session (3.1.3.2.2)";
pub(crate) const REPLACED_OPTIONS: &str =
    "mosquitto keeps No Local and Retain As Published when a subscription is replaced ([MQTT-3.8.4-3])";
