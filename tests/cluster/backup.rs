//! Restoring a cluster that has lost all its data. Credentials denied after the backup must stay denied.

pub(crate) mod epochs;
mod messages;
mod replay;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Publish};
use revoq_tests::faketime::FakeClock;
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, fleet, is_long, mqtt,
    packets, until,
};
use tempfile::TempDir;

use crate::revoqctl::{run, succeed};

/// How long the replicas may take to start and form a cluster.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);

/// Declares that a recovered cluster knows every running broker node, so that fences wait for no others.
pub(crate) const NO_UNKNOWN_BROKERS: &str = "node declare-dead 0 --yes";

const UNCONFIRMED_TIME: &str = "the time of the recovery is not confirmed";

/// One replica with a secret, and one broker node.
pub(crate) fn single_replica_plan() -> FleetConfig {
    FleetConfig::sized(1, 1)
}

fn persistent_connect(device: &DeviceWithCertificate) -> Result<Connect> {
    packets::persistent(&device.name, 24 * 3600)
}

/// Connects with a persistent session, retrying while the broker node rejects the client.
pub(crate) async fn resume(
    cluster: &ClusterAccess,
    device: &DeviceWithCertificate,
) -> Result<MqttTestClient> {
    cluster.connect_retrying(0, &device.leaf, persistent_connect(device)?, RESTORE_TIMEOUT).await
}

/// Creates a persistent session with one subscription, and leaves it offline.
pub(crate) async fn subscribe_offline(
    cluster: &ClusterAccess,
    name: &str,
    filter: &str,
) -> Result<DeviceWithCertificate> {
    let device = cluster.issue(name).await?;
    resume(cluster, &device).await?.subscribe(filter).await?;
    Ok(device)
}

pub(crate) async fn retain(client: &mut MqttTestClient, topic: &str, payload: &str) -> Result<()> {
    let Packet::Publish(publish) = mqtt::message(topic, payload, PacketId::new(60_000))? else {
        return Err(anyhow!("not a PUBLISH"));
    };
    client.send(&Packet::Publish(Publish { retain: true, ..publish })).await?;
    client.expect_puback().await
}

pub(crate) async fn expect_message(client: &mut MqttTestClient, payload: &str) -> Result<()> {
    let received = client.next_message().await?.payload;
    ensure!(
        received == payload,
        "expected {payload:.40}, received {:.40}",
        String::from_utf8_lossy(&received)
    );
    Ok(())
}

/// Runs a scheduled backup as a `CronJob` does, with the replicas' secret.
async fn back_up(fleet: &ProcessFleet, directory: &str, options: &[&str]) -> Result<()> {
    let endpoint = fleet.replica(1).to_string();
    let arguments = ["--endpoint", &endpoint, "cluster", "backup", "--keep", "1", "--every", "1h", directory];
    let mut command = fleet.revoqctl_command(&arguments)?;
    command.args(options).env("REVOQ_CONTEXT", "/nowhere").env("REVOQ_CONTROL_SECRET", fleet::SECRET);
    let output = command.output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn backups(directory: &Path) -> Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    Ok(paths.into_iter().filter(|path| path.extension().is_some_and(|end| end == "backup")).collect())
}

pub(crate) async fn destroy_all_replicas(fleet: &ProcessFleet) -> Result<()> {
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
        std::fs::remove_dir_all(fleet.data(n))?;
    }
    Ok(())
}

/// Starts every replica with `backup` and waits until the first responds. Returns the `revoqctl` option that
/// selects that replica's data directory as the context.
pub(crate) async fn restore(fleet: &ProcessFleet, backup: &Path) -> Result<String> {
    let backup = backup.to_str().context("a path in UTF-8")?;
    for n in 0..fleet.replicas() {
        fleet.start_replica_with(n, &[("REVOQ_CONTROL_RESTORE", backup)]).await?;
    }
    let limit = if is_long() { Duration::from_secs(3600) } else { RESTORE_TIMEOUT };
    wait_restored(fleet, limit).await
}

/// Waits until the first replica responds after a restore. Returns the same option as [`restore`].
pub(crate) async fn wait_restored(fleet: &ProcessFleet, limit: Duration) -> Result<String> {
    let context = format!("--context {}", fleet.data(0).display());
    until("the restored replica responds", limit, || async {
        let is_complete = fleet.data(0).join("node.toml").exists();
        Ok((is_complete && run(fleet, &format!("{context} audit list")).await?.code == 0).then_some(()))
    })
    .await?;
    Ok(context)
}

pub(crate) async fn is_accepted(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> bool {
    fleet.connect(0, device, &device.name).await.is_ok()
}

async fn awaits_confirmed_time(fleet: &ProcessFleet) -> Result<bool> {
    Ok(fleet.status(0).await?.warnings.concat().contains(UNCONFIRMED_TIME))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opening_the_cluster_confirms_the_time_of_a_single_restored_replica() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    ensure!(
        succeed(&fleet, &format!("{context} cluster accept-clock")).await?.err.contains(UNCONFIRMED_TIME)
    );
    let opened = succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    ensure!(!opened.err.contains(UNCONFIRMED_TIME), "{opened:?}");
    ensure!(!awaits_confirmed_time(&fleet).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_replicas_confirm_the_time_once_their_clocks_agree() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, ..FleetConfig::sized(2, 1) }).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    destroy_all_replicas(&fleet).await?;
    let backup = fleet.directory().join("state.backup").display().to_string();
    let clocks = [FakeClock::new(&fleet, 0)?, FakeClock::new(&fleet, 1)?];
    clocks[1].set(5)?;
    for (n, clock) in clocks.iter().enumerate() {
        let clock = clock.environment()?;
        let mut variables = vec![("REVOQ_CONTROL_RESTORE", backup.as_str())];
        variables.extend(clock.iter().map(|(name, value)| (*name, value.as_str())));
        fleet.start_replica_with(n, &variables).await?;
    }
    let context = wait_restored(&fleet, RESTORE_TIMEOUT).await?;
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    fleet.wait_ready().await?;
    ensure!(awaits_confirmed_time(&fleet).await?);
    ensure!(succeed(&fleet, "cluster open").await?.err.contains(UNCONFIRMED_TIME));
    until("the status blames neither clock", RESTORE_TIMEOUT, || async {
        Ok(fleet.status(0).await?.warnings.concat().contains("no majority of the clocks").then_some(()))
    })
    .await?;
    clocks[0].set(5)?;
    let is_confirmed = || async {
        let is_recorded = succeed(&fleet, "audit list").await?.out.contains("recovery.confirm-time");
        Ok((is_recorded && !awaits_confirmed_time(&fleet).await?).then_some(()))
    };
    until("the time is confirmed", RESTORE_TIMEOUT, is_confirmed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_reaches_a_certificate_that_the_lost_cluster_issued_with_a_fast_clock() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    succeed(&fleet, "device create pump --label hall=3").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    let clock = FakeClock::new(&fleet, 0)?;
    // Certificates are backdated by 300 s, so these become valid soon after the restore.
    clock.set(320)?;
    clock.restart(&fleet, 0).await?;
    succeed(&fleet, "cluster accept-clock").await?;
    let denied = fleet.issue("pump").await?;
    let other = fleet.issue("valve").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    succeed(&fleet, "certificate suspend --label hall=3 --yes --wait").await?;
    let connects = || async { Ok(is_accepted(&fleet, &other).await.then_some(())) };
    until("the certificates are valid", RESTORE_TIMEOUT, connects).await?;
    ensure!(!is_accepted(&fleet, &denied).await, "the suspended device is accepted");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serving_broker_keeps_its_denials_until_the_replay() -> Result<()> {
    let settings = vec![("stale_grace", "1h"), ("stale_new", "serve")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..single_replica_plan() }).await?;
    let revoked = fleet.issue("revoked").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    succeed(&fleet, "device revoke revoked --yes --wait").await?;
    destroy_all_replicas(&fleet).await?;
    let offset = fleet.broker_process(0).log_length();
    restore(&fleet, &fleet.directory().join("state.backup")).await?;
    let log = until("the broker reaches the restored replica", RESTORE_TIMEOUT, || async {
        let log = fleet.broker_process(0).log_since(offset);
        Ok((log.contains("audit replay") || log.contains("received a snapshot")).then_some(log))
    })
    .await?;
    ensure!(!is_accepted(&fleet, &revoked).await, "the revoked device is accepted");
    ensure!(!log.contains("received a snapshot"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_rejects_revoked_devices() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, ..FleetConfig::sized(3, 1) }).await?;
    let valid = fleet.issue("kept").await?;
    let revoked = fleet.issue("revoked").await?;
    let directory = TempDir::new()?;
    let path = directory.path().to_str().context("a path in UTF-8")?;
    back_up(&fleet, path, &[]).await?;

    let new = fleet.issue("new").await?;
    let new_and_revoked = fleet.issue("new and revoked").await?;
    for device in ["revoked", "new and revoked"] {
        fleet.revoqctl_ok(&["device", "revoke", device, "--yes"]).await?;
    }
    back_up(&fleet, path, &[]).await?;
    let made = backups(directory.path())?;
    ensure!(made.len() == 1, "expected one backup within the hour: {made:?}");

    destroy_all_replicas(&fleet).await?;
    restore(&fleet, &made[0]).await?;
    let context = fleet.data(0).display().to_string();
    until("three replicas vote", RESTORE_TIMEOUT, || async {
        let nodes = fleet.status(0).await.map_or_default(|status| status.nodes);
        Ok((nodes.iter().filter(|node| node.status == "follower").count() == 2).then_some(()))
    })
    .await?;
    let status = fleet.revoqctl_ok(&["--context", &context, "cluster", "status"]).await?;
    ensure!(status.contains("revoqctl audit replay"), "the status lacks the next step: {status}");
    until("the lease of the lost cluster expires", RESTORE_TIMEOUT, || async {
        Ok((!fleet.readiness(0).await?.0).then_some(()))
    })
    .await?;
    ensure!(!fleet.replica_ready(0).await && !is_accepted(&fleet, &valid).await, "the cluster opened early");
    let early = fleet.revoqctl(&["device", "create", "early"]).await?;
    ensure!(early.code != 0, "administrators must be rejected until the audit log is replayed");

    let done = fleet.revoqctl_ok(&["--context", &context, "audit", "replay", path, "--finish"]).await?;
    ensure!(done.contains("devices can connect"), "{done}");
    fleet.wait_ready().await?;
    for device in [&valid, &new] {
        resume(&fleet, device).await?;
    }
    for device in [&revoked, &new_and_revoked] {
        ensure!(!is_accepted(&fleet, device).await, "{} is accepted", device.name);
    }
    // A certificate that was issued after the backup can be cut like any other.
    fleet.revoqctl_ok(&["device", "suspend", "new", "--wait"]).await?;
    ensure!(!is_accepted(&fleet, &new).await, "a suspended device is accepted");
    fleet.wait_for_agreement(RESTORE_TIMEOUT).await?;
    Ok(())
}
