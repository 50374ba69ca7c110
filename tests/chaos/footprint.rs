//! The memory and disk space that replicas use under large messages and backlogs.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use revoq_mqtt::{Packet, PacketId};
use revoq_tests::mqtt::message;
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, is_long, packets, until,
};

use crate::support::rounds;

const MIB: u64 = 1024 * 1024;
const RESIDENT_MAX: u64 = 768 * MIB;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
const LARGE_BYTES: usize = 500_000;

/// Starts three replicas with the chart's memory limit, or scaled down for the short run.
async fn fleet() -> Result<ProcessFleet> {
    let replica_environment = if is_long() {
        vec![("REVOQ_CONTROL_LIMITS_MEMORY", "1GiB")]
    } else {
        vec![("REVOQ_CONTROL_LIMITS_MEMORY", "128MiB"), ("REVOQ_CONTROL_LIMITS_LOG_BYTES", "2MiB")]
    };
    let settings = vec![("sessions", "replicated")];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, replica_environment, ..FleetConfig::sized(3, 1) })
            .await?;
    caught_up(&fleet).await?;
    Ok(fleet)
}

/// Waits until every running replica has applied what the leader of the message log has applied by now.
/// Returns the leader.
async fn caught_up(fleet: &ProcessFleet) -> Result<usize> {
    let leader = fleet.wait_messages_leader(SETTLE_TIMEOUT).await?;
    let applied = async |n| fleet.replica_metric(n, "revoq_control_messages_applied").await;
    let target = applied(leader).await?.max(1.0);
    for n in fleet.running_replicas().await? {
        let reached = || async { Ok(applied(n).await.ok().filter(|applied| *applied >= target)) };
        until("the replica catches up", SETTLE_TIMEOUT, reached).await?;
    }
    Ok(leader)
}

/// Publishes incompressible data that is determined by `seed`, and waits for the acknowledgement.
async fn publish(client: &mut MqttTestClient, seed: usize, bytes: usize, retain: bool) -> Result<()> {
    let mut packet = message("camera/1", "", PacketId::new(1))?;
    if let Packet::Publish(publish) = &mut packet {
        publish.payload = payload(seed, bytes).into();
        publish.retain = retain;
    }
    client.send(&packet).await?;
    client.expect_puback().await
}

fn payload(seed: usize, bytes: usize) -> Vec<u8> {
    let mut payload = vec![0; bytes];
    SmallRng::seed_from_u64(seed as u64).fill_bytes(&mut payload);
    payload
}

/// Returns the size of the files under `path`. Files may disappear meanwhile.
fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Waits until the message log uses at most `bytes_max` on every running replica, and checks each replica's
/// peak memory.
async fn within_limits(fleet: &ProcessFleet, bytes_max: u64) -> Result<()> {
    for n in fleet.running_replicas().await? {
        let used = || size(&fleet.data(n).join("messages"));
        let fits = || async { Ok(Some(used()).filter(|used| *used <= bytes_max)) };
        let fitted = until("disk space is freed", SETTLE_TIMEOUT, fits).await;
        let used = fitted.with_context(|| format!("replica {n} uses {} MiB", used() / MIB))?;
        let peak = fleet.replica_process(n).resident_peak_kib().await? * 1024;
        eprintln!("replica {n}: {} MiB on disk, at most {} MiB resident", used / MIB, peak / MIB);
        ensure!(peak <= RESIDENT_MAX, "replica {n} had {} MiB resident", peak / MIB);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwriting_a_retained_message_does_not_fill_the_disk() -> Result<()> {
    let fleet = fleet().await?;
    let stopped = (caught_up(&fleet).await? + 1) % 3;
    let mut camera = fleet.connect(0, &fleet.issue("camera").await?, "camera").await?;
    let count = rounds(120, 6_000);
    for n in 0..count {
        if n == count / 4 {
            fleet.replica_process(stopped).kill().await?;
        }
        publish(&mut camera, n, LARGE_BYTES, true).await?;
    }
    let (disk_max, log_max) = if is_long() { (512 * MIB, 192.0 * 1_048_576.0) } else { (30 * MIB, 6e6) };
    within_limits(&fleet, disk_max).await?;
    fleet.start_replica(stopped).await?;
    let leader = caught_up(&fleet).await?;
    within_limits(&fleet, disk_max).await?;
    let short = || async {
        let bytes = fleet.replica_metric(leader, "revoq_control_raft_log_bytes").await?;
        Ok((5e5..log_max).contains(&bytes).then_some(()))
    };
    until("the metric shows a short log", SETTLE_TIMEOUT, short).await
}

async fn resume(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<MqttTestClient> {
    let connect = packets::persistent("backend", 3600)?;
    fleet.connect_with(0, device, connect).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_replaced_under_a_backlog_in_bounded_memory() -> Result<()> {
    let fleet = fleet().await?;
    let backend = fleet.issue("backend").await?;
    resume(&fleet, &backend).await?.subscribe("camera/#").await?;
    let mut camera = fleet.connect(0, &fleet.issue("camera").await?, "camera").await?;
    let bytes = |n: usize| if n.is_multiple_of(2) { LARGE_BYTES } else { 100 };
    let queued = rounds(80, 4_000);
    let total = rounds(100, 4_800);
    for n in 0..queued {
        publish(&mut camera, n, bytes(n), false).await?;
    }

    let leaders = [caught_up(&fleet).await?, fleet.leader().await?];
    let mut candidates = 0..3;
    let replaced = candidates.find(|n| !leaders.contains(n)).context("one replica leads neither group")?;
    fleet.replica_process(replaced).kill().await?;
    fleet.wipe_replica(replaced).await?;
    fleet.start_replica(replaced).await?;
    for n in queued..total {
        publish(&mut camera, n, bytes(n), false).await?;
    }
    let leader = caught_up(&fleet).await?;
    fleet.wait_ready().await?;
    let received = fleet.snapshots(replaced, "messages", "received").await?;
    // A second snapshot follows if the leader changes meanwhile.
    ensure!((1..=2).contains(&received), "{received} snapshots");
    let live = (0..total).map(bytes).sum::<usize>() as u64;
    within_limits(&fleet, 2 * live + 1024 * MIB).await?;

    // The new replica is now needed for a quorum.
    fleet.replica_process(leader).terminate(SETTLE_TIMEOUT).await?;
    caught_up(&fleet).await?;
    let mut backend = resume(&fleet, &backend).await?;
    for n in 0..total {
        ensure!(backend.next_message().await?.payload == payload(n, bytes(n)), "message {n} differs");
    }
    within_limits(&fleet, 1024 * MIB).await
}
