//! Charges a connection's memory to its tenant. At a limit, the node disconnects the clients that hold the most, in
//! the tenant that holds the most. Other clients are not affected.

use std::collections::{BinaryHeap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use revoq_overload::Share;

use super::{MqttConnection, MqttServer};
use crate::clock;
use crate::gate::DisconnectCause;
use crate::registry::ConnectionEntry;

/// The most of a node's memory, or of its cgroup's limit, that unfinished packets, topic aliases and wills may use, in
/// percent, and at least 64 packets of `packet_size_max`. The clients that hold the most, in the tenant that holds the
/// most, are then disconnected (0x97), which counts as `client_memory`.
const CLIENT_MEMORY_PERCENT_MAX: usize = 15; // limit: client-input
const CLIENT_MEMORY_PACKETS_MIN: usize = 64;
/// The part of a connection's unfinished packets, topic aliases and will that is not counted.
const CLIENT_MEMORY_FREE_BYTES: usize = 4 * 1024; // limit: client-input
/// The minimum time between two searches of the registry, in milliseconds.
const SHED_INTERVAL_MS: u64 = 20;
/// A search frees the bytes in excess of the limit, plus some headroom, so that the next search is not needed
/// immediately. The headroom is the limit divided by this value.
const HEADROOM_DIVISOR: usize = 8;

/// The node's memory that clients fill by themselves, in contrast to that of the messages for them.
pub(crate) struct ClientMemory {
    bytes: AtomicUsize,
    bytes_max: usize,
    /// When the node last looked for clients to disconnect, in milliseconds on the boot clock.
    shed_at: AtomicU64,
}

/// A limit on memory that has been exceeded.
struct Excess<'a> {
    bytes: usize,
    bytes_max: usize,
    shed_at: &'a AtomicU64,
    held_by: fn(&ConnectionEntry) -> &AtomicUsize,
    cause: DisconnectCause,
}

impl ClientMemory {
    /// Creates the pool of a process that may use `memory` bytes.
    pub(crate) fn new(memory: usize, packet_size_max: u32) -> ClientMemory {
        let bytes_min = (packet_size_max as usize).saturating_mul(CLIENT_MEMORY_PACKETS_MIN);
        let bytes_max = bytes_min.max(memory / 100 * CLIENT_MEMORY_PERCENT_MAX);
        ClientMemory { bytes: AtomicUsize::new(0), bytes_max, shed_at: AtomicU64::new(0) }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl MqttConnection {
    /// Publishes the size of this client's queue. If it has grown, checks the node's limit.
    #[inline]
    pub(super) fn report_backlog(&mut self) {
        let unwritten = self.unwritten.len()
            + self.session.unwritten_bytes()
            + self.sum_over_streams(|stream| stream.unwritten.len());
        // A buffer keeps its memory until its last byte is written.
        self.set_write_memory(if unwritten == 0 { 0 } else { unwritten.max(self.write_memory) });
        let Some(accepted) = &self.accepted else { return };
        let reported = &accepted.registered.entry().queue_memory;
        let before = reported.load(Ordering::Relaxed);
        let now = self.session.queue_memory() + accepted.subscriptions.held_memory() + self.write_memory;
        if now != before {
            reported.store(now, Ordering::Relaxed);
        }
        let backlog = &self.server.session_config.backlog;
        if now > before && backlog.bytes() > backlog.bytes_max() {
            self.server.shed_slow_clients();
        }
    }

    #[inline]
    pub(super) fn set_write_memory(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.write_memory, bytes);
        if before != bytes {
            self.server.session_config.backlog.resize_unwritten(before, bytes);
        }
    }

    /// Publishes this client's part of [`ClientMemory`]. If it has grown, checks the node's limit.
    #[inline]
    pub(super) fn report_client_memory(&mut self) {
        let unread = self.unread.capacity() + self.sum_over_streams(|stream| stream.unread.capacity());
        let Some(accepted) = &self.accepted else { return };
        let now = (unread + self.session.client_memory()).saturating_sub(CLIENT_MEMORY_FREE_BYTES);
        let before = self.client_memory;
        if now == before {
            return;
        }
        accepted.registered.entry().client_memory.store(now, Ordering::Relaxed);
        self.set_client_memory(now);
        let pool = &self.server.client_memory;
        if now > before && pool.bytes() > pool.bytes_max {
            self.server.shed_large_clients();
        }
    }

    /// Lets a QUIC client send more at once, if it needs that and its tenant has room.
    #[inline]
    pub(super) fn grow_receive_window(&mut self) {
        let (Some(quic), Some(accepted)) = (self.stream.quic(), &self.accepted) else { return };
        if quic.has_data_streams() && !self.session.wants_bytes() {
            quic.window.record_stall();
        }
        if !quic.grow_window(&accepted.subscriptions.tenant_router.quic_windows) {
            self.server.metrics.limits.quic_windows.inc();
        }
    }

    pub(super) fn set_client_memory(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.client_memory, bytes);
        self.server.client_memory.bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl MqttServer {
    #[cold]
    fn shed_slow_clients(&self) {
        let backlog = &self.session_config.backlog;
        let disconnected = self.shed(&Excess {
            bytes: backlog.bytes(),
            bytes_max: backlog.bytes_max(),
            shed_at: &self.shed_at,
            held_by: |entry| &entry.queue_memory,
            cause: DisconnectCause::TooSlow,
        });
        if disconnected > 0 {
            self.metrics.limits.outbound.inc_by(disconnected);
            tracing::warn!(
                disconnected,
                "outbound_bytes_max is exceeded: disconnected the clients with the largest queues"
            );
        }
    }

    #[cold]
    fn shed_large_clients(&self) {
        let pool = &self.client_memory;
        let disconnected = self.shed(&Excess {
            bytes: pool.bytes(),
            bytes_max: pool.bytes_max,
            shed_at: &pool.shed_at,
            held_by: |entry| &entry.client_memory,
            cause: DisconnectCause::MemoryLimit,
        });
        if disconnected > 0 {
            self.metrics.limits.client_memory.inc_by(disconnected);
            tracing::warn!(
                disconnected,
                bytes_max = pool.bytes_max,
                "unfinished packets, topic aliases and wills use too much memory: disconnected the clients that hold \
                 the most; lower packet_size_max, or add memory"
            );
        }
    }

    /// Disconnects clients to get below a limit, and returns their number.
    fn shed(&self, over: &Excess<'_>) -> u64 {
        let now = clock::now().boot;
        let claim = |last: u64| (now >= last + SHED_INTERVAL_MS).then_some(now);
        if over.shed_at.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_err() {
            return 0;
        }
        let mut excess = over.bytes.saturating_sub(over.bytes_max - over.bytes_max / HEADROOM_DIVISOR);
        let mut tenants = HashMap::<_, Vec<_>>::new();
        self.access.registry.each(|entry| match (over.held_by)(entry).load(Ordering::Relaxed) {
            0 => {}
            // The memory of a connection that is closing is about to be freed.
            bytes if !entry.gate.is_open() => excess = excess.saturating_sub(bytes),
            bytes => tenants.entry(Share::of(&entry.tenant)).or_default().push((bytes, entry.clone())),
        });
        let victims = select_victims(tenants.into_values().collect(), excess);
        let disconnected = victims.iter().filter(|entry| entry.cut(over.cause)).count() as u64;
        self.metrics.cuts.of(over.cause).inc_by(disconnected);
        disconnected
    }
}

/// Selects clients that hold `excess` bytes, from each tenant's clients and the bytes that they hold. Each is the
/// largest of the tenant that holds the most at that point.
fn select_victims<T>(mut tenants: Vec<Vec<(usize, T)>>, mut excess: usize) -> Vec<T> {
    let mut totals = BinaryHeap::new();
    for (index, clients) in tenants.iter_mut().enumerate() {
        clients.sort_unstable_by_key(|(bytes, _)| *bytes);
        totals.push((clients.iter().map(|(bytes, _)| bytes).sum::<usize>(), index));
    }
    let mut victims = Vec::new();
    while excess > 0
        && let Some((total, index)) = totals.pop()
    {
        if let Some((bytes, client)) = tenants[index].pop() {
            excess = excess.saturating_sub(bytes);
            totals.push((total - bytes, index));
            victims.push(client);
        }
    }
    victims
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenant_that_holds_the_most_loses_its_largest_clients() {
        let tenants = || vec![vec![(3, "a3"), (5, "a5"), (1, "a1"), (4, "a4")], vec![(7, "b7")]];
        assert_eq!(select_victims(tenants(), 9), ["a5", "a4"]);
        assert_eq!(select_victims(tenants(), 100), ["a5", "a4", "b7", "a3", "a1"]);
    }
}
