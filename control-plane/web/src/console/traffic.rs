//! The overview's charts of connections, message rates and drops.

use maud::{Html, html};
use revoq_api::Traffic;
use revoq_credentials::limits::{TRAFFIC_INTERVAL_S, TRAFFIC_SAMPLES};
use revoq_proto::v1::TrafficSample;

use super::parts;

/// The time axis grows in steps of this many seconds, so that its labels are whole minutes.
const SPAN_STEP_S: u64 = 180;

/// A line's name, and its values, newest first.
type Series = (&'static str, Vec<u64>);

/// The unit of a chart's axis.
#[derive(Clone, Copy)]
struct Unit {
    name: &'static str,
    /// Converts a value to this unit.
    divisor: u64,
}

pub(super) fn charts(Traffic { samples, quota_drops, missing }: &Traffic, tenant: &str) -> Html {
    let length = samples.len().max(quota_drops.len()).min(TRAFFIC_SAMPLES);
    let line = |value: fn(&TrafficSample) -> u64| samples.iter().take(length).map(value).collect::<Vec<_>>();
    let mut quota_drops = quota_drops.clone();
    quota_drops.resize(length, 0);
    let span_s = (length.saturating_sub(1) as u64 * TRAFFIC_INTERVAL_S).max(1).next_multiple_of(SPAN_STEP_S);
    let clients = Unit { name: "clients", divisor: 1 };
    let rate = Unit { name: "messages/s", divisor: TRAFFIC_INTERVAL_S };
    html! {
        (parts::missing_nodes(missing))
        div .charts {
            (chart("Connections", clients, &[("Connected", line(|of| of.connections))], span_s))
            (chart("Message rate", rate, &[("Received", line(|of| of.received)), ("Sent", line(|of| of.sent))], span_s))
            (chart("Drops", rate, &[("Slow clients", line(|of| of.dropped)), ("Quotas", quota_drops)], span_s))
        }
        p .hint { "The Clients page shows " a href=(super::link::in_tenant("/clients", tenant) + "#queues") { "which queues" } " exceed a quota." }
    }
}

fn chart(title: &str, Unit { name: unit, divisor }: Unit, series: &[Series], span_s: u64) -> Html {
    let highest = series.iter().flat_map(|(_, values)| values).copied().max().unwrap_or(0);
    let top = axis_top(highest.div_ceil(divisor));
    let point = |(age, value): (u64, u64)| {
        format!(
            "{},{:.1} ",
            span_s - age * TRAFFIC_INTERVAL_S,
            100.0 - 100.0 * value as f64 / (top * divisor) as f64
        )
    };
    let description = format!(
        "{title} in the last {}: at most {} {unit}",
        parts::counted(span_s / 60, "minute"),
        quotient(highest, divisor)
    );
    html! {
        figure {
            figcaption { strong { (title) } " " span .hint { (unit) } }
            div .chart role="img" aria-label=(description) {
                div .y-axis { @for value in [top, top / 2, 0] { span { (parts::grouped(value)) } } }
                svg viewBox={ "0 0 " (span_s) " 100" } preserveAspectRatio="none" {
                    @for (_, values) in series {
                        polyline points=((0..).zip(values.iter().copied()).map(point).collect::<String>()) {}
                    }
                }
                div .x-axis { @for third in [3, 2, 1] { span { "−" (span_s * third / 3 / 60) " min" } } span { "now" } }
            }
            ul .legend {
                @for (name, values) in series { li { (name) ": " (quotient(values.first().copied().unwrap_or(0), divisor)) } }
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
        let page = charts(&Traffic { samples, quota_drops: vec![35], missing: Vec::new() }, "").into_string();
        for expected in ["Received: 1,000.2", "Quotas: 7", "<span>2,000</span>", "180,50.0 175,0.0", "−3 min"]
        {
            assert!(page.contains(expected), "{expected} in {page}");
        }
    }
}
