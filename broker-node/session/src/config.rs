//! Limits and capabilities that every session of a listener shares.

use revoq_mqtt::{QoS, ReasonCode, Text, Version};

use crate::QueuedMemoryTracker;

/// The limits and capabilities of a session. Every buffer, queue and map that a client can grow is bounded by
/// one of these fields, and each field documents what happens at its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// How long after the connection opens a complete CONNECT must have arrived, in milliseconds. On timeout,
    /// the connection is closed without a response.
    pub connect_timeout_ms: u64,
    /// The methods that the driver supports for MQTT 5.0 enhanced authentication. Any other method is
    /// rejected with 0x8C. The exchange must also finish within `connect_timeout_ms`, or the client is
    /// rejected with 0x87. That timeout restarts when a connected client re-authenticates.
    pub authentication_methods: &'static [&'static str],
    /// The maximum size in bytes of CONNECT, and of any other packet before the client is accepted. This
    /// limit applies before authentication, and a larger packet closes the connection.
    pub connect_size_max: u32,
    /// The maximum size in bytes of any other packet, advertised as Maximum Packet Size. A larger packet ends
    /// the session with 0x95.
    pub packet_size_max: u32,
    /// The maximum length of a client identifier in bytes. A longer one is rejected with 0x85, or with return
    /// code 2 in MQTT 3.1 and 3.1.1.
    pub client_id_bytes_max: usize,
    /// The maximum keep-alive in seconds, or `None` for no limit. An MQTT 5.0 client that requests a longer
    /// keep-alive, or disables it, is sent this value as Server Keep Alive. Older clients cannot be notified,
    /// and keep the value that they requested.
    pub keepalive_s_max: Option<u16>,
    /// The maximum Session Expiry Interval in seconds, where `u32::MAX` means never. An MQTT 5.0 client that
    /// requests more is sent the granted value.
    pub session_expiry_s_max: u32,
    /// The highest supported QoS, advertised as Maximum QoS. Subscriptions are granted at most this QoS, and
    /// a PUBLISH above it ends the session with 0x9B.
    pub qos_max: QoS,
    /// The maximum number of incoming QoS 1 and 2 PUBLISH packets that await PUBACK or PUBCOMP, advertised as
    /// Receive Maximum. Must be at least 1. Exceeding it ends the session with 0x93. Clients before MQTT 5.0
    /// cannot be told this limit. For them, reading pauses while this many packets are waiting for the
    /// router, and messages that await PUBREL are bounded by the number of packet identifiers.
    pub receive_max: u16,
    /// The number of topic aliases that the client may set, advertised as Topic Alias Maximum. A higher alias
    /// ends the session with 0x94.
    pub topic_alias_max: u16,
    /// The number of topic aliases that the broker sets, if the client allows that many.
    pub outbound_topic_alias_max: u16,
    /// The maximum number of levels in a topic name or filter. A deeper name ends the session with 0x90, and
    /// a deeper filter is rejected with 0x8F.
    pub topic_levels_max: usize,
    /// The maximum number of subscriptions per session. Further ones are rejected with 0x97.
    pub subscriptions_max: usize,
    /// The maximum number of SUBSCRIBE and UNSUBSCRIBE packets that await the driver's response. Reading
    /// pauses at the limit.
    pub requests_max: usize,
    /// The maximum number of outgoing QoS 1 and 2 PUBLISH packets in flight. The client's Receive Maximum may
    /// lower this. Further messages are queued.
    pub inflight_max: u16,
    /// The maximum number of messages queued for the send window or the write buffer. At this limit or at
    /// `queue_bytes_max`, the oldest QoS 0 message is dropped. If no QoS 0 message is queued, the result
    /// depends on the new message. At QoS 0, it is dropped. At QoS 1 or 2, it ends the connection with 0x97,
    /// or is dropped if the client is offline.
    pub queue_max: usize,
    /// The maximum total size in bytes of the topics, properties and payloads in that queue.
    pub queue_bytes_max: usize,
    /// Counts the memory of those queues, for all connected clients together.
    pub backlog: QueuedMemoryTracker,
    /// The high-water mark of the write buffer, in bytes. Messages are queued once the buffer reaches this
    /// size, and reading pauses once the unsent responses alone reach this size. The buffer never holds more
    /// than twice this value plus one message.
    pub write_bytes_high: usize,
    /// Whether retained messages are supported. If not, MQTT 5.0 clients are notified, and a PUBLISH with
    /// RETAIN ends the session with 0x9A. For older clients, the flag is passed on and has no effect.
    pub retain_available: bool,
    /// Whether shared subscriptions are supported. If not, each `$share` filter is rejected with 0x9E.
    pub shared_subscription_available: bool,
    /// Whether wildcard filters are supported. If not, each one is rejected with 0xA2.
    pub wildcard_subscription_available: bool,
    /// Whether subscription identifiers are supported. If not, all filters of a SUBSCRIBE with a subscription
    /// identifier are rejected with 0xA1.
    pub subscription_id_available: bool,
    /// Whether payloads that are declared as UTF-8 are validated. At QoS 1 and 2, an invalid payload is
    /// acknowledged with 0x99. At QoS 0, it ends the session.
    pub payload_format_checked: bool,
    /// The maximum number of PUBLISH packets per second from a client, with a burst of one second's worth.
    /// Reading pauses while the client exceeds the rate.
    pub publish_rate_max: Option<u32>,
    /// Like `publish_rate_max`, but in bytes of PUBLISH packets per second.
    pub publish_bytes_rate_max: Option<u32>,
    /// The Server Reference for clients that are redirected to another server (0x9C, 0x9D).
    pub server_reference: Option<Text>,
    /// Whether a client is told that the server is unavailable (0x88), busy (0x89), shutting down (0x8B) or
    /// sending it elsewhere (0x9C). If not, the connection closes without CONNACK or DISCONNECT, as sections
    /// 3.1.4 and 3.14 allow, because many clients take either packet as final. A Server Reference is always sent.
    pub transient_reason_codes: bool,
    /// The Response Information for MQTT 5.0 clients that request it: the prefix of their response topics
    /// (section 4.10).
    pub response_information: Option<Text>,
}

impl Config {
    /// Returns the Server Reference to send with `reason`, if any.
    pub(crate) fn reference(&self, reason: ReasonCode) -> Option<Text> {
        let elsewhere = matches!(reason, ReasonCode::UseAnotherServer | ReasonCode::ServerMoved);
        self.server_reference.clone().filter(|_| elsewhere)
    }

    /// Returns whether a connection that ends for `reason` closes without a final packet.
    pub(crate) fn withholds(&self, reason: ReasonCode, version: Version) -> bool {
        let is_redirect = version.is_v5() && self.reference(reason).is_some();
        is_transient(reason) && !is_redirect && !self.transient_reason_codes
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            connect_timeout_ms: 10_000,
            authentication_methods: &[],
            connect_size_max: 128 * 1024,
            packet_size_max: 1024 * 1024,
            client_id_bytes_max: 1024,
            keepalive_s_max: None,
            session_expiry_s_max: u32::MAX,
            qos_max: QoS::ExactlyOnce,
            receive_max: 256,
            topic_alias_max: 16,
            outbound_topic_alias_max: 16,
            topic_levels_max: 128,
            subscriptions_max: 10_000,
            requests_max: 16,
            inflight_max: 1024,
            queue_max: 100_000,
            queue_bytes_max: 8 * 1024 * 1024,
            backlog: QueuedMemoryTracker::new(usize::MAX),
            write_bytes_high: 64 * 1024,
            retain_available: true,
            shared_subscription_available: true,
            wildcard_subscription_available: true,
            subscription_id_available: true,
            payload_format_checked: false,
            publish_rate_max: None,
            publish_bytes_rate_max: None,
            server_reference: None,
            transient_reason_codes: false,
            response_information: None,
        }
    }
}

/// Returns whether `reason` describes a passing state of the server, so that the client should try again.
#[must_use]
pub fn is_transient(reason: ReasonCode) -> bool {
    use ReasonCode::{ServerBusy, ServerShuttingDown, ServerUnavailable, UseAnotherServer};
    matches!(reason, ServerBusy | ServerShuttingDown | ServerUnavailable | UseAnotherServer)
}
