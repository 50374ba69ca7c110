//! The summary of all runs, with the targets, and the plots.

use std::collections::BTreeSet;

use anyhow::Result;
use maud::{Html, html};

use super::arguments::{Event, FleetArguments};
use super::results::{Release, RunResults, decimals};
use crate::remote::document;
use crate::report::CPU_RATIO_MAX;
use crate::report::plot::{Axis, Series, plot};
use crate::report::progress::note;
use crate::report::statistics::MedianAndRange;
use crate::system::machine::MachineInfo;

/// The highest median that meets a target. Missing a target does not fail the run.
#[derive(Clone, Copy)]
enum Target {
    Value(f64),
    RatioToBeside(f64),
}

fn target(event: Event, figure: &str) -> Option<Target> {
    Some(match figure {
        "all_online_to_steady_ratio" | "failover_ratio" | "idle_cores_ratio" => Target::Value(1.5),
        "fence_p99_ms" if event.is_storm() => Target::Value(250.0),
        "puback_p99_ms" | "puback_bystanders_p99_ms" if event.is_storm() => Target::Value(1_000.0),
        "puback_bystanders_p50_ms" if event.is_storm() => Target::Value(100.0),
        "elections" => Target::Value(0.0),
        "diagnose_ms" | "top_clients_ms" => Target::Value(1_000.0),
        "cpu_servers_us" | "cpu_replicas_us" | "cores_servers" => Target::RatioToBeside(CPU_RATIO_MAX),
        _ => return None,
    })
}

pub(super) fn print_summary(arguments: &FleetArguments, runs: &[RunResults]) {
    note(
        "medians of the runs [lowest – highest]; CPU time is per device; figures that are always 0 are omitted",
    );
    for (index, event) in arguments.events().into_iter().enumerate() {
        let figures =
            runs.iter().filter_map(|run| run.events.get(index)).flat_map(|results| &results.figures);
        let names: BTreeSet<_> = figures.filter(|(_, value)| **value > 0.0).map(|(name, _)| name).collect();
        note(format_args!("  {event}{}", if names.is_empty() { ": not measured" } else { "" }));
        for name in names.into_iter().filter(|name| !name.ends_with("_samples")) {
            let [current, beside] = [Release::Current, Release::Beside].map(|release| {
                let own = runs.iter().filter(|run| run.release == release);
                own.map(|run| run.events.get(index)?.figures.get(name).copied()).collect::<Vec<_>>()
            });
            let cells = cells(&current, &beside, target(event, name));
            note(format_args!("    {name:<28} {}", cells.trim_end()));
        }
    }
    runs.iter().flat_map(RunResults::warnings).for_each(|warning| note(format_args!("WARNING: {warning}")));
    runs.iter().flat_map(RunResults::failures).for_each(|failure| note(format_args!("FAILED: {failure}")));
}

/// Formats a figure, given its value in each run of each release.
fn cells(current: &[Option<f64>], beside: &[Option<f64>], target: Option<Target>) -> String {
    let ratios =
        current.iter().zip(beside).map(|(&now, &then)| Some(now? / then.filter(|then| *then > 0.0)?));
    let ratios: Vec<_> = ratios.collect();
    let mut text = format!("{:<24}", cell(current));
    if !beside.is_empty() {
        text += &format!(" beside {:<24} ratio {:<22}", cell(beside), cell(&ratios));
    }
    let (values, limit, unit) = match target {
        Some(Target::Value(limit)) => (current, limit, ""),
        Some(Target::RatioToBeside(limit)) if !beside.is_empty() => (ratios.as_slice(), limit, " × beside"),
        _ => return text,
    };
    let verdict = match spread(values) {
        Some(spread) if spread.median <= limit => "met",
        Some(_) => "MISSED",
        None => "not measured",
    };
    format!("{text} target {limit}{unit}: {verdict}")
}

fn cell(values: &[Option<f64>]) -> String {
    let Some(spread) = spread(values) else { return "-".to_owned() };
    let digits = decimals(spread.median);
    let measured = values.iter().flatten().count();
    match values.len() {
        1 => format!("{:.digits$}", spread.median),
        runs if runs == measured => format!("{spread:.digits$}"),
        runs => format!("{spread:.digits$} in {measured} of {runs} runs"),
    }
}

fn spread(values: &[Option<f64>]) -> Option<MedianAndRange> {
    MedianAndRange::of_any(values.iter().flatten().copied())
}

pub(super) fn page(arguments: &FleetArguments, machine: &MachineInfo, runs: &[RunResults]) -> Result<Html> {
    let parameters = serde_json::to_string_pretty(arguments)?;
    let body = html! {
        p { (machine.to_string()) }
        details { summary { "Parameters" } pre { (parameters) } }
        @for failure in runs.iter().flat_map(RunResults::failures) { p.problem { (failure) } }
        @for warning in runs.iter().flat_map(RunResults::warnings) { p.problem { (warning) } }
        @for round in 1..=arguments.runs {
            @for (index, event) in arguments.events().into_iter().enumerate() {
                (online_plot(runs, round, index, event))
            }
        }
    };
    Ok(document("Revoq fleet benchmark", &body))
}

fn online_plot(runs: &[RunResults], round: usize, index: usize, event: Event) -> Html {
    let series = [Release::Current, Release::Beside].into_iter().filter_map(|release| {
        let run = runs.iter().find(|run| run.round == round && run.release == release)?;
        Some(Series { label: release.name(), points: run.events.get(index)?.timeline.0.clone() })
    });
    let series: Vec<Series> = series.filter(|series| !series.points.is_empty()).collect();
    if series.is_empty() {
        return html! {};
    }
    let time = Axis::linear("time (s)", series.iter().flat_map(|series| &series.points).map(|point| point.0));
    plot(&format!("Run {round}: {event}"), &time, "devices online", &series)
}
