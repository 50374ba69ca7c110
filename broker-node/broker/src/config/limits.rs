//! The configuration keys for limits and optional MQTT features.

use std::fmt::Display;
use std::str::FromStr;

use revoq_mqtt::{QoS, Text, Topic};

use super::keys::{ConfigKey, key};
use super::values::{boolean, duration, expiry, parse, positive, within};

/// Defines a key that sets a limit.
macro_rules! limit {
    ($name:ident, $read:expr, $help:literal) => {
        key!($name => limits.$name, $read, $help)
    };
    ($name:ident => $($field:ident).+, $read:expr, $help:literal) => {
        key!($name => limits.$($field).+, $read, $help)
    };
}

pub(super) const LIMITS: &[ConfigKey] = &[
    limit!(connections_max, positive, "Maximum connections, across all listeners"),
    limit!(connections_per_address_max, parse, "Maximum connections per address; 0: no limit"),
    limit!(connect_rate_max, rate, "Maximum new connections per second; 0: no limit"),
    limit!(
        connect_rate_per_address_max,
        rate,
        "Maximum new connections per second from one IPv4 address or IPv6 /64; 0: no limit"
    ),
    limit!(handshakes_max, positive, "Maximum concurrent handshakes"),
    limit!(handshake_timeout, duration, "Time limit for completing the handshake, such as 10s"),
    limit!(connect_timeout, duration, "Time limit for sending CONNECT after the handshake, such as 10s"),
    limit!(packet_size_max, packet_size, "Maximum MQTT packet size, in bytes"),
    limit!(client_id_bytes_max => session.client_id_bytes_max, client_id_bytes, "Maximum client identifier length, in bytes"),
    limit!(keepalive_max => session.keepalive_s_max, keepalive, "Maximum keep-alive, in seconds; 0: no limit"),
    limit!(topic_levels_max => session.topic_levels_max, positive, "Maximum levels in a topic or filter"),
    limit!(subscriptions_max => session.subscriptions_max, positive, "Maximum subscriptions per session"),
    limit!(receive_max => session.receive_max, at_least_one, "Maximum QoS 1 and 2 messages in flight from a client"),
    limit!(inflight_max => session.inflight_max, at_least_one, "Maximum QoS 1 and 2 messages in flight to a client"),
    limit!(topic_alias_max => session.topic_alias_max, parse, "Maximum topic aliases per client"),
    limit!(publish_rate_max => session.publish_rate_max, rate, "Maximum PUBLISH packets per client per second; 0: no limit"),
    limit!(publish_bytes_rate_max => session.publish_bytes_rate_max, rate, "Maximum bytes published per client per second; 0: no limit"),
    limit!(quic_streams_max, data_streams, "Maximum data streams per QUIC connection"),
    limit!(mailbox_messages_max, positive, "Maximum messages buffered for one connection"),
    limit!(mailbox_bytes_max, positive, "Maximum message bytes buffered for one connection"),
    limit!(
        session_expiry_max => session.session_expiry_s_max,
        expiry,
        "Maximum session expiry interval, such as 7d; 0: no persistent sessions; never: no limit"
    ),
    limit!(sessions_away_max, positive, "Maximum sessions of offline clients"),
    limit!(queue_messages_max => session.queue_max, positive, "Maximum queued messages per session"),
    limit!(queue_bytes_max => session.queue_bytes_max, positive, "Maximum queued bytes per session"),
    limit!(outbound_bytes_max, positive, "Maximum bytes of memory for the queues of all connected clients"),
    limit!(queued_bytes_max, positive, "Maximum bytes queued for all offline clients"),
    limit!(retained_messages_max, positive, "Maximum retained messages per tenant"),
    limit!(retained_bytes_max, positive, "Maximum bytes of retained messages per tenant"),
    limit!(mesh_queue_bytes_max, positive, "Maximum bytes queued for each other broker node"),
    limit!(qos_max => session.qos_max, qos, "Maximum QoS: 0, 1 or 2"),
    limit!(retain_available => session.retain_available, boolean, "Allow retained messages: true or false"),
    limit!(
        wildcard_subscription_available => session.wildcard_subscription_available,
        boolean,
        "Allow wildcard subscriptions: true or false"
    ),
    limit!(
        shared_subscription_available => session.shared_subscription_available,
        boolean,
        "Allow shared subscriptions: true or false"
    ),
    limit!(
        subscription_id_available => session.subscription_id_available,
        boolean,
        "Allow subscription identifiers: true or false"
    ),
    limit!(
        payload_format_checked => session.payload_format_checked,
        boolean,
        "Validate payloads that are marked as UTF-8: true or false"
    ),
    limit!(
        server_reference => session.server_reference,
        reference,
        "Server to redirect MQTT 5.0 clients to, such as other.example.com:8883 [default: none]"
    ),
    limit!(
        response_information => session.response_information,
        response_information,
        "Response topic prefix for clients that request one, such as responses/ [default: none]"
    ),
    limit!(lookups_max, positive, "Maximum concurrent credential lookups"),
    limit!(lookups_cached_max, positive, "Maximum cached results per kind of credential lookup"),
    limit!(identities_cached_max, positive, "Maximum verified client certificates to cache"),
    limit!(hashing_bytes_max, positive, "Maximum bytes of memory for verifying imported password hashes"),
];

fn packet_size(text: &str) -> Result<u32, String> {
    within(text, 256, 268_435_460)
}

fn data_streams(text: &str) -> Result<u32, String> {
    within(text, 1, u32::try_from(revoq_session::DATA_STREAMS_MAX).unwrap_or(u32::MAX))
}

fn client_id_bytes(text: &str) -> Result<usize, String> {
    // A server must accept 23 bytes ([MQTT-3.1.3-5]), and an MQTT string has at most 65,535.
    within(text, 23, 65_535).and_then(|bytes| usize::try_from(bytes).map_err(|error| error.to_string()))
}

fn at_least_one(text: &str) -> Result<u16, String> {
    within(text, 1, u16::MAX.into()).and_then(|value| u16::try_from(value).map_err(|error| error.to_string()))
}

/// Parses a limit for which zero means unlimited.
fn optional<T: FromStr<Err: Display> + Default + PartialEq>(text: &str) -> Result<Option<T>, String> {
    parse::<T>(text).map(|value| Some(value).filter(|value| *value != T::default()))
}

fn keepalive(text: &str) -> Result<Option<u16>, String> {
    optional(text)
}

fn rate(text: &str) -> Result<Option<u32>, String> {
    optional(text)
}

fn qos(text: &str) -> Result<QoS, String> {
    parse::<u8>(text)
        .ok()
        .and_then(|qos| QoS::try_from(qos).ok())
        .ok_or_else(|| "expected 0, 1 or 2".to_owned())
}

fn response_information(text: &str) -> Result<Option<Text>, String> {
    let text = reference(text)?;
    // Clients build response topics from this prefix, so it must be a valid topic name.
    text.as_ref().map(|text| parse::<Topic>(text.as_str())).transpose()?;
    Ok(text)
}

fn reference(text: &str) -> Result<Option<Text>, String> {
    parse::<Text>(text).map(|text| Some(text).filter(|text| !text.is_empty()))
}
