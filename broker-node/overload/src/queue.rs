//! A queue that tenants share fairly, of clients that give up after an unknown time.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The longest wait in one queue of admission control.
///
/// A waiting client costs no CPU time, and many clients never retry.
pub const WAIT_MAX_MS: u64 = 50_000; // limit: connections
/// The longest wait while no client is served. It is below the usual connect timeout of 10 s, so that clients
/// learn the reason.
pub const STALL_MAX_MS: u64 = 8_000; // limit: connections
/// The maximum number of clients in one queue of admission control. Beyond it, the oldest client of the
/// largest tenant is closed, and counted in `connections_shed_total`.
pub const WAITING_MAX: usize = 16_384; // limit: connections
/// A wait of this length shows overload.
const OVERLOAD_WAIT_MS: u64 = 5_000;
/// So does a client that gives up after at least this long. An earlier one may be a health check.
pub(crate) const PATIENCE_MIN_MS: u64 = 500;
/// How long overload is assumed after a client gave up.
const OVERLOAD_MS: u64 = 5_000;
/// With more shares waiting at once, several use one lane. A turn for each of thousands would come too late for all.
const LANES_MAX: usize = 64;

/// Identifies the clients that together get one equal share of a resource, normally those of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Share(u64);

impl Share {
    /// The share of all addresses whose latest client was rejected.
    pub(crate) const REJECTED: Share = Share(0);
    /// The share of all clients whose tenant is not known yet.
    pub(crate) const UNKNOWN: Share = Share(1);

    /// The share of a tenant, or of whatever stands for a tenant that is not known yet.
    #[must_use]
    pub fn of(owner: impl Hash) -> Share {
        let mut hasher = DefaultHasher::new();
        owner.hash(&mut hasher);
        Share(hasher.finish())
    }
}

/// The place of a client in a [`FairQueue`].
#[derive(Clone, Copy, Debug)]
pub struct Place {
    lane: usize,
    number: u64,
}

/// Serves the share that has used the resource least (start-time fair queueing). Within a share, the oldest client
/// is first, but the newest under overload: the oldest would time out while it is served.
#[derive(Debug)]
pub struct FairQueue<T> {
    lanes: Vec<Lane<T>>,
    len: usize,
    arrivals: u64,
    /// The usage of the lane that was served last. An idle share saves up nothing.
    usage_min: u64,
    progress_at: u64,
}

#[derive(Debug)]
struct Lane<T> {
    share: Share,
    /// By order of arrival, with the time of arrival.
    waiting: BTreeMap<u64, (u64, T)>,
    usage: u64,
    overloaded_until: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { lanes: Vec::new(), len: 0, arrivals: 0, usage_min: 0, progress_at: 0 }
    }
}

impl<T> FairQueue<T> {
    /// The number of waiting clients.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "callers need the number")]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Adds a client.
    pub fn push(&mut self, now: u64, share: Share, client: T) -> Place {
        self.arrivals += 1;
        self.len += 1;
        let place = Place { lane: self.lane_of(share), number: self.arrivals };
        let lane = &mut self.lanes[place.lane];
        lane.usage = lane.usage.max(self.usage_min);
        lane.waiting.insert(place.number, (now, client));
        place
    }

    /// Removes a client that gave up, and returns whether it timed out in the queue.
    pub fn leave(&mut self, now: u64, place: Place) -> bool {
        let lane = &mut self.lanes[place.lane];
        let Some((since, _)) = lane.waiting.remove(&place.number) else { return false };
        self.len -= 1;
        let has_timed_out = since + PATIENCE_MIN_MS <= now;
        if has_timed_out {
            lane.overloaded_until = now + OVERLOAD_MS;
        }
        has_timed_out
    }

    /// Removes the client to serve next, and charges its share one unit.
    pub fn pop(&mut self, now: u64) -> Option<(Share, T)> {
        let lane =
            self.lanes.iter_mut().filter(|lane| !lane.waiting.is_empty()).min_by_key(|lane| lane.usage)?;
        let is_overloaded = now < lane.overloaded_until || lane.has_waited(now, OVERLOAD_WAIT_MS);
        let (_, (_, client)) =
            if is_overloaded { lane.waiting.pop_last() } else { lane.waiting.pop_first() }?;
        self.len -= 1;
        self.usage_min = lane.usage;
        lane.usage += 1;
        Some((lane.share, client))
    }

    /// Charges further units to a share that [`FairQueue::pop`] returned.
    pub fn charge(&mut self, share: Share, units: u64) {
        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.share == share) {
            lane.usage += units;
        }
    }

    /// Records that the resource has served a client.
    pub fn record_progress(&mut self, now: u64) {
        self.progress_at = now;
    }

    /// Removes a client that exceeds a limit. If the queue is too long, it is one of the largest share.
    pub fn pop_excess(&mut self, now: u64) -> Option<T> {
        let wait_ms = if self.progress_at + STALL_MAX_MS <= now { STALL_MAX_MS } else { WAIT_MAX_MS };
        let lane = match self.len {
            0 => None,
            1..=WAITING_MAX => self.lanes.iter_mut().find(|lane| lane.has_waited(now, wait_ms)),
            _ => self.lanes.iter_mut().max_by_key(|lane| lane.waiting.len()),
        };
        let (_, (_, client)) = lane?.waiting.pop_first()?;
        self.len -= 1;
        Some(client)
    }

    fn lane_of(&mut self, share: Share) -> usize {
        if let Some(own) = self.lanes.iter().position(|lane| lane.share == share) {
            return own;
        }
        let new = Lane { share, waiting: BTreeMap::new(), usage: 0, overloaded_until: 0 };
        if self.lanes.len() < LANES_MAX {
            self.lanes.push(new);
            return self.lanes.len() - 1;
        }
        let idle = self.lanes.iter().enumerate().filter(|(_, lane)| lane.waiting.is_empty());
        match idle.min_by_key(|(_, lane)| lane.usage) {
            // The usage stays, or a stream of new shares would always come first.
            Some((index, &Lane { usage, .. })) => {
                self.lanes[index] = Lane { usage, ..new };
                index
            }
            None => usize::from(share.0.to_le_bytes()[0]) % LANES_MAX,
        }
    }
}

impl<T> Lane<T> {
    fn has_waited(&self, now: u64, wait_ms: u64) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, (since, _))| since + wait_ms <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of(tenants: &[(char, usize)]) -> FairQueue<char> {
        let mut queue = FairQueue::default();
        for (tenant, clients) in tenants {
            (0..*clients).for_each(|_| _ = queue.push(0, Share::of(tenant), *tenant));
        }
        queue
    }

    #[test]
    fn shares_get_equal_amounts_of_work() {
        let mut queue = queue_of(&[('a', 1_000), ('b', 7)]);
        let served = (0..11).filter_map(|_| {
            let (share, tenant) = queue.pop(0)?;
            queue.charge(share, if tenant == 'a' { 2 } else { 0 });
            Some(tenant)
        });
        assert_eq!(served.collect::<String>(), "abbbabbbaba");
    }

    #[test]
    fn a_stream_of_new_shares_starves_no_other() {
        let mut queue = queue_of(&[('a', 10)]);
        let served = (0..20 * LANES_MAX).filter_map(|share| {
            queue.push(0, Share::of(share), 'x');
            queue.pop(0)
        });
        assert_eq!(served.filter(|(_, tenant)| *tenant == 'a').count(), 10);
        assert_eq!(queue.lanes.len(), LANES_MAX);
    }

    #[test]
    fn a_full_queue_sheds_from_its_largest_share() {
        let mut queue = queue_of(&[('a', 1), ('b', WAITING_MAX)]);
        assert_eq!([queue.pop_excess(0), queue.pop_excess(0)], [Some('b'), None]);
    }

    #[test]
    fn clients_wait_longer_while_others_are_served() {
        let mut queue = queue_of(&[('a', 2)]);
        assert_eq!([STALL_MAX_MS - 1, STALL_MAX_MS].map(|now| queue.pop_excess(now)), [None, Some('a')]);
        queue.record_progress(WAIT_MAX_MS - 1);
        assert_eq!([WAIT_MAX_MS - 1, WAIT_MAX_MS].map(|now| queue.pop_excess(now)), [None, Some('a')]);
    }
}
