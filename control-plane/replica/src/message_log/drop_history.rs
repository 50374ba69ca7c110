//! The messages that quotas have dropped recently, for the console's chart.

use std::collections::{BTreeMap, VecDeque};

use revoq_credentials::limits::{TRAFFIC_INTERVAL_S, TRAFFIC_SAMPLES};

const INTERVAL_MS: u64 = TRAFFIC_INTERVAL_S * 1_000;

/// The latest intervals that had drops, each with its number since the Unix epoch and its counts by tenant.
#[derive(Default)]
pub(super) struct DropHistory(VecDeque<(u64, BTreeMap<String, u64>)>);

impl DropHistory {
    /// `time_ms` is that of the log entry, so a replica that catches up does not show old drops as new.
    pub(super) fn record(&mut self, time_ms: u64, tenant: &str, count: u64) {
        let interval = time_ms / INTERVAL_MS;
        if let Some((_, counts)) = self.0.iter_mut().find(|(number, _)| *number == interval) {
            *counts.entry(tenant.to_owned()).or_default() += count;
        } else {
            self.0.truncate(TRAFFIC_SAMPLES);
            self.0.push_front((interval, BTreeMap::from([(tenant.to_owned(), count)])));
        }
    }

    /// Returns the drops of one tenant or of all in each complete interval, from the newest to the oldest drop.
    pub(super) fn samples(&self, now_ms: u64, tenant: Option<&str>) -> Vec<u64> {
        let mut samples = vec![0; TRAFFIC_SAMPLES];
        for (interval, counts) in &self.0 {
            let age =
                (now_ms / INTERVAL_MS).checked_sub(interval + 1).and_then(|age| usize::try_from(age).ok());
            if let Some(sample) = age.and_then(|age| samples.get_mut(age)) {
                *sample = match tenant {
                    Some(tenant) => counts.get(tenant).copied().unwrap_or(0),
                    None => counts.values().sum::<u64>(),
                };
            }
        }
        samples.truncate(samples.iter().rposition(|count| *count > 0).map_or(0, |oldest| oldest + 1));
        samples
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_summed_by_interval_and_tenant_and_age_out() {
        let mut history = DropHistory::default();
        for (time_ms, tenant, count) in
            [(0, "a", 1), (10_000, "b", 4), (4_999, "a", 2), (14_999, "a", 8), (15_000, "a", 16)]
        {
            history.record(time_ms, tenant, count);
        }
        assert_eq!(history.samples(15_001, None), [12, 0, 3]);
        assert_eq!(history.samples(15_001, Some("b")), [4]);
        assert!(history.samples(15_001, Some("c")).is_empty());
        (0..=1_000).for_each(|interval| history.record(interval * INTERVAL_MS, "a", 1));
        assert_eq!(history.0.len(), TRAFFIC_SAMPLES + 1);
        assert_eq!(history.samples(1_000 * INTERVAL_MS, None), [1; TRAFFIC_SAMPLES]);
        assert!(history.samples(2_000 * INTERVAL_MS, None).is_empty());
    }
}
