//! Frees the memory of buffered rows and the disk space of deleted rows.
//!
//! RocksDB compacts when enough new data has been written. Deletions are small, so the rows of a drained
//! queue would stay on disk indefinitely. This task compacts when enough data has been deleted.
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::SharedMachineState;

/// The minimum time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// While entries keep arriving, the write-back buffer is flushed at one in this many checks. Less frequent
/// flushes would write fewer short-lived rows, but a crash would need a longer replay.
const CHECKS_PER_FLUSH: u32 = 3;

/// Checks for reclaimable space at startup and whenever entries have been applied, until the state is
/// dropped. An idle replica is not woken.
pub(crate) async fn run_reclaim(state: Weak<SharedMachineState>, mut applied: watch::Receiver<u64>) {
    applied.mark_changed();
    let mut checks = 0;
    while applied.changed().await.is_ok() {
        sleep(INTERVAL).await;
        let Some(state) = state.upgrade() else { return };
        state.flush_journal().await;
        // If nothing was applied meanwhile, this may be the last check.
        checks = if applied.has_changed().unwrap_or(false) { (checks + 1) % CHECKS_PER_FLUSH } else { 0 };
        if checks == 0 {
            state.flush_buffer().await;
        }
        if state.freed_bytes() >= state.store.shared.tuning.file_bytes() {
            let store = Arc::clone(&state.store);
            if let Ok(Err(error)) = spawn_blocking(move || reclaim_if_due(&state)).await {
                store.shared.database.report(format!("deleted rows cannot be compacted: {error}"));
            }
        }
    }
}

/// Compacts once a quarter of the state may be garbage, so the cost is proportional to the deleted data. If
/// the disk is low, one SST file's worth of garbage is enough to start a compaction.
fn reclaim_if_due(state: &SharedMachineState) -> io::Result<()> {
    let store = &state.store;
    let tuning = &state.store.shared.tuning;
    let on_disk = store.state_file_bytes()?;
    let threshold = if store.shared.disk()?.is_low() {
        tuning.file_bytes()
    } else {
        tuning.garbage_bytes().max(on_disk / 4)
    };
    if state.freed_bytes().min(on_disk) < threshold {
        return Ok(());
    }
    state.reset_freed_bytes();
    store.flush_buffer()?;
    store.compact_state()
}
