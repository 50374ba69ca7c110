//! Enforces `outbound_bytes_max` by disconnecting the clients with the largest queues, in the tenant that holds
//! the most. Clients that keep up are not affected.

use std::collections::{BinaryHeap, HashMap};
use std::sync::atomic::Ordering;

use revoq_overload::Share;

use super::{MqttConnection, MqttServer};
use crate::clock;
use crate::gate::DisconnectCause;

/// The minimum time between two searches of the registry, in milliseconds.
const SHED_INTERVAL_MS: u64 = 20;
/// A search frees the bytes in excess of the limit, plus some headroom, so that the next search is not needed
/// immediately. The headroom is the limit divided by this value.
const HEADROOM_DIVISOR: usize = 8;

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
            self.server.shed();
        }
    }

    #[inline]
    pub(super) fn set_write_memory(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.write_memory, bytes);
        if before != bytes {
            self.server.session_config.backlog.resize_unwritten(before, bytes);
        }
    }
}

impl MqttServer {
    #[cold]
    fn shed(&self) {
        let now = clock::now().boot;
        let claim = |last: u64| (now >= last + SHED_INTERVAL_MS).then_some(now);
        if self.shed_at.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_err() {
            return;
        }
        let backlog = &self.session_config.backlog;
        let target = backlog.bytes_max() - backlog.bytes_max() / HEADROOM_DIVISOR;
        let mut excess = backlog.bytes().saturating_sub(target);
        let mut tenants = HashMap::<_, Vec<_>>::new();
        self.access.registry.each(|entry| match entry.queue_memory.load(Ordering::Relaxed) {
            0 => {}
            // The memory of a connection that is closing is about to be freed.
            bytes if !entry.gate.is_open() => excess = excess.saturating_sub(bytes),
            bytes => tenants.entry(Share::of(&entry.tenant)).or_default().push((bytes, entry.clone())),
        });
        let victims = select_victims(tenants.into_values().collect(), excess);
        let disconnected = victims.iter().filter(|entry| entry.cut(DisconnectCause::TooSlow)).count() as u64;
        if disconnected > 0 {
            self.metrics.cuts.of(DisconnectCause::TooSlow).inc_by(disconnected);
            self.metrics.limits.outbound.inc_by(disconnected);
            tracing::warn!(
                disconnected,
                "outbound_bytes_max is exceeded: disconnected the clients with the largest queues"
            );
        }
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
