//! The schedule and the outcome of one pair's messages, without I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::arguments::Workload;

/// Tracks one pair's messages, which are numbered from 0.
///
/// The pairs take turns on a fixed schedule. Latency counts from the time that a message was due, so a stall
/// also shows in the messages that could not be sent during it (no coordinated omission).
pub(super) struct Ledger {
    pair: u64,
    workload: Workload,
    sent: u64,
    highest_delivered: u64,
    unacknowledged: BTreeSet<u64>,
    undelivered: BTreeSet<u64>,
    counts: MessageCounts,
}

impl Ledger {
    pub(super) fn new(workload: Workload, pair: u32) -> Ledger {
        let all = u64::from(workload.rate) * workload.length().as_secs();
        let scheduled = all.saturating_sub(pair.into()).div_ceil(workload.pairs.into());
        Ledger {
            pair: pair.into(),
            workload,
            sent: 0,
            highest_delivered: 0,
            unacknowledged: BTreeSet::new(),
            undelivered: BTreeSet::new(),
            counts: MessageCounts { scheduled, ..MessageCounts::default() },
        }
    }

    /// When a message is due, since the start of the run.
    pub(super) fn due(&self, sequence: u64) -> Duration {
        Duration::from_secs(sequence * u64::from(self.workload.pairs) + self.pair) / self.workload.rate
    }

    /// When the first unsent message is due.
    pub(super) fn next_due(&self) -> Option<Duration> {
        (self.sent < self.counts.scheduled).then(|| self.due(self.sent))
    }

    /// Records that the next message is sent, and returns its number.
    pub(super) fn send(&mut self) -> u64 {
        self.unacknowledged.insert(self.sent);
        self.undelivered.insert(self.sent);
        self.sent += 1;
        self.sent - 1
    }

    pub(super) fn acknowledge(&mut self, sequence: u64, is_accepted: bool) {
        self.unacknowledged.remove(&sequence);
        if !is_accepted {
            self.undelivered.remove(&sequence);
            self.counts.rejected += 1;
        }
    }

    /// Records a delivery, and returns whether it was the first of this message.
    pub(super) fn deliver(&mut self, sequence: u64) -> bool {
        if !self.undelivered.remove(&sequence) {
            self.counts.duplicated += 1;
            return false;
        }
        self.counts.delivered += 1;
        self.counts.reordered += u64::from(sequence < self.highest_delivered);
        self.highest_delivered = self.highest_delivered.max(sequence);
        true
    }

    pub(super) fn is_complete(&self) -> bool {
        self.sent == self.counts.scheduled && self.unacknowledged.is_empty() && self.undelivered.is_empty()
    }

    /// The final counts. If the pair was disconnected, a missing message is no evidence of loss.
    pub(super) fn counts(&self, stayed_connected: bool) -> MessageCounts {
        let missing = self.undelivered.difference(&self.unacknowledged).count() as u64;
        let lost = if stayed_connected { missing } else { 0 };
        MessageCounts {
            lost,
            unresolved: self.unacknowledged.len() as u64 + missing - lost,
            unsent: self.counts.scheduled - self.sent,
            ..self.counts
        }
    }
}

/// The outcomes of messages, including those of the warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MessageCounts {
    pub(super) scheduled: u64,
    pub(super) delivered: u64,
    pub(super) duplicated: u64,
    /// Acknowledged, but not delivered to a connected subscriber by the end of the drain.
    pub(super) lost: u64,
    pub(super) reordered: u64,
    /// Answered with an error in PUBACK.
    pub(super) rejected: u64,
    /// Never acknowledged, or in flight when the pair was disconnected.
    pub(super) unresolved: u64,
    pub(super) unsent: u64,
}

impl MessageCounts {
    pub(super) fn merge(&mut self, other: MessageCounts) {
        self.scheduled += other.scheduled;
        self.delivered += other.delivered;
        self.duplicated += other.duplicated;
        self.lost += other.lost;
        self.reordered += other.reordered;
        self.rejected += other.rejected;
        self.unresolved += other.unresolved;
        self.unsent += other.unsent;
    }

    /// The counts that are zero in a successful run. QoS 1 permits duplicates.
    pub(super) fn failures(&self) -> [(&'static str, u64); 5] {
        [
            ("lost", self.lost),
            ("reordered", self.reordered),
            ("rejected", self.rejected),
            ("unresolved", self.unresolved),
            ("unsent", self.unsent),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pairs_together_fill_an_even_schedule() {
        for pairs in [1, 3, 50] {
            let workload =
                Workload { pairs, rate: 10, seconds: 1, warm_up_seconds: 1, ..Workload::default() };
            let mut times = Vec::new();
            for mut ledger in (0..pairs).map(|pair| Ledger::new(workload, pair)) {
                while let Some(due) = ledger.next_due() {
                    times.push(due.as_millis());
                    ledger.send();
                }
            }
            times.sort_unstable();
            assert_eq!(times, (0..20).map(|n| n * 100).collect::<Vec<_>>());
        }
    }

    #[test]
    fn each_outcome_is_counted() {
        let mut ledger = Ledger::new(Workload { pairs: 1, rate: 6, seconds: 1, ..Workload::default() }, 0);
        for sequence in 0..5 {
            assert_eq!(ledger.send(), sequence);
        }
        assert_eq!([1, 0, 0].map(|sequence| ledger.deliver(sequence)), [true, true, false]);
        for sequence in 0..4 {
            ledger.acknowledge(sequence, sequence != 3);
        }
        let counts = ledger.counts(true);
        assert_eq!((counts.scheduled, counts.delivered, counts.duplicated), (6, 2, 1));
        assert_eq!(counts.failures().map(|(_, count)| count), [1; 5]);
        assert_eq!(ledger.counts(false), MessageCounts { lost: 0, unresolved: 2, ..counts });
        assert!(!ledger.is_complete());
    }
}
