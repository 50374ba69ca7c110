//! Persists cluster time across restarts.

use revoq_credentials::Millis;
use revoq_state::cluster::time::ClusterTimeCheckpoint;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::error::Error;
use crate::state::data::DataDirectory;

/// Changes with each boot, when the monotonic clock restarts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Serialize, Deserialize)]
struct StoredClockCheckpoint {
    time_ms: u64,
    monotonic_ms: Option<u64>,
    boot_id: Option<String>,
}

/// An unreadable checkpoint is ignored, because refusing to start would block revocations.
pub(super) fn load(data: &DataDirectory) -> Option<ClusterTimeCheckpoint> {
    let stored = data.clock::<StoredClockCheckpoint>();
    let stored = stored.inspect_err(|error| warn!(%error, "ignoring the stored cluster time")).ok()??;
    let is_same_boot = stored.boot_id.is_some() && stored.boot_id == boot_id();
    Some(ClusterTimeCheckpoint {
        time: Millis(stored.time_ms),
        monotonic: stored.monotonic_ms.filter(|_| is_same_boot),
    })
}

pub(super) fn store(
    data: &DataDirectory,
    ClusterTimeCheckpoint { time, monotonic }: ClusterTimeCheckpoint,
) -> Result<(), Error> {
    data.write_clock(&StoredClockCheckpoint { time_ms: time.0, monotonic_ms: monotonic, boot_id: boot_id() })
}

fn boot_id() -> Option<String> {
    std::fs::read_to_string(BOOT_ID).ok().map(|id| id.trim().to_owned())
}
