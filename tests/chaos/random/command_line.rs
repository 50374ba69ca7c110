//! A simulated administrator that runs `revoqctl certificate … --wait` and trusts its exit code.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_tests::history::{BrokerSet, OperationOutcome, OperationRequest};
use revoq_tests::process::{ProcessOutput, run_with};
use serde_json::Value;

use super::administrators::{after, broker, choose, comment, state_in_error};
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
    let (verb, comment) = (change.to_string(), comment(number));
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

/// Maps the exit code to the outcomes of the change and of its fence.
pub(super) fn classify(done: &ProcessOutput) -> (OperationOutcome, OperationOutcome) {
    let json: Value = serde_json::from_str(&done.out).unwrap_or_default();
    match (done.code, json["revision"].as_u64()) {
        (0, Some(revision)) => (OperationOutcome::Done { revision }, complete(&json["fence"]["nodes"])),
        // With `--wait`, a repeated change waits for the current revision, and that wait can time out too.
        (7, Some(_)) if json["unchanged"] == 1 => (OperationOutcome::NotDone, OperationOutcome::NotDone),
        (7, Some(revision)) => (OperationOutcome::Done { revision }, OperationOutcome::Incomplete),
        (4, _) => {
            let refused = state_in_error(&done.err).map(|state| OperationOutcome::Refused { state });
            (refused.unwrap_or(OperationOutcome::Unknown), OperationOutcome::NotDone)
        }
        (6, _) => (OperationOutcome::NotDone, OperationOutcome::NotDone),
        _ => (OperationOutcome::Unknown, OperationOutcome::Unknown),
    }
}

/// Exit code 0 means that the change is effective everywhere. Fenced nodes are recorded only for statistics.
fn complete(nodes: &Value) -> OperationOutcome {
    let fenced = nodes.as_array().into_iter().flatten().filter(|node| node["state"] == "fenced");
    let fenced =
        fenced.filter_map(|node| broker(node["name"].as_str()?)).fold(BrokerSet::default(), BrokerSet::and);
    OperationOutcome::Complete { fenced, unconfirmed: BrokerSet::default() }
}

#[test]
fn an_unconfirmed_repeat_is_not_a_change() {
    let outcome = |credentials: u8, unchanged: u8| {
        let out = serde_json::json!({"revision": 9, "credentials": credentials, "unchanged": unchanged});
        classify(&ProcessOutput { code: 7, out: out.to_string(), err: String::new() }).0
    };
    assert_eq!(outcome(1, 0), OperationOutcome::Done { revision: 9 });
    assert_eq!(outcome(0, 1), OperationOutcome::NotDone);
}
