//! Percentiles of one run, medians over runs.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// The distribution of one kind of duration in one run, in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LatencySummary {
    pub(crate) count: u64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) max_us: f64,
}

impl LatencySummary {
    /// Summarizes durations given in nanoseconds.
    pub(crate) fn of(nanoseconds: impl IntoIterator<Item = u64>) -> LatencySummary {
        let mut histogram = Histogram::<u64>::new(3).expect("three digits are a valid precision");
        for value in nanoseconds {
            histogram.record(value.max(1)).expect("the histogram resizes itself");
        }
        LatencySummary::of_histogram(&histogram)
    }

    /// Summarizes a histogram of nanoseconds.
    pub(crate) fn of_histogram(histogram: &Histogram<u64>) -> LatencySummary {
        if histogram.is_empty() {
            return LatencySummary::default();
        }
        let micros = |ns: u64| {
            #[expect(clippy::cast_precision_loss, reason = "measured durations are below 2^52 ns")]
            let ns = ns as f64;
            (ns / 100.0).round() / 10.0
        };
        LatencySummary {
            count: histogram.len(),
            p50_us: micros(histogram.value_at_quantile(0.5)),
            p99_us: micros(histogram.value_at_quantile(0.99)),
            max_us: micros(histogram.max()),
        }
    }
}

/// The median, minimum and maximum of a set of figures.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct MedianAndRange {
    pub(crate) median: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl MedianAndRange {
    /// Summarizes one figure per run. There must be at least one run.
    pub(crate) fn of(figures: impl IntoIterator<Item = f64>) -> MedianAndRange {
        MedianAndRange::of_any(figures).expect("there is a run")
    }

    /// Like [`MedianAndRange::of`], or `None` without a run.
    pub(crate) fn of_any(figures: impl IntoIterator<Item = f64>) -> Option<MedianAndRange> {
        let mut all: Vec<f64> = figures.into_iter().collect();
        all.sort_by(f64::total_cmp);
        let last = all.len().checked_sub(1)?;
        let median =
            if all.len() % 2 == 1 { all[last / 2] } else { f64::midpoint(all[last / 2], all[last / 2 + 1]) };
        Some(MedianAndRange { median, low: all[0], high: all[last] })
    }
}

impl std::fmt::Display for MedianAndRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digits = f.precision().unwrap_or(1);
        write!(f, "{:.digits$} [{:.digits$} – {:.digits$}]", self.median, self.low, self.high)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_of_odd_and_even_counts() {
        assert!((MedianAndRange::of([3.0, 1.0, 2.0]).median - 2.0).abs() < f64::EPSILON);
        assert!((MedianAndRange::of([4.0, 1.0, 2.0, 3.0]).median - 2.5).abs() < f64::EPSILON);
    }

    #[test]
    fn latency_summary_is_in_microseconds() {
        let spread = LatencySummary::of((1..=100).map(|i| i * 1_000_000));
        assert_eq!(spread.count, 100);
        assert!((spread.p50_us - 50_000.0).abs() < 100.0, "{spread:?}");
        assert!(LatencySummary::of([]).p50_us.abs() < f64::EPSILON);
    }
}
