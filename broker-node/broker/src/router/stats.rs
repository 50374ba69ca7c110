//! The counters behind a tenant's `$SYS` topics and its usage.

use std::sync::atomic::{AtomicU64, Ordering};

use revoq_session::{Message, PacketCount, PacketTraffic};

use super::TenantUsage;
use crate::registry::ConnectionEntry;

/// The topic prefix for statistics.
pub(crate) const SYS: &[u8] = b"$SYS/";
/// This many steps of matching one topic count as a message towards a rate quota.
const STEPS_PER_MESSAGE: usize = 256;

/// Statistics for one tenant's clients on this node, since the node started.
#[derive(Debug, Default)]
pub(crate) struct TenantStats {
    /// Connected clients.
    pub(crate) clients: AtomicU64,
    /// Messages that clients published.
    pub(crate) received: AtomicU64,
    /// Messages delivered to clients, counted once per recipient.
    pub(crate) sent: AtomicU64,
    /// Messages dropped because the recipient was too slow.
    pub(crate) dropped: AtomicU64,
    pub(crate) traffic_received: PacketTotals,
    pub(crate) traffic_sent: PacketTotals,
    /// Wills and messages from the API, which arrive in no packet of their own.
    submitted: Total,
    /// See [`TenantStats::matching_charge`].
    matching: AtomicU64,
    /// See [`TenantUsage::throttled_ms`].
    pub(super) throttled_ms: AtomicU64,
}

/// The MQTT packets of one direction.
#[derive(Debug, Default)]
pub(crate) struct PacketTotals {
    messages: Total,
    others: Total,
}

#[derive(Debug, Default)]
struct Total {
    count: AtomicU64,
    bytes: AtomicU64,
}

impl TenantStats {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Counts messages that were dropped for a slow client, for both the client and its tenant.
    pub(crate) fn count_dropped(&self, client: &ConnectionEntry, count: u64) {
        TenantStats::add(&self.dropped, count);
        TenantStats::add(&client.dropped, count);
    }

    #[inline]
    pub(crate) fn count_traffic(&self, packets: PacketTraffic) {
        self.traffic_received.add(packets.received);
        self.traffic_sent.add(packets.sent);
    }

    /// Counts a will, or a message from the API.
    pub(crate) fn count_submitted(&self, message: &Message) {
        self.submitted.add(1, message.size() as u64);
    }

    /// Counts the steps that matching a topic took, apart from one for each recipient.
    #[inline]
    pub(super) fn count_matching(&self, steps: usize) {
        if steps >= STEPS_PER_MESSAGE {
            TenantStats::add(&self.matching, (steps / STEPS_PER_MESSAGE) as u64);
        }
    }

    /// The number of messages that a rate quota is charged for topics that were expensive to match.
    pub(crate) fn matching_charge(&self) -> u64 {
        load(&self.matching)
    }

    pub(super) fn usage(&self) -> TenantUsage {
        let received = &self.traffic_received.messages;
        let sent = &self.traffic_sent.messages;
        TenantUsage {
            connections: load(&self.clients),
            messages_in: load(&received.count) + load(&self.submitted.count),
            bytes_in: load(&received.bytes) + load(&self.submitted.bytes),
            messages_out: load(&sent.count),
            bytes_out: load(&sent.bytes),
            throttled_ms: load(&self.throttled_ms),
        }
    }
}

impl PacketTotals {
    #[inline]
    fn add(&self, count: PacketCount) {
        self.messages.add(count.messages, count.message_bytes);
        self.others.add(count.packets.wrapping_sub(count.messages), count.bytes - count.message_bytes);
    }

    pub(crate) fn packets(&self) -> u64 {
        load(&self.messages.count) + load(&self.others.count)
    }

    pub(crate) fn bytes(&self) -> u64 {
        load(&self.messages.bytes) + load(&self.others.bytes)
    }
}

impl Total {
    #[inline]
    fn add(&self, count: u32, bytes: u64) {
        if count > 0 {
            TenantStats::add(&self.count, count.into());
            TenantStats::add(&self.bytes, bytes);
        }
    }
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}
