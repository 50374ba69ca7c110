//! Raft snapshots. A snapshot is a reference to the state, and is exported to SST files only when a replica
//! needs it.
mod receive;
mod send;
mod transfers;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use openraft::alias::SnapshotOf;

use crate::reader::StateReader;
use crate::store::{GroupStore, ScratchDir, StoreResources};
use crate::types::{SnapshotMeta, TypeConfig};

pub(crate) use receive::receive;
pub(crate) use send::stream;
pub(crate) use transfers::SnapshotTransfers;
pub use transfers::TransferCounts;

pub(crate) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The contents of a snapshot.
pub(crate) enum SnapshotData {
    /// The local state from [`StateReader::flushed`], not yet exported.
    Local(StateReader),
    /// Files received from another replica.
    Files(SnapshotFiles),
    /// The local state itself, flushed when the log was compacted.
    Compacted(Arc<GroupStore>),
}

/// SST files whose key ranges are disjoint and ascending.
pub(crate) struct SnapshotFiles {
    _dir: ScratchDir,
    paths: Vec<PathBuf>,
}

impl SnapshotFiles {
    pub(crate) fn paths(&self) -> &[PathBuf] {
        &self.paths
    }
}

impl SnapshotData {
    /// Returns the snapshot as SST files, exporting it unless it was received as files.
    pub(crate) fn into_files(self, shared: &StoreResources) -> io::Result<SnapshotFiles> {
        let reader = match self {
            Self::Files(files) => return Ok(files),
            Self::Local(reader) => reader,
            Self::Compacted(store) => StateReader::flushed(&store)?,
        };
        let dir = shared.scratch()?;
        let mut paths = Vec::new();
        send::export(&reader, &shared.tuning, dir.path(), |path| {
            paths.push(path);
            Ok(true)
        })?;
        Ok(SnapshotFiles { _dir: dir, paths })
    }
}

/// Builds a snapshot by flushing the state, so that the log up to it can be purged. Runs concurrently with
/// `apply`.
pub(crate) struct StateSnapshotBuilder {
    pub(crate) store: Arc<GroupStore>,
    pub(crate) meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let store = Arc::clone(&self.store);
        let index = self.meta.last_log_id.map_or(0, |id| id.index);
        tokio::task::spawn_blocking(move || store.flush_state(index)).await.map_err(io::Error::other)??;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: SnapshotData::Compacted(Arc::clone(&self.store)) })
    }
}
