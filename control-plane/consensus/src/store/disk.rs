//! The size and free space of the file system that holds a store.
use std::io;
use std::path::Path;

const RESERVE_MIN: u64 = 32 * 1024 * 1024;
const RESERVE_MAX: u64 = 2 * 1024 * 1024 * 1024;

/// The space on a file system at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// The size of the file system in bytes.
    pub total: u64,
    /// The bytes that an unprivileged process can still write.
    pub available: u64,
}

impl DiskUsage {
    /// Measures the file system that holds `path`. If it reports no size, it is treated as unlimited.
    ///
    /// # Errors
    /// Fails if `path` does not exist or the file system cannot be queried.
    pub fn of(path: impl AsRef<Path>) -> io::Result<Self> {
        let space = rustix::fs::statvfs(path.as_ref())?;
        if space.f_blocks == 0 {
            return Ok(Self { total: u64::MAX, available: u64::MAX });
        }
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        Ok(Self { total: bytes(space.f_blocks), available: bytes(space.f_bavail) })
    }

    /// Returns the bytes reserved for the credential store: a tenth of the file system, from 32 MiB to 2 GiB.
    ///
    /// Each store sizes its Raft log, write-ahead log and compactions to fit in this much space.
    #[must_use]
    pub fn reserve(&self) -> u64 {
        (self.total / 10).clamp(RESERVE_MIN, RESERVE_MAX)
    }

    /// Returns whether the free space is at most twice the reserve: the reserve itself, plus the working
    /// space of one other store.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.available <= 2 * self.reserve()
    }
}
