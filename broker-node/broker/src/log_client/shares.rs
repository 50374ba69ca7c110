//! Counts each tenant's part of the commands that are in flight to the message log, or wait for it.

use std::collections::HashMap;

use revoq_message_log::{CommandQueue, LogCommand};
use revoq_overload::Share;

use crate::pool::{Holdings, Tenancy};

/// Nothing is counted while the cluster has one tenant.
#[derive(Default)]
pub(super) struct CommandShares {
    tenancy: Tenancy,
    /// The tenant and the [weight](CommandQueue::weight) of the commands in flight, by number.
    commands: HashMap<u64, (Share, usize)>,
    in_flight: Holdings,
    /// The weight of the commands that wait, in bytes.
    waiting: Holdings,
    /// The size of each tenant's latest command. Room is checked before a packet is read, so this stands in for
    /// the size of the next.
    latest_bytes: HashMap<Share, usize>,
    /// The largest weight since nothing was in flight.
    weight_max: usize,
}

/// Whether the client of a command waits until there is room.
pub(super) fn is_counted(command: &LogCommand<'_>) -> bool {
    use LogCommand::{Publish, PublishShared, Subscribe, Unsubscribe};
    matches!(command, Publish(_) | PublishShared(_) | Subscribe(_) | Unsubscribe { .. })
}

impl CommandShares {
    pub(super) fn new(tenancy: Tenancy) -> CommandShares {
        CommandShares { tenancy, ..CommandShares::default() }
    }

    pub(super) fn is_shared(&self) -> bool {
        self.tenancy.is_shared()
    }

    pub(super) fn clear(&mut self) {
        *self = CommandShares::new(self.tenancy.clone());
    }

    pub(super) fn add_waiting(&mut self, share: Share, memory: usize) {
        self.waiting.add(share, memory);
    }

    pub(super) fn remove_waiting(&mut self, share: Share, memory: usize) {
        self.waiting.remove(&share, memory);
    }

    pub(super) fn add_in_flight(&mut self, share: Share, number: u64, bytes: usize) {
        let weight = CommandQueue::weight(bytes);
        self.commands.insert(number, (share, weight));
        self.in_flight.add(share, weight);
        self.latest_bytes.insert(share, bytes);
        self.weight_max = self.weight_max.max(weight);
    }

    pub(super) fn remove_in_flight(&mut self, number: u64) {
        if let Some((share, weight)) = self.commands.remove(&number) {
            self.in_flight.remove(&share, weight);
        }
        if self.commands.is_empty() {
            self.weight_max = 0;
        }
    }

    /// Whether [`CommandShares::may_send`] can be false for any tenant.
    pub(super) fn is_crowded(&self) -> bool {
        let used = self.in_flight.used();
        used > 0 && !self.tenancy.admits(CommandQueue::WEIGHT_MAX, used, used, self.weight_max)
    }

    /// Whether a tenant may have another command in flight. It may always have one.
    pub(super) fn may_send(&self, share: Share) -> bool {
        self.in_flight.of(&share) == 0
            || self.in_flight.admits(&self.tenancy, CommandQueue::WEIGHT_MAX, &share, self.next_weight(share))
    }

    /// Whether a tenant uses less than half of what it may, in a cluster with several tenants.
    pub(super) fn has_spare_room(&self, share: Share) -> bool {
        let amount = self.in_flight.of(&share) + 2 * self.next_weight(share);
        self.is_shared() && self.in_flight.admits(&self.tenancy, CommandQueue::WEIGHT_MAX, &share, amount)
    }

    /// Whether a tenant's waiting commands take less memory than a quarter of those in flight may.
    pub(super) fn has_spare_room_to_wait(&self, share: Share) -> bool {
        self.waiting.of(&share) < CommandQueue::WEIGHT_MAX / 4
    }

    /// Whether a tenant may add to the waiting commands, which may have `bytes_max` together.
    pub(super) fn may_wait(&self, share: Share, bytes_max: usize) -> bool {
        self.waiting.of(&share) == 0
            || self.waiting.admits(&self.tenancy, bytes_max, &share, 2 * self.next_weight(share))
    }

    fn next_weight(&self, share: Share) -> usize {
        CommandQueue::weight(self.latest_bytes.get(&share).copied().unwrap_or(0))
    }
}
