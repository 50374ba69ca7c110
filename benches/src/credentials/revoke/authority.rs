//! Cuts all sessions of one authority at once, while the sessions of another exchange messages.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use super::baseline::{BaselineSamples, LatencyBaseline};
use super::fixture::{RevokeFixture, SuspensionTimestamps, authority};
use super::{RevokeArguments, SessionCutCounts, node_rows};
use crate::observers::ClientFleetReport;
use crate::report::row;
use crate::report::statistics::LatencySummary;

/// Certificates of the authority that is not suspended.
const UNAFFECTED_CERTIFICATES: usize = 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
const BASELINE_SAMPLES: usize = 50;

#[derive(Serialize)]
pub(crate) struct AuthorityCutRun {
    floor: LatencyBaseline,
    /// From the leader's commit to the last gate of all nodes.
    commit_to_all_gates_us: f64,
    /// From the leader's commit to the last gate of each node.
    commit_to_gates_us: Vec<f64>,
    /// From the leader's commit until clients see their sockets close, per node.
    commit_to_socket_closed: Vec<LatencySummary>,
    commit_to_last_socket_us: f64,
    verdict: SessionCutCounts,
    /// Acknowledged messages of the other authority's sessions.
    acknowledged: u64,
    lost: u64,
    broken_flows: u64,
}

pub(crate) async fn run(arguments: &RevokeArguments) -> Result<AuthorityCutRun> {
    let fixture = RevokeFixture::start(arguments).await?;
    let doomed = fixture.issue("doomed", arguments.certificates).await?;
    let others = fixture.issue("others", UNAFFECTED_CERTIFICATES).await?;
    let mut idle = fixture.open(&doomed, arguments.sessions, 0).await?;
    let flows = fixture.open(&others, 0, arguments.flows).await?;
    let mut floor = BaselineSamples::default();
    for _ in 0..BASELINE_SAMPLES {
        floor.take(&fixture).await?;
    }
    tokio::time::sleep(Duration::from_millis(arguments.traffic_ms)).await;

    let SuspensionTimestamps { committed, gates, .. } = fixture.suspend(authority("doomed")).await?;
    let mut verdict = SessionCutCounts::default();
    let mut sockets = vec![Vec::new(); arguments.brokers];
    while verdict.cut < arguments.sessions {
        match tokio::time::timeout(CLOSE_TIMEOUT, idle.next()).await {
            Ok(Ok(Some(ClientFleetReport::Closed { broker, at_ns, reason, .. }))) => {
                verdict.count_cut(reason);
                sockets[broker].push(at_ns.saturating_sub(committed));
            }
            Ok(other) => bail!("the worker failed: {other:?}"),
            Err(_) => break,
        }
    }
    verdict.wrongly_left = arguments.sessions - verdict.cut;
    tokio::time::sleep(Duration::from_millis(arguments.traffic_ms)).await;
    let Some(ClientFleetReport::Flows { acknowledged, lost, broken }) = flows.stop().await?.pop() else {
        bail!("the flows did not report");
    };
    verdict.wrongly_cut = usize::try_from(broken)?;
    idle.stop().await?;
    fixture.shutdown().await;
    let gates = gates.iter().map(|gate| LatencySummary::of([gate.saturating_sub(committed)]).max_us);
    let commit_to_gates_us: Vec<f64> = gates.collect();
    let commit_to_socket_closed: Vec<LatencySummary> = sockets.into_iter().map(LatencySummary::of).collect();
    Ok(AuthorityCutRun {
        floor: floor.summarize(),
        commit_to_all_gates_us: commit_to_gates_us.iter().copied().fold(0.0, f64::max),
        commit_to_gates_us,
        commit_to_last_socket_us: commit_to_socket_closed.iter().map(|node| node.max_us).fold(0.0, f64::max),
        commit_to_socket_closed,
        verdict,
        acknowledged,
        lost,
        broken_flows: broken,
    })
}

pub(crate) fn print(runs: &[AuthorityCutRun]) {
    println!("microseconds; medians of the runs [lowest – highest]");
    row("baseline, p50", runs, |run| run.floor.p50_us);
    row("commit → all gates of all nodes", runs, |run| run.commit_to_all_gates_us);
    row("commit → last socket closed", runs, |run| run.commit_to_last_socket_us);
    for node in 0..runs[0].commit_to_gates_us.len() {
        row(&format!("commit → gates, broker {}", node + 1), runs, |run| run.commit_to_gates_us[node]);
        node_rows("commit → socket closed", node, runs, |run| run.commit_to_socket_closed[node]);
    }
    for run in runs {
        println!(
            "sessions cut {} (with DISCONNECT {}), wrongly cut {}, wrongly left open {}; \
             other sessions' messages acknowledged {}, lost {}",
            run.verdict.cut,
            run.verdict.told_why,
            run.verdict.wrongly_cut,
            run.verdict.wrongly_left,
            run.acknowledged,
            run.lost
        );
    }
}

pub(super) fn thresholds(runs: &[AuthorityCutRun]) -> [(&'static str, f64, f64); 2] {
    let wrong: usize = runs.iter().map(|run| run.verdict.wrongly_cut + run.verdict.wrongly_left).sum();
    let lost: u64 = runs.iter().map(|run| run.lost).sum();
    [("sessions wrongly cut or left open", wrong as f64, 0.0), ("messages lost", lost as f64, 0.0)]
}
