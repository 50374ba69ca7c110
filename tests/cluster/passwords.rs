//! Password authentication with SCRAM-SHA-256: which clients are accepted, and which changes cut their
//! sessions on every node.

use anyhow::{Result, bail, ensure};
use revoq_mqtt::{ConnAck, Connect, Packet, ReasonCode, Version};
use revoq_tests::mqtt::login;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::{self, METHOD, ScramChallenge, ScramClient, auth, expect_auth, set_password};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet};

/// Starts two broker nodes with the given `client_certificate` setting.
async fn fleet(client_certificate: &'static str) -> Result<ProcessFleet> {
    let settings = vec![("client_certificate", client_certificate)];
    ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 2) }).await
}

async fn socket(
    fleet: &ProcessFleet,
    broker: usize,
    device: Option<&DeviceWithCertificate>,
) -> Result<RawMqttClient> {
    fleet.open_raw(broker, device.map(|device| &device.leaf), Version::V5).await
}

fn connect_packet(client_id: &str) -> Result<Connect> {
    Ok(Connect { keepalive_s: 60, ..Connect::new(Version::V5, client_id.parse()?) })
}

/// Authenticates over TLS, presenting the certificate of `device` if one is given.
async fn log_in(
    fleet: &ProcessFleet,
    broker: usize,
    device: Option<&DeviceWithCertificate>,
    client_id: &str,
    scram: &ScramClient,
) -> Result<(RawMqttClient, ConnAck)> {
    let mut raw = socket(fleet, broker, device).await?;
    let ack = scram::log_in(&mut raw, connect_packet(client_id)?, scram).await?;
    Ok((raw, ack))
}

/// Opens one session on each broker node.
async fn sessions(fleet: &ProcessFleet, scram: impl Fn() -> ScramClient) -> Result<Vec<RawMqttClient>> {
    let mut all = Vec::new();
    for broker in 0..2 {
        let (mut raw, ack) = log_in(fleet, broker, None, &format!("pump-{broker}"), &scram()).await?;
        ensure!(!ack.reason.is_error(), "{ack:?}");
        raw.expect_quiet().await?;
        all.push(raw);
    }
    Ok(all)
}

async fn expect_refused(fleet: &ProcessFleet, scram: impl Fn() -> ScramClient) -> Result<()> {
    for broker in 0..2 {
        let (raw, ack) = log_in(fleet, broker, None, "again", &scram()).await?;
        ensure!(ack.reason == ReasonCode::NotAuthorized, "{ack:?}");
        raw.ended().await?;
    }
    Ok(())
}

pub(crate) async fn expect_cut(sessions: Vec<RawMqttClient>) -> Result<()> {
    for raw in sessions {
        raw.disconnected(ReasonCode::AdministrativeAction).await?;
    }
    Ok(())
}

/// Sets a password with `revoqctl`, which derives the verifier.
async fn set(fleet: &ProcessFleet, username: &str, device: &str, password: &str) -> Result<String> {
    let file = fleet.directory().join("password");
    std::fs::write(&file, format!("{password}\n"))?;
    let file = file.display().to_string();
    let arguments = ["password", "set", username, "--device", device, "--password-file", &file, "--wait"];
    let shown = fleet.revoqctl_ok(&arguments).await?;
    ensure!(!shown.contains(password), "{shown}");
    Ok(shown)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_and_a_new_password_cut_the_sessions_on_every_node() -> Result<()> {
    let fleet = fleet("optional").await?;
    set(&fleet, "pump", "pump-7", "pencil").await?;
    let right = || ScramClient::new("pump", "pencil");
    let live = sessions(&fleet, right).await?;
    let listed = fleet.sessions().await?.sessions;
    ensure!(listed.len() == 2 && listed.iter().all(|one| one.device == "pump-7"), "{listed:#?}");
    ensure!(listed.iter().all(|one| one.fingerprint.is_empty() && one.password.len() == 32), "{listed:#?}");

    let dry = fleet.revoqctl_ok(&["password", "suspend", "pump", "--dry-run"]).await?;
    ensure!(dry.contains("broker-1") && dry.contains("broker-2"), "{dry}");
    let suspended = fleet.revoqctl_ok(&["password", "suspend", "pump", "--wait"]).await?;
    ensure!(suspended.contains("confirmed"), "{suspended}");
    expect_cut(live).await?;
    expect_refused(&fleet, right).await?;
    fleet.revoqctl_ok(&["password", "reactivate", "pump", "--wait"]).await?;

    let live = sessions(&fleet, right).await?;
    set(&fleet, "pump", "pump-7", "better").await?;
    expect_cut(live).await?;
    expect_refused(&fleet, right).await?;
    let better = || ScramClient::new("default/pump", "better");
    let live = sessions(&fleet, better).await?;
    fleet.revoqctl_ok(&["device", "suspend", "pump-7", "--wait"]).await?;
    expect_cut(live).await?;
    expect_refused(&fleet, better).await?;
    fleet.revoqctl_ok(&["device", "reactivate", "pump-7", "--wait"]).await?;

    let live = sessions(&fleet, better).await?;
    fleet.revoqctl_ok(&["password", "delete", "pump", "--wait", "--yes"]).await?;
    expect_cut(live).await?;
    expect_refused(&fleet, better).await?;
    let gone = fleet.revoqctl(&["password", "show", "pump"]).await?;
    ensure!(gone.code == 3, "{gone:?}");
    fleet.revoqctl_ok(&["audit", "verify"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_logins_are_refused_without_revealing_which_usernames_exist() -> Result<()> {
    let fleet = fleet("off").await?;
    set_password(&fleet, "pump", "pump-7", "pencil").await?;
    let shown = fleet.revoqctl_ok(&["password", "list", "--output", "json"]).await?;
    ensure!(shown.contains("pump-7") && !shown.contains("salt"), "{shown}");
    let mut answers = Vec::new();
    for (username, password) in [("pump", "pencil "), ("nobody", "pencil"), ("ü/b", "x"), ("no such", "x")] {
        let mut salts = Vec::new();
        for broker in [0, 1, 0] {
            let mut raw = socket(&fleet, broker, None).await?;
            let scram = ScramClient::new(username, password);
            raw.send_packet(&scram::connect(connect_packet("probe")?, &scram)).await?;
            let challenge = expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
            let ScramChallenge { salt, .. } = ScramChallenge::parse(&challenge)?;
            salts.push(salt);
            let last = scram.last(&challenge)?.0;
            raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await?;
            answers.push(raw.frame().await?);
            raw.ended().await?;
        }
        ensure!(salts.iter().all(|salt| *salt == salts[0] && salt.len() == 16), "{username}: {salts:?}");
    }
    ensure!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    ensure!(answers[0].as_ref().is_some_and(|answer| answer[3] == 0x87), "{answers:?}");
    for first in ["", "n,,", "p=tls-exporter,,n=pump,r=x", "n,a=root,n=pump,r=x"] {
        let mut raw = socket(&fleet, 0, None).await?;
        let mut connect = connect_packet("malformed")?;
        let data = Some(first.to_owned().into());
        connect.properties.authentication =
            Some(revoq_mqtt::Authentication { method: METHOD.parse()?, data });
        raw.send_packet(&Packet::Connect(Box::new(connect))).await?;
        let ack = raw.refused().await?;
        ensure!(ack.reason == ReasonCode::NotAuthorized, "{first:?}: {ack:?}");
    }
    let bound =
        ["password", "set", "bound", "--device", "pump-7", "--client-id", "mine", "--password-file", "-"];
    let done = fleet.revoqctl(&bound).await?;
    ensure!(done.code == 2 && done.err.contains("1 to 256 characters"), "empty password: {done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reauthentication_needs_the_same_password_and_fails_after_a_revocation() -> Result<()> {
    let fleet = fleet("optional").await?;
    set_password(&fleet, "pump", "pump-7", "pencil").await?;
    set_password(&fleet, "other", "pump-7", "pencil").await?;
    let right = || ScramClient::new("pump", "pencil");
    let (mut raw, _) = log_in(&fleet, 0, None, "pump", &right()).await?;
    for _ in 0..3 {
        scram::reauthenticate(&mut raw, &right()).await?;
        raw.expect_quiet().await?;
    }
    // Other packets are still served during re-authentication.
    raw.subscribe_at("news", revoq_mqtt::QoS::AtMostOnce).await?;
    raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, right().first())).await?;
    expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
    raw.expect_quiet().await?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, bytes::Bytes::from_static(b"x")))
        .await?;
    raw.disconnected(ReasonCode::NotAuthorized).await?;

    let (mut raw, _) = log_in(&fleet, 1, None, "pump", &right()).await?;
    // Re-authentication must use the session's own password, not another password of the same device.
    let other = ScramClient::new("other", "pencil");
    raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, other.first())).await?;
    let challenge = expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
    let last = other.last(&challenge)?.0;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await?;
    raw.disconnected(ReasonCode::NotAuthorized).await?;

    let scrams = [right(), right()];
    let mut live = sessions(&fleet, right).await?;
    let mut challenges = Vec::new();
    for (raw, scram) in live.iter_mut().zip(&scrams) {
        raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, scram.first())).await?;
        challenges.push(expect_auth(raw, ReasonCode::ContinueAuthentication).await?);
    }
    fleet.revoqctl_ok(&["password", "revoke", "pump", "--wait", "--reason", "key-compromise"]).await?;
    for ((raw, scram), challenge) in live.iter_mut().zip(&scrams).zip(&challenges) {
        let last = scram.last(challenge)?.0;
        // The socket may already be closed. If not, completing the exchange must not save the session.
        let _ = raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await;
    }
    expect_cut(live).await?;
    expect_refused(&fleet, right).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_combined_with_a_certificate_needs_both_to_be_valid() -> Result<()> {
    let fleet = fleet("required").await?;
    let pump = fleet.issue("pump-7").await?;
    let valve = fleet.issue("valve-1").await?;
    set_password(&fleet, "pump", "pump-7", "pencil").await?;
    let right = || ScramClient::new("pump", "pencil");
    // Either the handshake or CONNECT must be refused.
    if let Ok((_, ack)) = log_in(&fleet, 0, None, "bare", &right()).await {
        ensure!(ack.reason.is_error(), "a password was accepted without the required certificate: {ack:?}");
    }
    let (raw, ack) = log_in(&fleet, 0, Some(&valve), "valve", &right()).await?;
    ensure!(ack.reason == ReasonCode::NotAuthorized, "another device's certificate was accepted: {ack:?}");
    raw.ended().await?;

    let lab = &fleet;
    let device = &pump;
    let both = |broker| async move { log_in(lab, broker, Some(device), "pump", &right()).await };
    for selector in ["password", "certificate"] {
        let (first, ack) = both(0).await?;
        ensure!(!ack.reason.is_error(), "{ack:?}");
        let mut bystander = fleet.connect(0, &valve, "valve").await?;
        let id = pump.certificate.id.clone();
        let name = if selector == "password" { "pump" } else { &id };
        fleet.revoqctl_ok(&[selector, "suspend", name, "--wait"]).await?;
        first.disconnected(ReasonCode::AdministrativeAction).await?;
        bystander.ping().await?;
        match both(1).await {
            Ok((_, ack)) => ensure!(ack.reason == ReasonCode::NotAuthorized, "{ack:?}"),
            Err(_) if selector == "certificate" => {}
            Err(error) => bail!(error),
        }
        fleet.revoqctl_ok(&[selector, "reactivate", name, "--wait"]).await?;
    }
    fleet.set("client_certificate", "optional").await?;
    let (bare, ack) = log_in(&fleet, 0, None, "bare", &right()).await?;
    ensure!(!ack.reason.is_error(), "{ack:?}");
    let (mut with, _) = both(1).await?;
    fleet.set("client_certificate", "required").await?;
    bare.disconnected(ReasonCode::NotAuthorized).await?;
    with.expect_quiet().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guessing_a_password_in_use_is_slowed_while_its_site_reconnects() -> Result<()> {
    let fleet = fleet("optional").await?;
    set_password(&fleet, "site", "site", "pencil").await?;
    let is_accepted = async |client_id: &str, password: &str| {
        let connect =
            Connect { client_id: client_id.parse()?, ..login(Version::V5, "site", Some(password))? };
        anyhow::Ok(MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?.is_ok())
    };
    for device in 0..20 {
        ensure!(is_accepted(&format!("device-{device}"), "pencil").await?);
    }
    // The one guess that each known identifier gains raises the penalty to its maximum without waiting.
    for guess in 0..50 {
        ensure!(!is_accepted(&format!("device-{}", guess % 15), &format!("guess-{guess}")).await?);
    }
    ensure!(!is_accepted("guesser", "pencil").await? && !is_accepted("device-0", "pencil").await?);
    ensure!(is_accepted("device-19", "pencil").await?);
    Ok(())
}
