//! The column families of one group: `log.<group>`, `meta.<group>` and `state.<group>.<generation>`.
//!
//! State rows, change rows and their metadata share one family, so that a batch of all three is atomic across
//! a crash even without the write-ahead log. A snapshot is ingested as the family of the next generation, and
//! a durable row in `meta` names the current generation.
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rocksdb::{IngestExternalFileOptions, ReadOptions, WriteBatch};
use serde::{Deserialize, Serialize};

use super::write_back::WriteBackBuffer;
use super::{ColumnFamilyHandle, Db, StoreResources};
use crate::Error;
use crate::digest::Digest;
use crate::format::{self, Format};
use crate::journal::Journal;
use crate::types::{LogId, Membership, SnapshotMeta, decode, encode, io_error};

/// Key prefixes in the state family.
pub(crate) const ROW: u8 = b'r';
pub(crate) const CHANGE: u8 = b'c';
const METADATA: u8 = b'a';
const APPLIED: &[u8] = &[METADATA, 0];
const MEMBERSHIP: &[u8] = &[METADATA, 1];

const GENERATION: &[u8] = b"generation";

/// The metadata of a state, written with every batch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateMachineMetadata {
    #[serde(with = "format::field")]
    pub(crate) applied: Option<LogId>,
    pub(crate) digest: Digest,
    /// Change rows up to this index have been compacted.
    pub(crate) changes_floor: u64,
}

impl StateMachineMetadata {
    pub(crate) fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }
}

/// The storage of one group.
pub(crate) struct GroupStore {
    pub(crate) shared: Arc<StoreResources>,
    log: String,
    meta: String,
    group: u32,
    /// The current generation, and the name of its family.
    generation: RwLock<(u64, String)>,
    pub(super) buffer: WriteBackBuffer,
    pub(crate) journal: Option<Journal>,
    /// The index up to which the state has been flushed and survives a crash.
    flushed: AtomicU64,
    /// The defaults, which would otherwise be allocated for each read.
    read_options: ReadOptions,
}

impl GroupStore {
    pub(super) fn open(shared: Arc<StoreResources>, group: u32) -> Result<Self, Error> {
        let log = format!("log.{group}");
        let meta = format!("meta.{group}");
        shared.ensure(&log)?;
        shared.ensure(&meta)?;
        let generation = RwLock::default();
        let buffer = WriteBackBuffer::new(&shared.tuning);
        let store = Self {
            shared,
            log,
            meta,
            group,
            generation,
            buffer,
            journal: None,
            flushed: AtomicU64::new(0),
            read_options: ReadOptions::default(),
        };
        let generation = store.meta(GENERATION)?.unwrap_or(0);
        *store.generation.write() = (generation, store.family_name(generation));
        store.shared.ensure(&store.family_name(generation))?;
        store.drop_other_generations(generation)?;
        store.shared.database.record_manifest()?;
        // Nothing has been written since startup, so the state that is readable now is already on disk.
        let index = store.with_state(state_meta)?.index();
        store.flushed.store(index, Ordering::Release);
        Ok(store)
    }

    /// Opens the journal. A store with a write-back buffer has none, because most of its rows are short-lived.
    pub(crate) fn with_journal(mut self, bytes_max: Option<u64>) -> io::Result<Self> {
        if !self.shared.tuning.budget.write_back {
            let directory = self.shared.database.dir.join(format!("journal.{}", self.group));
            let by_disk = self.shared.disk()?.reserve() / 16;
            self.journal = Some(Journal::open(directory, bytes_max.unwrap_or(by_disk)));
        }
        Ok(self)
    }

    /// Writes the journal's queue to its files. Blocks.
    pub(crate) fn flush_journal(&self) {
        if let Some(journal) = &self.journal {
            journal.flush();
        }
    }

    pub(crate) fn db(&self) -> &Db {
        self.shared.db()
    }

    pub(crate) fn log_family(&self) -> io::Result<ColumnFamilyHandle<'_>> {
        self.family(&self.log)
    }

    /// Returns whether `family` is this group's log family.
    pub(crate) fn is_log(&self, family: &str) -> bool {
        family == self.log
    }

    pub(crate) fn meta_family(&self) -> io::Result<ColumnFamilyHandle<'_>> {
        self.family(&self.meta)
    }

    /// Returns the current state family, which a snapshot may replace at any time.
    pub(super) fn state_family(&self) -> io::Result<ColumnFamilyHandle<'_>> {
        self.with_state_name(|name| self.family(name))
    }

    /// Runs `work` with the current state family, which cannot be replaced in the meantime.
    pub(crate) fn with_state<R>(
        &self,
        work: impl FnOnce(&Db, &ColumnFamilyHandle<'_>) -> io::Result<R>,
    ) -> io::Result<R> {
        self.with_state_name(|name| work(self.db(), &self.family(name)?))
    }

    /// Runs `work` with the name of the current state family, which cannot be replaced in the meantime.
    pub(crate) fn with_state_name<R>(&self, work: impl FnOnce(&str) -> R) -> R {
        work(&self.generation.read().1)
    }

    /// Calls `work` with the value that RocksDB has for the machine's row `key`.
    pub(crate) fn with_stored_row(&self, key: &[u8], work: impl FnOnce(Option<&[u8]>)) -> io::Result<()> {
        self.with_state(|db, family| {
            let value = db.get_pinned_cf_opt(family, row_key(key), &self.read_options).map_err(io_error)?;
            self.buffer.count_read(value.as_deref());
            work(value.as_deref());
            Ok(())
        })
    }

    /// Like [`GroupStore::with_stored_row`] for each key, but cheaper. The keys must be sorted.
    pub(super) fn with_stored_rows(
        &self,
        keys: Vec<Vec<u8>>,
        mut work: impl FnMut(Vec<u8>, Option<&[u8]>),
    ) -> io::Result<()> {
        let raw_keys: Vec<_> = keys.iter().map(|key| row_key(key)).collect();
        self.with_state(|db, family| {
            let values = db.batched_multi_get_cf_opt(family, &raw_keys, true, &self.read_options);
            for (key, value) in keys.into_iter().zip(values) {
                let value = value.map_err(io_error)?;
                self.buffer.count_read(value.as_deref());
                work(key, value.as_deref());
            }
            Ok(())
        })
    }

    /// Reads a row of `meta`.
    pub(crate) fn meta<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        let value = self.db().get_pinned_cf(&self.meta_family()?, key).map_err(io_error)?;
        value.map(|bytes| decode(&bytes)).transpose()
    }

    /// Reads a row of `meta` that holds one of Raft's values.
    pub(crate) fn raft_meta<T: Format>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.meta(key)?.map(T::from_layout).transpose()
    }

    /// Flushes the state unless it is already durable up to `index`.
    pub(crate) fn flush_state(&self, index: u64) -> io::Result<()> {
        if self.flushed.load(Ordering::Acquire) >= index {
            return Ok(());
        }
        self.flush_buffer()?;
        self.with_state(|db, family| {
            let reached = state_meta(db, family)?.index();
            db.flush_cf(family).map_err(io_error)?;
            // A restart no longer replays these entries.
            self.flush_journal();
            self.flushed.fetch_max(reached, Ordering::AcqRel);
            Ok(())
        })
    }

    /// Replaces the state with the rows in `files`. A crash leaves either the old state or the new one.
    pub(crate) fn replace_state(
        &self,
        expected: &SnapshotMeta,
        files: &[PathBuf],
    ) -> io::Result<StateMachineMetadata> {
        // No entry is applied during an installation, so the buffer stays empty.
        self.write_back().reset()?;
        let old = self.generation.read().0;
        let new = old + 1;
        let name = self.family_name(old + 1);
        self.drop_other_generations(old).map_err(io::Error::other)?;
        self.shared.ensure(&name).map_err(io::Error::other)?;
        let family = self.family(&name)?;
        let mut ingest = IngestExternalFileOptions::default();
        ingest.set_move_files(true);
        self.db().ingest_external_file_cf_opts(&family, &ingest, files.to_vec()).map_err(io_error)?;
        let state_meta = state_meta(self.db(), &family)?;
        if state_meta.applied != expected.last_log_id {
            let text =
                format!("expected a snapshot at {:?}, found {:?}", expected.last_log_id, state_meta.applied);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut generation = self.generation.write();
        self.write_meta(GENERATION, &new)?;
        *generation = (new, name);
        self.flushed.store(state_meta.index(), Ordering::Release);
        drop(generation);
        self.drop_other_generations(new).map_err(io::Error::other)?;
        self.shared.database.record_manifest()?;
        Ok(state_meta)
    }

    /// Writes a row of `meta` and blocks until it is durable. Must not be called from an async task.
    pub(crate) fn write_meta<T: Serialize>(&self, key: &[u8], value: &T) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.put_cf(&self.meta_family()?, key, encode(value)?);
        self.shared.database.write(batch)?;
        self.shared.flusher.flush_and_wait()
    }

    fn drop_other_generations(&self, keep: u64) -> Result<(), Error> {
        // A crash during a snapshot installation can leave the column family of the next generation behind. A
        // crash at the end of the installation can leave the family of the previous generation instead.
        for generation in [keep.wrapping_sub(1), keep + 1] {
            let name = self.family_name(generation);
            if self.db().cf_handle(&name).is_some() {
                self.db().drop_cf(&name)?;
            }
        }
        Ok(())
    }

    fn family(&self, name: &str) -> io::Result<ColumnFamilyHandle<'_>> {
        self.db().cf_handle(name).ok_or_else(|| io::Error::other(format!("column family {name} is missing")))
    }

    fn family_name(&self, generation: u64) -> String {
        format!("state.{}.{generation}", self.group)
    }
}

/// Reads the metadata of the state in `family`.
pub(crate) fn state_meta(db: &Db, family: &ColumnFamilyHandle<'_>) -> io::Result<StateMachineMetadata> {
    let value = db.get_pinned_cf(family, APPLIED).map_err(io_error)?;
    value.map_or_else(|| Ok(StateMachineMetadata::default()), |bytes| decode(&bytes))
}

/// Reads the last membership applied to the state in `family`.
pub(crate) fn membership(db: &Db, family: &ColumnFamilyHandle<'_>) -> io::Result<Membership> {
    let value = db.get_pinned_cf(family, MEMBERSHIP).map_err(io_error)?;
    value.map_or_else(|| Ok(Membership::default()), |bytes| Membership::decode(&bytes))
}

/// Returns the key that [`state_meta`] reads, for reading from a snapshot.
pub(crate) fn state_meta_key() -> &'static [u8] {
    APPLIED
}

pub(crate) fn put_state_meta(
    batch: &mut WriteBatch,
    family: &ColumnFamilyHandle<'_>,
    state_meta: &StateMachineMetadata,
) -> io::Result<()> {
    batch.put_cf(family, APPLIED, encode(state_meta)?);
    Ok(())
}

pub(crate) fn put_membership(
    batch: &mut WriteBatch,
    family: &ColumnFamilyHandle<'_>,
    membership: &Membership,
) -> io::Result<()> {
    batch.put_cf(family, MEMBERSHIP, membership.encode()?);
    Ok(())
}

/// Returns the key of the change row at `index`.
pub(crate) fn change_key(index: u64) -> [u8; 9] {
    let mut key = [CHANGE; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns the key in the state family for the machine's row `key`.
pub(crate) fn row_key(key: &[u8]) -> Vec<u8> {
    let mut prefixed = Vec::with_capacity(key.len() + 1);
    prefixed.push(ROW);
    prefixed.extend_from_slice(key);
    prefixed
}
