//! Converts the cluster's text and the output of `revoqctl` into the terms of a history.

use serde_json::Value;

use super::{BrokerSet, CredentialState, OperationOutcome};
use crate::process::ProcessOutput;

/// The comment that identifies an operation in the audit log.
pub fn comment(number: usize) -> String {
    format!("operation {number}")
}

/// Extracts the state from an error such as "certificate … is suspended and cannot become suspended".
pub fn state_in_error(text: &str) -> Option<CredentialState> {
    let (before, _) = text.split_once(" and cannot become ")?;
    parse_state(before.rsplit(' ').next()?)
}

/// Parses the display name of a state.
pub fn parse_state(text: &str) -> Option<CredentialState> {
    Some(match text {
        "inactive" => CredentialState::Inactive,
        "active" => CredentialState::Active,
        "suspended" => CredentialState::Suspended,
        "revoked" => CredentialState::Revoked,
        "deleted" => CredentialState::Gone,
        _ => return None,
    })
}

/// Parses a broker name such as `broker-1`.
pub fn broker(name: &str) -> Option<BrokerSet> {
    let number: u16 = name.strip_prefix("broker-")?.parse().ok()?;
    Some(BrokerSet::one(number.checked_sub(1)?))
}

/// Maps the exit code to the outcomes of the change and of its fence.
pub fn classify(done: &ProcessOutput) -> (OperationOutcome, OperationOutcome) {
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
