//! The HTML report: one file without scripts or external resources.

use maud::{DOCTYPE, Html, html};

use super::results::{Interval, Second, WorkerResult};
use super::summary::{LATENCY_COLUMNS, Summary};
use crate::report::plot::{Axis, Series, plot};

const STYLE: &str = "
:root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif }
body { max-width: 56rem; margin: 2rem auto; padding: 0 1rem }
h2 { font-size: 1.15rem; margin: 2rem 0 .5rem }
table { border-collapse: collapse; width: 100% }
th, td { border-bottom: 1px solid #8884; padding: .3rem .6rem; text-align: left; vertical-align: top }
th { white-space: nowrap }
.number { text-align: right; font-variant-numeric: tabular-nums }
.passed, .problem { border-left: 4px solid #009e73; padding: .3rem .8rem }
.problem { border-color: #d55e00 }
";
/// The ticks of a percentile axis. Each is ten times closer to 100% than the previous one.
const PERCENTILES: [&str; 6] = ["0", "90", "99", "99.9", "99.99", "99.999"];
const POINTS_PER_TICK: u32 = 40;

pub(super) fn page(summary: &Summary<'_>) -> Html {
    let messages = [Interval::Delivery, Interval::Acknowledgement, Interval::SendLag];
    let body = html! {
        @if summary.failures.is_empty() { p.passed { "Every message was delivered, without errors." } }
        @for failure in &summary.failures { p.problem { strong { "Failed: " } (failure) } }
        @for warning in &summary.warnings { p.problem { strong { "Warning: " } (warning) } }
        table { @for (label, text) in summary.overview() { tr { th { (label) } td { (text) } } } }
        (latency_table(summary))
        (timeline_plots(summary))
        (percentile_plot(summary, "Message latency", &messages))
        (percentile_plot(summary, "Revocation under load", &[Interval::Cut, Interval::Fence]))
        (percentile_plot(summary, "Connect latency", &[Interval::Connect]))
        (worker_table(summary.workers))
    };
    document("Revoq load test", &body)
}

pub(crate) fn document(title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                h1 { (title) }
                (body)
            }
        }
    }
}

fn latency_table(summary: &Summary<'_>) -> Html {
    html! {
        h2 { "Latency" }
        table {
            tr { th { "milliseconds" } @for name in LATENCY_COLUMNS { th.number { (name) } } }
            @for (interval, percentiles) in &summary.latencies {
                tr { td { (interval.label()) } @for cell in percentiles.cells() { td.number { (cell) } } }
            }
        }
        p {
            "Message latencies exclude the warm-up. They count from the time that a message was due, so they "
            "include any wait for the worker's timer, its CPU or the broker's flow control. "
            "The plots over time include the warm-up, and end with the drain, when no more messages are due."
        }
    }
}

fn timeline_plots(summary: &Summary<'_>) -> Html {
    let seconds = || summary.timeline.iter().map(|(index, second)| (*index as f64 + 1.0, second));
    let time = Axis::linear("time since the start of the warm-up (s)", seconds().map(|(end, _)| end));
    let series = |label, value: fn(&Second) -> Option<f64>| Series {
        label,
        points: seconds().filter_map(|(end, second)| Some((end, value(second)?))).collect(),
    };
    let rates = [series("delivered", |s| Some(s.delivered as f64)), series("sent", |s| Some(s.sent as f64))];
    let latencies = [
        series("mean", |s| s.latency_us_sum.checked_div(s.delivered).map(|us| us as f64 / 1e3)),
        series("maximum", |s| (s.delivered > 0).then_some(s.latency_us_max as f64 / 1e3)),
    ];
    html! {
        (plot("Throughput", &time, "messages per second", &rates))
        (plot("Delivery latency over time", &time, "latency (ms)", &latencies))
    }
}

/// Plots only as far into the tail as the number of samples supports, and nothing without samples.
fn percentile_plot(summary: &Summary<'_>, title: &str, intervals: &[Interval]) -> Html {
    let histograms = || intervals.iter().filter_map(|interval| summary.histograms.get_key_value(interval));
    let Some(samples) = histograms().map(|(_, latencies)| latencies.count()).max() else { return html! {} };
    let last_tick = samples.clamp(10, 100_000).ilog10();
    let ticks = (0..=last_tick).zip(PERCENTILES).map(|(tick, label)| (f64::from(tick), label.to_owned()));
    let series = histograms().map(|(interval, latencies)| {
        let positions = (0..=last_tick * POINTS_PER_TICK).map(|n| f64::from(n) / f64::from(POINTS_PER_TICK));
        let points = positions.filter_map(|x| Some((x, latencies.quantile_ms(1.0 - 10_f64.powf(-x))?)));
        Series { label: interval.label(), points: points.collect() }
    });
    let axis = Axis { title: "percentile (%)", ticks: ticks.collect() };
    plot(title, &axis, "latency (ms)", &series.collect::<Vec<_>>())
}

fn worker_table(workers: &[WorkerResult]) -> Html {
    html! {
        h2 { "Workers" }
        table {
            tr {
                th { "tenant" } th { "machine" } th { "brokers" }
                th.number { "connects/s" } th.number { "cores used" }
            }
            @for worker in workers {
                tr {
                    td { (worker.tenant) }
                    td { (worker.machine) ", revoq-bench " (worker.version) }
                    td { (worker.brokers.join(", ")) }
                    td.number { (format!("{:.0}", worker.connects_per_second)) }
                    td.number { (format!("{:.2}", worker.cpu_cores)) }
                }
            }
        }
    }
}
