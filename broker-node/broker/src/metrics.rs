//! What `/metrics` shows, as handles: nothing is looked up where it is counted.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use revoq_credentials::will::WillDenial;
use revoq_mqtt::ReasonCode;

use crate::access::Cuts;

type Label = [(&'static str, &'static str); 1];
pub(crate) type Level = Gauge<u64, AtomicU64>;

/// Every metric of the node.
pub(crate) struct Metrics {
    registry: Registry,
    /// Sockets that are open, whatever their state.
    pub(crate) connections: Level,
    pub(crate) sessions: Level,
    pub(crate) data_streams: Level,
    pub(crate) view_revision: Level,
    pub(crate) denied: Level,
    pub(crate) client_ids: Level,
    pub(crate) sessions_away: Level,
    pub(crate) followers: Level,
    pub(crate) outbound_bytes: Level,
    pub(crate) queued_bytes: Level,
    pub(crate) connect_rate_addresses: Level,
    pub(crate) lookups_cached: Level,
    pub(crate) identities_cached: Level,
    pub(crate) retained_messages: Level,
    pub(crate) retained_bytes: Level,
    pub(crate) lease_left_ms: Level,
    pub(crate) clock_skew: Level,
    pub(crate) ready: Level,
    pub(crate) handshakes: Handshakes,
    pub(crate) authentications: Authentications,
    pub(crate) admitted: Counter,
    pub(crate) refused: Counter,
    pub(crate) cuts: Cuts,
    /// Sockets that did not close by themselves and were reset.
    pub(crate) resets: Counter,
    /// From the receipt of an event to its last gate.
    pub(crate) gate_seconds: Histogram,
    /// Of one client's share of a message.
    pub(crate) delivered: Counter,
    pub(crate) published: Counter,
    pub(crate) dropped: Counter,
    /// Waited longer than they may.
    pub(crate) expired: Counter,
    /// Larger than the client takes.
    pub(crate) oversized: Counter,
    pub(crate) sessions_resumed: Counter,
    /// Of clients that did not come back in time.
    pub(crate) sessions_expired: Counter,
    pub(crate) watch_streams: Counter,
    pub(crate) pauses: Counter,
    pub(crate) denials: Denials,
    pub(crate) mesh: Mesh,
    pub(crate) log: MessageLog,
    pub(crate) limits: Limits,
    faults: Counters,
    handshake_failures: Counters,
    dropped_wills: Counters,
}

/// Counts one in a level for as long as it lives.
pub(crate) struct Counted(Level);

impl Counted {
    pub(crate) fn new(level: &Level) -> Counted {
        level.inc();
        Counted(level.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Handshakes by what became of them.
pub(crate) struct Handshakes {
    pub(crate) full: Counter,
    pub(crate) resumed: Counter,
    pub(crate) failed: Counter,
    pub(crate) timed_out: Counter,
    pub(crate) not_tls: Counter,
    /// HTTP that asks for no WebSocket, or for one that is not served.
    pub(crate) no_websocket: Counter,
    /// No header of the PROXY protocol, or a wrong one.
    pub(crate) no_proxy_header: Counter,
    /// Over QUIC, which does not tell whether they were full or resumed.
    pub(crate) quic: Counter,
}

/// Exchanges of enhanced authentication by what became of them.
pub(crate) struct Authentications {
    /// The client proved to know its password.
    pub(crate) proven: Counter,
    /// The proof was wrong, or there is no such username.
    pub(crate) wrong: Counter,
    /// A message that the mechanism does not know.
    pub(crate) malformed: Counter,
    /// The control plane could not be asked for the password.
    pub(crate) no_answer: Counter,
    /// A username of CONNECT that has no password and is no token.
    pub(crate) unknown: Counter,
}

/// What policies deny.
pub(crate) struct Denials {
    pub(crate) connect: Counter,
    pub(crate) publish: Counter,
    /// Of single filters.
    pub(crate) subscribe: Counter,
}

/// Links to other broker nodes, and messages on them.
pub(crate) struct Mesh {
    pub(crate) links: Level,
    pub(crate) frames: Counter,
    /// What the other node has not acknowledged: messages, and what else is told, ...
    pub(crate) queued: Level,
    /// ... and their bytes.
    pub(crate) queued_bytes: Level,
    pub(crate) resent: Counter,
    /// By QoS.
    pub(crate) lost: [Counter; 3],
}

/// The node's connection to the message log.
pub(crate) struct MessageLog {
    pub(crate) available: Level,
    /// PUBACK and PUBREC packets that wait for a commit.
    pub(crate) withheld: Level,
}

/// Refusals by the limit that made them.
pub(crate) struct Limits {
    pub(crate) connections: Counter,
    pub(crate) connections_per_address: Counter,
    pub(crate) connect_rate: Counter,
    pub(crate) connect_rate_per_address: Counter,
    pub(crate) handshakes: Counter,
    pub(crate) lookups: Counter,
    pub(crate) guesses: Counter,
    pub(crate) mailbox: Counter,
    pub(crate) outbound: Counter,
    pub(crate) descriptors: Counter,
    pub(crate) filters: Counter,
    /// Times that a client was not read for a while.
    pub(crate) publish_rate: Counter,
    pub(crate) retained: Counter,
    /// Messages for a client that is away.
    pub(crate) queued: Counter,
    /// Sessions of clients that are away.
    pub(crate) sessions: Counter,
    pub(crate) usage: Counter,
    /// Messages that the message log refused because its storage is full.
    pub(crate) log_quota: Counter,
    /// Messages that are too large for the message log.
    pub(crate) log_message_size: Counter,
}

/// Registers one family and hands out the counter of each label.
struct Counters {
    family: Family<Label, Counter>,
    label: &'static str,
}

impl Counters {
    fn of(&self, value: &'static str) -> Counter {
        self.family.get_or_create(&[(self.label, value)]).clone()
    }
}

struct Builder(Registry);

impl Builder {
    fn counters(&mut self, name: &str, help: &str, label: &'static str) -> Counters {
        let family = Family::<Label, Counter>::default();
        self.0.register(name, help, family.clone());
        Counters { family, label }
    }

    fn counter(&mut self, name: &str, help: &str) -> Counter {
        let counter = Counter::default();
        self.0.register(name, help, counter.clone());
        counter
    }

    fn level(&mut self, name: &str, help: &str) -> Level {
        let gauge = Level::default();
        self.0.register(name, help, gauge.clone());
        gauge
    }
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let mut b = Builder(Registry::with_prefix("revoq_broker"));
        // 10 microseconds to 5 seconds.
        let gate_seconds = Histogram::new(exponential_buckets(0.00001, 2.0, 20));
        b.0.register(
            "gate_seconds",
            "From the receipt of an event to its last gate shut",
            gate_seconds.clone(),
        );
        let cuts = b.counters("gates_shut", "Live sessions whose gate was shut", "cause");
        let handshakes = b.counters("handshakes", "Handshakes by result", "result");
        let authentications = b.counters("authentications", "Passwords and tokens by result", "result");
        let faults =
            b.counters("session_faults", "Sessions that a fault or a limit ended, by reason code", "reason");
        let handshake_failures =
            b.counters("handshake_failures", "TLS handshakes that failed, by cause", "cause");
        let limits = b.counters("limit_refusals", "What a limit refused", "limit");
        let denials = b.counters("policy_denials", "What policies denied", "action");
        let mesh = Mesh::new(&mut b);
        Metrics {
            connections: b.level("connections", "Open connections"),
            sessions: b.level("sessions", "Registered sessions"),
            data_streams: b.level("data_streams", "Data streams of MQTT over QUIC that are open"),
            view_revision: b.level("view_revision", "Revision of the view of credentials"),
            denied: b.level("denied_certificates", "Credentials in the denied set"),
            client_ids: b.level("client_ids", "Client ids that are held"),
            sessions_away: b.level("sessions_away", "Sessions that are kept while their clients are away"),
            followers: b.level("followers", "Administrators who follow what clients of this node publish"),
            outbound_bytes: b.level("outbound_bytes", "Memory of the messages queued for connected clients"),
            queued_bytes: b.level("queued_bytes", "Bytes of messages that wait for clients that are away"),
            connect_rate_addresses: b
                .level("connect_rate_addresses", "Addresses whose connect rate is remembered"),
            lookups_cached: b.level("lookups_cached", "Look-ups of certificates and passwords that are kept"),
            identities_cached: b.level("identities_cached", "Verified leaves that are kept"),
            retained_messages: b.level("retained_messages", "Retained messages"),
            retained_bytes: b.level("retained_bytes", "Bytes of topic, properties and payload of those"),
            lease_left_ms: b.level("lease_left_milliseconds", "Milliseconds for which the view is fresh"),
            clock_skew: b.level("clock_skew_seconds", "Distance between this node's clock and cluster time"),
            ready: b.level("ready", "1 while the node is ready: its view is fresh, and it does not drain"),
            handshakes: Handshakes::new(&handshakes),
            authentications: Authentications::new(&authentications),
            admitted: b.counter("admitted", "Clients let in"),
            refused: b.counter("refused", "Clients refused in CONNACK"),
            cuts: Cuts::new(|why| cuts.of(why)),
            resets: b.counter("resets", "Connections reset because they did not close in time"),
            gate_seconds,
            delivered: b.counter("delivered_messages", "Messages delivered, counted once per recipient"),
            published: b.counter("published_messages", "Messages taken from clients"),
            dropped: b.counter("dropped_messages", "QoS 0 messages dropped because a client was too slow"),
            expired: b
                .counter("expired_messages", "Messages whose expiry interval ran out while they waited"),
            oversized: b.counter("oversized_messages", "Messages larger than their client takes"),
            sessions_resumed: b.counter("sessions_resumed", "Sessions that went on with another connection"),
            sessions_expired: b.counter(
                "sessions_expired",
                "Sessions whose expiry interval ran out while their clients were away",
            ),
            watch_streams: b.counter("watch_streams", "Watch streams opened"),
            pauses: b.counter("pauses", "Pauses of this machine that the control plane's clock showed"),
            denials: Denials::new(&denials),
            mesh,
            log: MessageLog::new(&mut b),
            limits: Limits::new(&limits),
            faults,
            handshake_failures,
            dropped_wills: dropped_wills(&mut b),
            registry: b.0,
        }
    }

    /// Sessions that ended with this reason code because of a fault, or of a limit of the protocol.
    pub(crate) fn faults(&self, reason: ReasonCode) -> Counter {
        self.faults.of(reason.name())
    }

    /// TLS handshakes that failed for this cause; the log says more of some.
    pub(crate) fn handshake_failures(&self, cause: &'static str) -> Counter {
        self.handshake_failures.of(cause)
    }

    /// Wills that were not authorized when they fired.
    pub(crate) fn dropped_wills(&self, denial: WillDenial) -> Counter {
        self.dropped_wills.of(denial.name())
    }

    /// The text format of OpenMetrics.
    pub(crate) fn encode(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}

/// Every cause is exported from the start, at zero.
fn dropped_wills(b: &mut Builder) -> Counters {
    let counters = b.counters("dropped_wills", "Wills that were not authorized when they fired", "cause");
    for denial in WillDenial::ALL {
        counters.of(denial.name());
    }
    counters
}

impl Handshakes {
    fn new(results: &Counters) -> Handshakes {
        Handshakes {
            full: results.of("full"),
            resumed: results.of("resumed"),
            failed: results.of("failed"),
            timed_out: results.of("timed_out"),
            not_tls: results.of("not_tls"),
            no_websocket: results.of("no_websocket"),
            no_proxy_header: results.of("no_proxy_header"),
            quic: results.of("quic"),
        }
    }
}

impl Authentications {
    fn new(results: &Counters) -> Authentications {
        Authentications {
            proven: results.of("proven"),
            wrong: results.of("wrong"),
            malformed: results.of("malformed"),
            no_answer: results.of("no_answer"),
            unknown: results.of("unknown"),
        }
    }
}

impl Denials {
    fn new(actions: &Counters) -> Denials {
        Denials {
            connect: actions.of("connect"),
            publish: actions.of("publish"),
            subscribe: actions.of("subscribe"),
        }
    }
}

impl Mesh {
    fn new(b: &mut Builder) -> Mesh {
        let lost =
            b.counters("mesh_lost_messages", "Messages to another broker node that were lost, by QoS", "qos");
        Mesh {
            links: b.level("mesh_links", "Open links to other broker nodes"),
            frames: b.counter("mesh_frames", "Batches sent to other broker nodes"),
            queued: b.level("mesh_queued_items", "What other broker nodes have not acknowledged yet"),
            queued_bytes: b.level("mesh_queued_bytes", "Bytes of that"),
            resent: b.counter("mesh_resent_items", "What was sent again after a link was cut"),
            lost: ["0", "1", "2"].map(|qos| lost.of(qos)),
        }
    }
}

impl MessageLog {
    fn new(b: &mut Builder) -> MessageLog {
        MessageLog {
            available: b
                .level("message_log_available", "1 while the message log serves this node, or is not used"),
            withheld: b.level(
                "withheld_acknowledgements",
                "PUBACK and PUBREC packets that wait for the message log",
            ),
        }
    }
}

impl Limits {
    fn new(limits: &Counters) -> Limits {
        Limits {
            connections: limits.of("connections"),
            connections_per_address: limits.of("connections_per_address"),
            connect_rate: limits.of("connect_rate"),
            connect_rate_per_address: limits.of("connect_rate_per_address"),
            handshakes: limits.of("handshakes"),
            lookups: limits.of("lookups"),
            guesses: limits.of("guesses"),
            mailbox: limits.of("mailbox"),
            outbound: limits.of("outbound"),
            descriptors: limits.of("descriptors"),
            filters: limits.of("filters"),
            publish_rate: limits.of("publish_rate"),
            retained: limits.of("retained"),
            queued: limits.of("queued"),
            sessions: limits.of("sessions"),
            usage: limits.of("usage"),
            log_quota: limits.of("log_quota"),
            log_message_size: limits.of("log_message_size"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Shut;

    #[test]
    fn everything_is_encoded() {
        let metrics = Metrics::new();
        metrics.cuts.of(Shut::Denied).inc();
        metrics.limits.handshakes.inc();
        metrics.gate_seconds.observe(0.0005);
        let text = metrics.encode();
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
