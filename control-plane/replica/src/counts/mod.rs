//! Counters for the watch streams and the limits.

mod bridges;
mod crls;
mod jwks;
mod message_log;
mod webhooks;

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tracing::warn;

pub(crate) use message_log::MessageLogMetrics;

/// Why a broker is sent a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResyncReason {
    /// The broker node has no state yet.
    New,
    /// The changes that the node needs are no longer kept.
    Compacted,
    /// A change is too large for one message.
    Oversized,
    /// This cluster never reached the node's revision.
    Foreign,
}

/// Why a replica closes a watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamCloseReason {
    /// Nothing was received from the broker node.
    Silent,
    /// The node does not read its stream.
    Stalled,
    /// The node opened another stream.
    Replaced,
}

/// A limit that rejects or delays work. The replicated state names its own limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitKind {
    /// Connections to the API that arrived at `limits.connections`, or were refused beyond their tenant's share.
    Connections,
    /// gRPC calls that were refused beyond their tenant's share of the calls in progress.
    Calls,
    /// Connections that would have used the file descriptors reserved for this process.
    Descriptors,
    /// Broker nodes that were sent to another replica.
    Watchers,
    /// Broker nodes that waited for a snapshot.
    Snapshots,
    /// Queries that were not sent to a broker node.
    Queries,
    /// Sessions omitted from a broker node's response.
    AnswerSessions,
    /// Cuts omitted from a broker node's acknowledgement.
    AckCuts,
    /// Names omitted from a broker node's list of missing mesh links.
    NoLinkTo,
    /// Overflows of the queue to the leader. Each discards the queue and restarts the stream.
    Outbox,
    /// Lease requests that were rejected, because a node sent too many or runs too many processes.
    Renewals,
    /// Rejected requests of administrators to follow messages.
    Followers,
    /// Rejected requests to publish, because too many were open.
    PublishRequests,
    /// Rejected requests to trace a client.
    Traces,
    /// Findings that the message log did not publish or store, because too many waited or they were too large.
    FindingEvents,
    /// Stored findings that were deleted early, because their tenant had too many of their kind.
    StoredFindings,
    /// Parts of console pages without live updates, because too many pages were open.
    Pages,
    /// Reads of the message log that waited for memory.
    Responses,
    /// Past states of the message log that were released to make room for others.
    RetainedStates,
    /// CRLs that were too large.
    CrlBytes,
    /// JWK Sets that were too large.
    JwksBytes,
    /// API requests that waited to fetch a JWKS.
    JwksFetches,
    /// Sign-ins that were rejected because too many others waited for the identity provider.
    SsoExchanges,
    /// CRL and OCSP connections that waited for a free slot.
    RevocationConnections,
    /// CRL and OCSP requests above the rate limit.
    RevocationRequests,
    /// Requests that failed because too many waited for the external signer, or it had reached its rate limit.
    Signatures,
    /// Changes that were refused, because the replicas are low on disk space.
    Disk,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LimitLabel {
    limit: String,
}

/// Counters for the watch streams and the limits. Clones are cheap and share the values.
#[derive(Clone, Default)]
pub struct ReplicaCounters {
    snapshots: Family<ReasonLabel, Counter<u64, AtomicU64>>,
    cut_off: Family<ReasonLabel, Counter<u64, AtomicU64>>,
    limits: Family<LimitLabel, Counter<u64, AtomicU64>>,
    findings: Family<[(&'static str, &'static str); 1], Counter>,
    /// The metrics of the message log's leader.
    pub messages: MessageLogMetrics,
    /// The size of the responses to reads of the message log that have not been sent yet.
    pub(crate) response_bytes: Gauge,
    pub(crate) publish_requests_open: Gauge,
    pub(crate) crls: crls::CrlMetrics,
    pub(crate) jwks: jwks::JwksMetrics,
    pub(crate) bridges: bridges::BridgeMetrics,
    pub(crate) webhooks: webhooks::WebhookMetrics,
}

impl ReplicaCounters {
    pub fn register(&self, registry: &mut Registry) {
        let ReplicaCounters {
            bridges,
            webhooks,
            snapshots,
            crls,
            jwks,
            cut_off,
            limits,
            findings,
            messages,
            response_bytes,
            publish_requests_open,
        } = self;
        registry.register(
            "publish_requests_open",
            "API requests that are being published, or wait for a reply",
            publish_requests_open.clone(),
        );
        registry.register(
            "messages_response_bytes",
            "Bytes of unsent responses to reads of the message log",
            response_bytes.clone(),
        );
        messages.register(registry);
        crls.register(registry);
        jwks.register(registry);
        bridges.register(registry);
        webhooks.register(registry);
        registry.register(
            "watch_snapshots",
            "Full snapshots sent to broker nodes, by `reason`",
            snapshots.clone(),
        );
        registry.register(
            "watch_cut_off",
            "Streams of broker nodes that this replica closed, by `reason`",
            cut_off.clone(),
        );
        registry.register(
            "findings",
            "Findings that this replica raised as the leader, by `kind`",
            findings.clone(),
        );
        registry.register("limit_refusals", "Work rejected or delayed, by `limit`", limits.clone());
    }

    pub(crate) fn findings(&self, kind: &'static str, count: u64) {
        self.findings.get_or_create(&[("kind", kind)]).inc_by(count);
    }

    pub(crate) fn snapshot(&self, why: ResyncReason) {
        let reason = match why {
            ResyncReason::New => "new",
            ResyncReason::Compacted => "compacted",
            ResyncReason::Oversized => "oversized",
            ResyncReason::Foreign => "foreign",
        };
        self.snapshots.get_or_create(&ReasonLabel { reason }).inc();
    }

    pub(crate) fn cut_off(&self, why: StreamCloseReason) {
        let reason = match why {
            StreamCloseReason::Silent => "silent",
            StreamCloseReason::Stalled => "stalled",
            StreamCloseReason::Replaced => "replaced",
        };
        self.cut_off.get_or_create(&ReasonLabel { reason }).inc();
    }

    pub fn limit(&self, limit: LimitKind, times: usize) {
        let name = match limit {
            LimitKind::Connections => "connections",
            LimitKind::Calls => "calls",
            LimitKind::Descriptors => "descriptors",
            LimitKind::Watchers => "watchers",
            LimitKind::Snapshots => "snapshots",
            LimitKind::Queries => "queries",
            LimitKind::AnswerSessions => "answer_sessions",
            LimitKind::AckCuts => "ack_cuts",
            LimitKind::NoLinkTo => "no_link_to",
            LimitKind::Outbox => "outbox",
            LimitKind::Renewals => "renewals",
            LimitKind::Followers => "followers",
            LimitKind::PublishRequests => "publish_requests",
            LimitKind::Traces => "traces",
            LimitKind::FindingEvents => "finding_events",
            LimitKind::StoredFindings => "stored_findings",
            LimitKind::Pages => "pages",
            LimitKind::Responses => "responses",
            LimitKind::RetainedStates => "retained_states",
            LimitKind::CrlBytes => "crl_bytes",
            LimitKind::JwksBytes => "jwks_bytes",
            LimitKind::JwksFetches => "jwks_fetches",
            LimitKind::SsoExchanges => "sso_exchanges",
            LimitKind::RevocationConnections => "revocation_connections",
            LimitKind::RevocationRequests => "revocation_requests",
            LimitKind::Signatures => "signatures",
            LimitKind::Disk => "disk",
        };
        if times > 0 {
            self.named_limit(name, u64::try_from(times).unwrap_or(u64::MAX));
        }
    }

    /// Counts and logs audit entries whose credential or fence events can no longer be derived.
    pub(crate) fn skipped_events(&self, entries: u64, cause: &str) {
        if entries > 0 {
            warn!(entries, cause, "some changes may have no credential or fence event");
            self.named_limit("event_backlog", entries);
        }
    }

    /// Counts a rejection by a limit of the replicated state. `name` comes from a fixed list.
    pub fn state_limit(&self, name: &str) {
        self.named_limit(name, 1);
    }

    fn named_limit(&self, name: &str, times: u64) {
        self.limits.get_or_create(&LimitLabel { limit: name.to_owned() }).inc_by(times);
    }
}

#[cfg(test)]
impl ReplicaCounters {
    /// Returns the number of snapshots sent for a reason.
    pub(crate) fn snapshots_of(&self, reason: &'static str) -> u64 {
        self.snapshots.get_or_create(&ReasonLabel { reason }).get()
    }

    /// Returns the number of streams closed for a reason.
    pub(crate) fn cut_off_of(&self, reason: &'static str) -> u64 {
        self.cut_off.get_or_create(&ReasonLabel { reason }).get()
    }

    /// Returns how often a limit was hit.
    pub(crate) fn limit_of(&self, limit: &str) -> u64 {
        self.limits.get_or_create(&LimitLabel { limit: limit.to_owned() }).get()
    }
}
