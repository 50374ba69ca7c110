//! Detects a disk that hangs.
//!
//! A replica with such a disk behaves as if it were down: it sends no entries or heartbeats, accepts none, and
//! knows no leader. Unlike a leadership transfer, this needs no help from openraft's task, which may itself be
//! waiting for the disk, and it ends as soon as the disk responds.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

/// How often a stalled disk is checked for recovery.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The start of a store's running fsync, if any.
pub(crate) type FlushStart = Arc<Mutex<Option<Instant>>>;

/// An fsync that is taking too long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk of {} has not completed an fsync for {} s; check the disk, or replace this replica",
    .path.display(),
    .duration.as_secs()
)]
pub struct DiskStall {
    /// The store's directory.
    pub path: PathBuf,
    /// The time since the fsync began.
    pub duration: Duration,
}

/// Observes the disk of one store, without accessing it or keeping the store open.
#[derive(Clone)]
pub(crate) struct StallDetector {
    pub(crate) path: Arc<Path>,
    pub(crate) flush_start: FlushStart,
    pub(crate) timeout: Duration,
}

impl StallDetector {
    pub(crate) fn stall(&self) -> Option<DiskStall> {
        let duration = self.waited();
        (duration >= self.timeout).then(|| DiskStall { path: self.path.to_path_buf(), duration })
    }

    /// Waits until the disk is stalled.
    pub(crate) async fn stalled(&self) -> DiskStall {
        loop {
            if let Some(stall) = self.stall() {
                return stall;
            }
            sleep(self.timeout.saturating_sub(self.waited())).await;
        }
    }

    /// Waits until the disk is not stalled.
    pub(crate) async fn recovered(&self) {
        while self.stall().is_some() {
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }

    fn waited(&self) -> Duration {
        self.flush_start.lock().map_or(Duration::ZERO, |start| start.elapsed())
    }
}
