//! A credential store that lasts for one task.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use revoq_consensus::Store;
use tracing::warn;

use crate::error::Error;
use crate::memory::MemoryBudget;

/// A store whose directory is deleted when it is dropped.
pub(super) struct ScratchStore {
    pub(super) store: Store,
    _directory: ScratchDirectory,
}

impl ScratchStore {
    /// `path` must not exist.
    pub(super) fn create(path: PathBuf, memory: MemoryBudget) -> Result<ScratchStore, Error> {
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(Error::file(&path))?;
        let directory = ScratchDirectory(path);
        Ok(ScratchStore {
            store: Store::open_with(&directory.0, memory.credential_store())?,
            _directory: directory,
        })
    }

    /// Waits until RocksDB has released the files, and deletes them.
    pub(super) async fn close(self) {
        self.store.close().await;
    }
}

struct ScratchDirectory(PathBuf);

impl Drop for ScratchDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            warn!(path = %self.0.display(), %error, "cannot delete a temporary directory");
        }
    }
}
