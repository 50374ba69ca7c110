//! Usernames with spaces, umlauts and slashes, and listeners that are bound to a tenant.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use revoq_broker::{Listener, ListenerKind};
use revoq_mqtt::{Connect, ReasonCode, Version};
use revoq_tests::InProcessTestCluster;
use revoq_tests::mqtt::login;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::{self, ScramClient};
use revoq_tests::transports::open;
use tempfile::TempDir;

const KINDS: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::Tls, ListenerKind::WebSocket, ListenerKind::Quic];
const USERNAMES: [&str; 6] =
    ["default/pump", "default-pump", "pump", "pump 7", "J\u{fc}rgen", "Ju\u{308}rgen"];

/// Starts a cluster whose last listeners serve `acme`. Its users have the password `acme-1`, and `pump` of
/// the tenant `default` has `default-1`.
async fn cluster() -> Result<InProcessTestCluster> {
    let tenant = Some("acme".parse()?);
    let free = "127.0.0.1:0".parse()?;
    let bound = KINDS.map(|kind| Listener { tenant: tenant.clone(), ..Listener::new(kind, free) });
    let lab = InProcessTestCluster::open_with_listeners(TempDir::new()?, 1, 1, "", bound.into()).await?;
    lab.create_open_tenant("acme").await?;
    let file = lab.directory().join("passwords").display().to_string();
    for (tenant, usernames) in [("acme", &USERNAMES[..]), ("default", &["pump"])] {
        let lines: Vec<_> = usernames.iter().map(|username| format!("{username}:{tenant}-1\n")).collect();
        std::fs::write(&file, lines.concat())?;
        let done = lab.revoqctl(&["--tenant", tenant, "password", "import", &file]).await?;
        ensure!(
            done.code == 0 && done.err.contains("accent, starting at line 6") == (tenant == "acme"),
            "{done:?}"
        );
    }
    lab.set("client_certificate", "optional").await?;
    Ok(lab)
}

async fn bound(lab: &InProcessTestCluster, kind: ListenerKind) -> Result<RawMqttClient> {
    let addresses = lab.cluster.broker(0)?.addresses();
    let (_, address) = addresses.iter().rfind(|(served, _)| *served == kind).context("no such listener")?;
    Ok(RawMqttClient::new(open(kind, *address, lab.tls(None)?).await?, Version::V5))
}

async fn expect(mut raw: RawMqttClient, connect: Connect, reason: ReasonCode) -> Result<RawMqttClient> {
    let is_expected = raw.connect(connect).await?.reason == reason;
    ensure!(is_expected, raw.failed(&format!("{reason:?} was expected")));
    Ok(raw)
}

fn user(username: &str, password: &str) -> Result<Connect> {
    Ok(Connect { client_id: username.parse()?, ..login(Version::V5, username, Some(password))? })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slash_is_literal_only_on_a_listener_with_a_tenant() -> Result<()> {
    let lab = cluster().await?;
    let wrong = ReasonCode::BadUserNameOrPassword;
    for kind in KINDS {
        expect(bound(&lab, kind).await?, user("default/pump", "acme-1")?, ReasonCode::Success).await?;
        expect(bound(&lab, kind).await?, user("default/pump", "default-1")?, wrong).await?;
        expect(bound(&lab, kind).await?, user("acme/pump", "acme-1")?, wrong).await?;
    }
    for (username, password, reason) in [
        ("default/pump", "default-1", ReasonCode::Success),
        ("default/pump", "acme-1", wrong),
        ("acme/pump 7", "acme-1", ReasonCode::Success),
        ("acme/default/pump", "acme-1", ReasonCode::Success),
    ] {
        expect(lab.open_raw(0, None, Version::V5).await?, user(username, password)?, reason).await?;
    }
    let mut raw = bound(&lab, ListenerKind::Tls).await?;
    let proof = ScramClient::new("default/pump", "acme-1");
    let ack = scram::log_in(&mut raw, Connect::new(Version::V5, "scram".parse()?), &proof).await?;
    ensure!(ack.reason == ReasonCode::Success, "{ack:?}");
    scram::reauthenticate(&mut raw, &proof).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_with_a_tenant_serves_no_other() -> Result<()> {
    let lab = cluster().await?;
    lab.create_authority("factory").await?;
    lab.create_token("meter", "meter-token").await?;
    let device = lab.issue("valve").await?;
    lab.set("anonymous", "allow").await?;
    let anonymous = Connect::new(Version::V5, "anonymous".parse()?);
    expect(bound(&lab, ListenerKind::Tcp).await?, user("meter-token", "")?, ReasonCode::NotAuthorized)
        .await?;
    // This is the address of the last TLS listener.
    let stream = open(ListenerKind::Tls, lab.topic_token_address(0)?, lab.tls(Some(&device.leaf))?).await?;
    expect(RawMqttClient::new(stream, Version::V5), anonymous.clone(), ReasonCode::NotAuthorized).await?;
    let raw = expect(bound(&lab, ListenerKind::Tcp).await?, anonymous, ReasonCode::Success).await?;
    lab.revoqctl_ok(&["tenant", "suspend", "acme", "--yes", "--wait"]).await?;
    raw.disconnected(ReasonCode::AdministrativeAction).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn similar_usernames_have_their_own_devices_topics_and_states() -> Result<()> {
    let lab = cluster().await?;
    let file = lab.directory().join("policy").display().to_string();
    std::fs::write(&file, "allow connect\nallow subscribe users/${username}/#")?;
    lab.revoqctl_ok(&["--tenant", "acme", "policy", "apply", "own", &file, "--all", "--wait"]).await?;
    let mut clients = Vec::new();
    for username in USERNAMES {
        let socket = bound(&lab, ListenerKind::Tcp).await?;
        let mut raw = expect(socket, user(username, "acme-1")?, ReasonCode::Success).await?;
        for owner in USERNAMES {
            let subscribed = raw.subscribe_at(&format!("users/{owner}/#"), revoq_mqtt::QoS::AtMostOnce).await;
            ensure!(subscribed.is_ok() == (owner == username && !owner.contains('/')), "{username}, {owner}");
        }
        clients.push((username, raw));
    }
    let devices: BTreeSet<_> =
        lab.sessions().await?.sessions.into_iter().map(|session| session.device).collect();
    ensure!(devices.len() == USERNAMES.len(), "{devices:?}");
    for (username, mut raw) in clients {
        raw.expect_quiet().await?;
        lab.revoqctl_ok(&["--tenant", "acme", "password", "suspend", username, "--wait"]).await?;
        raw.disconnected(ReasonCode::AdministrativeAction).await?;
        let shown = lab.revoqctl_ok(&["--tenant", "acme", "password", "show", username]).await?;
        ensure!(shown.contains(username) && shown.contains("suspended"), "{shown}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
