//! The overview's charts of connections, message rates and drops.

use maud::{Markup, html};
use revoq_api::Traffic;
use revoq_credentials::limits::{TRAFFIC_INTERVAL_S, TRAFFIC_SAMPLES};
use revoq_proto::v1::TrafficSample;

use super::parts;

/// The time axis grows in steps of this many seconds, so that its labels are whole minutes.
const SPAN_STEP_S: u64 = 180;

/// A line's name, and its value in a sample.
type Series = (&'static str, fn(&TrafficSample) -> u64);

pub(super) fn charts(Traffic { samples, missing }: &Traffic) -> Markup {
    let samples = &samples[..samples.len().min(TRAFFIC_SAMPLES)];
    let rate = ("messages/s", TRAFFIC_INTERVAL_S);
    html! {
        (parts::missing_nodes(missing))
        div .charts {
            (chart("Connections", ("clients", 1), &[("Connected", |of| of.connections)], samples))
            (chart("Message rate", rate, &[("Received", |of| of.received), ("Sent", |of| of.sent)], samples))
            (chart("Drops", rate, &[("Dropped for slow clients", |of| of.dropped)], samples))
        }
        p .hint { "Messages that exceed a quota are counted " a href="/clients#queues" { "per queue" } "." }
    }
}

/// Renders samples, newest first. Their values are divided by `divisor` to get `unit`.
fn chart(title: &str, (unit, divisor): (&str, u64), series: &[Series], samples: &[TrafficSample]) -> Markup {
    let highest = series.iter().flat_map(|(_, value)| samples.iter().map(value)).max().unwrap_or(0);
    let top = axis_top(highest.div_ceil(divisor));
    let span_s =
        (samples.len().saturating_sub(1) as u64 * TRAFFIC_INTERVAL_S).max(1).next_multiple_of(SPAN_STEP_S);
    let point = |(age, value): (u64, u64)| {
        format!(
            "{},{:.1} ",
            span_s - age * TRAFFIC_INTERVAL_S,
            100.0 - 100.0 * value as f64 / (top * divisor) as f64
        )
    };
    let description =
        format!("{title} in the last {} minutes: at most {} {unit}", span_s / 60, quotient(highest, divisor));
    html! {
        figure {
            figcaption { strong { (title) } " " span .hint { (unit) } }
            div .chart role="img" aria-label=(description) {
                div .y-axis { @for value in [top, top / 2, 0] { span { (parts::grouped(value)) } } }
                svg viewBox={ "0 0 " (span_s) " 100" } preserveAspectRatio="none" {
                    @for (_, value) in series {
                        polyline points=((0..).zip(samples.iter().map(value)).map(point).collect::<String>()) {}
                    }
                }
                div .x-axis { @for third in [3, 2, 1] { span { "−" (span_s * third / 3 / 60) " min" } } span { "now" } }
            }
            ul .legend {
                @for (name, value) in series { li { (name) ": " (quotient(samples.first().map_or(0, value), divisor)) } }
            }
        }
    }
}

/// Returns the lowest round, even number that is not below `highest`.
fn axis_top(highest: u64) -> u64 {
    let mut round = (0..18).flat_map(|power| [2, 4, 6, 10].map(|step| step * 10_u64.pow(power)));
    round.find(|top| *top >= highest).unwrap_or(highest)
}

/// Formats a quotient with at most one decimal place.
fn quotient(value: u64, divisor: u64) -> String {
    match value % divisor * 10 / divisor {
        0 => parts::grouped(value / divisor),
        tenths => format!("{}.{tenths}", parts::grouped(value / divisor)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_per_second_on_a_round_axis() {
        assert_eq!([0, 2, 3, 11, 100_001].map(axis_top), [2, 2, 4, 20, 200_000]);
        let samples = [5_001, 10_000].map(|received| TrafficSample { received, ..Default::default() }).into();
        let page = charts(&Traffic { samples, missing: Vec::new() }).into_string();
        for expected in ["Received: 1,000.2", "<span>2,000</span>", "180,50.0 175,0.0", "−3 min"] {
            assert!(page.contains(expected), "{expected} in {page}");
        }
    }
}
