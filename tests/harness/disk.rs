//! A dedicated tmpfs that a test can fill.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use tokio::time::sleep;

const FILL_INTERVAL: Duration = Duration::from_millis(100);

/// A small file system, unmounted on drop.
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts the file system. The name of the calling test must end in `_with_mounts`.
    pub fn mount(path: &Path, bytes: u64) -> Result<SmallDisk> {
        let options = std::ffi::CString::new(format!("size={bytes},mode=0700"))?;
        mount("revoq-tests", path, "tmpfs", MountFlags::empty(), &*options)
            .with_context(|| format!("mounting a tmpfs on {}, which requires root", path.display()))?;
        Ok(SmallDisk { path: path.to_owned() })
    }

    /// Fills the free space with a ballast file.
    fn fill(&self) -> Result<()> {
        let space = rustix::fs::statvfs(&self.path)?;
        let mut file = std::fs::File::options().append(true).create(true).open(self.ballast())?;
        let block = vec![0; 64 * 1024];
        let mut rest = space.f_bavail * space.f_frsize;
        while rest > 0 {
            let count = usize::try_from(rest).unwrap_or(usize::MAX).min(block.len());
            match file.write_all(&block[..count]) {
                // Another writer took the remaining space.
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                written => written?,
            }
            rest -= count as u64;
        }
        Ok(())
    }

    /// Refills the disk repeatedly, because a process may release reserved space. Returns only on failure.
    pub async fn keep_full(&self) -> anyhow::Error {
        loop {
            if let Err(error) = self.fill() {
                return error;
            }
            sleep(FILL_INTERVAL).await;
        }
    }

    /// Frees the space used by [`Self::keep_full`].
    pub fn free(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.ballast())?)
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A process that was just killed may still be using the mount, so unmount lazily.
        if let Err(error) = unmount(&self.path, UnmountFlags::DETACH) {
            eprintln!("cannot unmount {}: {error}", self.path.display());
        }
    }
}
