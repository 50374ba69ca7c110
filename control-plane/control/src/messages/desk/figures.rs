//! What the leader of messages counts.

use std::sync::atomic::{AtomicI64, AtomicU64};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_credentials::will::WillDenial;
use revoq_shard::query::Sums;

/// What the leader of messages counts. Handles, cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Figures {
    pub(super) entries: Counter<u64, AtomicU64>,
    pub(super) commands: Counter<u64, AtomicU64>,
    pub(super) streams: Gauge<i64, AtomicI64>,
    dropped_wills: Family<[(&'static str, &'static str); 1], Counter>,
    /// What all tenants have, as the state says.
    stored: [Gauge<i64, AtomicI64>; STORED.len()],
}

type Count = fn(&Sums) -> u64;

/// Sums over all tenants: their names, what they are, and where they come from.
const STORED: [(&str, &str, Count); 5] = [
    ("messages_waiting", "Messages that wait for kept sessions", |sums| sums.queued),
    ("messages_sessions", "Sessions, with those of connected clients", |sums| sums.sessions),
    ("messages_retained", "Retained messages", |sums| sums.retained),
    ("messages_dropped", "Messages that ever made way for others, or found no room", |sums| sums.dropped),
    ("messages_expired", "Messages that ever expired while they waited", |sums| sums.expired),
];

impl Figures {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let Figures { entries, commands, streams, dropped_wills, stored } = self;
        registry.register("messages_entries", "Entries of messages applied while leading", entries.clone());
        registry.register(
            "messages_commands",
            "Commands of broker nodes applied while leading",
            commands.clone(),
        );
        registry.register(
            "messages_streams",
            "Broker nodes served as the leader of messages",
            streams.clone(),
        );
        registry.register(
            "messages_dropped_wills",
            "Wills that were not authorized when they fired, while leading",
            dropped_wills.clone(),
        );
        for denial in WillDenial::ALL {
            // Exported from the start, at zero.
            self.dropped_wills(denial);
        }
        for ((name, help, _), gauge) in STORED.iter().zip(stored) {
            registry.register(*name, *help, gauge.clone());
        }
    }

    pub(super) fn dropped_wills(&self, denial: WillDenial) -> Counter {
        self.dropped_wills.get_or_create(&[("cause", denial.name())]).clone()
    }

    /// What all tenants have together.
    pub(super) fn set_stored(&self, tenants: &[Sums]) {
        for ((_, _, count), gauge) in STORED.iter().zip(&self.stored) {
            gauge.set(i64::try_from(tenants.iter().map(count).sum::<u64>()).unwrap_or(i64::MAX));
        }
    }
}
