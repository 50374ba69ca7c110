//! Backups that include the message log.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use revoq_mqtt::QoS;
use revoq_proto::backup::Summary;
use revoq_tests::TestClusterHost;
use revoq_tests::process::binary;
use revoq_tests::released::{SECOND, UnpackedRelease};
use serde_json::Value;

use super::*;

/// Longer than the keep-alive interval and timeout of both ends of the connection.
const STALL: Duration = Duration::from_secs(12);
const RESIDENT_KIB_MAX: u64 = 768 * 1024;

async fn start(mut plan: FleetConfig) -> Result<ProcessFleet> {
    plan.settings.push(("sessions", "replicated"));
    ProcessFleet::start(plan).await
}

/// The index of the message log in a backup.
fn message_index(backup: &Path) -> Result<u64> {
    let summary = Summary::parse(BufReader::new(std::fs::File::open(backup)?).fill_buf()?);
    summary.and_then(|summary| summary.messages).context("the backup has no messages")
}

/// Connects a client whose will is its name.
async fn connect_with_will(fleet: &ProcessFleet, name: &str) -> Result<MqttTestClient> {
    let device = fleet.issue(name).await?;
    let will = packets::will("wills", name.to_owned(), QoS::AtLeastOnce)?;
    let connect = Connect { will: Some(will), ..persistent_connect(&device)? };
    fleet.connect_with(0, &device, connect).await
}

async fn wait_offline(fleet: &ProcessFleet, context: &str, client_id: &str) -> Result<()> {
    until(&format!("the claim of {client_id} ends"), RESTORE_TIMEOUT, || async {
        let shown = run(fleet, &format!("{context} session show {client_id} --output json")).await?;
        let shown: Value = serde_json::from_str(&shown.out).unwrap_or_default();
        Ok(shown["kept"][0]["away_since"].is_string().then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_and_messages_survive_the_loss_of_the_cluster() -> Result<()> {
    let settings = vec![("lease", "5s"), ("stale_grace", "5s")];
    let fleet = start(FleetConfig { has_static_peers: true, settings, ..FleetConfig::sized(3, 1) }).await?;
    fleet.set("will_on_cut", "false").await?;
    let reader = subscribe_offline(&fleet, "reader", "news").await?;
    let watcher = subscribe_offline(&fleet, "watcher", "wills").await?;
    let _connected =
        [connect_with_will(&fleet, "compromised").await?, connect_with_will(&fleet, "honest").await?];
    let device = fleet.issue("publisher").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for payload in ["one", "two"] {
        publisher.publish_acknowledged("news", payload).await?;
    }
    retain(&mut publisher, "state", "on").await?;
    back_up(&fleet, "backups", &[]).await?;
    succeed(&fleet, "device revoke compromised --yes").await?;
    back_up(&fleet, "backups", &[]).await?;
    let [backup] =
        <[_; 1]>::try_from(backups(&fleet.directory().join("backups"))?).map_err(|all| anyhow!("{all:?}"))?;

    fleet.broker_process(0).kill().await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &backup).await?;
    // The wills of both clients fire before the audit log is replayed, and must not be published until then.
    wait_offline(&fleet, &context, "compromised").await?;
    wait_offline(&fleet, &context, "honest").await?;
    succeed(&fleet, &format!("{context} audit replay backups --finish")).await?;
    fleet.wait_ready().await?;
    let purged = || async { Ok((run(&fleet, "session show compromised").await?.code == 3).then_some(())) };
    until("the revoked device's session is purged", RESTORE_TIMEOUT, purged).await?;
    wait_replicated(&fleet, message_index(&backup)?).await?;

    fleet.start_broker(0).await?;
    fleet.broker_ready(0, RESTORE_TIMEOUT).await?;
    let mut reader = resume(&fleet, &reader).await?;
    let mut watcher = resume(&fleet, &watcher).await?;
    ensure!(reader.is_session_present() && watcher.is_session_present(), "a session is lost");
    expect_message(&mut watcher, "honest").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    publisher.publish_acknowledged("wills", "no other will").await?;
    expect_message(&mut watcher, "no other will").await?;
    publisher.publish_acknowledged("news", "three").await?;
    for payload in ["one", "two", "three"] {
        expect_message(&mut reader, payload).await?;
    }
    reader.subscribe("state").await?;
    expect_message(&mut reader, "on").await
}

/// Waits until every replica has the restored message log, at an index far above the backup's.
async fn wait_replicated(fleet: &ProcessFleet, index_of_backup: u64) -> Result<()> {
    for n in 0..fleet.replicas() {
        until("the replica has the message log", RESTORE_TIMEOUT, || async {
            let applied = fleet.replica_metric(n, "revoq_control_messages_applied").await?;
            Ok((applied > (index_of_backup + 1_000_000_000) as f64).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Runs `work`, and fails if the first replica exceeds its memory bound meanwhile.
async fn in_bounded_memory<T>(fleet: &ProcessFleet, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(50), &mut work).await {
            return result;
        }
        // The replica may not have started yet.
        let resident = fleet.replica_process(0).resident_kib().await.unwrap_or_default();
        ensure!(resident < RESIDENT_KIB_MAX, "the replica uses {resident} KiB");
    }
}

/// Writes a backup through a pipe that is not read for a while.
async fn back_up_through_a_stalled_pipe(fleet: &ProcessFleet, path: &Path) -> Result<()> {
    let mut command = fleet.revoqctl_command(&["cluster", "backup", "--messages", "-"])?;
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut pipe = child.stdout.take().context("stdout is piped")?;
    tokio::time::sleep(STALL).await;
    tokio::io::copy(&mut pipe, &mut tokio::fs::File::create(path).await?).await?;
    ensure!(child.wait().await?.success(), "the backup failed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_backup_streams_in_bounded_memory() -> Result<()> {
    let count = if is_long() { 20_000 } else { 40 };
    let payload = |n: usize| format!("{n:>10}").repeat(50_000);
    let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", "33554432")];
    let fleet = start(FleetConfig {
        has_static_peers: true,
        settings: Vec::new(),
        broker_environment,
        ..single_replica_plan()
    })
    .await?;
    if is_long() {
        succeed(&fleet, "setting set quota_total_bytes 16GiB").await?;
    }
    let reader = subscribe_offline(&fleet, "reader", "bulk").await?;
    let device = fleet.issue("publisher").await?;
    let largest = "x".repeat(16 * 1024 * 1024);
    let mut publisher = resume(&fleet, &device).await?;
    for n in 0..count {
        publisher.publish_acknowledged("bulk", &payload(n)).await?;
    }
    // The cluster enables large messages shortly after its start.
    until("the largest message is retained", RESTORE_TIMEOUT, || async {
        let mut publisher = resume(&fleet, &device).await?;
        Ok(retain(&mut publisher, "largest", &largest).await.ok())
    })
    .await?;
    let backup = fleet.directory().join("large.backup");
    in_bounded_memory(&fleet, back_up_through_a_stalled_pipe(&fleet, &backup)).await?;
    fleet.broker_process(0).kill().await?;
    destroy_all_replicas(&fleet).await?;

    // A restore that fails partway through the message log must not prevent the next attempt.
    let truncated = fleet.directory().join("truncated.backup");
    let mut start = std::io::Read::take(std::fs::File::open(&backup)?, 12_000_000);
    std::io::copy(&mut start, &mut std::fs::File::create(&truncated)?)?;
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &truncated.display().to_string())]).await?;
    ensure!(
        !fleet.replica_process(0).wait_for_exit(RESTORE_TIMEOUT).await?.success(),
        "truncation was ignored"
    );
    ensure!(fleet.replica_process(0).log().contains("the backup is truncated"));

    let context = in_bounded_memory(&fleet, restore(&fleet, &backup)).await?;
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    // Join tokens do not survive a restore, so this broker node joins with the secret.
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;
    let mut reader = resume(&fleet, &reader).await?;
    for n in 0..count {
        expect_message(&mut reader, &payload(n)).await?;
    }
    reader.subscribe("largest").await?;
    expect_message(&mut reader, &largest).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_without_messages_in_backups_refuses_to_restore_one_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let programs = vec![(TestClusterHost::Replica(0), released.path("revoq-control"))];
    let fleet =
        ProcessFleet::start(FleetConfig { brokers: 0, binaries: programs, ..single_replica_plan() }).await?;
    let backup = fleet.directory().join("all.backup");
    fleet.upgrade_replica(0).await?;
    let written =
        || async { Ok((run(&fleet, "cluster backup --messages all.backup").await?.code == 0).then_some(())) };
    until("the upgraded replica backs up its messages", RESTORE_TIMEOUT, written).await?;
    destroy_all_replicas(&fleet).await?;
    fleet.replica_process(0).replace_binary(released.path("revoq-control")).await;
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &backup.display().to_string())]).await?;
    ensure!(
        !fleet.replica_process(0).wait_for_exit(RESTORE_TIMEOUT).await?.success(),
        "the restore succeeded"
    );
    ensure!(fleet.replica_process(0).log().contains("one of a later version"));

    fleet.replica_process(0).replace_binary(binary("revoq-control")?).await;
    restore(&fleet, &backup).await.map(drop)
}
