//! Disk faults: a wiped disk, a full disk and a torn write-ahead log.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::access::change_state;
use revoq_tests::daemon::describe_exit;
use revoq_tests::disk::SmallDisk;
use revoq_tests::process::run;
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, until};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use crate::support::rounds;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Exit codes of a replica, as listed in the configuration reference.
const EXIT_DISK_FAILURE: i32 = 3;
const EXIT_REPLACE_REPLICA: i32 = 4;
/// Makes replicas compact their logs within the duration of a test, and keeps a busy machine from causing an
/// election, which would fail changes.
const LOAD_ENVIRONMENT: [(&str, &str); 3] = [
    ("REVOQ_CONTROL_LIMITS_SNAPSHOT_LOGS", "100"),
    ("REVOQ_CONTROL_TIMINGS_ELECTION_MIN", "1500ms"),
    ("REVOQ_CONTROL_TIMINGS_ELECTION_MAX", "3s"),
];

/// A stream of changes at a steady rate through one replica.
struct CredentialChangeLoad {
    work: JoinHandle<Result<()>>,
    acknowledged: Arc<AtomicUsize>,
    started: Instant,
}

/// The maximum number of changes in flight.
const IN_FLIGHT_MAX: usize = 16;

impl CredentialChangeLoad {
    /// Alternately suspends and reactivates devices, at up to `per_second` changes per second.
    async fn start(fleet: &ProcessFleet, through: usize, per_second: u32) -> Result<CredentialChangeLoad> {
        let mut devices = Vec::new();
        for n in 0..IN_FLIGHT_MAX {
            devices.push(fleet.issue(&format!("load-{n}")).await?);
        }
        let channel = fleet.channel(through)?;
        let acknowledged = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&acknowledged);
        let work = tokio::spawn(async move {
            let mut ticks = interval(Duration::from_secs(1) / per_second);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut in_flight = VecDeque::<JoinHandle<Result<()>>>::new();
            for n in 0_usize.. {
                ticks.tick().await;
                if in_flight.len() >= IN_FLIGHT_MAX {
                    // The oldest change is the previous one of the same device.
                    in_flight.pop_front().context("no change is in flight")?.await??;
                }
                let device = devices[n % devices.len()].selector();
                let is_even = (n / devices.len()) % 2 == 0;
                let transition = if is_even { Transition::Suspend } else { Transition::Reactivate };
                let channel = channel.clone();
                let counted = Arc::clone(&counted);
                in_flight.push_back(tokio::spawn(async move {
                    change_state(channel, transition, device, false).await?;
                    counted.fetch_add(1, Ordering::SeqCst);
                    Ok(())
                }));
            }
            Ok(())
        });
        Ok(CredentialChangeLoad { work, acknowledged, started: Instant::now() })
    }

    fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits until `more` additional changes are acknowledged.
    async fn wait_for_more(&self, more: usize) -> Result<()> {
        let wanted = self.acknowledged() + more;
        until("more changes are acknowledged", RECOVERY_TIMEOUT, || async {
            ensure!(!self.work.is_finished(), "a change failed");
            Ok((self.acknowledged() >= wanted).then_some(()))
        })
        .await
    }

    /// Stops the load and returns the acknowledged changes per second. Fails if any change failed.
    async fn stop(self) -> Result<f64> {
        let rate = self.acknowledged() as f64 / self.started.elapsed().as_secs_f64();
        if self.work.is_finished() {
            self.work.await??;
        } else {
            self.work.abort();
        }
        Ok(rate)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_replica_rejoins_from_a_snapshot_under_load() -> Result<()> {
    let config = FleetConfig { replica_environment: LOAD_ENVIRONMENT.into(), ..FleetConfig::sized(3, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let leader = fleet.leader().await?;
    let load = CredentialChangeLoad::start(&fleet, leader, 100).await?;
    load.wait_for_more(300).await?;
    for round in 0..rounds(1, 5) {
        let wiped = (leader + 1 + round % 2) % 3;
        fleet.replica_process(wiped).kill().await?;
        fleet.wipe_replica(wiped).await?;
        let started = Instant::now();
        let log = fleet.replica_process(wiped).log_length();
        fleet.start_replica(wiped).await?;
        fleet.wait_ready().await?;
        eprintln!("the replica became a voter {:?} after its start", started.elapsed());
        load.wait_for_more(100).await?;
        let log = fleet.replica_process(wiped).log_since(log);
        ensure!(log.contains("installed a snapshot"), "no snapshot installed:\n{log}");
    }
    let rate = load.stop().await?;
    let (revision, digest) = fleet.wait_for_agreement(RECOVERY_TIMEOUT).await?;
    eprintln!("{rate:.1} changes per second; all agree at revision {revision}: {:x?}", &digest[..4]);
    Ok(())
}

/// Waits for replica `n` to exit, and checks its exit code and last log line.
async fn expect_exit(fleet: &ProcessFleet, n: usize, code: i32, expected_texts: &[&str]) -> Result<()> {
    let process = fleet.replica_process(n);
    let status = process.wait_for_exit(RECOVERY_TIMEOUT).await?;
    let log = process.log();
    let last = log.lines().last().unwrap_or_default();
    ensure!(status.code() == Some(code), "exit code {code} expected, not {}: {last}", describe_exit(status));
    for text in expected_texts {
        ensure!(last.contains(text), "{text:?} is not in the last log line: {last}");
    }
    eprintln!("{last}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_stops_the_replica_and_not_the_cluster_with_mounts() -> Result<()> {
    let config = FleetConfig { replica_environment: LOAD_ENVIRONMENT.into(), ..FleetConfig::sized(3, 0) };
    let fleet = ProcessFleet::start(config).await?;
    let leader = fleet.leader().await?;
    let full = (leader + 1) % 3;
    fleet.replica_process(full).kill().await?;
    fleet.wipe_replica(full).await?;
    let disk = SmallDisk::mount(fleet.data(full), DISK_BYTES)?;
    fleet.start_replica(full).await?;
    fleet.wait_ready().await?;
    let load = CredentialChangeLoad::start(&fleet, leader, 100).await?;
    load.wait_for_more(50).await?;
    let data = fleet.data(full).display().to_string();
    let expected_texts = [&*format!("disk error at {data}/state"), "No space left on device", "free space"];
    tokio::select! {
        ended = expect_exit(&fleet, full, EXIT_DISK_FAILURE, &expected_texts) => ended?,
        error = disk.keep_full() => return Err(error),
    }
    load.wait_for_more(200).await?;
    disk.free()?;
    fleet.start_replica(full).await?;
    fleet.wait_ready().await?;
    load.wait_for_more(50).await?;
    let rate = load.stop().await?;
    let (revision, _) = fleet.wait_for_agreement(RECOVERY_TIMEOUT).await?;
    eprintln!("{rate:.1} changes per second; all agree at revision {revision}");
    Ok(())
}

/// Enough for the log files that RocksDB preallocates.
const DISK_BYTES: u64 = 192 * 1024 * 1024;

/// The newest file of the write-ahead log.
fn newest_log(data: &Path) -> Result<PathBuf> {
    let mut logs = Vec::new();
    for entry in std::fs::read_dir(data.join("state/rocksdb"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs.into_iter().max().context("no write-ahead log found")
}

fn truncate(path: &Path, length: u64) -> Result<()> {
    Ok(std::fs::File::options().write(true).open(path)?.set_len(length)?)
}

/// Issues and suspends `count` devices, and returns them. Every suspension is acknowledged.
async fn suspend(
    fleet: &ProcessFleet,
    through: usize,
    count: usize,
    name: &str,
) -> Result<Vec<DeviceWithCertificate>> {
    let mut devices = Vec::new();
    for n in 0..count {
        let device = fleet.issue(&format!("{name}-{n}")).await?;
        fleet.transition(through, Transition::Suspend, device.selector(), false).await?;
        devices.push(device);
    }
    Ok(devices)
}

/// Checks that replica `n` considers all `devices` suspended.
async fn expect_suspended(fleet: &ProcessFleet, n: usize, devices: &[DeviceWithCertificate]) -> Result<()> {
    for device in devices {
        // A dry run that suspends a suspended certificate is rejected, and the error names the state.
        let again = fleet.transition(n, Transition::Suspend, device.selector(), true).await;
        let said = again.as_ref().err().map(tonic::Status::message);
        ensure!(
            said.is_some_and(|said| said.contains("is suspended")),
            "{} is not suspended: {again:?}",
            device.name
        );
    }
    Ok(())
}

/// Starts a replica whose log was torn, and returns whether it serves. If it exits instead, its error must
/// tell the operator what to do.
async fn start_torn(fleet: &ProcessFleet, n: usize) -> Result<bool> {
    fleet.start_replica(n).await?;
    let serves = until("the replica is ready or exits", RECOVERY_TIMEOUT, || async {
        if !fleet.replica_process(n).is_running().await? {
            return Ok(Some(false));
        }
        Ok(fleet.replica_ready(n).await.then_some(true))
    })
    .await?;
    if !serves {
        expect_exit(fleet, n, EXIT_REPLACE_REPLICA, &["replace this replica", "revoqctl cluster remove"])
            .await?;
    }
    Ok(serves)
}

async fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    let done = run("cp", [Path::new("-a"), from, to]).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_torn_write_ahead_log_loses_no_acknowledged_change() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 0)).await?;
    let state = fleet.data(0).join("state");
    let backup = fleet.directory().join("kept");
    let mut acknowledged = suspend(&fleet, 0, 20, "first").await?;
    let mut refused = 0;
    let cuts = rounds(4, 40);
    for cut in 0..=cuts {
        fleet.replica_process(0).kill().await?;
        copy(&state, &backup).await?;
        let log = newest_log(fleet.data(0))?;
        let length = std::fs::metadata(&log)?.len();
        // Truncation ranges from the whole file to only the last byte.
        let left = (length * cut as u64 / cuts as u64).min(length - 1);
        truncate(&log, left)?;
        let serves = start_torn(&fleet, 0).await?;
        eprintln!("{left} of {length} bytes left: {}", if serves { "started" } else { "exited" });
        if !serves {
            refused += 1;
            copy(&backup, &state).await?;
            ensure!(start_torn(&fleet, 0).await?, "the replica rejects the intact log");
        }
        expect_suspended(&fleet, 0, &acknowledged).await?;
        acknowledged.extend(suspend(&fleet, 0, 3, &format!("after-{cut}")).await?);
    }
    ensure!(refused > 0, "no truncation removed an acknowledged change");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_a_torn_log_is_replaced_as_its_error_instructs() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..FleetConfig::default() }).await?;
    for round in 0..rounds(1, 6) {
        let leader = fleet.leader().await?;
        // Every third round tears the leader's log.
        let torn = if round % 3 == 2 { leader } else { (leader + 1 + round) % 3 };
        let acknowledged = suspend(&fleet, leader, 20, &format!("round-{round}")).await?;
        // Wait for agreement first, or the truncation might remove only entries that the replica has not
        // acknowledged.
        fleet.wait_for_agreement(RECOVERY_TIMEOUT).await?;
        fleet.replica_process(torn).kill().await?;
        let log = newest_log(fleet.data(torn))?;
        truncate(&log, std::fs::metadata(&log)?.len() / 2)?;
        ensure!(!start_torn(&fleet, torn).await?, "the replica started with half of its log");
        fleet.wipe_replica(torn).await?;
        fleet.start_replica(torn).await?;
        fleet.wait_ready().await?;
        fleet.wait_for_agreement(RECOVERY_TIMEOUT).await?;
        for n in 0..fleet.replicas() {
            expect_suspended(&fleet, n, &acknowledged).await?;
        }
    }
    Ok(())
}
