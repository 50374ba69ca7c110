//! Watches the memory and disk usage of the replicas.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_tests::ProcessFleet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{MessageFeed, REPLICAS};

const MIB: u64 = 1024 * 1024;
const MEMORY_MAX: u64 = 768 * MIB;
/// [`MEMORY_MAX`] as a setting. Without it, each replica would size its caches for the whole machine.
pub(super) const MEMORY_LIMIT: &str = "768MiB";
const DISK_ALLOWANCE: u64 = 1024 * MIB;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Delivered messages count as live data for this long, because their space is reclaimed in the background.
const RECLAIM_TIME: Duration = Duration::from_secs(60);

/// Fails as soon as a replica exceeds a bound. After `drained`, waits until the backlog's space is reclaimed.
pub(super) async fn watch(
    fleet: &ProcessFleet,
    feeds: &[MessageFeed],
    drained: &CancellationToken,
) -> Result<()> {
    let mut recent = VecDeque::new();
    let mut peaks = [0; 3];
    loop {
        recent.push_back((Instant::now(), feeds.iter().map(MessageFeed::live_bytes).sum::<u64>()));
        recent.retain(|(time, _)| time.elapsed() < RECLAIM_TIME);
        let live = recent.iter().map(|(_, live)| *live).max().unwrap_or_default();
        let mut largest = 0;
        for n in 0..REPLICAS {
            // The replica may be restarting.
            let memory = fleet.replica_process(n).resident_peak_kib().await.unwrap_or_default() * 1024;
            let disk = disk_usage(fleet.data(n));
            ensure!(memory <= MEMORY_MAX, "replica {n} used {} MiB of memory", memory / MIB);
            let within = disk <= 2 * live + DISK_ALLOWANCE;
            ensure!(within, "replica {n} uses {} MiB of disk for {} MiB of data", disk / MIB, live / MIB);
            peaks = [peaks[0].max(memory), peaks[1].max(disk), peaks[2].max(live)];
            largest = largest.max(disk);
        }
        if drained.is_cancelled() && largest <= DISK_ALLOWANCE {
            let [memory, disk, live] = peaks.map(|bytes| bytes / MIB);
            eprintln!(
                "peaks of a replica: {memory} MiB of memory, {disk} MiB of disk, {live} MiB of live data"
            );
            return Ok(());
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// The allocated bytes below a directory. Files that disappear meanwhile are skipped.
fn disk_usage(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(size).sum()
}
