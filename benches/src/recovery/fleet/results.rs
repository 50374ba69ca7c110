//! The figures and violated requirements of each event.

use std::collections::BTreeMap;

use serde::Serialize;

use super::arguments::Event;
use super::timeline::Timeline;
use crate::devices::Causes;
use crate::report::progress::note;
use crate::report::statistics::LatencySummary;

/// The load generator has limited an event if its processes lagged for more than this part of the time.
const LAG_SHARE_MAX: f64 = 0.1;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Release {
    Current,
    Beside,
}

impl Release {
    pub(super) fn name(self) -> &'static str {
        match self {
            Release::Current => "current",
            Release::Beside => "beside",
        }
    }
}

/// The events of one cluster.
#[derive(Serialize)]
pub(super) struct RunResults {
    pub(super) release: Release,
    pub(super) round: usize,
    /// Empty for an existing cluster.
    pub(super) version: String,
    pub(super) events: Vec<EventResults>,
    /// The error that ended the run early.
    pub(super) error: Option<String>,
}

impl RunResults {
    pub(super) fn new(release: Release, round: usize) -> RunResults {
        RunResults { release, round, version: String::new(), events: Vec::new(), error: None }
    }

    /// Relates the time of each storm to that of the fastest `steady`.
    pub(super) fn compare_with_steady_pace(&mut self) {
        let time = |results: &EventResults| results.figures.get("all_online_s").copied();
        let steady = self.events.iter().filter(|results| results.event == Event::Steady);
        let Some(best) = steady.filter_map(time).reduce(f64::min) else { return };
        for results in self.events.iter_mut().filter(|results| results.event.is_storm()) {
            if let Some(seconds) = time(results) {
                results.set("all_online_to_steady_ratio", seconds / best);
            }
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let round = self.round;
        let release = self.release.name();
        let warning = |results: &EventResults| {
            Some(format!("run {round}, {release}: {}: {}", results.event, results.warning()?))
        };
        self.events.iter().filter_map(warning).collect()
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let violations = self.events.iter().flat_map(|results| {
            results.violations.iter().map(|violation| format!("{}: {violation}", results.event))
        });
        let all = violations.chain(self.error.clone());
        all.map(|failure| format!("run {}, {}: {failure}", self.round, self.release.name())).collect()
    }
}

#[derive(Serialize)]
pub(super) struct EventResults {
    pub(super) event: Event,
    /// A figure that could not be measured is absent.
    pub(super) figures: BTreeMap<String, f64>,
    pub(super) failed_attempts: Causes,
    pub(super) dropped: Causes,
    pub(super) shed: Causes,
    pub(super) failed_fences: Causes,
    pub(super) violations: Vec<String>,
    /// Whether the client processes were too slow, so that times and failed attempts are not the cluster's alone.
    pub(super) is_generator_limited: bool,
    pub(super) timeline: Timeline,
}

impl EventResults {
    pub(super) fn new(event: Event) -> EventResults {
        EventResults {
            event,
            figures: BTreeMap::new(),
            failed_attempts: Causes::default(),
            dropped: Causes::default(),
            shed: Causes::default(),
            failed_fences: Causes::default(),
            violations: Vec::new(),
            is_generator_limited: false,
            timeline: Timeline::default(),
        }
    }

    pub(super) fn set(&mut self, name: &str, value: f64) {
        self.figures.insert(name.to_owned(), value);
    }

    pub(super) fn set_latency(&mut self, name: &str, samples_ns: Vec<u64>) {
        let summary = LatencySummary::of(samples_ns);
        self.set(&format!("{name}_samples"), summary.count as f64);
        if summary.count > 0 {
            self.set(&format!("{name}_p50_ms"), summary.p50_us / 1e3);
            self.set(&format!("{name}_p99_ms"), summary.p99_us / 1e3);
        }
    }

    /// Records the lags of the client processes, which ran for `process_s` seconds in all.
    pub(super) fn set_lags(&mut self, lags_ns: &[u64], process_s: f64) {
        let share = (lags_ns.iter().sum::<u64>() as f64 / 1e9 / process_s.max(f64::EPSILON)).min(1.0);
        self.set("generator_lag_share", share);
        self.set("generator_lag_max_ms", lags_ns.iter().max().map_or(0.0, |lag| *lag as f64 / 1e6));
        self.is_generator_limited = share > LAG_SHARE_MAX;
    }

    fn warning(&self) -> Option<String> {
        let share = self.figures.get("generator_lag_share").filter(|_| self.is_generator_limited)?;
        Some(format!(
            "the load generator limited this event: its processes lagged for {:.0} % of the time, which adds to the \
             time and the failed attempts; give it more cores, or use fewer --devices",
            share * 100.0
        ))
    }

    /// Records a count that violates a requirement unless it is 0.
    pub(super) fn require_none(&mut self, name: &str, count: usize) {
        self.set(name, count as f64);
        if count > 0 {
            self.violations.push(format!("{}: {count}", name.replace('_', " ")));
        }
    }

    pub(super) fn print(&self) {
        let figures: Vec<String> =
            self.figures.iter().map(|(name, value)| format!("{name} {value:.*}", decimals(*value))).collect();
        figures.chunks(4).for_each(|line| note(format_args!("    {}", line.join(", "))));
        for (label, causes) in [
            ("failed attempts", &self.failed_attempts),
            ("dropped", &self.dropped),
            ("shed", &self.shed),
            ("failed fences", &self.failed_fences),
        ] {
            causes.0.iter().for_each(|(cause, count)| note(format_args!("    {count} {label}: {cause}")));
        }
        self.warning().into_iter().for_each(|warning| note(format_args!("    WARNING: {warning}")));
        self.violations.iter().for_each(|violation| note(format_args!("    VIOLATED: {violation}")));
    }
}

/// The number of decimal places to print.
pub(super) fn decimals(value: f64) -> usize {
    if value >= 100.0 || value.fract() == 0.0 { 0 } else { 2 + usize::from(value < 1.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_with_much_lag_has_a_warning() {
        let mut run = RunResults::new(Release::Current, 1);
        for (event, process_s) in [(Event::First, 10.0), (Event::Outage, 100.0)] {
            let mut results = EventResults::new(event);
            results.set_lags(&[1_000_000_000, 3_000_000_000], process_s);
            run.events.push(results);
        }
        let warnings = run.warnings();
        assert!(warnings.len() == 1 && warnings[0].contains("lagged for 40 %"), "{warnings:?}");
        assert!(run.failures().is_empty());
    }
}
