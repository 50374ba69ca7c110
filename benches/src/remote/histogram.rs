//! A latency histogram that can be stored as JSON and merged without further loss of precision.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// A day, which is longer than any run.
const LATENCY_US_MAX: u64 = 86_400_000_000;

/// Durations with a precision of 1%. In JSON, a list of `[microseconds, count]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "Vec<(u64, u64)>", try_from = "Vec<(u64, u64)>")]
pub(super) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(super) fn record(&mut self, latency: Duration) {
        self.0.saturating_record(micros(latency));
    }

    pub(super) fn merge(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("all histograms have the same range");
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at a quantile from 0 to 1, or `None` without samples.
    pub(super) fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        (!self.0.is_empty()).then(|| self.0.value_at_quantile(quantile) as f64 / 1e3)
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Histogram::new_with_max(LATENCY_US_MAX, 2).expect("a valid range and precision"))
    }
}

impl From<Latencies> for Vec<(u64, u64)> {
    fn from(latencies: Latencies) -> Vec<(u64, u64)> {
        latencies
            .0
            .iter_recorded()
            .map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value()))
            .collect()
    }
}

impl TryFrom<Vec<(u64, u64)>> for Latencies {
    type Error = String;

    fn try_from(buckets: Vec<(u64, u64)>) -> Result<Latencies, String> {
        let mut latencies = Latencies::default();
        for (us, count) in buckets {
            latencies.0.record_n(us, count).map_err(|_| format!("a latency of {us} µs is out of range"))?;
        }
        Ok(latencies)
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_through_json_equals_recording_in_one_histogram() -> serde_json::Result<()> {
        let mut whole = Latencies::default();
        let mut merged = Latencies::default();
        for range in [0..990, 0..0, 5_000..5_010] {
            let mut part = Latencies::default();
            for latency in range.map(Duration::from_millis) {
                part.record(latency);
                whole.record(latency);
            }
            merged.merge(&serde_json::from_str(&serde_json::to_string(&part)?)?);
        }
        assert_eq!(merged.count(), 1_000);
        assert_eq!(Vec::from(merged), Vec::from(whole));
        Ok(())
    }
}
