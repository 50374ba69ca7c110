//! The metrics that `/metrics` exports. Each is a handle, so updating it needs no lookup.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use revoq_credentials::admission::will::WillDenial;
use revoq_mqtt::ReasonCode;

use crate::gate::DisconnectCounters;

pub(crate) const METRICS_PREFIX: &str = "revoq_broker";

type LabelSet = [(&'static str, &'static str); 1];
pub(crate) type U64Gauge = Gauge<u64, AtomicU64>;

/// Every metric of the node.
pub(crate) struct Metrics {
    registry: Registry,
    /// Open sockets, in any state.
    pub(crate) connections: U64Gauge,
    pub(crate) sessions: U64Gauge,
    pub(crate) data_streams: U64Gauge,
    pub(crate) view_revision: U64Gauge,
    pub(crate) denied: U64Gauge,
    pub(crate) client_ids: U64Gauge,
    pub(crate) sessions_away: U64Gauge,
    pub(crate) followers: U64Gauge,
    pub(crate) history_bytes: U64Gauge,
    pub(crate) publish_budgets: U64Gauge,
    pub(crate) outbound_bytes: U64Gauge,
    pub(crate) client_memory_bytes: U64Gauge,
    pub(crate) tasks_waiting: U64Gauge,
    pub(crate) queued_bytes: U64Gauge,
    pub(crate) connect_rate_addresses: U64Gauge,
    pub(crate) lookups_cached: U64Gauge,
    pub(crate) identities_cached: U64Gauge,
    pub(crate) tls_sessions_cached: U64Gauge,
    pub(crate) retained_messages: U64Gauge,
    pub(crate) retained_bytes: U64Gauge,
    pub(crate) lease_left_ms: U64Gauge,
    pub(crate) clock_skew: U64Gauge,
    pub(crate) ready: U64Gauge,
    pub(crate) handshakes: HandshakeCounters,
    pub(crate) authentications: AuthenticationCounters,
    pub(crate) renewals: RenewalCounters,
    pub(crate) admitted: Counter,
    pub(crate) refused: Counter,
    pub(crate) shed: SheddingMetrics,
    pub(crate) cuts: DisconnectCounters,
    /// Sockets that were reset because they did not close in time.
    pub(crate) resets: Counter,
    /// The time from receiving an event to shutting the last affected gate.
    pub(crate) gate_seconds: Histogram,
    /// Delivered messages, counted once per recipient.
    pub(crate) delivered: Counter,
    pub(crate) published: Counter,
    pub(crate) dropped: Counter,
    /// Messages that expired while queued.
    pub(crate) expired: Counter,
    /// Messages that exceeded the client's Maximum Packet Size.
    pub(crate) oversized: Counter,
    pub(crate) sessions_resumed: Counter,
    /// Sessions that expired while their clients were offline.
    pub(crate) sessions_expired: Counter,
    pub(crate) watch_streams: Counter,
    pub(crate) bypassed_replicas: Counter,
    pub(crate) pauses: Counter,
    pub(crate) denials: PolicyDenialCounters,
    pub(crate) mesh: MeshMetrics,
    pub(crate) log: MessageLogMetrics,
    pub(crate) limits: LimitCounters,
    faults: CounterFamily,
    handshake_failures: CounterFamily,
    dropped_wills: CounterFamily,
}

/// Increments a gauge, and decrements it when dropped.
pub(crate) struct GaugeGuard(U64Gauge);

impl GaugeGuard {
    pub(crate) fn new(gauge: &U64Gauge) -> GaugeGuard {
        gauge.inc();
        GaugeGuard(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Admission control.
pub(crate) struct SheddingMetrics {
    pub(crate) waiting: U64Gauge,
    /// Indexed by [`revoq_overload::Bottleneck`].
    pub(crate) counters: [Counter; 4],
}

/// Handshakes by result.
pub(crate) struct HandshakeCounters {
    /// Full TLS handshakes.
    pub(crate) full: Counter,
    /// TLS handshakes that resumed a session.
    pub(crate) resumed: Counter,
    /// TLS handshakes that failed, including those with a rejected certificate.
    pub(crate) failed: Counter,
    /// Handshakes of any transport that exceeded `handshake_timeout`.
    pub(crate) timed_out: Counter,
    /// Connections to a TLS listener that did not start with TLS.
    pub(crate) not_tls: Counter,
    /// TLS handshakes that failed, but were recognized as health checks.
    pub(crate) health_check: Counter,
    /// HTTP requests that are not a WebSocket upgrade, or whose upgrade was rejected.
    pub(crate) no_websocket: Counter,
    /// A missing or invalid PROXY protocol header.
    pub(crate) no_proxy_header: Counter,
    /// QUIC handshakes, for which the node cannot tell whether they were full or resumed.
    pub(crate) quic: Counter,
}

/// Password, token and SCRAM authentications by result.
pub(crate) struct AuthenticationCounters {
    /// The client proved that it knows its password.
    pub(crate) proven: Counter,
    /// The proof was wrong, or there is no such username.
    pub(crate) wrong: Counter,
    /// The client sent a malformed SCRAM message.
    pub(crate) malformed: Counter,
    /// The lookup in the control plane failed.
    pub(crate) no_answer: Counter,
    /// The User Name in CONNECT has no password and is not a token.
    pub(crate) unknown: Counter,
}

/// Certificate requests by result.
pub(crate) struct RenewalCounters {
    /// The client received a certificate.
    pub(crate) issued: Counter,
    /// The request is malformed or too large.
    pub(crate) invalid: Counter,
    /// The client has no accepted certificate or token.
    pub(crate) unauthenticated: Counter,
    /// The client may not request this certificate.
    pub(crate) denied: Counter,
    /// The request could not be served now, and may be repeated.
    pub(crate) unavailable: Counter,
}

/// Policy denials by action.
pub(crate) struct PolicyDenialCounters {
    /// Denied connections.
    pub(crate) connect: Counter,
    /// Denied messages from clients.
    pub(crate) publish: Counter,
    /// Denied subscriptions, counted per topic filter.
    pub(crate) subscribe: Counter,
    /// Deliveries to connected clients that were filtered out.
    pub(crate) receive: Counter,
}

/// Links to other broker nodes, and messages on them.
pub(crate) struct MeshMetrics {
    pub(crate) links: U64Gauge,
    pub(crate) frames: Counter,
    pub(crate) filter_bytes: U64Gauge,
    /// Messages and subscription updates that other nodes have not acknowledged.
    pub(crate) queued: U64Gauge,
    /// The size of the unacknowledged items, in bytes.
    pub(crate) queued_bytes: U64Gauge,
    pub(crate) resent: Counter,
    /// By QoS.
    pub(crate) lost: [Counter; 3],
}

/// The node's connection to the message log.
pub(crate) struct MessageLogMetrics {
    pub(crate) available: U64Gauge,
    /// PUBACK and PUBREC packets that wait for a commit.
    pub(crate) withheld: U64Gauge,
    pub(crate) buffer_bytes: U64Gauge,
    pub(crate) pending_bytes: U64Gauge,
}

/// Counts how often each limit was hit.
pub(crate) struct LimitCounters {
    /// Connections closed at `connections_max`.
    pub(crate) connections: Counter,
    /// Connections closed at `connections_per_address_max`.
    pub(crate) connections_per_address: Counter,
    /// Connections closed at `connect_rate_max`.
    pub(crate) connect_rate: Counter,
    /// Connections closed at `connect_rate_per_address_max`.
    pub(crate) connect_rate_per_address: Counter,
    /// Connections closed at `handshakes_max`.
    pub(crate) handshakes: Counter,
    /// Times that a QUIC listener stopped reading ahead, because the node was too far behind.
    pub(crate) quic_backlog: Counter,
    /// Times that a QUIC connection's receive window could not grow, because its tenant had no memory for that.
    pub(crate) quic_windows: Counter,
    /// New shared subscriptions refused because too many of the tenant's can match one topic.
    pub(crate) groups_per_topic: Counter,
    /// Clients rejected at `lookups_max`, or because a replica was too busy for their lookup.
    pub(crate) lookups: Counter,
    /// Attempts that the brute-force protection rejected.
    pub(crate) guesses: Counter,
    /// JWTs above `jwt_bytes_max`.
    pub(crate) jwt_size: Counter,
    /// Clients whose turn at `hashing_bytes_max` never came.
    pub(crate) password_hashing: Counter,
    /// Times that `mailbox_messages_max` or `mailbox_bytes_max` was reached.
    pub(crate) mailbox: Counter,
    /// Clients disconnected at `outbound_bytes_max`.
    pub(crate) outbound: Counter,
    /// Clients disconnected at the limit on the memory of unfinished packets, topic aliases and wills.
    pub(crate) client_memory: Counter,
    /// Connections closed to preserve the last file descriptors.
    pub(crate) descriptors: Counter,
    /// Topic filters rejected by a limit, such as `subscriptions_max` or `topic_levels_max`.
    pub(crate) filters: Counter,
    /// Subscriptions and resumed sessions rejected because the tenant has used its share of the node's memory for
    /// subscriptions.
    pub(crate) subscriptions: Counter,
    /// Times that reading from a client was paused at `publish_rate_max`, `publish_bytes_rate_max` or a policy's
    /// `limit`.
    pub(crate) publish_rate: Counter,
    /// Messages not retained at `retained_messages_max`, `retained_bytes_max` or the tenant's share of the node's memory.
    pub(crate) retained: Counter,
    /// Messages for offline clients that were dropped at `queued_bytes_max`, or at the limits of their queue.
    pub(crate) queued: Counter,
    /// Sessions that ended with their connection at `sessions_away_max`.
    pub(crate) sessions: Counter,
    /// Reports of credential use that were deferred until the client next connects.
    pub(crate) usage: Counter,
    /// Clients whose history was evicted.
    pub(crate) history: Counter,
    /// Certificate requests whose turn never came.
    pub(crate) renewals: Counter,
    /// Messages that the message log refused because its storage is full.
    pub(crate) log_quota: Counter,
    /// Messages that are too large for the message log.
    pub(crate) log_message_size: Counter,
    /// The times that live messages overtook the retained messages of a new subscription, because they filled
    /// half of the session's queue.
    pub(crate) retained_order: Counter,
    /// The times that reading from a client was paused, because too many packets wait for storage.
    pub(crate) pending_packets: Counter,
    /// Connections that waited, because too many claims of client IDs were unanswered.
    pub(crate) pending_claims: Counter,
    /// The times that a persistent session had no room for a pushed message, and began to read pages.
    pub(crate) queue_buffer: Counter,
    /// QoS 0 messages for webhooks that were dropped, because the message log was behind.
    pub(crate) webhook_qos_0: Counter,
    /// Commands for the message log that waited, because their tenant had much work in flight.
    pub(crate) log_work: Counter,
}

/// A family of counters with one label.
struct CounterFamily {
    family: Family<LabelSet, Counter>,
    label: &'static str,
}

impl CounterFamily {
    fn of(&self, value: &'static str) -> Counter {
        self.family.get_or_create(&[(self.label, value)]).clone()
    }
}

struct MetricsBuilder(Registry);

impl MetricsBuilder {
    fn counters(&mut self, name: &str, help: &str, label: &'static str) -> CounterFamily {
        let family = Family::<LabelSet, Counter>::default();
        self.0.register(name, help, family.clone());
        CounterFamily { family, label }
    }

    fn counter(&mut self, name: &str, help: &str) -> Counter {
        let counter = Counter::default();
        self.0.register(name, help, counter.clone());
        counter
    }

    fn gauge(&mut self, name: &str, help: &str) -> U64Gauge {
        let gauge = U64Gauge::default();
        self.0.register(name, help, gauge.clone());
        gauge
    }
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let mut b = MetricsBuilder(Registry::with_prefix(METRICS_PREFIX));
        let cuts = b.counters("gates_shut", "Live sessions ended by the node, by `cause`", "cause");
        let faults = b.counters(
            "session_faults",
            "Sessions ended by a protocol error or limit, by `reason`",
            "reason",
        );
        let handshake_failures =
            b.counters("handshake_failures", "Handshakes that failed, by `cause`", "cause");
        let limits = b.counters("limit_refusals", "Times that a `limit` was hit", "limit");
        Metrics {
            connections: b.gauge("connections", "Open connections"),
            sessions: b.gauge("sessions", "Live sessions"),
            data_streams: b.gauge("data_streams", "Open QUIC data streams"),
            view_revision: b.gauge("view_revision", "Latest credential revision that the node has applied"),
            denied: b.gauge("denied_certificates", "Credentials that the node denies"),
            client_ids: b.gauge("client_ids", "Client identifiers in use"),
            sessions_away: b.gauge("sessions_away", "Persistent sessions of offline clients on this node"),
            publish_budgets: b.gauge("publish_budgets", "Devices whose publish budget is remembered"),
            history_bytes: b.gauge("history_bytes", "Memory of the recent history of clients"),
            followers: b.gauge("followers", "Administrators following messages published on this node"),
            outbound_bytes: b.gauge("outbound_bytes", "Memory of the messages held for connected clients"),
            client_memory_bytes: b.gauge(
                "client_memory_bytes",
                "Memory of the unfinished packets, topic aliases and wills of clients",
            ),
            tasks_waiting: b.gauge("tasks_waiting", "Connections that wait for CPU time"),
            queued_bytes: b.gauge("queued_bytes", "Bytes of messages queued for offline clients"),
            connect_rate_addresses: b
                .gauge("connect_rate_addresses", "Addresses tracked for connection rate limiting"),
            lookups_cached: b.gauge("lookups_cached", "Cached results of credential lookups"),
            identities_cached: b.gauge("identities_cached", "Verified client certificates in the cache"),
            tls_sessions_cached: b
                .gauge("tls_sessions_cached", "TLS 1.2 sessions that can resume by their ID"),
            retained_messages: b.gauge("retained_messages", "Retained messages stored on this node"),
            retained_bytes: b.gauge("retained_bytes", "Total size of retained messages, in bytes"),
            lease_left_ms: b.gauge("lease_left_milliseconds", "Time remaining on the node's lease"),
            clock_skew: b.gauge("clock_skew_seconds", "Distance between this node's clock and cluster time"),
            ready: b.gauge("ready", "1 while the node is ready, that is, while /readyz returns 200"),
            handshakes: HandshakeCounters::new(&mut b),
            authentications: AuthenticationCounters::new(&mut b),
            admitted: b.counter("admitted", "Clients accepted"),
            refused: b.counter("refused", "Clients refused in CONNACK"),
            shed: SheddingMetrics::new(&mut b),
            cuts: DisconnectCounters::new(|why| cuts.of(why)),
            resets: b.counter("resets", "Connections reset because they did not close in time"),
            gate_seconds: gate_seconds(&mut b),
            delivered: b.counter("delivered_messages", "Messages delivered, counted once per recipient"),
            published: b.counter("published_messages", "Messages received from clients"),
            dropped: b.counter(
                "dropped_messages",
                "QoS 0 messages dropped because a client was too slow, and messages of shared subscriptions \
                 that no member could accept",
            ),
            expired: b.counter("expired_messages", "Queued messages whose Message Expiry Interval elapsed"),
            oversized: b.counter("oversized_messages", "Messages above the client's Maximum Packet Size"),
            sessions_resumed: b.counter("sessions_resumed", "Sessions resumed on a new connection"),
            sessions_expired: b
                .counter("sessions_expired", "Sessions that expired while their clients were offline"),
            watch_streams: b.counter("watch_streams", "Watch streams opened to the control plane"),
            bypassed_replicas: b
                .counter("bypassed_replicas", "Watch streams abandoned because their replica hung or lagged"),
            pauses: b.counter("pauses", "Machine pauses detected through the control plane's clock"),
            denials: PolicyDenialCounters::new(&mut b),
            mesh: MeshMetrics::new(&mut b),
            log: MessageLogMetrics::new(&mut b),
            renewals: RenewalCounters::new(&mut b),
            limits: LimitCounters::new(&limits),
            faults,
            handshake_failures,
            dropped_wills: dropped_wills(&mut b),
            registry: b.0,
        }
    }

    /// Returns the counter of sessions that a protocol error or limit ended with this reason code.
    pub(crate) fn faults(&self, reason: ReasonCode) -> Counter {
        self.faults.of(reason.name())
    }

    /// Returns the counter of TLS handshakes that failed for this cause. The log has details for some of
    /// them.
    pub(crate) fn handshake_failures(&self, cause: &'static str) -> Counter {
        self.handshake_failures.of(cause)
    }

    /// Returns the counter of wills that were not authorized when they were due.
    pub(crate) fn dropped_wills(&self, denial: WillDenial) -> Counter {
        self.dropped_wills.of(denial.name())
    }

    /// Encodes all metrics in the OpenMetrics text format, followed by those of the tenants.
    pub(crate) fn encode(&self, tenants: &Registry) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &self.registry).and_then(|()| encode(&mut text, tenants));
        text
    }
}

fn gate_seconds(b: &mut MetricsBuilder) -> Histogram {
    // 10 microseconds to 5 seconds.
    let gate_seconds = Histogram::new(exponential_buckets(0.00001, 2.0, 20));
    b.0.register(
        "gate_seconds",
        "Time from receiving a change to cutting the last affected session",
        gate_seconds.clone(),
    );
    gate_seconds
}

/// Every cause is exported from the start, at zero.
fn dropped_wills(b: &mut MetricsBuilder) -> CounterFamily {
    let counters = b.counters("dropped_wills", "Wills that this node dropped, by `cause`", "cause");
    for denial in WillDenial::ALL {
        counters.of(denial.name());
    }
    counters
}

impl SheddingMetrics {
    fn new(b: &mut MetricsBuilder) -> SheddingMetrics {
        let shed = b.counters(
            "connections_shed",
            "New connections that did not get their turn, by the `reason` for which they waited: `cpu`, \
             `credentials`, `message_log` or `network`",
            "reason",
        );
        SheddingMetrics {
            waiting: b.gauge("connections_waiting", "New connections that wait for their turn"),
            counters: ["cpu", "credentials", "message_log", "network"].map(|reason| shed.of(reason)),
        }
    }
}

impl RenewalCounters {
    fn new(b: &mut MetricsBuilder) -> RenewalCounters {
        let results = b.counters("renewals", "Certificate requests over MQTT and EST, by `result`", "result");
        RenewalCounters {
            issued: results.of("issued"),
            invalid: results.of("invalid"),
            unauthenticated: results.of("unauthenticated"),
            denied: results.of("denied"),
            unavailable: results.of("unavailable"),
        }
    }
}

impl HandshakeCounters {
    fn new(b: &mut MetricsBuilder) -> HandshakeCounters {
        let results = b.counters("handshakes", "Handshakes, by `result`", "result");
        HandshakeCounters {
            full: results.of("full"),
            resumed: results.of("resumed"),
            failed: results.of("failed"),
            timed_out: results.of("timed_out"),
            not_tls: results.of("not_tls"),
            health_check: results.of("health_check"),
            no_websocket: results.of("no_websocket"),
            no_proxy_header: results.of("no_proxy_header"),
            quic: results.of("quic"),
        }
    }
}

impl AuthenticationCounters {
    fn new(b: &mut MetricsBuilder) -> AuthenticationCounters {
        let results =
            b.counters("authentications", "Password, token, JWT and SCRAM checks, by `result`", "result");
        AuthenticationCounters {
            proven: results.of("proven"),
            wrong: results.of("wrong"),
            malformed: results.of("malformed"),
            no_answer: results.of("no_answer"),
            unknown: results.of("unknown"),
        }
    }
}

impl PolicyDenialCounters {
    fn new(b: &mut MetricsBuilder) -> PolicyDenialCounters {
        let actions = b.counters("policy_denials", "Policy denials, by `action`", "action");
        PolicyDenialCounters {
            connect: actions.of("connect"),
            publish: actions.of("publish"),
            subscribe: actions.of("subscribe"),
            receive: actions.of("receive"),
        }
    }
}

impl MeshMetrics {
    fn new(b: &mut MetricsBuilder) -> MeshMetrics {
        let lost = b.counters(
            "mesh_lost_messages",
            "Messages for another broker node that were lost because its queue was full or it failed, \
             by `qos`",
            "qos",
        );
        MeshMetrics {
            links: b.gauge("mesh_links", "Open links to other broker nodes"),
            filter_bytes: b.gauge(
                "mesh_filter_bytes",
                "Memory of the tables of filters that other broker nodes and the message log have announced",
            ),
            frames: b.counter("mesh_frames", "Batches sent to other broker nodes"),
            queued: b.gauge(
                "mesh_queued_items",
                "Messages and subscription updates that other broker nodes have not acknowledged",
            ),
            queued_bytes: b.gauge("mesh_queued_bytes", "Bytes not yet acknowledged by other broker nodes"),
            resent: b.counter("mesh_resent_items", "Items resent to a broker node after a link broke"),
            lost: ["0", "1", "2"].map(|qos| lost.of(qos)),
        }
    }
}

impl MessageLogMetrics {
    fn new(b: &mut MetricsBuilder) -> MessageLogMetrics {
        MessageLogMetrics {
            available: b.gauge(
                "message_log_available",
                "0 while the node has no lease from the message log's leader. Always 1 with `sessions` = \
                 `node`",
            ),
            buffer_bytes: b
                .gauge("message_log_buffer_bytes", "Memory of the buffer for a stalled message log"),
            pending_bytes: b.gauge(
                "pending_packet_bytes",
                "Client input that waits for the message log or for other nodes",
            ),
            withheld: b.gauge(
                "withheld_acknowledgements",
                "PUBACK and PUBREC packets that wait for the message log",
            ),
        }
    }
}

impl LimitCounters {
    fn new(limits: &CounterFamily) -> LimitCounters {
        LimitCounters {
            connections: limits.of("connections"),
            connections_per_address: limits.of("connections_per_address"),
            connect_rate: limits.of("connect_rate"),
            connect_rate_per_address: limits.of("connect_rate_per_address"),
            handshakes: limits.of("handshakes"),
            quic_backlog: limits.of("quic_backlog"),
            quic_windows: limits.of("quic_windows"),
            groups_per_topic: limits.of("groups_per_topic"),
            lookups: limits.of("lookups"),
            guesses: limits.of("guesses"),
            jwt_size: limits.of("jwt_size"),
            password_hashing: limits.of("password_hashing"),
            mailbox: limits.of("mailbox"),
            outbound: limits.of("outbound"),
            client_memory: limits.of("client_memory"),
            descriptors: limits.of("descriptors"),
            filters: limits.of("filters"),
            subscriptions: limits.of("subscriptions"),
            publish_rate: limits.of("publish_rate"),
            retained: limits.of("retained"),
            queued: limits.of("queued"),
            sessions: limits.of("sessions"),
            history: limits.of("history"),
            usage: limits.of("usage"),
            renewals: limits.of("renewals"),
            log_quota: limits.of("log_quota"),
            log_message_size: limits.of("log_message_size"),
            retained_order: limits.of("retained_order"),
            pending_packets: limits.of("pending_packets"),
            pending_claims: limits.of("pending_claims"),
            webhook_qos_0: limits.of("webhook_qos_0"),
            queue_buffer: limits.of("queue_buffer"),
            log_work: limits.of("log_work"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::DisconnectCause;

    #[test]
    fn counters_and_histograms_are_encoded() {
        let metrics = Metrics::new();
        metrics.cuts.of(DisconnectCause::Denied).inc();
        metrics.limits.handshakes.inc();
        metrics.gate_seconds.observe(0.0005);
        let text = metrics.encode(&Registry::default());
        for line in [
            "revoq_broker_gates_shut_total{cause=\"denied\"} 1",
            "revoq_broker_gates_shut_total{cause=\"lapsed\"} 0",
            "revoq_broker_limit_refusals_total{limit=\"handshakes\"} 1",
            "revoq_broker_gate_seconds_count 1",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is missing in\n{text}");
        }
    }
}
