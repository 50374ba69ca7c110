//! Divides one budget of [paced](crate::PacedCommands) commands among the broker nodes.
//!
//! The budget is what the log applies in one round trip plus [`QUEUEING`]. The round trip is that of a small entry,
//! and whatever a larger entry takes beyond it is the cost of its commands. The budget and the shares change once per
//! *round*. A share grows only by credit that was taken from other nodes a round earlier, so their commands have left
//! the log by then.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_lease::MonotonicTime;

/// The delay that paced commands may add to other commands.
const QUEUEING: Duration = Duration::from_millis(50);
/// A smaller budget wastes CPU time on small entries, so this one may add up to [`QUEUEING_MAX`].
const EFFICIENT_BUDGET: u64 = 256;
/// A takeover needs several round trips, and must not time out.
const QUEUEING_MAX: Duration = Duration::from_millis(200);
/// The budget with which a storm begins, before the cost of its commands is known.
const BUDGET_MIN: u64 = 64;
/// Enough for a lone connect, which therefore never waits for credit.
const SHARE_MIN: u64 = 8;
/// A quarter of a node's command queue.
const SHARE_MAX: u64 = 1024;
/// While some nodes wait for credit, the others keep an equal share divided by this value.
const IDLE_DIVISOR: u64 = 4;
/// A round has at least this many entries, and lasts at least [`QUEUEING`]. A command that was sent before a round
/// is in one of its first two entries.
const ROUND_ENTRIES: u32 = 3;
/// The number of rounds for which a request for credit counts.
const DEMAND_ROUNDS: u8 = 10;
/// An entry with no more commands than this shows the round trip.
const SMALL_ENTRY_COMMANDS: u64 = 8;
/// A slower small entry raises the round trip by the difference divided by this value.
const ROUND_TRIP_DIVISOR: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct CommandBudget {
    /// The nodes that pace their commands.
    nodes: BTreeMap<u64, NodeShare>,
    /// When each entry in flight was submitted, and the number of its commands.
    in_flight: VecDeque<(MonotonicTime, u64)>,
    completed_at: MonotonicTime,
    round_trip: Option<Duration>,
    /// The budget, unless it is below [`BUDGET_MIN`].
    measured: u64,
    round: Round,
}

#[derive(Debug, Default)]
struct NodeShare {
    share: u64,
    /// The share that the node was last told.
    announced: u64,
    /// The number of further rounds in which the node counts as waiting for credit.
    demand_rounds: u8,
}

#[derive(Debug, Default)]
struct Round {
    since: MonotonicTime,
    entries: u32,
    commands: u64,
    /// The time that the entries took beyond the round trip.
    work: Duration,
}

impl CommandBudget {
    /// Handles a [`crate::NodeToLeader::RequestCredit`].
    pub(super) fn request(&mut self, node: u64, is_waiting: bool) {
        let is_new = !self.nodes.contains_key(&node);
        let requester = self.nodes.entry(node).or_default();
        if is_waiting {
            requester.demand_rounds = DEMAND_ROUNDS;
        }
        if is_new {
            // An idle log has no rounds.
            self.divide(u64::MAX);
        }
    }

    /// Frees the share of a node whose stream has ended.
    pub(super) fn remove(&mut self, node: u64) {
        self.nodes.remove(&node);
    }

    pub(super) fn entry_submitted(&mut self, now: MonotonicTime, commands: u64) {
        self.in_flight.push_back((now, commands));
    }

    pub(super) fn entry_completed(&mut self, now: MonotonicTime) {
        let Some((submitted, commands)) = self.in_flight.pop_front() else { return };
        let latency = now.saturating_sub(submitted);
        let mut round_trip = self.round_trip.map_or(latency, |known| known.min(latency));
        if commands <= SMALL_ENTRY_COMMANDS {
            round_trip += latency.saturating_sub(round_trip) / ROUND_TRIP_DIVISOR;
        }
        self.round.entries += 1;
        self.round.commands += commands;
        self.round.work += now.saturating_sub(self.completed_at.max(submitted + round_trip));
        self.round_trip = Some(round_trip);
        self.completed_at = now;
        if self.round.entries >= ROUND_ENTRIES && now >= self.round.since + QUEUEING {
            self.end_round(now, round_trip);
        }
    }

    /// Returns a node whose share has changed since it was last told, and that share.
    pub(super) fn poll_change(&mut self) -> Option<(u64, u64)> {
        let (id, node) = self.nodes.iter_mut().find(|(_, node)| node.share != node.announced)?;
        node.announced = node.share;
        Some((*id, node.share))
    }

    fn end_round(&mut self, now: MonotonicTime, round_trip: Duration) {
        let round = std::mem::replace(&mut self.round, Round { since: now, ..Round::default() });
        let target = round.applies_in(round_trip + QUEUEING_MAX).min(EFFICIENT_BUDGET);
        let target = target.max(round.applies_in(round_trip + QUEUEING));
        let granted: u64 = self.nodes.values().map(|node| node.share).sum();
        // Few or cheap commands say little about those of a storm, so the budget grows only while it is used up.
        let limit = match self.nodes.values().map(|node| node.demand_rounds).max() {
            Some(DEMAND_ROUNDS) => granted + granted.min(round.commands),
            Some(1..) => self.measured,
            _ => 0,
        };
        self.measured = target.min(limit);
        self.divide(self.total().saturating_sub(granted));
        self.nodes.values_mut().for_each(|node| node.demand_rounds = node.demand_rounds.saturating_sub(1));
    }

    /// Whether a node has recently waited for credit.
    pub(super) fn is_waiting(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(NodeShare::is_waiting)
    }

    fn total(&self) -> u64 {
        self.measured.max(BUDGET_MIN).max(self.nodes.len() as u64 * SHARE_MIN)
    }

    /// Moves each share to its target. Together, the shares grow by at most `free`.
    fn divide(&mut self, mut free: u64) {
        let total = self.total();
        let nodes = self.nodes.len() as u64;
        let waiting = self.nodes.values().filter(|node| node.is_waiting()).count() as u64;
        let idle = SHARE_MIN.max(total / nodes.max(1) / if waiting > 0 { IDLE_DIVISOR } else { 1 });
        let busy = (total - idle * (nodes - waiting)) / waiting.max(1);
        for node in self.nodes.values_mut() {
            let target = SHARE_MAX.min(if node.is_waiting() { busy } else { idle });
            let growth = target.saturating_sub(node.share).min(free);
            node.share = target.min(node.share + growth);
            free -= growth;
        }
    }
}

impl Round {
    /// The number of commands that the log applies in `time`, at the cost of those in this round.
    fn applies_in(&self, time: Duration) -> u64 {
        let commands = u128::from(self.commands) * time.as_nanos() / self.work.as_nanos().max(1);
        commands.try_into().unwrap_or(u64::MAX)
    }
}

impl NodeShare {
    fn is_waiting(&self) -> bool {
        self.demand_rounds > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes entries that take 10 ms plus `cost` per command, while the first nodes wait. Returns the shares.
    fn run(budget: &mut CommandBudget, waiting: u64, cost: Duration) -> Vec<u64> {
        for entry in 0..100 {
            let now = budget.completed_at;
            let before = budget.total();
            let commands = if entry == 0 { 0 } else { u32::try_from(before / 2).expect("a small budget") };
            (0..waiting).for_each(|node| budget.request(node, true));
            budget.entry_submitted(now, commands.into());
            budget.entry_completed(now + Duration::from_millis(10) + cost * commands);
            let granted: u64 = budget.nodes.values().map(|node| node.share).sum();
            assert!(granted <= budget.total() && budget.total() <= 2 * before);
            assert!(waiting > 0 || budget.total() <= before);
        }
        budget.nodes.values().map(|node| node.share).collect()
    }

    #[test]
    fn the_budget_follows_the_log_and_goes_to_the_nodes_that_wait() {
        let mut budget = CommandBudget::default();
        let micros = Duration::from_micros;
        (0..4).for_each(|node| budget.request(node, false));
        assert_eq!(run(&mut budget, 0, micros(1)), [16; 4]);
        assert_eq!(run(&mut budget, 1, micros(1_000)), [171, 13, 13, 13]);
        assert_eq!(run(&mut budget, 4, micros(50)), [300; 4]);
        assert_eq!(run(&mut budget, 4, micros(1)), [SHARE_MAX; 4]);
        assert_eq!(run(&mut budget, 4, micros(400)), [64; 4]);
        budget.remove(3);
        assert_eq!(run(&mut budget, 0, micros(400)), [21; 3]);
    }
}
