//! The rounds, the table and the thresholds of the scenario `roles`.

use anyhow::{Context, Result};
use serde::Serialize;

use super::faults::{Fault, FaultEffects, SIZE};
use super::probes::{CONNECT_INTERVAL, LongestWaits, PUBLISH_INTERVAL, SUSPENSION_INTERVAL};
use super::{CURRENT, Release};
use crate::report::Limit;
use crate::report::statistics::MedianAndRange;

type WaitGetter = fn(&LongestWaits) -> f64;

const COLUMNS: [(&str, WaitGetter); 4] = [
    ("cut", |waits| waits.cut_s),
    ("fence", |waits| waits.fence_s),
    ("PUBACK", |waits| waits.puback_s),
    ("persistent CONNACK", |waits| waits.connack_s),
];

/// One fault in one cluster.
#[derive(Serialize)]
pub(super) struct FaultRun {
    release: &'static str,
    fault: Fault,
    #[serde(flatten)]
    effects: FaultEffects,
}

/// Prints the parameters, and measures each fault `rounds` times. The releases take turns.
pub(super) async fn measure(releases: &[Release], faults: &[Fault], rounds: u16) -> Result<Vec<FaultRun>> {
    println!(
        "{} replicas with fsync, {} broker nodes; a suspension every {SUSPENSION_INTERVAL:?}, and on each node a \
         retained message every {PUBLISH_INTERVAL:?} and a connect every {CONNECT_INTERVAL:?}; {rounds} round(s)",
        SIZE.replicas, SIZE.nodes
    );
    let mut runs = Vec::new();
    for round in 1..=rounds {
        for &fault in faults {
            for release in releases {
                let name = format!("round {round}, {}: {}", release.name, fault.description());
                eprintln!("{name}");
                let effects = Box::pin(fault.measure(&release.broker)).await.context(name)?;
                runs.push(FaultRun { release: release.name, fault, effects });
            }
        }
    }
    Ok(runs)
}

/// Prints one table per release.
pub(super) fn print(releases: &[Release], faults: &[Fault], runs: &[FaultRun]) {
    for release in releases {
        println!(
            "{} ({}): longest waits in seconds, medians of the rounds [lowest – highest]; counts are totals",
            release.name, release.version
        );
        let headings = COLUMNS.map(|(name, _)| format!("{name:<20}")).join(" ");
        println!("  {:<35} {headings} {:<14} failed commands", "fault", "lapsed leases");
        for &fault in faults {
            let effects = effects_of(runs, release.name, fault);
            let waits = COLUMNS.map(|(_, wait)| format!("{:<20}", format!("{:.2}", spread(&effects, wait))));
            let total = |count: fn(&FaultEffects) -> usize| effects.iter().copied().map(count).sum::<usize>();
            println!(
                "  {:<35} {} {:<14} {} of {}",
                fault.description(),
                waits.join(" "),
                total(|effects| effects.lapsed_leases),
                total(|effects| effects.waits.failed_commands),
                total(|effects| effects.waits.commands)
            );
        }
    }
}

/// Returns the thresholds of the current release.
pub(super) fn limits(faults: &[Fault], runs: &[FaultRun]) -> Vec<Limit> {
    let mut limits = Vec::new();
    for &fault in faults {
        let effects = effects_of(runs, CURRENT, fault);
        for (name, wait) in COLUMNS {
            let name = format!("{}: {name}, s", fault.description());
            limits.push((name, spread(&effects, wait).median, fault.wait_max_s()));
        }
        // Without a quorum, no lease is renewed, and one may have less time left than the restart takes.
        if fault != Fault::QuorumReturns {
            let lapsed: usize = effects.iter().map(|effects| effects.lapsed_leases).sum();
            limits.push((format!("{}: lapsed leases", fault.description()), lapsed as f64, 0.0));
        }
    }
    limits
}

fn effects_of<'a>(runs: &'a [FaultRun], release: &str, fault: Fault) -> Vec<&'a FaultEffects> {
    runs.iter().filter(|run| run.release == release && run.fault == fault).map(|run| &run.effects).collect()
}

fn spread(effects: &[&FaultEffects], wait: WaitGetter) -> MedianAndRange {
    MedianAndRange::of(effects.iter().map(|effects| wait(&effects.waits)))
}
