//! Replicas on small disks. A full disk stops one replica, but not the group.
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{
    TIMEOUT, TestReplica, cluster, cluster_with, config, eventually, leader, propose, wait_for_convergence,
    write_rows,
};
use anyhow::{Context as _, Result, bail, ensure};
use revoq_consensus::{Budget, Config, DiskUsage, Error};

/// A tmpfs that is small enough to fill.
struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    fn mount(at: &Path, mebibytes: u64) -> Result<Self> {
        std::fs::create_dir_all(at)?;
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"])
            .arg(at)
            .output()?;
        ensure!(
            mounted.status.success(),
            "cannot mount a tmpfs: {}",
            String::from_utf8_lossy(&mounted.stderr)
        );
        Ok(Self { at: at.to_owned() })
    }

    /// Fills all free space, including any that was released since the last call.
    fn fill(&self) -> Result<()> {
        let mut file = std::fs::File::options().create(true).append(true).open(self.at.join("filler"))?;
        loop {
            match file.write_all(&[7; 4096]) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => bail!(error),
            }
        }
    }

    fn free(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.at.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.at).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{} stays mounted", self.at.display());
    }
}

/// Starts a cluster whose first replica, the initial leader, has a small disk.
async fn on_a_small_disk(root: &Path) -> Result<(SmallDisk, Vec<TestReplica>)> {
    let disk = SmallDisk::mount(&root.join("1"), 24)?;
    let replicas = cluster(root, 3).await?;
    ensure!(leader(&replicas).await? == 0);
    propose(&replicas[0], "k=1").await?;
    Ok((disk, replicas))
}

/// Waits until the first replica stops with a disk error. If `changes` is set, keeps proposing through the
/// others.
async fn wait_for_disk_error(disk: &SmallDisk, replicas: &[TestReplica], changes: bool) -> Result<()> {
    let stopped =
        replicas[0].run(|group| async move { tokio::time::timeout(TIMEOUT, group.stopped()).await });
    tokio::pin!(stopped);
    let mut n = 0;
    let reason = loop {
        disk.fill()?;
        let change = async {
            // The outcome may be unknown while the leader is stopping.
            let _ = replicas[1 + n % 2].propose(&format!("k{n}={}", "x".repeat(50_000))).await;
        };
        tokio::select! {
            reason = &mut stopped => break reason.context("the replica did not stop")?,
            () = change, if changes => n += 1,
        }
    };
    ensure!(matches!(reason, Error::Disk { .. }), "{reason:?}");
    let text = reason.to_string();
    for part in ["disk error at", "No space left on device", "free space", "no acknowledged data is lost"] {
        ensure!(text.contains(part), "{part:?} is not in {text}");
    }
    ensure!(replicas[0].group.running() == Err(reason));
    Ok(())
}

#[tokio::test]
async fn a_full_disk_stops_one_replica_and_the_others_continue_with_mounts() -> Result<()> {
    let root = tempfile::tempdir()?;
    let (disk, mut replicas) = on_a_small_disk(root.path()).await?;
    // The replica is the leader in the first round and a follower in the second.
    for round in 0..2 {
        wait_for_disk_error(&disk, &replicas, true).await?;
        let full = replicas.remove(0);
        for n in 0..20 {
            propose(&replicas[n % 2], &format!("during={round}.{n}")).await?;
        }
        let full = full.kill().await;
        disk.free()?;
        replicas.insert(0, full.start().await?);
        leader(&replicas).await?;
        propose(&replicas[0], &format!("after={round}")).await?;
        wait_for_convergence(&replicas).await?;
        ensure!(replicas[0].value("during")? == Some(format!("={round}.19")), "the replica caught up");
        ensure!(!replicas[0].is_leader(), "another replica is the leader");
    }
    for replica in replicas {
        replica.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn a_failed_background_flush_stops_the_replica_with_mounts() -> Result<()> {
    let root = tempfile::tempdir()?;
    let (disk, mut replicas) = on_a_small_disk(root.path()).await?;
    // The row and its change row take more than the space freed by closing the write-ahead log.
    write_rows(&replicas[0], 1, 1_080_000).await?;
    wait_for_convergence(&replicas).await?;
    disk.fill()?;
    // Nothing is appended, so it is the flush of the state that runs out of space.
    replicas[0].run(|group| async move { group.compact().await }).await?;
    wait_for_disk_error(&disk, &replicas, false).await?;
    let full = replicas.remove(0);
    eventually("a new leader is elected", async || Ok(replicas.iter().any(TestReplica::is_leader))).await?;
    propose(&replicas[0], "k=2").await?;
    let full = full.kill().await;
    disk.free()?;
    replicas.insert(0, full.start().await?);
    wait_for_convergence(&replicas).await?;
    for replica in replicas {
        replica.stop().await;
    }
    Ok(())
}

fn without_changes(node: u64) -> Config {
    Config { changes_kept: 1, ..config(node) }
}

fn used(path: &Path) -> Result<u64> {
    let disk = DiskUsage::of(path)?;
    Ok(disk.total - disk.available)
}

#[tokio::test]
async fn a_store_fits_its_disk_and_frees_deleted_rows_while_idle_with_mounts() -> Result<()> {
    const ROWS: u64 = 200;
    const ROW_BYTES: u64 = 250_000;
    let root = tempfile::tempdir()?;
    let disk = SmallDisk::mount(&root.path().join("1"), 256)?;
    let replica = cluster_with(root.path(), 1, without_changes).await?.remove(0);
    let reserve = DiskUsage::of(&disk.at)?.reserve();
    write_rows(&replica, ROWS, ROW_BYTES).await?;
    ensure!(used(&disk.at)? > ROWS * ROW_BYTES * 9 / 10, "the rows do not compress");
    eventually("the overhead fits in the reserve", async || Ok(used(&disk.at)? < ROWS * ROW_BYTES + reserve))
        .await?;
    for n in 0..ROWS {
        propose(&replica, &format!("row{n}")).await?;
    }
    eventually("the space is freed", async || Ok(used(&disk.at)? < reserve * 3 / 4)).await?;
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_snapshot_that_would_use_the_reserve_is_refused_with_mounts() -> Result<()> {
    let root = tempfile::tempdir()?;
    let disk = SmallDisk::mount(&root.path().join("2"), 80)?;
    let compacting = |node| Config { log_bytes_max: Some(1_000_000), ..without_changes(node) };
    let mut replicas = cluster_with(root.path(), 1, compacting).await?;
    write_rows(&replicas[0], 60, 200_000).await?;
    // This leaves 56 MiB free, of which 48 MiB must stay free when a snapshot is received.
    std::fs::write(disk.at.join("filler"), vec![7; 24 << 20])?;
    let budget = Budget { may_use_reserve: false, ..Budget::default() };
    let replica = TestReplica::start_with(compacting(2), &disk.at, None, budget).await?;
    let address = replica.address.clone();
    let added = replicas[0].run(|group| async move { anyhow::Ok(group.add_replica(2, &address).await?) });
    let freed = async {
        eventually("the snapshot is refused", async || Ok(replica.group.transfer_counts().refused > 0))
            .await?;
        ensure!(replica.group.running().is_ok() && replica.group.status().applied == 0);
        eventually("the partial snapshot is deleted", async || {
            Ok(DiskUsage::of(&disk.at)?.available > 50 << 20)
        })
        .await?;
        disk.free()
    };
    tokio::try_join!(added, freed)?;
    replicas.push(replica);
    wait_for_convergence(&replicas).await?;
    for replica in replicas {
        replica.stop().await;
    }
    Ok(())
}
