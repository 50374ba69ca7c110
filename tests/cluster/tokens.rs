//! Device tokens: expiry, validation, and uniqueness among tokens and usernames.

use anyhow::{Result, ensure};
use revoq_credentials::Feature;
use revoq_mqtt::{ReasonCode, Version};
use revoq_tests::mqtt::{RESPONSE_TIMEOUT, login};
use revoq_tests::process::ProcessOutput;
use revoq_tests::scram::set_password;
use revoq_tests::wait::{now_ms, until};
use revoq_tests::{ConnectRejection, FleetConfig, InProcessTestCluster, MqttTestClient, ProcessFleet};

async fn log_in(
    lab: &InProcessTestCluster,
    broker: usize,
    token: &str,
) -> Result<Result<MqttTestClient, ConnectRejection>> {
    MqttTestClient::connect_with(lab.broker(broker), lab.tls(None)?, login(Version::V5, token, None)?).await
}

/// Logs in, and expects the token to be accepted.
async fn session(lab: &InProcessTestCluster, broker: usize, token: &str) -> Result<MqttTestClient> {
    let attempt = log_in(lab, broker, token).await?;
    attempt.map_err(|refused| anyhow::anyhow!("{token} is refused at broker {broker}: {refused:?}"))
}

/// Creates the token `text` for a device of `tenant`, using `revoqctl`.
async fn create(lab: &InProcessTestCluster, tenant: &str, text: &str) -> Result<ProcessOutput> {
    std::fs::write(lab.directory().join("token"), format!("{text}\n"))?;
    lab.revoqctl(&["token", "create", "meter", "--token-file", "token", "--tenant", tenant]).await
}

/// Sets a username and password for a device of `tenant`, using `revoqctl`.
async fn set_username(lab: &InProcessTestCluster, tenant: &str, username: &str) -> Result<ProcessOutput> {
    std::fs::write(lab.directory().join("password"), "pencil")?;
    let of = ["password", "set", username, "--device", "kiosk", "--tenant", tenant];
    lab.revoqctl(&[&of[..], &["--password-file", "password"]].concat()).await
}

/// Creates a token that expires after `seconds`, and logs in with it on both broker nodes.
async fn expiring_sessions(
    lab: &InProcessTestCluster,
    token: &str,
    seconds: u64,
) -> Result<[MqttTestClient; 2]> {
    std::fs::write(lab.directory().join("token"), format!("{token}\n"))?;
    let until = format!("{seconds}s");
    let created =
        lab.revoqctl_ok(&["token", "create", "meter", "--until", &until, "--token-file", "token"]).await?;
    ensure!(created.contains("of device meter") && !created.contains(token), "{created}");
    Ok([session(lab, 0, token).await?, session(lab, 1, token).await?])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_end_when_their_token_expires() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    lab.set("client_certificate", "off").await?;
    lab.create_token("meter", "lasting-token").await?;
    let mut lasting = session(&lab, 0, "lasting-token").await?;
    let mut seconds = 3;
    let (token, end_ms, short) = loop {
        let token = format!("short-token-{seconds}");
        let end_ms = now_ms()? + seconds * 1_000;
        match expiring_sessions(&lab, &token, seconds).await {
            // The token expired before the clients could connect.
            Err(_) if now_ms()? >= end_ms => seconds *= 2,
            sessions => break (token, end_ms, sessions?),
        }
    };
    for client in short {
        client.disconnected(ReasonCode::NotAuthorized).await?;
        ensure!(now_ms()? >= end_ms, "the session ended before the token expired");
    }
    for broker in 0..2 {
        let again = log_in(&lab, broker, &token).await?.map(drop);
        ensure!(matches!(again, Err(ConnectRejection::ConnAck(ReasonCode::NotAuthorized))), "{again:?}");
    }
    lasting.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_token_is_refused_with_a_remedy() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    for (until, remedy) in [
        ("soon", "a duration from now (90d)"),
        ("2020-01-01", "give a future time"),
        ("1h ago", "give a future time"),
    ] {
        let refused = lab.revoqctl(&["token", "create", "meter", "--until", until]).await?;
        let is_explained = ["--until", until, remedy].iter().all(|part| refused.err.contains(part));
        ensure!(refused.code == 2 && is_explained, "{refused:?}");
    }
    for text in ["short", "two words", "two\nlines", "with/slash", "with+plus", &"x".repeat(129)] {
        let refused = create(&lab, "default", text).await?;
        let length = format!("({} characters)", text.len());
        let is_explained =
            ["--token-file", &length, "6 to 128 printable"].iter().all(|part| refused.err.contains(part));
        ensure!(refused.code == 2 && is_explained && !refused.err.contains(text), "{refused:?}");
    }
    let missing = lab.revoqctl(&["token", "create", "meter", "--token-file", "no-such-file"]).await?;
    ensure!(missing.code == 1 && missing.err.contains("no-such-file"), "{missing:?}");
    let device = lab.revoqctl(&["device", "show", "meter"]).await?;
    ensure!(device.code == 3, "a failed command created the device: {device:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// Usernames are scoped to a tenant, but a token must be unique in the whole cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_cannot_equal_a_token_or_username_of_any_tenant() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    lab.create_open_tenant("acme").await?;
    let refused = |done: ProcessOutput, why: &str| {
        ensure!(done.code != 0 && done.err.contains(why), "{why:?} was expected: {done:?}");
        Ok(())
    };
    for (first, other) in [("acme", "default"), ("default", "acme")] {
        let token = format!("token-of-{first}");
        let username = format!("user-of-{first}");
        ensure!(create(&lab, first, &token).await?.code == 0);
        ensure!(set_username(&lab, first, &username).await?.code == 0);
        for tenant in [first, other] {
            refused(create(&lab, tenant, &token).await?, "exists already")?;
            refused(set_username(&lab, tenant, &token).await?, "it is the token of a device")?;
            refused(create(&lab, tenant, &username).await?, "it is a username that has a password")?;
        }
        session(&lab, 0, &token).await?.ping().await?;
        ensure!(set_username(&lab, other, &username).await?.code == 0, "usernames collide across tenants");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exactly_one_of_a_racing_token_and_username_is_created() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    for n in 0..50 {
        let text = format!("racing-{n}");
        let (token, password) =
            tokio::join!(lab.create_token("meter", &text), set_password(&lab, &text, "kiosk", "pencil"));
        ensure!(token.is_ok() != password.is_ok(), "{text}: {token:?}, {password:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspending_by_device_cuts_all_its_tokens_and_no_other_credential() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.revoqctl_ok(&["setting", "set", "client_certificate", "optional", "--wait"]).await?;
    let tokens = ["first-token-of-the-meter", "second-token-of-the-meter"];
    for token in tokens {
        create(&lab, "default", token).await?;
    }
    lab.issue("meter").await?;
    let connected = session(&lab, 0, tokens[0]).await?;
    let result = lab.revoqctl_ok(&["token", "suspend", "--device", "meter", "--wait"]).await?;
    ensure!(result.contains("tokens of device default/meter: 2 tokens"), "{result}");
    connected.disconnected(ReasonCode::AdministrativeAction).await?;
    ensure!(log_in(&lab, 0, tokens[1]).await?.is_err());
    ensure!(!lab.revoqctl_ok(&["certificate", "list", "--state", "suspended"]).await?.contains("meter"));
    lab.revoqctl_ok(&["token", "reactivate", "--device", "meter", "--wait"]).await?;
    session(&lab, 0, tokens[1]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_token_is_cut_although_the_same_batch_gives_it_to_another_device() -> Result<()> {
    give_to_another_device(Vec::new(), 0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_token_is_cut_although_a_snapshot_gives_it_to_another_device() -> Result<()> {
    let limits =
        vec![("REVOQ_CONTROL_LIMITS_CHANGES_KEPT", "2"), ("REVOQ_CONTROL_LIMITS_CHANGES_IN_MEMORY", "2")];
    let fleet = give_to_another_device(limits, 5).await?;
    until("the node has a second snapshot", RESPONSE_TIMEOUT, || async {
        Ok((fleet.broker_process(0).log().matches("received a snapshot").count() > 1).then_some(()))
    })
    .await
}

/// Deletes a token and registers it again while the broker node is paused, and expects its session to be cut.
async fn give_to_another_device(
    replica_environment: Vec<(&'static str, &'static str)>,
    later_changes: u32,
) -> Result<ProcessFleet> {
    // Without the message log, whose purge of the session would end the connection too.
    let settings = vec![("client_certificate", "optional"), ("stale_grace", "1h"), ("sessions", "node")];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, replica_environment, ..FleetConfig::sized(1, 1) })
            .await?;
    fleet.wait_feature(Feature::LATEST.name()).await?;
    let text = "a-token-that-changes-hands";
    fleet.create_token("previous", text).await?;
    let connect = login(Version::V5, text, None)?;
    let session = MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?;
    let session = session.map_err(|refused| anyhow::anyhow!("{refused:?}"))?;
    // The node loses its stream, and receives both changes at once on the next one.
    fleet.broker_process(0).pause().await?;
    fleet.replica_process(0).kill().await?;
    fleet.start_replica(0).await?;
    fleet.leader().await?;
    fleet.revoqctl_ok(&["device", "delete", "previous", "--yes", "--no-wait"]).await?;
    fleet.create_token("next", text).await?;
    for number in 0..later_changes {
        fleet.create_token("later", &format!("a-later-token-number-{number}")).await?;
    }
    fleet.broker_process(0).resume().await?;
    session.disconnected(ReasonCode::AdministrativeAction).await?;
    until("the new owner is accepted", RESPONSE_TIMEOUT, || async {
        let connect = login(Version::V5, text, None)?;
        let accepted = MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await;
        Ok(accepted.ok().and_then(Result::ok))
    })
    .await?;
    Ok(fleet)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expiry_at_the_epoch_does_not_mean_never() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let backend = crate::commands::Backend::with_role(&lab, "operator", &[]).await?;
    let token = serde_json::json!({"device": "pump", "not_after": "1970-01-01T00:00:00Z"});
    let (status, body) = backend.call("POST", "tokens", token).await?;
    ensure!(status == 400 && body.to_string().contains("has passed"), "{status}: {body}");
    lab.cluster.shutdown().await;
    Ok(())
}
