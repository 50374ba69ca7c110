//! Follows `docs/operations/rotation.md`: rotates the secrets and the key, and restores backups of both eras.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_proto::client::{Options, endpoint};
use revoq_proto::secret::{Secret, Sharers};
use revoq_proto::v1;
use revoq_proto::v1::backups_client::BackupsClient;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::joining_client::JoiningClient;
use revoq_tests::mqtt::{ConnectRejection, login};
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, fleet, until};
use serde_json::{Value, json};

use crate::backup::wait_restored;
use crate::revoqctl::succeed;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The replicas' secret and the broker nodes' secret.
type Secrets = [&'static str; 2];
const OLD: Secrets = [fleet::SECRET, fleet::BROKER_SECRET];
const NEW: Secrets =
    ["the new secret of the replicas in tests", "the new secret of the broker nodes in tests"];

/// The decrypted content of a replica's file of keys.
fn keyring(fleet: &ProcessFleet, n: usize) -> Result<Vec<u8>> {
    let secrets: Vec<_> = [OLD[0], NEW[0]].into_iter().flat_map(Secret::parse).collect();
    let stored = std::fs::read(fleet.data(n).join("key-encryption-key"))?;
    Ok(revoq_proto::key_file::decrypt_bytes(&stored, &secrets)?.to_vec())
}

const ONLY_NEW: [(&str, &str); 2] =
    [("REVOQ_CONTROL_SECRET", NEW[0]), ("REVOQ_CONTROL_BROKER_SECRET", NEW[1])];
const PREVIOUS: [(&str, &str); 2] =
    [("REVOQ_CONTROL_PREVIOUS_SECRET", OLD[0]), ("REVOQ_CONTROL_PREVIOUS_BROKER_SECRET", OLD[1])];

async fn start(replicas: usize) -> Result<ProcessFleet> {
    let settings = vec![("client_certificate", "optional"), ("anonymous", "refuse"), ("stale_grace", "1h")];
    let config = FleetConfig { settings, has_static_peers: true, ..FleetConfig::sized(replicas, 1) };
    ProcessFleet::start(config).await
}

async fn restart(fleet: &ProcessFleet, n: usize, variables: &[(&str, &str)]) -> Result<()> {
    fleet.replica_process(n).terminate(TIMEOUT).await?;
    fleet.start_replica_with(n, variables).await?;
    fleet.wait_ready().await
}

async fn lose_replica(fleet: &ProcessFleet, n: usize) -> Result<()> {
    fleet.replica_process(n).terminate(TIMEOUT).await?;
    Ok(std::fs::remove_dir_all(fleet.data(n))?)
}

/// Whether replica `n` accepts each of the secrets, as a backup job and a joining broker node use them.
async fn accepts(fleet: &ProcessFleet, n: usize, secrets: Secrets) -> Result<[bool; 2]> {
    let connect = |text, sharers| -> Result<_> {
        let secret = Secret::parse(text).map_err(anyhow::Error::msg)?;
        let endpoint = endpoint(&fleet.replica(n).to_string(), &secret.tls(sharers)?, Options::default())?;
        Ok((endpoint.connect_lazy(), secret.proof().into()))
    };
    let (channel, proof) = connect(secrets[0], Sharers::Replicas)?;
    let audit =
        BackupsClient::new(channel).audit_by_secret(v1::AuditBySecretRequest { proof, after: 0 }).await;
    let (channel, proof) = connect(secrets[1], Sharers::Brokers)?;
    Ok([audit.is_ok(), JoiningClient::new(channel).invite(v1::InviteRequest { proof }).await.is_ok()])
}

async fn wait_until_accepted(fleet: &ProcessFleet, n: usize, secrets: Secrets) -> Result<()> {
    let accepted = || async { Ok((accepts(fleet, n, secrets).await? == [true; 2]).then_some(())) };
    until("the replica accepts both secrets", TIMEOUT, accepted).await
}

/// Waits until every replica holds only the current key and signs with it. Returns `cluster keys`.
async fn settled_keys(fleet: &ProcessFleet) -> Result<Value> {
    until("every replica holds only the current key, and signs", TIMEOUT, || async {
        let keys: Value = serde_json::from_str(&succeed(fleet, "cluster keys --output json").await?.out)?;
        for n in 0..fleet.replicas() {
            let tenant = "default".to_owned();
            let device = "probe".to_owned();
            let request = v1::IssueCertificateRequest { tenant, device, ..Default::default() };
            if keys["replicas"][n]["keys"] != json!([keys["key"]])
                || CertificatesClient::new(fleet.channel(n)?).issue(request).await.is_err()
            {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    })
    .await
}

async fn log_in(fleet: &ProcessFleet, token: &str) -> Result<Result<MqttTestClient, ConnectRejection>> {
    MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, login(Version::V5, token, None)?).await
}

async fn check_tokens(fleet: &ProcessFleet, valid: &str, revoked: &[&str]) -> Result<()> {
    until("the valid token is accepted", TIMEOUT, || async { Ok(log_in(fleet, valid).await?.ok()) }).await?;
    for token in revoked {
        ensure!(log_in(fleet, token).await?.is_err(), "{token} is accepted");
        ensure!(fleet.create_token("other", token).await.is_err(), "{token} can be added again");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_and_the_key_rotate_while_a_client_stays_connected() -> Result<()> {
    let fleet = start(3).await?;
    for name in ["live", "unused", "revoked"] {
        fleet.create_token(name, &format!("{name}-token")).await?;
    }
    succeed(&fleet, "token revoke --device revoked --yes --wait").await?;
    let mut live = log_in(&fleet, "live-token").await?.ok().context("the token is rejected")?;
    let first_key = keyring(&fleet, 0)?;
    succeed(&fleet, "cluster rotate-key").await?;

    // This replica must join through replicas that know only the old secret.
    let both = [ONLY_NEW, PREVIOUS].concat();
    lose_replica(&fleet, 2).await?;
    fleet.start_replica_with(2, &ONLY_NEW).await?;
    let explained =
        || async { Ok(fleet.replica_process(2).log().contains("its `secret` differs").then_some(())) };
    until("the replica says why it cannot join", TIMEOUT, explained).await?;
    for n in [2, 1, 0] {
        restart(&fleet, n, &both).await?;
        wait_until_accepted(&fleet, n, OLD).await?;
        wait_until_accepted(&fleet, n, NEW).await?;
        live.ping().await?;
    }
    ensure!(fleet.replica_metric(0, "revoq_control_previous_secret_accepted").await? == 1.0);
    for n in [0, 1] {
        restart(&fleet, n, &ONLY_NEW).await?;
        live.ping().await?;
    }

    // This replica misses two rotations, so the key of the first may be gone when it returns.
    fleet.replica_process(2).terminate(TIMEOUT).await?;
    for _ in 0..2 {
        let rotated = succeed(&fleet, "cluster rotate-key").await?;
        ensure!(rotated.err.contains("did not confirm the new key"), "{rotated:?}");
    }
    fleet.start_replica_with(2, &ONLY_NEW).await?;
    let keys = settled_keys(&fleet).await?;
    for n in 0..3 {
        wait_until_accepted(&fleet, n, NEW).await?;
        ensure!(accepts(&fleet, n, OLD).await? == [false; 2], "replica {n} accepts an old secret");
        ensure!(keys["replicas"][n]["secrets"] == json!([keys["replicas"][0]["secrets"][0]]), "{keys}");
        let file = keyring(&fleet, n)?;
        ensure!(
            !file.windows(first_key.len()).any(|bytes| bytes == first_key),
            "replica {n} has the old key"
        );
    }
    live.ping().await?;
    check_tokens(&fleet, "unused-token", &["revoked-token"]).await?;
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

/// Restores the only replica with the new secrets and replays the audit log. Restarts the broker node, which
/// empties its caches.
async fn restore(fleet: &ProcessFleet, variables: &[(&str, &str)]) -> Result<()> {
    fleet.broker_process(0).kill().await?;
    // `revoqctl` finds this file through the data directory.
    let file = fleet.directory().join("secret").display().to_string();
    std::fs::write(&file, NEW[0])?;
    let secrets = [("REVOQ_CONTROL_SECRET", ""), ("REVOQ_CONTROL_SECRET_FILE", file.as_str()), ONLY_NEW[1]];
    fleet.start_replica_with(0, &[&secrets, variables].concat()).await?;
    let context = wait_restored(fleet, TIMEOUT).await?;
    succeed(fleet, &format!("{context} audit replay audit.json --finish")).await?;
    fleet.start_broker_with(0, &[("REVOQ_BROKER_JOIN_SECRET", NEW[1])]).await?;
    fleet.wait_ready().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_from_before_and_after_a_rotation_are_restored() -> Result<()> {
    let fleet = start(1).await?;
    for name in ["valid", "early", "late"] {
        fleet.create_token(name, &format!("{name}-token")).await?;
    }
    succeed(&fleet, "token revoke --device early --yes").await?;
    succeed(&fleet, "cluster backup old.backup").await?;
    restart(&fleet, 0, &[ONLY_NEW, PREVIOUS].concat()).await?;
    restart(&fleet, 0, &ONLY_NEW).await?;
    succeed(&fleet, "cluster rotate-key").await?;
    let rotated = settled_keys(&fleet).await?["key"].as_u64();
    succeed(&fleet, "cluster backup new.backup").await?;
    succeed(&fleet, "token revoke --device late --yes").await?;
    let audit = succeed(&fleet, "audit list --all --output json").await?.out;
    std::fs::write(fleet.directory().join("audit.json"), audit)?;
    let [old, new] =
        ["old.backup", "new.backup"].map(|name| fleet.directory().join(name).display().to_string());
    let [old, new] = [&old, &new].map(|path| ("REVOQ_CONTROL_RESTORE", path.as_str()));

    lose_replica(&fleet, 0).await?;
    fleet.start_replica_with(0, &[new]).await?;
    ensure!(!fleet.replica_process(0).wait_for_exit(TIMEOUT).await?.success(), "the old secret opens it");
    ensure!(fleet.replica_process(0).log().contains("set `restore_secret`"));
    restore(&fleet, &[new]).await?;
    ensure!(settled_keys(&fleet).await?["key"].as_u64() == rotated);
    check_tokens(&fleet, "valid-token", &["early-token", "late-token"]).await?;

    lose_replica(&fleet, 0).await?;
    restore(&fleet, &[old, ("REVOQ_CONTROL_RESTORE_SECRET", OLD[0])]).await?;
    ensure!(settled_keys(&fleet).await?["key"].as_u64() > rotated, "the retired key is back");
    ensure!(accepts(&fleet, 0, OLD).await? == [false; 2]);
    check_tokens(&fleet, "valid-token", &["early-token", "late-token"]).await
}
