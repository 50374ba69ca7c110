//! A client's counters, in total and for the last 5 to 10 minutes. Times are on the boot clock.

use revoq_proto::v1::ClientCounters;

const PERIOD_MS: u64 = 5 * 60 * 1_000;

/// The fields of [`ClientCounters`].
#[derive(Clone, Copy)]
pub(crate) enum Count {
    Published,
    Delivered,
    Bytes,
    Connects,
    Refusals,
    Denials,
    Dropped,
    Takeovers,
    ShortConnections,
}

/// The counts that each connection keeps.
pub(crate) type TrafficMeter = Meter<{ Count::Bytes as usize + 1 }>;
pub(crate) type ClientMeter = Meter<{ Count::ShortConnections as usize + 1 }>;

/// The first `N` counts.
#[derive(Clone, Debug)]
pub(crate) struct Meter<const N: usize> {
    period: u64,
    /// For each count, its value in `period`, in the period before, and in all earlier ones.
    counts: [[u64; 3]; N],
}

impl<const N: usize> Default for Meter<N> {
    fn default() -> Self {
        Meter { period: 0, counts: [[0; 3]; N] }
    }
}

impl<const N: usize> Meter<N> {
    /// Counts something that happened at `time`, which may be in the past.
    #[inline]
    pub(crate) fn add(&mut self, time: u64, count: Count, amount: u64) {
        let age = self.advance(time / PERIOD_MS);
        self.counts[count as usize][age] += amount;
    }

    pub(crate) fn merge<const M: usize>(&mut self, other: &Meter<M>) {
        let age = self.advance(other.period);
        for (own, other) in self.counts.iter_mut().zip(other.counts) {
            (age..).zip(other).for_each(|(age, amount)| own[age.min(2)] += amount);
        }
    }

    pub(crate) fn recent(&self, now: u64) -> ClientCounters {
        self.sum(2 - (now / PERIOD_MS).saturating_sub(self.period).min(2) as usize)
    }

    pub(crate) fn total(&self) -> ClientCounters {
        self.sum(3)
    }

    /// Returns the index of `period` in each count.
    #[inline]
    fn advance(&mut self, period: u64) -> usize {
        for _ in (self.period..period).take(2) {
            self.counts = self.counts.map(|[current, previous, earlier]| [0, current, previous + earlier]);
        }
        self.period = self.period.max(period);
        (self.period - period).min(2) as usize
    }

    fn sum(&self, periods: usize) -> ClientCounters {
        let of = |count: Count| self.counts.get(count as usize).map_or(0, |all| all[..periods].iter().sum());
        ClientCounters {
            published: of(Count::Published),
            delivered: of(Count::Delivered),
            bytes: of(Count::Bytes),
            connects: of(Count::Connects),
            refusals: of(Count::Refusals),
            denials: of(Count::Denials),
            dropped: of(Count::Dropped),
            takeovers: of(Count::Takeovers),
            short_connections: of(Count::ShortConnections),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_recent_for_two_periods_and_keeps_its_age_in_a_merge() {
        let mut connection = TrafficMeter::default();
        let mut client = ClientMeter::default();
        for (period, amount) in [(3, 1), (7, 10), (8, 100)] {
            connection.add(period * PERIOD_MS, Count::Bytes, amount);
        }
        assert_eq!([8, 9, 10].map(|period| connection.recent(period * PERIOD_MS).bytes), [110, 100, 0]);
        client.add(9 * PERIOD_MS, Count::Bytes, 1_000);
        client.merge(&connection);
        assert_eq!((client.recent(9 * PERIOD_MS).bytes, client.total().bytes), (1_100, 1_111));
    }
}
