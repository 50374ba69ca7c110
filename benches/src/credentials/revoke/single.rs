//! Suspends one certificate at a time.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use super::baseline::{BaselineSamples, LatencyBaseline};
use super::fixture::{RevokeFixture, SuspensionTimestamps};
use super::flood::{self, FloodResults};
use super::{RevokeArguments, RevokeScenario, SessionCutCounts, node_rows};
use crate::observers::{ClientFleetReport, FleetProcess};
use crate::report::row;
use crate::report::statistics::{LatencySummary, MedianAndRange};
use crate::servers::admin::IssuedCertificate;

/// The number of suspensions between two baseline samples.
const BASELINE_EVERY: usize = 5;
/// A session that is still open after this time counts as wrongly left open.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const COMMIT_TO_GATE_P99_MS_MAX: f64 = 20.0;
/// A flood that reaches less than a quarter of the saturation rate proves nothing.
const SATURATION_TO_FLOOD_MAX: f64 = 4.0;

#[derive(Serialize)]
pub(crate) struct SingleSuspensionRun {
    floor: LatencyBaseline,
    /// From the call to the last gate on the slowest node.
    suspension_to_farthest_gate: LatencySummary,
    /// From the leader's commit to each node's gates.
    commit_to_gate: Vec<LatencySummary>,
    /// From the leader's commit until clients see their sockets close, per node.
    commit_to_socket_closed: Vec<LatencySummary>,
    /// The median time to the last gate, divided by the median baseline.
    ratio_p50: f64,
    verdict: SessionCutCounts,
    /// From the leader's commit to the last gate on the slowest node.
    commit_to_farthest_gate: LatencySummary,
    #[serde(skip_serializing_if = "Option::is_none")]
    flood: Option<FloodResults>,
}

pub(crate) async fn run(arguments: &RevokeArguments) -> Result<SingleSuspensionRun> {
    let fixture = RevokeFixture::start(arguments).await?;
    let issued = fixture.issue("bench", arguments.certificates).await?;
    let mut fleet = fixture.open(&issued, arguments.sessions, 0).await?;
    let suspensions = suspend_each(arguments, &fixture, &issued, &mut fleet);
    let mut run = if arguments.scenario == RevokeScenario::Flood {
        let (run, flood) = flood::during(&fixture, arguments.traffic_ms, suspensions).await?;
        SingleSuspensionRun { flood: Some(flood), ..run }
    } else {
        suspensions.await?
    };
    for report in fleet.stop().await? {
        run.verdict.wrongly_cut += usize::from(matches!(report, ClientFleetReport::Closed { .. }));
    }
    fixture.shutdown().await;
    Ok(run)
}

async fn suspend_each(
    arguments: &RevokeArguments,
    fixture: &RevokeFixture,
    issued: &[IssuedCertificate],
    fleet: &mut FleetProcess,
) -> Result<SingleSuspensionRun> {
    let mut floor = BaselineSamples::default();
    let mut farthest = Vec::new();
    let mut from_commit = Vec::new();
    let mut nodes = vec![Vec::new(); arguments.brokers];
    let mut sockets = nodes.clone();
    let mut verdict = SessionCutCounts::default();
    let mut suspended = HashSet::new();
    for (n, certificate) in issued.iter().enumerate().take(arguments.suspensions.unwrap_or(usize::MAX)) {
        if n % BASELINE_EVERY == 0 {
            floor.take(fixture).await?;
        }
        suspended.insert(n);
        let selector = certificate.selector.clone();
        let SuspensionTimestamps { called, committed, gates } = fixture.suspend(selector).await?;
        let last = gates.iter().copied().max().unwrap_or_default();
        farthest.push(last.saturating_sub(called));
        from_commit.push(last.saturating_sub(committed));
        for (node, gate) in nodes.iter_mut().zip(&gates) {
            node.push(gate.saturating_sub(committed));
        }
        let expected = sessions_of(arguments, n);
        for (broker, at_ns) in closed(fleet, expected, &suspended, &mut verdict).await? {
            sockets[broker].push(at_ns.saturating_sub(committed));
        }
    }
    let floor = floor.summarize();
    let farthest = LatencySummary::of(farthest);
    Ok(SingleSuspensionRun {
        floor,
        suspension_to_farthest_gate: farthest,
        commit_to_gate: nodes.into_iter().map(LatencySummary::of).collect(),
        commit_to_socket_closed: sockets.into_iter().map(LatencySummary::of).collect(),
        ratio_p50: farthest.p50_us / floor.p50_us,
        verdict,
        commit_to_farthest_gate: LatencySummary::of(from_commit),
        flood: None,
    })
}

/// How many sessions use leaf `n`.
fn sessions_of(arguments: &RevokeArguments, n: usize) -> usize {
    (arguments.sessions + arguments.certificates - 1 - n) / arguments.certificates
}

/// Waits for `expected` sessions to be cut, and counts each outcome in `verdict`.
async fn closed(
    fleet: &mut FleetProcess,
    expected: usize,
    suspended: &HashSet<usize>,
    verdict: &mut SessionCutCounts,
) -> Result<Vec<(usize, u64)>> {
    let mut ends = Vec::new();
    while ends.len() < expected {
        match tokio::time::timeout(CLOSE_TIMEOUT, fleet.next()).await {
            Ok(Ok(Some(ClientFleetReport::Closed { leaf, broker, at_ns, reason })))
                if suspended.contains(&leaf) =>
            {
                verdict.count_cut(reason);
                ends.push((broker, at_ns));
            }
            Ok(Ok(Some(ClientFleetReport::Closed { .. }))) => verdict.wrongly_cut += 1,
            Ok(other) => bail!("the worker failed: {other:?}"),
            Err(_) => {
                verdict.wrongly_left += expected - ends.len();
                break;
            }
        }
    }
    Ok(ends)
}

pub(crate) fn print(runs: &[SingleSuspensionRun]) {
    println!("microseconds; medians of the runs [lowest – highest]");
    row("baseline: quorum commit of an empty entry, p50", runs, |run| run.floor.empty_commit.p50_us);
    row("baseline: gRPC round trip on loopback, p50", runs, |run| run.floor.round_trip.p50_us);
    row("baseline, p50", runs, |run| run.floor.p50_us);
    row("suspension → gate on the slowest node, p50", runs, |run| run.suspension_to_farthest_gate.p50_us);
    row("suspension → gate on the slowest node, p99", runs, |run| run.suspension_to_farthest_gate.p99_us);
    row("suspension → gate on the slowest node, max", runs, |run| run.suspension_to_farthest_gate.max_us);
    row("  … p50 as a multiple of the baseline", runs, |run| run.ratio_p50);
    row("commit → gate on the slowest node, p99", runs, |run| run.commit_to_farthest_gate.p99_us);
    if runs[0].flood.is_some() {
        let floods = || runs.iter().flat_map(|run| &run.flood);
        row("messages per second at saturation", floods(), |flood| flood.saturated_per_s);
        row("messages per second during the suspensions", floods(), |flood| flood.per_s);
    }
    for node in 0..runs[0].commit_to_gate.len() {
        node_rows("commit → gate", node, runs, |run| run.commit_to_gate[node]);
        node_rows("commit → socket closed", node, runs, |run| run.commit_to_socket_closed[node]);
    }
    let total =
        |figure: fn(&SessionCutCounts) -> usize| runs.iter().map(|run| figure(&run.verdict)).sum::<usize>();
    println!(
        "sessions cut {} (with DISCONNECT {}), wrongly cut {}, wrongly left open {}",
        total(|verdict| verdict.cut),
        total(|verdict| verdict.told_why),
        total(|verdict| verdict.wrongly_cut),
        total(|verdict| verdict.wrongly_left)
    );
}

pub(super) fn thresholds(runs: &[SingleSuspensionRun]) -> Vec<(&'static str, f64, f64)> {
    let wrong: usize = runs.iter().map(|run| run.verdict.wrongly_cut + run.verdict.wrongly_left).sum();
    let p99 = MedianAndRange::of(runs.iter().map(|run| run.commit_to_farthest_gate.p99_us / 1e3));
    let mut figures = vec![
        ("sessions wrongly cut or left open", wrong as f64, 0.0),
        ("commit → last gate, p99, ms", p99.median, COMMIT_TO_GATE_P99_MS_MAX),
    ];
    for flood in runs.iter().flat_map(|run| &run.flood) {
        figures.push(("saturation / flood", flood.saturated_per_s / flood.per_s, SATURATION_TO_FLOOD_MAX));
        figures.push(("messages lost, reordered or unacknowledged", flood.counts.faults() as f64, 0.0));
    }
    figures
}
