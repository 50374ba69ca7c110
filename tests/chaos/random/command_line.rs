//! A simulated administrator that runs `revoqctl certificate … --wait` and trusts its exit code.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_tests::history::{Action, Brokers, Outcome};
use revoq_tests::process::{Done, run_with};
use serde_json::Value;

use super::administrators::{after, broker, choose, comment, refused_as};
use super::scene::{Credential, Scene};

/// The pause between two commands, in milliseconds.
const THINKS: std::ops::Range<u64> = 100..600;

/// Changes random credentials, and waits for each fence, until the workload ends.
pub(super) async fn change_states(scene: Arc<Scene>, process: u32, mut random: SmallRng) {
    while scene.goes_on() {
        let credential = scene.pick(&mut random);
        one(&scene, process, &credential, &mut random).await;
        scene.pause(Duration::from_millis(random.random_range(THINKS))).await;
    }
}

async fn one(scene: &Scene, process: u32, credential: &Credential, random: &mut SmallRng) {
    let change = choose(credential, random);
    let number = scene.recorder.ask(process, credential.number, Action::Change(change));
    let (verb, comment) = (change.to_string(), comment(number));
    let id = &credential.device.certificate.id;
    let arguments = ["certificate", &verb, "--id", id, "--comment", &comment, "--wait"];
    let limits = ["--wait-timeout", "8s", "--timeout", "5s", "--output", "json"];
    let Ok(mut command) = scene.fleet.revoqctl_command(&[&arguments[..], &limits].concat()) else { return };
    let Ok(done) = run_with(&mut command).await else { return };
    let (outcome, fenced) = told(&done);
    scene.recorder.answer(number, outcome);
    match outcome {
        Outcome::Done { revision } => {
            // The command requested the fence earlier, but the guarantee only starts with the response.
            let fence = scene.recorder.ask(process, credential.number, Action::Fence { revision });
            scene.recorder.answer(fence, fenced);
            *credential.seen.lock() = after(change);
        }
        Outcome::Refused { state } => *credential.seen.lock() = state,
        _ => {}
    }
}

/// Maps the exit code to the outcomes of the change and of its fence.
fn told(done: &Done) -> (Outcome, Outcome) {
    let json: Value = serde_json::from_str(&done.out).unwrap_or_default();
    match (done.code, json["revision"].as_u64()) {
        (0, Some(revision)) => (Outcome::Done { revision }, complete(&json["fence"]["nodes"])),
        // With `--wait`, a repeated change waits for the current revision, and that wait can time out too.
        (7, Some(_)) if json["unchanged"] == 1 => (Outcome::NotDone, Outcome::NotDone),
        (7, Some(revision)) => (Outcome::Done { revision }, Outcome::Incomplete),
        (4, _) => {
            let refused = refused_as(&done.err).map(|state| Outcome::Refused { state });
            (refused.unwrap_or(Outcome::Unknown), Outcome::NotDone)
        }
        (6, _) => (Outcome::NotDone, Outcome::NotDone),
        _ => (Outcome::Unknown, Outcome::Unknown),
    }
}

/// Exit code 0 means that the change is effective everywhere. Fenced nodes are recorded only for statistics.
fn complete(nodes: &Value) -> Outcome {
    let fenced = nodes.as_array().into_iter().flatten().filter(|node| node["state"] == "fenced");
    let fenced =
        fenced.filter_map(|node| broker(node["name"].as_str()?)).fold(Brokers::default(), Brokers::and);
    Outcome::Complete { fenced, unconfirmed: Brokers::default() }
}

#[test]
fn an_unconfirmed_repeat_is_not_a_change() {
    let outcome = |credentials: u8, unchanged: u8| {
        let out = serde_json::json!({"revision": 9, "credentials": credentials, "unchanged": unchanged});
        told(&Done { code: 7, out: out.to_string(), err: String::new() }).0
    };
    assert_eq!(outcome(1, 0), Outcome::Done { revision: 9 });
    assert_eq!(outcome(0, 1), Outcome::NotDone);
}
