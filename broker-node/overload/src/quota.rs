//! Paces the publishers of a tenant that has a quota on messages or bytes per second.

use revoq_limits::{Rate, RateLimiter};

/// The interval between two calls of [`RateQuota::tick`], in milliseconds.
pub const QUOTA_TICK_MS: u64 = 50;
/// An idle tenant saves up to this many milliseconds of its quota.
const BURST_MS: u64 = 1_000;
/// The longest that the publishers of a tenant wait for it to get back within its rate quota. Traffic beyond that
/// is not charged.
const DEBT_MAX_MS: u64 = 60_000; // limit: client-input
/// The longest that one report of another node holds publishers back, in milliseconds.
const HOLD_MAX_MS: u64 = 1_000;
/// An unused window shrinks by an eighth this often, in milliseconds.
const DECAY_INTERVAL_MS: u64 = 1_000;
/// The initial window holds this many milliseconds of the quota, for messages of `TYPICAL_BYTES`.
const INITIAL_WINDOW_MS: u64 = 2;
const TYPICAL_BYTES: u64 = 256;
const SMALLEST_BYTES: u64 = 8;
const NS_PER_MS: u64 = 1_000_000;

/// The quotas of a tenant. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Messages per second.
    pub messages: Option<u64>,
    /// Bytes per second.
    pub bytes: Option<u64>,
}

/// An amount of received and sent messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
}

/// The turns that one publisher has taken since a tick.
#[derive(Debug, Default)]
pub struct TurnsTaken {
    tick: u64,
    count: u64,
}

/// One node's token bucket for a tenant. It is charged the traffic of all nodes, so their buckets agree.
///
/// A publisher needs a *turn* for each message. The cost of a message is known only once it has been delivered, a
/// tick or two later, so a full bucket does not justify any number of turns. A *window* limits the turns per tick.
/// It starts small, doubles while publishers wait and the traffic is below the quota, and is small again after
/// any debt.
///
/// A publisher that gets no turn from [`try_take`](RateQuota::try_take) joins a queue, which the caller serves in
/// order after each [`tick`](RateQuota::tick).
#[derive(Debug)]
pub struct RateQuota {
    rates: Rates,
    /// One for each rate.
    limiters: [RateLimiter; 2],
    /// For each rate, the cost of the traffic since the last tick, in nanoseconds.
    recent_ns: [u64; 2],
    held_until: u64,
    window: u64,
    /// The turns that remain until the next tick.
    left: u64,
    /// The most turns that one publisher may take until the next tick.
    share: u64,
    ticked_at: u64,
    /// The last tick at which no publisher was held back by debt.
    flowed_at: u64,
}

impl RateQuota {
    /// Creates a full bucket.
    #[must_use]
    pub fn new(now: u64, rates: Rates) -> RateQuota {
        let window = rates.initial_window();
        RateQuota {
            rates,
            limiters: Default::default(),
            recent_ns: [0; 2],
            held_until: 0,
            window,
            left: window,
            share: u64::MAX,
            ticked_at: now,
            flowed_at: now,
        }
    }

    /// Returns the rates with which the bucket was created.
    #[must_use]
    pub fn rates(&self) -> Rates {
        self.rates
    }

    /// Charges the traffic of any node.
    pub fn charge(&mut self, now: u64, traffic: Traffic) {
        let charges = [(traffic.messages, self.rates.messages), (traffic.bytes, self.rates.bytes)];
        for (n, (units, per_s)) in charges.into_iter().enumerate() {
            let Some(rate) = per_s.map(Rate::per_second) else { continue };
            self.limiters[n].charge(now, rate, units);
            self.limiters[n].forgive_after(now + BURST_MS + DEBT_MAX_MS);
            self.recent_ns[n] = self.recent_ns[n].saturating_add(rate.cost_ns(units));
        }
        if self.debt_ms(now) > 0 {
            self.left = 0;
        }
    }

    /// Returns the time until the bucket is out of debt, in milliseconds.
    #[must_use]
    pub fn debt_ms(&self, now: u64) -> u64 {
        self.limiters[0].settled_at(BURST_MS).max(self.limiters[1].settled_at(BURST_MS)).saturating_sub(now)
    }

    /// Gives no turns while the publishers of another node wait for its debt. Otherwise a node that has missed
    /// some traffic would use the whole quota, and the other would stay in debt.
    pub fn hold(&mut self, now: u64, debt_ms: u64) {
        self.held_until = self.held_until.max(now + debt_ms.min(HOLD_MAX_MS));
    }

    /// Returns whether a publisher that is not queued may publish a message now.
    #[must_use]
    pub fn try_take(&mut self, taken: &mut TurnsTaken) -> bool {
        if taken.tick != self.ticked_at {
            *taken = TurnsTaken { tick: self.ticked_at, count: 0 };
        }
        let has_turn = self.left > 0 && taken.count < self.share;
        self.left -= u64::from(has_turn);
        taken.count += u64::from(has_turn);
        has_turn
    }

    /// Starts the next window. Returns how many of the `waiting` publishers get one turn each.
    #[must_use]
    pub fn tick(&mut self, now: u64, waiting: u64) -> u64 {
        self.adapt_window(now, waiting);
        self.ticked_at = now;
        self.recent_ns = [0; 2];
        // Deliveries of stored messages can keep a tenant in debt, but must not stop its publishers for ever.
        let is_overdue = now.saturating_sub(self.flowed_at) > DEBT_MAX_MS;
        let turns = if self.is_blocked(now) && !is_overdue { 0 } else { self.window };
        if turns > 0 || waiting == 0 {
            self.flowed_at = now;
        }
        let served = turns.min(waiting);
        self.left = turns - served;
        self.share = turns.checked_div(waiting).unwrap_or(u64::MAX);
        served
    }

    fn is_blocked(&self, now: u64) -> bool {
        self.debt_ms(now) > 0 || now < self.held_until
    }

    fn adapt_window(&mut self, now: u64, waiting: u64) {
        let elapsed_ns = now.saturating_sub(self.ticked_at) * NS_PER_MS;
        let is_below_quota = self.recent_ns.iter().all(|cost| *cost <= elapsed_ns);
        let is_decay_due = now / DECAY_INTERVAL_MS != self.ticked_at / DECAY_INTERVAL_MS;
        if self.is_blocked(now) {
            // Every node starts again, or the one with the largest window would keep most of the quota.
            self.window = self.window.div_ceil(2).min(self.rates.initial_window());
        } else if waiting > 0 && self.flowed_at == self.ticked_at && is_below_quota {
            self.window = self.window.saturating_mul(2).min(self.rates.window_max());
        } else if waiting == 0 && is_decay_due && self.left > self.window / 2 {
            self.window = (self.window - self.window.div_ceil(8)).max(self.rates.initial_window());
        }
    }
}

impl Rates {
    fn initial_window(self) -> u64 {
        self.messages_in(INITIAL_WINDOW_MS, TYPICAL_BYTES).max(2)
    }

    /// Twice the quota, so that a tenant can spend what it has saved.
    fn window_max(self) -> u64 {
        self.messages_in(2 * QUOTA_TICK_MS, SMALLEST_BYTES).max(4)
    }

    /// The number of messages of size `bytes` that the rates allow in `duration_ms`.
    fn messages_in(self, duration_ms: u64, bytes: u64) -> u64 {
        let per_s = self.messages.into_iter().chain(self.bytes.map(|rate| rate / bytes)).min();
        per_s.unwrap_or(u64::MAX).saturating_mul(duration_ms) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000;
    const BYTES: u64 = 100;

    fn messages(per_s: u64) -> Rates {
        Rates { messages: Some(per_s), bytes: None }
    }

    fn traffic(messages: u64) -> Traffic {
        Traffic { messages, bytes: messages * BYTES }
    }

    /// A node whose publishers always have a message.
    struct Node {
        quota: RateQuota,
        publishers: u64,
        unreported: u64,
        published: u64,
    }

    /// Nodes that tick in turn. The last one has all subscribers.
    struct Cluster {
        nodes: Vec<Node>,
        fan_out: u64,
        now: u64,
        debt_max_ms: u64,
    }

    impl Cluster {
        fn new(rates: Rates, publishers: &[u64], fan_out: u64) -> Cluster {
            let node = |&publishers| Node {
                quota: RateQuota::new(START, rates),
                publishers,
                unreported: 0,
                published: 0,
            };
            Cluster { nodes: publishers.iter().map(node).collect(), fan_out, now: START, debt_max_ms: 0 }
        }

        fn run(&mut self, seconds: u64) {
            for _ in 0..seconds * 1_000 / QUOTA_TICK_MS {
                self.now += QUOTA_TICK_MS;
                // The subscribers' node goes first, so that its report is as late as possible.
                (0..self.nodes.len()).rev().for_each(|n| self.tick(n));
            }
        }

        fn tick(&mut self, n: usize) {
            let now = self.now;
            let node = &mut self.nodes[n];
            let report = traffic(std::mem::take(&mut node.unreported));
            let debt_ms = if node.publishers > 0 { node.quota.debt_ms(now) } else { 0 };
            let served = node.quota.tick(now, node.publishers);
            let mut published = served;
            for _ in 0..served {
                let mut taken = TurnsTaken::default();
                while node.quota.try_take(&mut taken) {
                    published += 1;
                }
            }
            node.published += published;
            self.debt_max_ms = self.debt_max_ms.max(debt_ms);
            for (_, other) in self.nodes.iter_mut().enumerate().filter(|(other, _)| *other != n) {
                other.quota.charge(now, report);
                other.quota.hold(now, debt_ms);
            }
            for (at, count) in [(n, published), (self.nodes.len() - 1, published * self.fan_out)] {
                self.nodes[at].quota.charge(now, traffic(count));
                self.nodes[at].unreported += count;
            }
        }

        fn cost(&self) -> u64 {
            self.nodes.iter().map(|node| node.published * (1 + self.fan_out)).sum()
        }
    }

    #[test]
    fn a_flood_gets_its_quota_whatever_its_fan_out_and_nodes() {
        for per_s in [1_000, 10_000, 100_000] {
            for rates in [messages(per_s), Rates { messages: None, bytes: Some(per_s * BYTES) }] {
                for publishers in [&[1][..], &[1, 0], &[5_000, 0], &[3, 5_000, 1]] {
                    for fan_out in [0, 1, 300] {
                        let mut cluster = Cluster::new(rates, publishers, fan_out);
                        cluster.run(200);
                        let case = format!("{rates:?}, {publishers:?}, fan-out {fan_out}");
                        let seconds = cluster.cost() / per_s;
                        assert!((190..=210).contains(&seconds), "{case}: {seconds} s of the quota");
                        assert!(cluster.debt_max_ms < 12_000, "{case}: {} ms of debt", cluster.debt_max_ms);
                    }
                }
            }
        }
    }

    #[test]
    fn a_node_that_missed_traffic_does_not_starve_the_others() {
        for n in [0, 1] {
            let mut cluster = Cluster::new(messages(1_000), &[1, 1], 0);
            cluster.nodes[n].quota.charge(START, traffic(10_000));
            cluster.run(50);
            assert!(cluster.nodes[n].published > cluster.cost() / 5, "{}", cluster.nodes[n].published);
        }
    }

    #[test]
    fn debt_is_bounded_and_endless_deliveries_do_not_stop_publishers() {
        let mut quota = RateQuota::new(START, messages(10));
        let mut served = 0;
        for now in (START..START + 130_000).step_by(50) {
            quota.charge(now, Traffic { messages: u64::MAX, bytes: u64::MAX });
            assert_eq!(quota.debt_ms(now), DEBT_MAX_MS);
            served += quota.tick(now, 1_000);
        }
        assert_eq!(served, 2);
    }

    #[test]
    fn debt_ends_exactly_when_the_rate_has_paid_for_it() {
        let mut quota = RateQuota::new(START, messages(10));
        quota.charge(START, traffic(30));
        assert!(!quota.try_take(&mut TurnsTaken::default()));
        assert_eq!(quota.tick(START + 1_999, 5), 0);
        assert_eq!(quota.tick(START + 2_000, 5), 1);
    }

    #[test]
    fn waiting_publishers_share_a_window_equally() {
        let mut quota = RateQuota::new(START, messages(50_000));
        assert_eq!(quota.tick(START + 50, 4), 4);
        let mut taken = TurnsTaken::default();
        assert_eq!((0..1_000).filter(|_| quota.try_take(&mut taken)).count(), 200 / 4);
        assert!(quota.try_take(&mut TurnsTaken::default()));
    }
}
