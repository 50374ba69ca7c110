//! The table of all settings. Storage, access checks, `revoqctl`, REST, the console, `apply` and the reference follow from it.
//!
//! `apply` reads the rows, so only the description of a released row may change, and a default that
//! [`Field::reset`](super::released::Field::reset) replaces.

#![allow(rustdoc::bare_urls, reason = "the comments are also plain text for users")]

use super::definition::ChangedBy::{ClusterAdministrator, TenantAdministrator};
use super::definition::EnforcedBy::{Nodes, Replicas};
use super::definition::Scope::{Cluster, Infrastructure, PerTenant};
use super::definition::Setting;
use super::value_type::ValueType::{self, Count, Duration, Keywords, Size, Text};
use super::{OFF, ON};
use crate::features::Feature;

const ON_OFF: ValueType = Keywords(&[OFF, ON]);

macro_rules! settings {
    ($($(#[doc = $line:literal])+ $NAME:ident = $key:literal: $value_type:expr, $default:literal, $scope:expr, $enforced_by:expr,
        $($feature:ident)?;)*) => {
        $(
            $(#[doc = $line])+
            pub const $NAME: Setting = Setting {
                key: $key,
                value_type: $value_type,
                default: $default,
                scope: $scope,
                enforced_by: $enforced_by,
                feature: settings!(@feature $($feature)?),
                description: concat!($($line),+).trim_ascii_start(),
            };
        )*

        /// All settings, sorted by key.
        pub const ALL: &[Setting] = &[$($NAME),*];
    };
    (@feature) => { None };
    (@feature $feature:ident) => { Some(Feature::$feature) };
}

// The comment is the description that users see. NAME = key: type, default, scope, who enforces it, feature.
settings! {
    /// How to handle clients without a credential: refuse, allow, or unchecked, which also ignores the username and password in
    /// CONNECT. Unless it is refuse, a revoked device can return without its credential. Changing to refuse cuts anonymous sessions.
    ANONYMOUS = "anonymous": Keywords(&["refuse", "allow", "unchecked"]), "refuse", Cluster, Nodes, Login;

    /// Whether clients present a certificate: off, optional or required. Changing to required cuts sessions without one. With
    /// off or optional, `anonymous` decides whether clients without a credential are accepted.
    CLIENT_CERTIFICATE = "client_certificate": Keywords(&["off", "optional", "required"]), "required", Cluster, Nodes,;

    /// How long a client has to close the socket of a cut session before it is reset: 10ms to 1m.
    CUT_DEADLINE = "cut_deadline": Duration(&[]), "2s", Cluster, Nodes,;

    /// How to handle a denied PUBLISH from an MQTT 3.1 or 3.1.1 client, which cannot be notified: acknowledge (and drop the
    /// message) or disconnect.
    DENIED_PUBLISH = "denied_publish": Keywords(&["acknowledge", "disconnect"]), "acknowledge", Cluster, Nodes, Policies;

    /// Whether presence, credential and fence events are published under $revoq/events/: on or off. A client receives them only
    /// if a policy allows it.
    EVENTS = "events": ON_OFF, "off", PerTenant(TenantAdministrator), Replicas, Events;

    /// Whether a query at the end of the username in CONNECT is ignored, as in kiosk?SDK=Python, which the device SDKs of AWS
    /// and Azure send: on or off.
    IGNORE_USERNAME_QUERY = "ignore_username_query": ON_OFF, "off", PerTenant(TenantAdministrator), Nodes, Format6;

    /// How long a broker node may use its view without hearing from the leader: 100ms to 5m. It adds to the worst-case time of
    /// every fence.
    LEASE = "lease": Duration(&[]), "5s", Cluster, Nodes,;

    /// Administrators' access to messages. allow: messengers may follow and publish them, and every role can read retained
    /// payloads. refuse, or its synonym withhold: no role can read a payload, and bridges and webhooks are paused.
    MESSAGE_ACCESS = "message_access":
        Keywords(&["refuse", "allow", "withhold"]), "refuse", PerTenant(ClusterAdministrator), Nodes, Access;

    /// The addresses that replicas may contact for CRLs, SSO, JWKS, webhooks and bridges: none, or a comma-separated list of IP
    /// addresses, networks, and public for all internet addresses.
    OUTBOUND_ALLOW = "outbound_allow": Text, "none", Infrastructure, Replicas, OutboundHttp;

    /// Whether the presence events of new connections have the client's address: on or off.
    PRESENCE_ADDRESS = "presence_address": ON_OFF, "on", PerTenant(TenantAdministrator), Nodes, PublisherIdentity;

    /// Whether each message carries its publisher's device, client ID and credential fingerprint, and its time of receipt: on
    /// or off. Every MQTT 5 subscriber and webhook sees them.
    PUBLISHER_IDENTITY = "publisher_identity": ON_OFF, "off", PerTenant(TenantAdministrator), Nodes, PublisherIdentity;

    /// Like `quota_message_rate`, but a size per second, such as 10MiB, or unlimited.
    QUOTA_BYTE_RATE = "quota_byte_rate": Size(&["unlimited"]), "unlimited", PerTenant(ClusterAdministrator), Nodes, Format7;

    /// The maximum number of changes per minute by a tenant's administrators and API tokens, or unlimited. It never limits a
    /// suspension, revocation or deletion.
    QUOTA_CHANGE_RATE = "quota_change_rate":
        Count(&["unlimited"]), "unlimited", PerTenant(ClusterAdministrator), Replicas, Format7;

    /// The maximum number of a tenant's devices, or unlimited. Further devices are rejected, also on first use. A lower value
    /// removes none.
    QUOTA_DEVICES = "quota_devices": Count(&["unlimited"]), "unlimited", PerTenant(ClusterAdministrator), Replicas, Format7;

    /// The maximum number of messages per second that a tenant publishes and receives, or unlimited. Each delivery counts.
    /// Beyond it, publishers are slowed, and no message is lost.
    QUOTA_MESSAGE_RATE = "quota_message_rate":
        Count(&["unlimited"]), "unlimited", PerTenant(ClusterAdministrator), Nodes, Format7;

    /// The policy when a tenant's queues are full. drop-oldest: evict the oldest messages of its largest offline or stalled
    /// queues. reject: reject publishes that match a full queue.
    QUOTA_OVERFLOW = "quota_overflow":
        Keywords(&["drop-oldest", "reject"]), "drop-oldest", PerTenant(TenantAdministrator), Replicas, Quotas;

    /// The size limit for a tenant's queued messages: a size such as 10GiB, or auto for three quarters of `quota_total_bytes`.
    QUOTA_QUEUE_BYTES = "quota_queue_bytes": Size(&["auto"]), "auto", PerTenant(ClusterAdministrator), Replicas, Quotas;

    /// The maximum number of messages in one queue, or unlimited. Depending on `quota_overflow`, the oldest eighth of a full
    /// queue is evicted, or the publish is rejected.
    QUOTA_QUEUE_MESSAGES = "quota_queue_messages":
        Count(&["unlimited"]), "unlimited", PerTenant(ClusterAdministrator), Replicas, Quotas;

    /// The size limit for a tenant's retained messages: a size such as 1GiB, or auto for a quarter of `quota_total_bytes`.
    /// Beyond it, an MQTT 5.0 message with QoS 1 or 2 is refused, and any other is delivered but not retained.
    QUOTA_RETAINED_BYTES = "quota_retained_bytes": Size(&["auto"]), "auto", PerTenant(ClusterAdministrator), Replicas, Quotas;

    /// The maximum number of a tenant's retained messages, or unlimited.
    QUOTA_RETAINED_MESSAGES = "quota_retained_messages":
        Count(&["unlimited"]), "1000000", PerTenant(ClusterAdministrator), Replicas, Quotas;

    /// The maximum number of a tenant's sessions, including those of connected clients, or unlimited. Further clients are
    /// rejected.
    QUOTA_SESSIONS = "quota_sessions": Count(&["unlimited"]), "10000000", PerTenant(ClusterAdministrator), Replicas, Quotas;

    /// The size limit for the queued and retained messages of all tenants: a size such as 20GiB, or auto for a third of the
    /// space on the smallest replica's disk.
    QUOTA_TOTAL_BYTES = "quota_total_bytes": Size(&["auto"]), "auto", Cluster, Replicas, Quotas;

    /// A revocation or deletion of more than this many credentials needs an administrator who states the expected count: a
    /// number from 1, or none. It never limits a suspension.
    REVOCATION_THRESHOLD = "revocation_threshold": Count(&["none"]), "none", Cluster, Replicas, Format6;

    /// The http:// URL at which other servers reach the replicas' revocation listener, or none. New device certificates name
    /// their CRL and OCSP responder below it.
    REVOCATION_URL = "revocation_url": Text, "none", Infrastructure, Replicas, PublishedRevocation;

    /// Where sessions and retained messages are stored. replicated: in the message log, so that they survive the loss of any
    /// broker node. node: in the memory of one broker node. A change applies to later connections, and migrates no data.
    SESSIONS = "sessions": Keywords(&["node", "replicated"]), "replicated", Cluster, Nodes, Messages;

    /// How long a broker node keeps serving its sessions after its lease expires: 0s to 7d, or never to serve them
    /// indefinitely, which leaves fences unconfirmed.
    STALE_GRACE = "stale_grace": Duration(&["never"]), "5m", Cluster, Nodes,;

    /// How a broker node handles new sessions after its lease expires: refuse or serve.
    STALE_NEW = "stale_new": Keywords(&["refuse", "serve"]), "refuse", Cluster, Nodes,;

    /// How to turn away a client that is suspended or awaits approval. refuse: with a CONNACK. close: without one, for clients
    /// that never retry after a refusal.
    SUSPENDED_CLIENTS = "suspended_clients":
        Keywords(&["refuse", "close"]), "refuse", PerTenant(TenantAdministrator), Nodes, Format7;

    /// How often TLS session ticket keys are rotated: 1s to 7d. A ticket is accepted for two to three times as long, but never
    /// bypasses a suspension or revocation.
    TICKET_ROTATION = "ticket_rotation": Duration(&[]), "6h", Cluster, Nodes,;

    /// The topics in which devices send a token, such as `kp1/+/+/{token}/#`, or none. A client without a certificate or
    /// username must then send its token in its first topic, even if anonymous clients are allowed. A client with a token
    /// cannot publish under another token. A change applies to later connections.
    TOPIC_TOKEN = "topic_token": Text, "none", Cluster, Nodes, Format6;

    /// Whether a will is published if its client's credential has expired or has become insufficient, or if its broker node
    /// has lost its lease: true or false. The will of a suspended, revoked or deleted client is never published.
    WILL_ON_CUT = "will_on_cut": Keywords(&["true", "false"]), "true", Cluster, Nodes,;
}

/// Returns the setting with this key.
pub fn find(key: &str) -> Option<&'static Setting> {
    ALL.iter().find(|setting| setting.key == key)
}
