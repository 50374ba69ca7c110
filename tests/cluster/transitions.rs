//! Every pair of a state and a transition, through the API, for every kind of credential.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::Version;
use revoq_proto::v1::{State, Transition};
use revoq_tests::credential::{CredentialKind, TestCredential};
use revoq_tests::{InProcessTestCluster, MqttTestClient};
use tonic::Code;

const TRANSITIONS: [Transition; 4] =
    [Transition::Suspend, Transition::Reactivate, Transition::Revoke, Transition::Delete];

/// For each state, the result of each of [`TRANSITIONS`]: the new state or the error code.
const TABLE: [(State, [Result<State, Code>; 4]); 5] = {
    use State::{Active, Deleted, Inactive, Revoked, Suspended};
    const ILLEGAL: Result<State, Code> = Err(Code::FailedPrecondition);
    [
        (Inactive, [Ok(Suspended), ILLEGAL, Ok(Revoked), Ok(Deleted)]),
        (Active, [Ok(Suspended), ILLEGAL, Ok(Revoked), Ok(Deleted)]),
        (Suspended, [ILLEGAL, Ok(Inactive), Ok(Revoked), Ok(Deleted)]),
        (Revoked, [ILLEGAL, ILLEGAL, ILLEGAL, Ok(Deleted)]),
        // An issued certificate stays denied, and its record is kept, until its notAfter.
        (Deleted, [ILLEGAL, ILLEGAL, ILLEGAL, ILLEGAL]),
    ]
};

/// Adjusts a table entry for passwords and tokens, which no longer exist once deleted.
fn expected(kind: CredentialKind, from: State, result: Result<State, Code>) -> Result<State, Code> {
    match (kind, from) {
        (CredentialKind::Password | CredentialKind::Token, State::Deleted) => Err(Code::NotFound),
        _ => result,
    }
}

async fn bring_to(
    lab: &InProcessTestCluster,
    credential: &TestCredential,
    name: &str,
    state: State,
) -> Result<()> {
    let transition = match state {
        State::Active => {
            let tls = credential.tls(lab, rustls::ALL_VERSIONS)?;
            let connect = credential.connect(Version::V5, name)?;
            let attempt = MqttTestClient::connect_with(lab.broker(0), tls, connect).await?;
            attempt.map_err(|refused| anyhow::anyhow!("{refused:?}"))?.ping().await?;
            return revoq_tests::until(
                "the first use is recorded",
                std::time::Duration::from_secs(60),
                || async { Ok((credential.state(lab).await? == Ok(State::Active)).then_some(())) },
            )
            .await;
        }
        State::Suspended => Transition::Suspend,
        State::Revoked => Transition::Revoke,
        State::Deleted => Transition::Delete,
        State::Inactive | State::Unspecified => return Ok(()),
    };
    lab.transition(0, transition, credential.selector.clone(), false).await?;
    Ok(())
}

async fn check(
    lab: &InProcessTestCluster,
    kind: CredentialKind,
    from: State,
    transition: Transition,
    expected: Result<State, Code>,
) -> Result<()> {
    let what = format!("{kind:?} {from:?} by {transition:?}");
    let name = format!("{kind:?}-{}-{}", from as i32, transition as i32);
    let credential = TestCredential::new(lab, kind, &name).await?;
    bring_to(lab, &credential, &name, from).await?;
    let result = lab.transition(0, transition, credential.selector.clone(), false).await;
    let now = credential.state(lab).await?;
    match (expected, result) {
        (Ok(to), Ok(answer)) => {
            ensure!(answer.credentials == 1, "{what}: {answer:?}");
            let gone = kind != CredentialKind::Certificate && to == State::Deleted;
            ensure!(now == if gone { Err(Code::NotFound) } else { Ok(to) }, "{what}: {now:?}");
        }
        (Err(code), Err(status)) => {
            ensure!(status.code() == code, "{what}: {status:?}");
            let message = status.message().to_lowercase();
            let names_it = code == Code::NotFound || message.contains(&format!("{from:?}").to_lowercase());
            ensure!(names_it, "{what} does not name the current state: {message}");
            ensure!(code == Code::NotFound || now == Ok(from), "{what} changed the state to {now:?}");
        }
        (expected, result) => anyhow::bail!("{what}: expected {expected:?}, got {result:?}"),
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_state_and_transition_pair_matches_the_table() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    for kind in CredentialKind::ALL {
        for (from, row) in TABLE {
            let cells = TRANSITIONS.into_iter().zip(row);
            try_join_all(cells.map(|(by, result)| check(&lab, kind, from, by, expected(kind, from, result))))
                .await?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}
