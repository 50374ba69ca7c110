//! `revoq-bench successors`: what denying a CA reads, writes and announces, with few and with many renewed
//! certificates below it. It runs the state machine alone, on rows in memory.

mod fleet;
mod store;

use std::num::NonZeroUsize;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use revoq_credentials::{
    AdmissionVerdict, DeviceCredential, Revision, RevocationReason, Selector, TenantName, Transition,
};
use revoq_rows::Reader;
use revoq_state::query::{self, AdmissionEvaluator};
use revoq_state::{Command, Operation, apply};
use serde::Serialize;

use crate::report::print_json;
use crate::system::machine::MachineInfo;
pub(crate) use fleet::describe_certificate;
use fleet::{ACTOR, NOW, RenewedFleet};
use store::Overlay;

/// The size of the fleet that the large one is compared with.
const FEW: usize = 10;
/// About this many successors are checked before and after each denial.
const SAMPLE: usize = 1_000;
const DENIALS: [(&str, Transition); 4] = [
    ("root", Transition::Suspend),
    ("root", Transition::Revoke(RevocationReason::CaCompromise)),
    ("line", Transition::Suspend),
    ("line", Transition::Revoke(RevocationReason::CaCompromise)),
];

/// Options of `revoq-bench successors`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct SuccessorsArguments {
    /// Devices that have exchanged a manufacturer's certificate. Each takes about 6 KB of memory.
    #[arg(long, default_value = "1000000")]
    certificates: NonZeroUsize,
}

#[derive(Debug, Serialize)]
struct DenialCost {
    denial: String,
    renewed: usize,
    rows_read: usize,
    rows_written: usize,
    /// The changes in the event for broker nodes.
    changes: usize,
    apply_us: f64,
}

pub(crate) fn run(arguments: &SuccessorsArguments) -> Result<()> {
    let machine = MachineInfo::read();
    println!("{machine}");
    let runs = [measure(FEW)?, measure(arguments.certificates.get())?];
    println!("{:<28}   renewed  rows read  rows written  changes  microseconds", "");
    for DenialCost { denial, renewed, rows_read, rows_written, changes, apply_us } in runs.iter().flatten() {
        println!(
            "{denial:<28} {renewed:>9} {rows_read:>10} {rows_written:>13} {changes:>8} {apply_us:>13.0}"
        );
    }
    print_json("successors", &machine, arguments, &[("revoq", env!("CARGO_PKG_VERSION"))], &runs)?;
    for (few, many) in runs[0].iter().zip(&runs[1]) {
        ensure!(
            (many.changes, many.rows_read, many.rows_written) == (1, few.rows_read, few.rows_written),
            "the denial is not one change of a fixed cost: {many:?}"
        );
    }
    Ok(())
}

/// Applies each denial to the same state.
fn measure(renewed: usize) -> Result<Vec<DenialCost>> {
    let fleet = RenewedFleet::new()?;
    let (rows, revision) = fleet.generate(renewed)?;
    expect_admission(&fleet, &rows, renewed, true)?;
    let deny = |(name, transition): (&str, Transition)| {
        let selector = Selector::Authority { tenant: TenantName::default(), name: name.parse()? };
        let command =
            Command::new(ACTOR, NOW, Operation::Transition { selector, transition, comment: String::new() });
        let mut state = Overlay::new(&rows);
        let started = Instant::now();
        let applied = apply(&state, Revision(revision.0 + 1), &command)?;
        let cost = DenialCost {
            apply_us: started.elapsed().as_secs_f64() * 1e6,
            denial: format!("{transition:?} {name}"),
            renewed,
            rows_read: state.rows_read(),
            rows_written: applied.writes.len(),
            changes: applied.event.map_or(0, |event| event.changes.len()),
        };
        applied.result?;
        state.writes.extend(applied.writes);
        expect_admission(&fleet, &state, renewed, false).context(cost.denial.clone())?;
        Ok(cost)
    };
    DENIALS.into_iter().map(deny).collect()
}

fn expect_admission(
    fleet: &RenewedFleet,
    rows: &dyn Reader,
    renewed: usize,
    is_accepted: bool,
) -> Result<()> {
    let mut evaluator = AdmissionEvaluator::new(rows)?;
    // An odd step meets predecessors that are superseded and ones that are not.
    for number in (0..renewed).step_by((renewed / SAMPLE) | 1) {
        let row = query::certificate_by_fingerprint(rows, &fleet.successor(number)?.fingerprint)?;
        let row = Box::new(row.context("a successor has no row")?);
        let principal = evaluator.principal(&DeviceCredential::Certificate(row))?;
        let verdict = evaluator.view().verdict(&principal, NOW);
        ensure!((verdict == AdmissionVerdict::Allow) == is_accepted, "successor {number}: {verdict:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denying_a_ca_above_renewed_certificates_is_one_change() -> Result<()> {
        run(&SuccessorsArguments { certificates: 200.try_into()? })
    }
}
