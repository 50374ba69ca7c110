//! Remembers the addresses whose latest client was rejected. Before TLS, nothing else identifies a client.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

/// An address displaces any other that has the same slot.
const SLOTS: usize = 1 << 18;
/// How long an address has a low priority after one of its clients was rejected.
const LIFETIME_S: u32 = 600; // limit: connections

/// A table of 2 MiB, however many addresses there are.
#[derive(Debug)]
pub(crate) struct RejectedAddresses {
    /// A tag of the address, and the second at which its rejection stops counting.
    slots: Vec<(u32, u32)>,
    seed: u64,
}

impl RejectedAddresses {
    pub(crate) fn new(seed: u64) -> RejectedAddresses {
        RejectedAddresses { slots: vec![(0, 0); SLOTS], seed }
    }

    pub(crate) fn contains(&self, now: u64, address: IpAddr) -> bool {
        let (slot, tag) = self.locate(address);
        matches!(self.slots[slot], (stored, until) if stored == tag && seconds(now) < until)
    }

    pub(crate) fn set(&mut self, now: u64, address: IpAddr, is_rejected: bool) {
        let (slot, tag) = self.locate(address);
        if is_rejected {
            self.slots[slot] = (tag, seconds(now).saturating_add(LIFETIME_S));
        } else if self.slots[slot].0 == tag {
            self.slots[slot] = (0, 0);
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "each part takes some bits of the hash")]
    fn locate(&self, address: IpAddr) -> (usize, u32) {
        let mut hasher = DefaultHasher::new();
        (self.seed, address).hash(&mut hasher);
        let hash = hasher.finish();
        (hash as usize % SLOTS, (hash >> 32) as u32)
    }
}

fn seconds(now: u64) -> u32 {
    u32::try_from(now / 1_000).unwrap_or(u32::MAX)
}
