//! The configuration keys for limits and optional MQTT features.

use revoq_mqtt::{QoS, Text, Topic};

use super::keys::{ConfigKey, key};
use super::values::{boolean, bytes, bytes_within, count, duration, expiry, parse, positive, within};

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
    limit!(
        connections_max,
        positive,
        "Maximum connections, across all listeners. A new connection then replaces the one that has waited longest \
         without sending CONNECT. If there is none, it is closed [default: 1000000]"
    ),
    limit!(
        connections_per_address_max,
        count,
        "Maximum connections per IP address; 0: no limit. Further ones are closed immediately [default: 0]"
    ),
    limit!(
        connect_rate_max,
        rate,
        "Maximum new connections per second; 0: no limit. Further ones are closed immediately [default: 0]"
    ),
    limit!(
        connect_rate_per_address_max,
        rate,
        "Maximum accepted connections per second from one IPv4 address or IPv6 /64; 0: no limit. Further \
         ones are closed before the handshake. Devices share an address behind a NAT, and behind a load \
         balancer without proxy_protocol [default: 0]"
    ),
    limit!(
        handshakes_max,
        positive,
        "Maximum concurrent TLS, WebSocket and QUIC handshakes. A new connection then replaces the oldest \
         one that has not begun its handshake, or else one that began 10 s ago. If there is none, it is \
         closed [default: 8192]"
    ),
    limit!(
        handshake_timeout,
        duration,
        "Time limit from accepting a connection to the end of its handshake [default: 60s]"
    ),
    limit!(
        connect_timeout,
        duration,
        "Time limit for sending CONNECT after the handshake. The connection is then closed without a \
         response [default: 10s]"
    ),
    limit!(
        packet_size_max,
        packet_size,
        "Maximum MQTT packet size, 256 to 268435460 bytes, announced in CONNACK. A larger packet ends the \
         session (0x95). CONNECT can have at most 128 KiB [default: 1048576]"
    ),
    limit!(
        client_id_bytes_max => session.client_id_bytes_max,
        client_id_bytes,
        "Maximum client identifier length, 23 to 65535 bytes. A longer one is rejected (0x85, or return \
         code 2 in MQTT 3) [default: 1024]"
    ),
    limit!(
        keepalive_max => session.keepalive_s_max,
        keepalive,
        "Maximum keep-alive, in seconds or with a unit such as 5m; 0: no limit. MQTT 5.0 clients receive it \
         as Server Keep Alive, and older clients keep their own value. A client that is idle for 1.5 times \
         its keep-alive is disconnected (0x8D). For older clients with no keep-alive, this is the idle time \
         before TCP keep-alive probes [default: 0]"
    ),
    limit!(
        topic_levels_max => session.topic_levels_max,
        positive,
        "Maximum levels in a topic or filter. A deeper topic ends the session (0x90), and a deeper filter \
         is rejected (0x8F) [default: 128]"
    ),
    limit!(
        subscriptions_max => session.subscriptions_max,
        positive,
        "Maximum subscriptions per session. Further ones are rejected (0x97) [default: 10000]"
    ),
    limit!(
        receive_max => session.receive_max,
        at_least_one,
        "Maximum QoS 1 and 2 messages in flight from a client, 1 to 65535, announced in CONNACK. Exceeding \
         it ends an MQTT 5.0 session (0x93). For older clients, reading pauses [default: 256]"
    ),
    limit!(
        inflight_max => session.inflight_max,
        at_least_one,
        "Maximum QoS 1 and 2 messages in flight to a client, 1 to 65535, unless its Receive Maximum is \
         lower. Further messages stay queued [default: 1024]"
    ),
    limit!(
        topic_alias_max => session.topic_alias_max,
        aliases,
        "Maximum topic aliases that a client sets, announced in CONNACK. A higher alias ends the session \
         (0x94). The node itself sets up to 16 [default: 16]"
    ),
    limit!(
        publish_rate_max => session.publish_rate_max,
        rate,
        "Maximum PUBLISH packets per client per second; 0: no limit. Reading pauses until the next packet \
         is due [default: 0]"
    ),
    limit!(
        publish_bytes_rate_max => session.publish_bytes_rate_max,
        byte_rate,
        "Maximum bytes published per client per second; 0: no limit. Reading pauses until the next packet \
         is due [default: 0]"
    ),
    limit!(
        quic_streams_max,
        data_streams,
        "Maximum data streams per QUIC connection, 1 to 32, with quic_multi_stream. The client must then \
         wait for a stream to close [default: 16]"
    ),
    limit!(
        mailbox_messages_max,
        positive,
        "Maximum messages that wait for the thread of one connection. QoS 0 messages are dropped first. If \
         a QoS 1 or 2 message still does not fit, the session ends (0x97) [default: 100000]"
    ),
    limit!(
        mailbox_bytes_max,
        bytes,
        "Like mailbox_messages_max, but in bytes of topics, properties and payloads. A single message \
         always fits [default: 4194304]"
    ),
    limit!(
        session_expiry_max => session.session_expiry_s_max,
        expiry,
        "Maximum session expiry interval; 0: no persistent sessions; never: no limit. A longer interval is \
         reduced, and MQTT 5.0 clients are told so [default: 7d]"
    ),
    limit!(
        sessions_away_max,
        positive,
        "Maximum sessions of offline clients that are stored on the node. Further sessions end with their \
         connection [default: 1000000]"
    ),
    limit!(
        queue_messages_max => session.queue_max,
        positive,
        "Maximum messages that wait until a client can receive them. QoS 0 messages are dropped first. If a \
         QoS 1 or 2 message still does not fit, the session ends (0x97). For an offline client, new \
         messages are dropped [default: 100000]"
    ),
    limit!(
        queue_bytes_max => session.queue_bytes_max,
        bytes,
        "Like queue_messages_max, but in bytes of topics, properties and payloads. A single message always \
         fits [default: 8388608]"
    ),
    limit!(
        outbound_bytes_max,
        bytes,
        "Maximum bytes of memory for the queued, prefetched and in-flight messages of all connected \
         clients. As it fills, clients read their backlogs in turn. At the limit, the slowest clients of the \
         tenant that holds the most are disconnected (0x97), whatever the QoS [default: 1073741824]"
    ),
    limit!(
        queued_bytes_max,
        bytes,
        "Maximum bytes queued on the node for all offline clients. New messages are then dropped [default: \
         1073741824]"
    ),
    limit!(
        retained_messages_max,
        positive,
        "Maximum retained messages per tenant that are stored on the node. A further MQTT 5.0 message with \
         QoS 1 or 2 is refused (0x97). Any other is delivered but not retained, and removes its topic's \
         previous one [default: 1000000]"
    ),
    limit!(
        retained_bytes_max,
        bytes,
        "Like retained_messages_max, but in bytes of topics, properties and payloads [default: 268435456]"
    ),
    limit!(
        mesh_queue_bytes_max,
        bytes,
        "Maximum bytes queued for each other broker node, of which QoS 0 messages may use half. Further \
         messages are lost [default: 67108864]"
    ),
    limit!(
        qos_max => session.qos_max,
        qos,
        "Maximum QoS: 0, 1 or 2. Subscriptions are downgraded to it, and a PUBLISH with a higher QoS ends \
         the session (0x9B) [default: 2]"
    ),
    limit!(
        retain_available => session.retain_available,
        boolean,
        "Allow retained messages. If false, a PUBLISH with RETAIN ends an MQTT 5.0 session (0x9A), but the \
         messages of older clients are still retained [default: true]"
    ),
    limit!(
        wildcard_subscription_available => session.wildcard_subscription_available,
        boolean,
        "Allow wildcard subscriptions. If false, they are rejected (0xA2) [default: true]"
    ),
    limit!(
        shared_subscription_available => session.shared_subscription_available,
        boolean,
        "Allow shared subscriptions. If false, they are rejected (0x9E) [default: true]"
    ),
    limit!(
        subscription_id_available => session.subscription_id_available,
        boolean,
        "Allow subscription identifiers. If false, subscriptions with one are rejected (0xA1) [default: \
         true]"
    ),
    limit!(
        payload_format_checked => session.payload_format_checked,
        boolean,
        "Reject payloads that are marked as UTF-8 but are invalid (0x99) [default: false]"
    ),
    limit!(
        server_reference => session.server_reference,
        reference,
        "Server to redirect MQTT 5.0 clients to (0x9C) when the node shuts down, is drained or reaches the \
         end of its grace period, such as other.example.com:8883. Clients that do not follow a \
         redirect may stop reconnecting [default: none]"
    ),
    limit!(
        transient_reason_codes => session.transient_reason_codes,
        boolean,
        "Send CONNACK or DISCONNECT when the node is unavailable (0x88), busy (0x89), shutting down (0x8B) \
         or moving clients (0x9C). If false, it only closes the connection, because some clients never \
         reconnect after these codes [default: false]"
    ),
    limit!(
        response_information => session.response_information,
        response_information,
        "Response topic prefix for clients that request one, such as responses/ [default: none]"
    ),
    limit!(
        lookups_max,
        positive,
        "Maximum concurrent lookups in the control plane, for each of reads, first uses and JWTs. Further \
         clients wait for their turn [default: 256]"
    ),
    limit!(
        lookups_cached_max,
        positive,
        "Maximum cached results per kind of credential lookup. The least recently used are evicted \
         [default: 65536]"
    ),
    limit!(
        identities_cached_max,
        positive,
        "Maximum verified client certificates to cache. A quarter as many TLS 1.2 sessions are cached by their \
         ID. The least recently used are evicted [default: 65536]"
    ),
    limit!(
        hashing_bytes_max,
        bytes,
        "Maximum bytes of memory for verifying imported password hashes, at most one per CPU. Further \
         clients wait for their turn [default: 1073741824]"
    ),
];

fn packet_size(text: &str) -> Result<u32, String> {
    bytes_within(text, 256, 268_435_460)
}

fn data_streams(text: &str) -> Result<u32, String> {
    within(text, 1, u32::try_from(revoq_session::DATA_STREAMS_MAX).unwrap_or(u32::MAX))
}

fn client_id_bytes(text: &str) -> Result<usize, String> {
    // A server must accept 23 bytes ([MQTT-3.1.3-5]), and an MQTT string has at most 65,535.
    bytes_within(text, 23, 65_535).and_then(|bytes| usize::try_from(bytes).map_err(|error| error.to_string()))
}

fn at_least_one(text: &str) -> Result<u16, String> {
    within(text, 1, u16::MAX.into()).and_then(|value| u16::try_from(value).map_err(|error| error.to_string()))
}

fn aliases(text: &str) -> Result<u16, String> {
    within(text, 0, u16::MAX.into()).and_then(|value| u16::try_from(value).map_err(|error| error.to_string()))
}

/// Converts a limit for which zero means unlimited.
fn optional<T: Default + PartialEq>(value: T) -> Option<T> {
    Some(value).filter(|value| *value != T::default())
}

/// Parses whole seconds, as MQTT represents a keep-alive. The unit may be omitted.
fn keepalive(text: &str) -> Result<Option<u16>, String> {
    let time = revoq_credentials::settings::duration::parse(text).ok();
    let seconds =
        time.filter(|time| time.subsec_nanos() == 0).and_then(|time| time.as_secs().try_into().ok());
    let seconds = parse::<u16>(text).ok().or(seconds);
    seconds.map(optional).ok_or_else(|| "expected 0 to 65535 whole seconds, such as 90, 90s or 5m".to_owned())
}

fn rate(text: &str) -> Result<Option<u32>, String> {
    within(text, 0, u32::MAX).map(optional)
}

fn byte_rate(text: &str) -> Result<Option<u32>, String> {
    bytes_within(text, 0, u32::MAX).map(optional)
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
