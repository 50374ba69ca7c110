//! The order in which a node's ready work gets CPU time.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use crate::Share;

/// A job is charged at most this, because its thread may have been suspended while it ran.
const CHARGE_MAX: Duration = Duration::from_millis(20);
/// The least and the greatest factor by which the time of work other than [`Priority::Live`] is multiplied.
const WEIGHT_MIN: usize = 4;
const WEIGHT_MAX: usize = 256;
/// The factor grows by one for this many live jobs of the tenant.
const LIVE_JOBS_PER_WEIGHT: usize = 2;
/// An empty lane keeps room for this many jobs.
const IDLE_CAPACITY: usize = 1024;
/// Idle lanes are not forgotten while there are fewer lanes than this.
const PRUNE_AT_MIN: usize = 64;

/// A kind of work. A busy lane of [`Priority::Live`] gets at least four times the CPU time of any other busy lane.
///
/// A tenant's other lanes get less the more live jobs it has. A cheap wakeup can cause much live work, such as a write over
/// QUIC and the client's response, which must not pile up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Work for which a connected client is probably waiting.
    Live,
    /// Handshakes and authentication.
    Connecting,
    /// Work that arises for one connection at a time, but may do so for a whole fleet, such as that of a timer.
    Deferred,
    /// Work that one event causes for many connections. It has its own lane, so that it does not delay the above.
    Bulk,
}

/// The work of one kind for one tenant, which runs in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane {
    /// Ordered first, so that it breaks ties.
    pub priority: Priority,
    /// The tenant.
    pub share: Share,
}

/// Ready jobs, of which the next comes from the lane that has used the least CPU time (start-time fair queueing).
///
/// A lane that was idle is therefore served next, however many jobs the others have. A sole lane gets all the time.
/// Every operation is logarithmic in the number of lanes.
#[derive(Debug)]
pub struct RunQueue<T> {
    lanes: BTreeMap<Lane, LaneState<T>>,
    /// Each lane that has jobs, with a lower bound of its usage.
    ready: BinaryHeap<Reverse<(u64, Lane)>>,
    /// The paused tenants, each with the lanes that were taken out of `ready`.
    paused: BTreeMap<Share, Vec<Lane>>,
    len: usize,
    /// The usage of the lane that was served last. An idle lane saves up nothing.
    usage_min: u64,
    /// The number of lanes at which idle ones are forgotten.
    prune_at: usize,
}

#[derive(Debug)]
struct LaneState<T> {
    jobs: VecDeque<T>,
    /// In weighted nanoseconds.
    usage: u64,
}

impl Lane {
    /// The lane of all connections whose tenant is not known yet.
    pub const CONNECTING: Lane = Lane { priority: Priority::Connecting, share: Share::UNKNOWN };
}

impl<T> Default for RunQueue<T> {
    fn default() -> RunQueue<T> {
        RunQueue {
            lanes: BTreeMap::new(),
            ready: BinaryHeap::new(),
            paused: BTreeMap::new(),
            len: 0,
            usage_min: 0,
            prune_at: PRUNE_AT_MIN,
        }
    }
}

impl<T> RunQueue<T> {
    /// The number of jobs.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "callers need the number")]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Adds a job behind the others of its lane.
    pub fn push_back(&mut self, lane: Lane, job: T) {
        self.make_room(lane).push_back(job);
    }

    /// Adds a job that continues interrupted work. Other lanes may still run first.
    pub fn push_front(&mut self, lane: Lane, job: T) {
        self.make_room(lane).push_front(job);
    }

    /// Removes the job to run next. [`RunQueue::charge`] should follow once it has run.
    pub fn pop(&mut self) -> Option<(Lane, T)> {
        loop {
            let mut first = self.ready.peek_mut()?;
            let Reverse((usage, lane)) = *first;
            if let Some(lanes) = self.paused.get_mut(&lane.share) {
                lanes.push(lane);
                PeekMut::pop(first);
                continue;
            }
            let state = self.lanes.get_mut(&lane).expect("a lane with jobs is not forgotten");
            if usage < state.usage {
                *first = Reverse((state.usage, lane));
                continue;
            }
            let job = state.jobs.pop_front().expect("a ready lane has jobs");
            drop(first);
            if state.jobs.is_empty() {
                self.ready.pop();
                state.jobs.shrink_to(IDLE_CAPACITY);
            }
            self.len -= 1;
            self.usage_min = usage;
            return Some((lane, job));
        }
    }

    /// Holds back a tenant's jobs until [`RunQueue::resume`].
    pub fn pause(&mut self, share: Share) {
        self.paused.entry(share).or_default();
    }

    /// Ends a pause, during which the tenant has saved up nothing.
    pub fn resume(&mut self, share: Share) {
        for lane in self.paused.remove(&share).into_iter().flatten() {
            let state = self.lanes.get_mut(&lane).expect("a lane with jobs is not forgotten");
            state.usage = state.usage.max(self.usage_min);
            self.ready.push(Reverse((state.usage, lane)));
        }
    }

    /// Records the time that a job took.
    pub fn charge(&mut self, lane: Lane, time: Duration) {
        let weight = self.weight(lane);
        if let Some(state) = self.lanes.get_mut(&lane) {
            let weighted = u64::from(time.min(CHARGE_MAX).subsec_nanos()) * weight as u64;
            state.usage += weighted.min(u64::from(CHARGE_MAX.subsec_nanos()) * WEIGHT_MIN as u64);
        }
    }

    fn weight(&self, lane: Lane) -> usize {
        if lane.priority == Priority::Live {
            return 1;
        }
        let live = self.lanes.get(&Lane { priority: Priority::Live, ..lane });
        WEIGHT_MAX.min(WEIGHT_MIN + live.map_or(0, |live| live.jobs.len()) / LIVE_JOBS_PER_WEIGHT)
    }

    /// The lanes that have jobs.
    pub fn ready_lanes(&self) -> impl Iterator<Item = Lane> {
        self.ready.iter().map(|Reverse((_, lane))| lane).chain(self.paused.values().flatten()).copied()
    }

    /// Returns the jobs of a lane, to which the caller adds one.
    fn make_room(&mut self, lane: Lane) -> &mut VecDeque<T> {
        if self.lanes.len() >= self.prune_at {
            self.lanes.retain(|_, state| !state.jobs.is_empty());
            self.prune_at = PRUNE_AT_MIN.max(2 * self.lanes.len());
        }
        let state = self.lanes.entry(lane).or_insert_with(|| LaneState { jobs: VecDeque::new(), usage: 0 });
        if state.jobs.is_empty() {
            state.usage = state.usage.max(self.usage_min);
            self.ready.push(Reverse((state.usage, lane)));
        }
        self.len += 1;
        &mut state.jobs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn lane(tenant: impl std::hash::Hash, priority: Priority) -> Lane {
        Lane { priority, share: Share::of(tenant) }
    }

    /// Runs jobs that are ready again at once, and whose value is their duration. Returns the time that `of` gets.
    fn run(queue: &mut RunQueue<Duration>, total: Duration, of: Lane) -> Duration {
        let mut elapsed = Duration::ZERO;
        let mut own = Duration::ZERO;
        while elapsed < total {
            let (lane, time) = queue.pop().expect("jobs never end");
            queue.charge(lane, time);
            queue.push_back(lane, time);
            elapsed += time;
            own += if lane == of { time } else { Duration::ZERO };
        }
        own
    }

    #[test]
    fn an_idle_tenant_is_served_next_however_many_jobs_another_has() {
        for jobs in [1_000, 10_000] {
            let mut queue = RunQueue::default();
            (0..jobs).for_each(|_| queue.push_back(lane("busy", Priority::Live), MS));
            let quiet = lane("quiet", Priority::Live);
            run(&mut queue, 100 * MS, quiet);
            queue.push_back(quiet, MS);
            assert_eq!(queue.pop(), Some((quiet, MS)));
            assert_eq!(queue.len(), jobs);
        }
    }

    #[test]
    fn busy_tenants_get_equal_time_whatever_their_jobs_cost() {
        let mut queue = RunQueue::default();
        let light = lane("light", Priority::Live);
        (0..100).for_each(|_| queue.push_back(lane("heavy", Priority::Live), 10 * MS));
        run(&mut queue, 1_000 * MS, light);
        queue.push_back(light, MS / 10);
        let time = run(&mut queue, 1_000 * MS, light);
        assert!(time.abs_diff(500 * MS) <= 10 * MS, "an idle tenant saves up nothing: {time:?}");
    }

    #[test]
    fn a_paused_tenant_neither_runs_nor_saves_up_time() {
        let mut queue = RunQueue::default();
        let paused = lane("paused", Priority::Live);
        queue.push_back(paused, MS);
        queue.pause(paused.share);
        assert_eq!(queue.pop(), None);
        assert!(queue.ready_lanes().eq([paused]));
        queue.push_back(lane("other", Priority::Live), MS);
        assert_eq!(run(&mut queue, 1_000 * MS, paused), Duration::ZERO);
        queue.resume(paused.share);
        assert!(run(&mut queue, 100 * MS, paused).abs_diff(50 * MS) <= MS);
    }

    #[test]
    fn live_work_comes_first_but_starves_nothing() {
        for priority in [Priority::Connecting, Priority::Deferred, Priority::Bulk] {
            let mut queue = RunQueue::default();
            queue.push_back(lane("a", priority), MS);
            queue.push_back(lane("a", Priority::Live), MS);
            assert_eq!(run(&mut queue, 1_000 * MS, lane("a", priority)), 200 * MS);
        }
    }

    #[test]
    fn the_live_work_that_wakeups_cause_does_not_pile_up() {
        let [live, bulk] = [Priority::Live, Priority::Bulk].map(|priority| lane("fleet", priority));
        for wakeups in [1_000, 10_000] {
            let mut queue = RunQueue::default();
            (0..wakeups).for_each(|_| queue.push_back(bulk, MS / 100));
            while let Some((lane, time)) = queue.pop() {
                queue.charge(lane, time);
                if lane == bulk {
                    queue.push_back(live, 50 * time);
                }
                assert!(queue.lanes[&live].jobs.len() <= 100);
            }
        }
    }

    #[test]
    fn a_suspended_thread_does_not_starve_its_tenant() {
        let mut queue = RunQueue::default();
        let paused = lane("paused", Priority::Live);
        queue.push_back(paused, MS);
        queue.push_back(lane("other", Priority::Live), MS);
        queue.charge(paused, Duration::from_secs(30));
        assert_eq!(run(&mut queue, CHARGE_MAX + 20 * MS, paused), 10 * MS);
    }

    #[test]
    fn interrupted_work_continues_ahead_of_its_lane() {
        let mut queue = RunQueue::default();
        queue.push_back(Lane::CONNECTING, "second");
        queue.push_back(Lane::CONNECTING, "third");
        queue.push_front(Lane::CONNECTING, "first");
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, job)| job).collect();
        assert_eq!(order, ["first", "second", "third"]);
    }

    #[test]
    fn idle_lanes_are_forgotten() {
        let mut queue = RunQueue::default();
        for tenant in 0..10_000 {
            queue.push_back(lane(tenant, Priority::Live), ());
            assert!(queue.pop().is_some() && queue.lanes.len() <= PRUNE_AT_MIN);
        }
    }
}
