//! Checks that one publisher's messages reach one subscriber exactly once and in order.

use std::collections::BTreeSet;

use super::DeliveryCounts;

/// The messages that one subscriber has received from one publisher, numbered from 0.
#[derive(Debug, Default)]
pub(super) struct SequenceTracker {
    /// Every lower sequence number has arrived or is in `missing`.
    next: u64,
    missing: BTreeSet<u64>,
    /// Lower sequence numbers are no longer awaited.
    written_off: u64,
    delivered: u64,
    duplicated: u64,
    reordered: u64,
}

impl SequenceTracker {
    /// Records a received message.
    pub(super) fn record(&mut self, sequence: u64) {
        if sequence >= self.next {
            self.missing.extend(self.next..sequence);
            self.next = sequence + 1;
            self.delivered += 1;
        } else if self.missing.remove(&sequence) {
            self.reordered += 1;
            self.delivered += 1;
        } else {
            self.duplicated += 1;
        }
    }

    /// Returns the number of messages that are no longer in flight.
    pub(super) fn seen(&self) -> u64 {
        self.next
    }

    /// Like [`SequenceTracker::seen`], but a message that was overtaken is still in flight.
    pub(super) fn seen_unordered(&self) -> u64 {
        self.next - self.missing.range(self.written_off..).count() as u64
    }

    /// Stops waiting for sequence numbers below `sent`.
    pub(super) fn write_off(&mut self, sent: u64) {
        self.missing.extend(self.next..sent);
        self.next = self.next.max(sent);
        self.written_off = sent;
    }

    /// Returns the counters, given that `sent` messages were sent.
    pub(super) fn counts(&self, sent: u64) -> DeliveryCounts {
        DeliveryCounts {
            expected: sent,
            delivered: self.delivered,
            lost: sent - self.delivered.min(sent),
            duplicated: self.duplicated,
            reordered: self.reordered,
            unacknowledged: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(sent: u64, came: &[u64]) -> (u64, u64, u64, u64) {
        let mut stream = SequenceTracker::default();
        came.iter().for_each(|sequence| stream.record(*sequence));
        let counts = stream.counts(sent);
        (counts.delivered, counts.lost, counts.duplicated, counts.reordered)
    }

    #[test]
    fn messages_in_order_count_as_delivered() {
        assert_eq!(counts(4, &[0, 1, 2, 3]), (4, 0, 0, 0));
    }

    #[test]
    fn missing_messages_count_as_lost_including_the_last_ones() {
        assert_eq!(counts(5, &[0, 2, 3]), (3, 2, 0, 0));
        assert_eq!(counts(2, &[]), (0, 2, 0, 0));
    }

    #[test]
    fn late_messages_count_as_reordered_and_repeats_as_duplicates() {
        assert_eq!(counts(3, &[0, 2, 1]), (3, 0, 0, 1));
        assert_eq!(counts(3, &[0, 1, 1, 2, 0]), (3, 0, 2, 0));
    }

    #[test]
    fn overtaken_message_is_in_flight_until_it_arrives_or_is_written_off() {
        let mut stream = SequenceTracker::default();
        stream.record(2);
        assert_eq!(stream.seen_unordered(), 1);
        stream.record(0);
        assert_eq!(stream.seen_unordered(), 2);
        stream.write_off(4);
        assert_eq!(stream.seen_unordered(), 4);
    }

    #[test]
    fn written_off_message_can_still_arrive() {
        let mut stream = SequenceTracker::default();
        stream.record(0);
        stream.write_off(3);
        assert_eq!(stream.seen(), 3);
        stream.record(2);
        stream.record(3);
        assert_eq!(stream.counts(4).lost, 1);
        assert_eq!(stream.counts(4).reordered, 1);
    }
}
