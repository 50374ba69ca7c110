//! A simulated administrator that runs `revoqctl certificate … --wait` and trusts its exit code.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_tests::history::responses::{classify, comment};
use revoq_tests::history::{OperationOutcome, OperationRequest};
use revoq_tests::process::run_with;

use super::administrators::{after, choose};
use super::workload::{ChaosWorkload, WorkloadCredential};

/// The pause between two commands, in milliseconds.
const THINK_TIME_MS: std::ops::Range<u64> = 100..600;

/// Changes random credentials, and waits for each fence, until the workload ends.
pub(super) async fn change_states(workload: Arc<ChaosWorkload>, process: u32, mut random: SmallRng) {
    while workload.is_running() {
        let credential = workload.pick(&mut random);
        run_command(&workload, process, &credential, &mut random).await;
        workload.pause(Duration::from_millis(random.random_range(THINK_TIME_MS))).await;
    }
}

async fn run_command(
    workload: &ChaosWorkload,
    process: u32,
    credential: &WorkloadCredential,
    random: &mut SmallRng,
) {
    let change = choose(credential, random);
    let number = workload.recorder.invoke(process, credential.number, OperationRequest::StateChange(change));
    let verb = change.to_string();
    let comment = comment(number);
    let id = &credential.device.certificate.id;
    let arguments = ["certificate", &verb, "--id", id, "--comment", &comment, "--wait"];
    let limits = ["--wait-timeout", "8s", "--timeout", "5s", "--output", "json"];
    let Ok(mut command) = workload.fleet.revoqctl_command(&[&arguments[..], &limits].concat()) else {
        return;
    };
    let Ok(done) = run_with(&mut command).await else { return };
    let (outcome, fenced) = classify(&done);
    workload.recorder.respond(number, outcome);
    match outcome {
        OperationOutcome::Done { revision } => {
            // The command requested the fence earlier, but the guarantee only starts when the command
            // returns.
            let fence =
                workload.recorder.invoke(process, credential.number, OperationRequest::Fence { revision });
            workload.recorder.respond(fence, fenced);
            *credential.seen.lock() = after(change);
        }
        OperationOutcome::Refused { state } => *credential.seen.lock() = state,
        _ => {}
    }
}
