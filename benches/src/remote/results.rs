//! The measurements of one worker, as they appear in JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::arguments::Workload;
use super::histogram::{Latencies, micros};
use super::ledger::MessageCounts;

/// The number of distinct error messages that a worker keeps. Further errors are only counted.
const ERRORS_MAX: usize = 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct WorkerResult {
    /// Identifies the worker, because no two have the same tenant.
    pub(super) tenant: String,
    pub(super) version: String,
    pub(super) machine: String,
    pub(super) cluster: String,
    pub(super) nodes: Vec<String>,
    pub(super) brokers: Vec<String>,
    pub(super) workload: Workload,
    /// The start of the warm-up in Unix time. It only aligns the timelines of several workers.
    pub(super) started_ms: u64,
    /// Includes the time to subscribe.
    pub(super) connects_per_second: f64,
    /// The worker's own CPU usage while it published.
    pub(super) cpu_cores: f64,
    pub(super) measurements: Measurements,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Measurements {
    pub(super) messages: MessageCounts,
    pub(super) histograms: BTreeMap<Interval, Latencies>,
    /// One entry for each second since the start of the warm-up.
    pub(super) timeline: Vec<Second>,
    /// How often each error occurred.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Measurements {
    pub(super) fn record(&mut self, interval: Interval, latency: Duration) {
        self.histograms.entry(interval).or_default().record(latency);
    }

    /// Returns the timeline's entry for a time since the start, extending the timeline if necessary.
    pub(super) fn second(&mut self, elapsed: Duration) -> &mut Second {
        let index = usize::try_from(elapsed.as_secs()).expect("a run lasts less than a day");
        if self.timeline.len() <= index {
            self.timeline.resize(index + 1, Second::default());
        }
        &mut self.timeline[index]
    }

    pub(super) fn record_error(&mut self, error: &anyhow::Error) {
        let text = format!("{error:#}");
        let fits = self.errors.len() < ERRORS_MAX || self.errors.contains_key(&text);
        *self.errors.entry(if fits { text } else { "other errors".to_owned() }).or_default() += 1;
    }
}

/// A kind of measured latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Interval {
    Connect,
    SendLag,
    Acknowledgement,
    Delivery,
    Cut,
    Fence,
}

impl Interval {
    pub(super) fn label(self) -> &'static str {
        match self {
            Interval::Connect => "TCP connect → CONNACK",
            Interval::SendLag => "message due → sent",
            Interval::Acknowledgement => "message due → PUBACK",
            Interval::Delivery => "message due → delivered",
            Interval::Cut => "revocation → session cut",
            Interval::Fence => "revocation → fence complete",
        }
    }
}

/// The messages that were sent, and those that were delivered, in one second.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Second {
    pub(super) sent: u64,
    pub(super) delivered: u64,
    pub(super) latency_us_sum: u64,
    pub(super) latency_us_max: u64,
}

impl Second {
    pub(super) fn record_delivery(&mut self, latency: Duration) {
        let us = micros(latency);
        self.merge(Second { sent: 0, delivered: 1, latency_us_sum: us, latency_us_max: us });
    }

    pub(super) fn merge(&mut self, other: Second) {
        self.sent += other.sent;
        self.delivered += other.delivered;
        self.latency_us_sum += other.latency_us_sum;
        self.latency_us_max = self.latency_us_max.max(other.latency_us_max);
    }
}
