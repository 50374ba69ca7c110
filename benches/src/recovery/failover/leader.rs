//! The outage after the leader of both Raft groups crashes, or its disk hangs.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Publish;
use revoq_proto::client::{Options, Tls, endpoint};
use serde::Serialize;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{BESIDE, CURRENT, Release};
use crate::client::{MqttClient, message, persistent};
use crate::report::statistics::MedianAndRange;
use crate::report::{Limit, best_run};
use crate::servers::admin::{AUTHORITY, issue_certificate};
use crate::servers::{ClusterSize, ReleaseCluster, Transport};
use crate::system::clock::within;

const CRASH_RATIO_MAX: f64 = 1.2;
const HANG_OUTAGE_MAX_S: f64 = 15.0;
/// Long enough to fill RocksDB's write buffers.
const HANG_TIME: Duration = Duration::from_secs(30);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// One payload per interval is 3 MB/s.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
static PAYLOAD: [u8; 60_000] = [b'x'; 60_000];

/// The longest waits after one fault, in seconds.
#[derive(Serialize)]
pub(super) struct Outage {
    release: &'static str,
    version: String,
    is_crash: bool,
    commit_s: f64,
    puback_s: f64,
}

/// Kills the leader `count` times per release, adds the results to `runs`, and prints a summary.
pub(super) async fn crashes(releases: &[Release], count: u16, runs: &mut Vec<Outage>) -> Result<Vec<Limit>> {
    let mut crashes = Vec::new();
    for _ in 0..count {
        for release in releases {
            crashes.push(measure(release.name, &release.broker, None).await?);
        }
    }
    let limits =
        [compare("commit", &crashes, |run| run.commit_s), compare("PUBACK", &crashes, |run| run.puback_s)];
    runs.extend(crashes);
    Ok(limits.into_iter().flatten().collect())
}

/// Hangs the leader's disk once, adds the result to `runs`, and prints it. `disks` is from [`with_slow_fsync`].
pub(super) async fn hanging_disk(disks: &Path, runs: &mut Vec<Outage>) -> Result<Limit> {
    let hang = measure(CURRENT, &disks.join("revoq-broker"), Some(disks)).await?;
    println!(
        "hanging disk: longest wait for a commit {:.2} s, for a PUBACK {:.2} s",
        hang.commit_s, hang.puback_s
    );
    let limit = ("hanging disk, s".to_owned(), hang.commit_s.max(hang.puback_s), HANG_OUTAGE_MAX_S);
    runs.push(hang);
    Ok(limit)
}

/// Prints one figure of the crashes. Returns its limit, if there is another release.
fn compare(name: &str, runs: &[Outage], figure: fn(&Outage) -> f64) -> Option<Limit> {
    let times = |release: &'static str| runs.iter().filter(move |run| run.release == release).map(figure);
    let current = MedianAndRange::of(times(CURRENT));
    println!("crash to the first {name}: {current:.2} s");
    let beside = MedianAndRange::of_any(times(BESIDE))?;
    println!("  other release: {beside:.2} s, ratio {:.2}", current.median / beside.median);
    let ratios = times(CURRENT).zip(times(BESIDE)).map(|(now, then)| now / then);
    best_run(&format!("first {name} relative to --beside"), ratios, CRASH_RATIO_MAX)
}

/// Kills the leader of a new cluster. With the directory of [`with_slow_fsync`], hangs its disk instead.
async fn measure(release: &'static str, broker: &Path, disks: Option<&Path>) -> Result<Outage> {
    let mut cluster =
        ReleaseCluster::start_with_message_log(broker, ClusterSize { replicas: 3, nodes: 1 }).await?;
    let leader = cluster.message_log_leader().await?;
    let follower = &cluster.bundle.endpoints[(leader + 1) % 3];
    let tls = Tls::Mutual(cluster.bundle.identity());
    let channel = endpoint(follower, &tls, Options::default())?.connect().await?;
    let node = cluster.addresses(Transport::Tcp)[0];
    let mut client = None;
    let mut devices = 0_u64;
    within(OUTAGE_TIMEOUT, "publishing before the fault", publish(node, &mut client)).await?;
    sleep(SETTLE_TIME).await;
    let failed = Instant::now();
    match disks {
        Some(disks) => std::fs::write(disks.join(cluster.processes()[leader].to_string()), "3600000")?,
        None => cluster.kill_replica(leader).await?,
    }
    let commit = async || {
        devices += 1;
        issue_certificate(channel.clone(), AUTHORITY, format!("probe-{devices}")).await.map(drop)
    };
    let duration = if disks.is_some() { HANG_TIME } else { Duration::ZERO };
    let (commit_s, puback_s) = tokio::try_join!(
        longest_wait(failed, duration, commit),
        longest_wait(failed, duration, async || publish(node, &mut client).await)
    )?;
    let version = cluster.version().to_owned();
    cluster.stop().await?;
    Ok(Outage { release, version, is_crash: disks.is_none(), commit_s, puback_s })
}

/// Repeats `probe` until it succeeds later than `duration` after `start`. Returns the longest time without a
/// success, in seconds.
async fn longest_wait(
    start: Instant,
    duration: Duration,
    mut probe: impl AsyncFnMut() -> Result<()>,
) -> Result<f64> {
    let mut succeeded = start;
    let mut longest = Duration::ZERO;
    let mut pace = interval(PROBE_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while succeeded <= start + duration {
        pace.tick().await;
        match within(OUTAGE_TIMEOUT, "waiting for service to resume", probe()).await {
            Ok(()) => {
                longest = longest.max(succeeded.elapsed());
                succeeded = Instant::now();
            }
            Err(error) if succeeded.elapsed() >= OUTAGE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
    }
    Ok(longest.as_secs_f64())
}

/// Publishes a retained message, whose PUBACK waits for the message log. Connects first if necessary.
async fn publish(node: SocketAddr, connected: &mut Option<MqttClient>) -> Result<()> {
    let mut client = match connected.take() {
        Some(client) => client,
        None => MqttClient::open(node, None, persistent("probe")?).await?,
    };
    client.publish(Publish { retain: true, ..message("probe".parse()?, PAYLOAD.as_slice()) }).await?;
    *connected = Some(client);
    Ok(())
}

/// Returns a directory of binaries. A file in it that is named after a replica's PID delays that replica's fsyncs.
pub(super) async fn with_slow_fsync(broker: &Path) -> Result<TempDir> {
    let directory = TempDir::new()?;
    let broker = std::path::absolute(broker)?;
    let file = |name: &str| directory.path().join(name);
    std::fs::write(file("slow.c"), include_str!("../../../../tests/harness/hosts/slow_fsync.c"))?;
    let mut compiler = Command::new("cc");
    compiler.current_dir(directory.path()).args(["-shared", "-fPIC", "-o", "slow.so", "slow.c"]);
    compiler.arg(format!("-DDIRECTORY=\"{}\"", directory.path().display()));
    let status = compiler.status().await.context("running cc; install a C compiler")?;
    ensure!(status.success(), "cannot compile the library that delays fsync: {status}");
    symlink(&broker, file("revoq-broker"))?;
    symlink(broker.with_file_name("revoq-control"), file("revoq-control.real"))?;
    let script = "#!/bin/sh\nexport LD_PRELOAD=\"$(dirname \"$0\")/slow.so\"\nexec \"$0.real\" \"$@\"\n";
    std::fs::write(file("revoq-control"), script)?;
    std::fs::set_permissions(file("revoq-control"), Permissions::from_mode(0o755))?;
    Ok(directory)
}
