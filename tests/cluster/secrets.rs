//! Passwords and tokens in CONNECT. Every change reaches all nodes before its fence, and no node discloses a
//! secret.

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{ReasonCode, Version};
use revoq_proto::v1;
use revoq_tests::mqtt::login;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::set_password;
use revoq_tests::{FleetConfig, ProcessFleet};

use crate::passwords::expect_cut;

const DEVICE: &str = "pump-7";

/// The CONNECT fields of a password or token, and the kind and name that identify it in `revoqctl`.
struct LoginCredential<'a> {
    kind: &'a str,
    name: &'a str,
    username: &'a str,
    password: Option<&'a str>,
}

const BYSTANDER: LoginCredential<'_> =
    LoginCredential { kind: "password", name: "bystander", username: "bystander", password: Some("pencil") };

impl LoginCredential<'_> {
    async fn log_in(&self, fleet: &ProcessFleet, broker: usize) -> Result<(RawMqttClient, ReasonCode)> {
        let mut raw = fleet.open_raw(broker, None, Version::V5).await?;
        let connect = login(Version::V5, self.username, self.password)?;
        let ack = raw.connect(connect).await?;
        Ok((raw, ack.reason))
    }

    /// Opens one session on each broker node.
    async fn sessions(&self, fleet: &ProcessFleet) -> Result<Vec<RawMqttClient>> {
        let mut all = Vec::new();
        for broker in 0..fleet.brokers() {
            let (raw, reason) = self.log_in(fleet, broker).await?;
            ensure!(reason == ReasonCode::Success, "{} at {broker}: {reason:?}", self.name);
            all.push(raw);
        }
        Ok(all)
    }
}

/// Suspends the credential or its device, checks which sessions are cut, and reactivates it.
async fn suspend(
    fleet: &ProcessFleet,
    credential: &LoginCredential<'_>,
    kind: &str,
    name: &str,
) -> Result<()> {
    let live = credential.sessions(fleet).await?;
    let mut others = BYSTANDER.sessions(fleet).await?;
    let done = fleet.revoqctl_ok(&[kind, "suspend", name, "--wait"]).await?;
    ensure!(done.contains("confirmed"), "{done}");
    expect_cut(live).await?;
    for broker in 0..fleet.brokers() {
        let (raw, reason) = credential.log_in(fleet, broker).await?;
        ensure!(reason == ReasonCode::NotAuthorized, "{kind} is suspended: {reason:?}");
        raw.ended().await?;
    }
    if kind == credential.kind {
        for other in &mut others {
            other.expect_quiet().await?;
        }
    } else {
        expect_cut(others).await?;
    }
    fleet.revoqctl_ok(&[kind, "reactivate", name, "--wait"]).await.map(drop)
}

async fn revoke_and_delete(fleet: &ProcessFleet, credential: &LoginCredential<'_>) -> Result<()> {
    let LoginCredential { kind, name, .. } = credential;
    let live = credential.sessions(fleet).await?;
    fleet.revoqctl_ok(&[kind, "revoke", name, "--wait"]).await?;
    expect_cut(live).await?;
    let again = fleet.revoqctl(&[kind, "reactivate", name]).await?;
    ensure!(again.code == 4, "expected the revocation to be permanent: {again:?}");
    fleet.revoqctl_ok(&[kind, "delete", name, "--wait", "--yes"]).await?;
    let (_, reason) = credential.log_in(fleet, 0).await?;
    ensure!(reason.is_error(), "a deleted {kind} was accepted");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_and_tokens_are_cut_on_every_node_and_never_disclosed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig {
        settings: vec![("client_certificate", "off"), ("anonymous", "refuse")],
        replica_environment: vec![("REVOQ_CONTROL_LOG", "debug")],
        broker_environment: vec![("REVOQ_BROKER_LOG", "debug")],
        ..FleetConfig::sized(1, 2)
    })
    .await?;
    set_password(&fleet, "pump", DEVICE, "pencil").await?;
    set_password(&fleet, BYSTANDER.username, DEVICE, "pencil").await?;
    let created = fleet.revoqctl_ok(&["token", "create", DEVICE, "--output", "json"]).await?;
    let created: serde_json::Value = serde_json::from_str(&created)?;
    let text = created["text"].as_str().context("no token text")?;
    let id = created["token"]["id"].as_str().context("no token id")?;
    let password =
        LoginCredential { kind: "password", name: "pump", username: "pump", password: Some("pencil") };
    let token = LoginCredential { kind: "token", name: id, username: text, password: None };
    for credential in [&password, &token] {
        suspend(&fleet, credential, credential.kind, credential.name).await?;
        suspend(&fleet, credential, "device", DEVICE).await?;
        revoke_and_delete(&fleet, credential).await?;
    }
    // The same token now belongs to another device. No node may still associate the token with the first
    // device.
    fleet.create_token("valve", text).await?;
    // A node caches the failed lookup of the deleted token until it learns of the new one.
    fleet.fence(0, fleet.status(0).await?.revision).await?;
    let live = token.sessions(&fleet).await?;
    let listed = fleet.sessions().await?.sessions;
    let is_valve = |session: &v1::Session| session.device == "valve" && session.token.len() == 32;
    ensure!(listed.len() == live.len() && listed.iter().all(is_valve), "{listed:#?}");
    // A mistyped secret contains nearly all of the real one, so it must not be logged either.
    for credential in [
        LoginCredential { username: &format!("{text}x"), ..token },
        LoginCredential { password: Some("pencils"), ..BYSTANDER },
    ] {
        let (_, reason) = credential.log_in(&fleet, 0).await?;
        ensure!(reason == ReasonCode::BadUserNameOrPassword, "{reason:?}");
    }
    for secret in [text, "pencil"] {
        expect_not_disclosed(&fleet, id, secret).await?;
        expect_not_stored(&fleet, secret)?;
    }
    Ok(())
}

/// Checks that no log, metric or command output contains the secret. Each of these texts must contain an
/// expected marker, which proves that the test really read it. `id` is a token's identifier.
async fn expect_not_disclosed(fleet: &ProcessFleet, id: &str, secret: &str) -> Result<()> {
    let mut outputs =
        vec![("DEBUG", fleet.replica_process(0).log()), ("revoq_", fleet.replica_metrics(0).await?)];
    for n in 0..fleet.brokers() {
        outputs.push(("DEBUG", fleet.broker_process(n).log()));
        outputs.push(("revoq_", fleet.metrics(n).await?));
    }
    for (expected, arguments) in [
        (id, &["audit", "list", "--all"][..]),
        (id, &["token", "list"]),
        ("wrong password", &["session", "refused"]),
        ("valve", &["session", "list"]),
        ("valve", &["device", "show", "valve"]),
    ] {
        outputs.push((expected, fleet.revoqctl_ok(&[arguments, &["--output", "json"]].concat()).await?));
    }
    for (expected, text) in outputs {
        ensure!(text.contains(expected), "the output lacks {expected:?}");
        if let Some(line) = text.lines().find(|line| line.contains(secret)) {
            bail!("a secret was disclosed: {line}");
        }
    }
    Ok(())
}

/// Checks that no file of the replica contains the secret. The Raft log holds every write in plain text, and
/// snapshots derive only from it.
fn expect_not_stored(fleet: &ProcessFleet, secret: &str) -> Result<()> {
    let mut directories = vec![fleet.data(0).to_owned()];
    let mut bytes = 0;
    let mut is_plain = false;
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let content = std::fs::read(&path)?;
            bytes += content.len();
            let has = |text: &str| content.windows(text.len()).any(|window| window == text.as_bytes());
            ensure!(!has(secret), "{} contains a secret", path.display());
            is_plain |= has(BYSTANDER.username);
        }
    }
    ensure!(bytes > 10_000, "the replica stored only {bytes} bytes");
    ensure!(is_plain, "a stored username was not found, so the search proves nothing");
    Ok(())
}
