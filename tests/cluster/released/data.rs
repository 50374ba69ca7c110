//! The current binaries open the data of earlier releases without loss.

use anyhow::{Context, Result, ensure};
use revoq_credentials::Feature;
use revoq_local::{Layout, Ports};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::binary;
use revoq_tests::released::{FIFTH, FIRST, FOURTH, PREVIOUS, SECOND, SEVENTH, SIXTH, THIRD, UnpackedRelease};
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, packets, until};
use serde_json::Value;

use super::commands::{
    Commands, SINCE_FIFTH, SINCE_FIRST, SINCE_FOURTH, SINCE_SECOND, SINCE_SEVENTH, SINCE_SIXTH, SINCE_THIRD,
    expect_admission, leaf, populate, words,
};
use super::{TIMEOUT, current, start_released};
use crate::archive::archiving;
use crate::backup::epochs::restore_without_log;
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, restore};
use crate::revoqctl::{json, succeed};

/// Fields with human-readable text, which may be reworded between releases.
const PROSE_FIELDS: [&str; 1] = ["description"];

/// Returns whether `now` contains everything in `then` unchanged. Additions are allowed.
fn contains_all(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => then.iter().all(|(key, value)| {
            // The default of this setting has changed. Its value must not.
            let is_new_default = key == "default" && then.get("key").is_some_and(|key| key == "anonymous");
            is_new_default
                || PROSE_FIELDS.contains(&key.as_str())
                || now.get(key).is_some_and(|now| contains_all(now, value))
        }),
        (Value::Array(now), Value::Array(then)) => {
            then.iter().all(|value| now.iter().any(|now| contains_all(now, value)))
        }
        _ => now == then,
    }
}

/// Connects as `pump-1` with a persistent session.
async fn connect_persistent(fleet: &ProcessFleet, client_id: &str) -> Result<MqttTestClient> {
    fleet.connect_retrying(0, &leaf(fleet, "pump-1")?, packets::persistent(client_id, 600)?, TIMEOUT).await
}

/// Queues a message for the offline client `archive`.
async fn enqueue(fleet: &ProcessFleet) -> Result<()> {
    connect_persistent(fleet, "archive").await?.subscribe("devices/pump-1/news").await?;
    connect_persistent(fleet, "other").await?.publish_acknowledged("devices/pump-1/news", "queued").await
}

async fn expect_queued(fleet: &ProcessFleet) -> Result<()> {
    let mut client = connect_persistent(fleet, "archive").await?;
    ensure!(client.is_session_present(), "the session is lost");
    ensure!(client.next_message().await?.payload == "queued");
    Ok(())
}

/// Upgrades the cluster, compares every list with the release's output, and checks which devices can connect.
async fn upgrade_without_loss(
    release: &UnpackedRelease,
    fleet: &ProcessFleet,
    commands: &[Commands],
) -> Result<()> {
    let mut lists = Vec::new();
    for line in commands.iter().flat_map(|commands| commands.lists) {
        let arguments = [words(line), words("--output json")].concat();
        let then: Value = serde_json::from_str(&release.revoqctl_ok(fleet, &arguments).await?)?;
        ensure!(then["items"][0].is_object(), "{line}: {then}");
        lists.push((arguments, then));
    }
    fleet.upgrade_all().await?;
    fleet.wait_feature(Feature::LATEST.name()).await?;
    for (arguments, then) in lists {
        let now: Value = serde_json::from_str(&fleet.revoqctl_ok(&arguments).await?)?;
        ensure!(contains_all(&now["items"], &then["items"]), "{arguments:?}: expected {then:#}\ngot {now:#}");
    }
    fleet.revoqctl_ok(&["audit", "verify"]).await?;
    expect_admission(fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_first_release_opens_without_loss_and_can_switch_to_replicated_sessions() -> Result<()>
{
    let release = UnpackedRelease::find(FIRST)?;
    let fleet = start_released(&release, current(3)).await?;
    populate(&release, &fleet, &[SINCE_FIRST]).await?;
    upgrade_without_loss(&release, &fleet, &[SINCE_FIRST]).await?;

    enqueue(&fleet).await?;
    fleet.upgrade_broker(0).await?;
    let is_present = connect_persistent(&fleet, "archive").await?.is_session_present();
    ensure!(!is_present, "the upgrade switched to replicated sessions");
    fleet.revoqctl_ok(&words("setting set sessions replicated --wait")).await?;
    enqueue(&fleet).await?;
    fleet.upgrade_all().await?;
    expect_queued(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_second_release_opens_without_loss_and_is_migrated() -> Result<()> {
    let release = UnpackedRelease::find(SECOND)?;
    let commands = [SINCE_FIRST, SINCE_SECOND];
    let fleet = start_released(&release, current(3)).await?;
    let run = async |line: &str| release.revoqctl_ok(&fleet, &words(line)).await;
    populate(&release, &fleet, &commands).await?;
    enqueue(&fleet).await?;
    let root = ExternalAuthority::root("Root")?;
    let middle = root.intermediate("Middle")?;
    std::fs::write(fleet.directory().join("root.pem"), root.pem())?;
    std::fs::write(fleet.directory().join("middle.pem"), middle.pem())?;
    run("authority trust root --certificate root.pem").await?;
    run("authority trust middle --certificate middle.pem --registration on-first-use").await?;
    let factory = middle.leaf("factory-1", 1)?;
    let connect = || fleet.connect_leaf(0, &factory, "factory-1");
    until("the certificate is registered", TIMEOUT, connect).await?;
    // The broker node reports a first use later, which changes the list of certificates.
    until("both certificates are activated", TIMEOUT, || async {
        Ok((run("audit list --all --output json").await?.matches("\"activate\"").count() >= 2).then_some(()))
    })
    .await?;

    upgrade_without_loss(&release, &fleet, &commands).await?;
    expect_queued(&fleet).await?;
    let client = connect().await?.context("the device was refused")?;
    // Only the migrated index lists the certificate under the root.
    fleet.revoqctl_ok(&words("certificate suspend --authority root --issued-before now --wait")).await?;
    client.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_third_release_opens_without_loss() -> Result<()> {
    populate_and_upgrade(THIRD, &[SINCE_FIRST, SINCE_SECOND, SINCE_THIRD]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_fourth_release_opens_without_loss() -> Result<()> {
    populate_and_upgrade(FOURTH, &[SINCE_FIRST, SINCE_SECOND, SINCE_THIRD, SINCE_FOURTH]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_fifth_release_opens_without_loss() -> Result<()> {
    populate_and_upgrade(FIFTH, &[SINCE_FIRST, SINCE_SECOND, SINCE_THIRD, SINCE_FOURTH, SINCE_FIFTH])
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_sixth_release_opens_without_loss() -> Result<()> {
    let commands = [SINCE_FIRST, SINCE_SECOND, SINCE_THIRD, SINCE_FOURTH, SINCE_FIFTH, SINCE_SIXTH];
    populate_and_upgrade(SIXTH, &commands).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_seventh_release_opens_without_loss() -> Result<()> {
    let commands =
        [SINCE_FIRST, SINCE_SECOND, SINCE_THIRD, SINCE_FOURTH, SINCE_FIFTH, SINCE_SIXTH, SINCE_SEVENTH];
    let fleet = &populate_and_upgrade(SEVENTH, &commands).await?;

    // No list shows which change holds a suspension, but an undo depends on it.
    let log = json(fleet, "audit list --all").await?;
    let mut entries = log["items"].as_array().context("no entries")?.iter();
    let by_label =
        entries.rfind(|entry| entry["subject"] == "device default/crane-2").context("no suspension")?;
    succeed(fleet, &format!("device reactivate --undo {}", by_label["revision"])).await?;
    for (device, state) in [("crane-1", "suspended"), ("crane-2", "active")] {
        let shown = json(fleet, &format!("device show {device}")).await?;
        ensure!(shown["state"] == state, "{shown:#}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_fifth_release_is_restored_with_its_messages() -> Result<()> {
    back_up_and_restore(FIFTH).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_sixth_release_is_restored_with_its_messages() -> Result<()> {
    back_up_and_restore(SIXTH).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_previous_release_is_restored_with_its_messages() -> Result<()> {
    back_up_and_restore(PREVIOUS).await
}

async fn back_up_and_restore(commit: &str) -> Result<()> {
    let release = UnpackedRelease::find(commit)?;
    // Join tokens do not survive a restore, so the broker node joins with the secret.
    let fleet = start_released(&release, FleetConfig { has_static_peers: true, ..current(1) }).await?;
    populate(&release, &fleet, &[SINCE_FIRST]).await?;
    enqueue(&fleet).await?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    release.revoqctl_ok(&fleet, &words("cluster backup state.backup --messages")).await?;

    fleet.replica_process(0).replace_binary(binary("revoq-control")?).await;
    restore_without_log(&fleet).await?;
    fleet.revoqctl_ok(&words(NO_UNKNOWN_BROKERS)).await?;
    fleet.broker_process(0).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;
    expect_queued(&fleet).await?;
    expect_admission(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_continuous_archive_of_each_release_is_restored() -> Result<()> {
    for commit in [FOURTH, FIFTH, SIXTH, SEVENTH] {
        restore_archive(commit).await.context(commit)?;
    }
    Ok(())
}

async fn restore_archive(commit: &str) -> Result<()> {
    let release = UnpackedRelease::find(commit)?;
    let archive = tempfile::tempdir()?;
    let config = FleetConfig { has_static_peers: true, ..archiving(archive.path(), 1, 1) };
    let fleet = start_released(&release, config).await?;
    let is_archived = async || {
        let revision = fleet.status(0).await?.revision;
        until("the revision is archived", TIMEOUT, || async {
            let status = release.revoqctl_ok(&fleet, &words("cluster status --output json")).await?;
            let archived = serde_json::from_str::<Value>(&status)?["archive"]["revision"].as_u64();
            Ok((archived >= Some(revision)).then_some(()))
        })
        .await
    };
    // The base backup precedes the devices, so only the segments have them.
    is_archived().await?;
    populate(&release, &fleet, &[SINCE_FIRST]).await?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    is_archived().await?;

    destroy_all_replicas(&fleet).await?;
    fleet.replica_process(0).replace_binary(binary("revoq-control")?).await;
    let context = restore(&fleet, archive.path()).await?;
    succeed(&fleet, &format!("{context} cluster open --yes")).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    succeed(&fleet, "audit verify").await?;
    fleet.broker_process(0).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;
    expect_admission(&fleet).await
}

/// Rows reach the disk later than the log, so a killed replica has its last changes only as commands of its release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_logs_of_a_killed_replica_of_each_release_keep_their_messages_and_denials() -> Result<()> {
    for commit in [SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH] {
        let release = UnpackedRelease::find(commit)?;
        let fleet = start_released(&release, current(1)).await?;
        populate(&release, &fleet, &[SINCE_FIRST]).await?;
        enqueue(&fleet).await?;
        fleet.replica_process(0).kill().await?;
        fleet.broker_process(0).kill().await?;
        fleet.upgrade_all().await?;
        expect_queued(&fleet).await.context(commit)?;
        expect_admission(&fleet).await.context(commit)?;
    }
    Ok(())
}

async fn populate_and_upgrade(commit: &str, commands: &[Commands]) -> Result<ProcessFleet> {
    let release = UnpackedRelease::find(commit)?;
    let fleet = start_released(&release, current(3)).await?;
    fleet.wait_message_log().await?;
    populate(&release, &fleet, commands).await?;
    enqueue(&fleet).await?;
    until("the certificate is activated", TIMEOUT, || async {
        let log = release.revoqctl_ok(&fleet, &words("audit list --all --output json")).await?;
        Ok(log.contains("\"activate\"").then_some(()))
    })
    .await?;
    upgrade_without_loss(&release, &fleet, commands).await?;
    expect_queued(&fleet).await?;
    Ok(fleet)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_suspension_that_a_release_ignored_applies_after_the_upgrade() -> Result<()> {
    let fleet = start_released(&UnpackedRelease::find(FIRST)?, FleetConfig::sized(1, 1)).await?;
    let external = ExternalAuthority::root("Factory CA")?;
    let leaf = external.leaf("m1", 1)?;
    fleet.register("m1", &leaf.chain[0]).await?;
    std::fs::write(fleet.directory().join("ca.pem"), external.pem())?;
    fleet.revoqctl_ok(&["authority", "trust", "external", "--certificate", "ca.pem"]).await?;
    fleet.revoqctl_ok(&["authority", "suspend", "external", "--wait"]).await?;
    fleet.connect_leaf(0, &leaf, "m1").await?.context("the release must ignore the suspension")?;

    fleet.upgrade_all().await?;
    ensure!(fleet.connect_leaf(0, &leaf, "m1").await?.is_none(), "accepted while suspended");
    Ok(())
}

#[test]
fn the_layouts_that_revoq_local_has_stored_keep_their_addresses() -> Result<()> {
    // The first release has no console.
    for console in ["", "console = '127.0.0.1:5'"] {
        let directory = tempfile::tempdir()?;
        let stored = format!(
            "[[replicas]]\ngrpc = '127.0.0.1:1'\nhttp = '127.0.0.1:2'\n{console}\n\
             [[brokers]]\ntls = '127.0.0.1:3'\nhttp = '127.0.0.1:4'\n"
        );
        std::fs::write(directory.path().join("local.toml"), stored)?;
        let layout = Layout::load_or_draw(directory.path(), Ports::Free, 1, 1, false)?;
        let replica = &layout.replicas[0];
        let broker = &layout.brokers[0];
        ensure!(
            [replica.grpc, replica.http, broker.tls, broker.http].map(|address| address.port())
                == [1, 2, 3, 4]
        );
        ensure!(replica.console.is_some_and(|address| console.is_empty() || address.port() == 5));
    }
    Ok(())
}
