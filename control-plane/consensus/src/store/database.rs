//! The open database. It numbers durable writes, syncs many of them with one fdatasync, and records the first
//! disk fault.
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rocksdb::{DEFAULT_COLUMN_FAMILY_NAME, MergeOperands, Options, WriteBatch, properties};
use tokio::sync::watch;

use super::watermark::{DurabilityWatermark, RocksDbManifestPosition};
use super::{ColumnFamilyHandle, DB_DIR, Db, DiskUsage};
use crate::Error;
use crate::error::is_out_of_files;

/// The key of the sequence number of the last durable write.
const LAST: &[u8] = b"last";
/// The key of a counter that every durable write increments. The counter is lower than the last sequence
/// number if earlier writes are missing.
const COUNT: &[u8] = b"count";
const ONE: [u8; 8] = 1_u64.to_be_bytes();

/// RocksDB's message for a file that has already failed, whatever the original cause.
const REPEATED_ERROR: &str = "Seen error";
/// How long to wait for another thread to report the original error.
const FIRST_ERROR_WAIT: Duration = Duration::from_millis(200);

/// The open database. Fields are dropped in order, so dropping `_closed` signals that the files are closed.
pub(crate) struct RocksDbHandle {
    pub(crate) db: Db,
    /// The store's directory.
    pub(super) dir: PathBuf,
    /// Held during each durable write, so that writes reach the write-ahead log in sequence order.
    write_lock: Mutex<()>,
    /// The sequence number of the last write.
    written: AtomicU64,
    watermark: DurabilityWatermark,
    /// The fault that stopped all writes, if any.
    fault: watch::Sender<Option<Error>>,
    _lock: File,
    _closed: watch::Sender<()>,
}

impl RocksDbHandle {
    pub(super) fn new(
        db: Db,
        dir: &Path,
        written: u64,
        watermark: DurabilityWatermark,
        lock: File,
        closed: watch::Sender<()>,
    ) -> Self {
        Self {
            db,
            dir: dir.to_owned(),
            write_lock: Mutex::new(()),
            written: AtomicU64::new(written),
            watermark,
            fault: watch::channel(None).0,
            _lock: lock,
            _closed: closed,
        }
    }

    /// Writes a batch that becomes durable with the next flush and must never be lost after that.
    pub(crate) fn write(&self, mut batch: WriteBatch) -> io::Result<()> {
        let family = counter_family(&self.db)?;
        let _guard = self.write_lock.lock();
        if let Some(fault) = &*self.fault.borrow() {
            return Err(io::Error::other(fault.to_string()));
        }
        let number = self.written.load(Ordering::Acquire) + 1;
        batch.put_cf(&family, LAST, number.to_be_bytes());
        batch.merge_cf(&family, COUNT, ONE);
        self.db.write(batch).map_err(|error| self.failed(error))?;
        self.written.store(number, Ordering::Release);
        Ok(())
    }

    /// Makes all previous writes durable, and updates the watermark before any of them is acknowledged.
    pub(super) fn flush(&self) -> io::Result<()> {
        let written = self.written.load(Ordering::Acquire);
        self.db.flush_wal(true).map_err(|error| self.failed(error))?;
        self.watermark.record_writes(written).inspect_err(|error| self.fail(self.disk(error.to_string())))
    }

    /// Performs background maintenance. Called about once a second, off the write path.
    pub(super) fn maintain(&self) {
        if let Err(error) = self.watermark.sync().and_then(|()| self.record_manifest()) {
            self.report(error.to_string());
        }
        match self.db.property_int_value(properties::BACKGROUND_ERRORS) {
            Ok(None | Some(0)) => {}
            Ok(Some(_)) => {
                // RocksDB reports the actual error only to a writer.
                let probe = self.db.write(WriteBatch::default()).map_err(rocksdb::Error::into_string);
                self.fail(self.disk(probe.err().unwrap_or_else(|| self.describe_background_error())));
            }
            Err(error) => drop(self.failed(error)),
        }
    }

    /// Describes a background error that did not stop writes, such as a failed compaction.
    fn describe_background_error(&self) -> String {
        match DiskUsage::of(&self.dir) {
            Ok(disk) if disk.available < disk.reserve() => format!(
                "RocksDB cannot write its files, probably with \"No space left on device\" ({} KiB are free)",
                disk.available >> 10
            ),
            _ => "RocksDB cannot write its files; see its LOG file for the cause".to_owned(),
        }
    }

    /// Syncs the manifest and records it in the watermark, if it has changed. Blocks.
    pub(super) fn record_manifest(&self) -> io::Result<()> {
        let db_dir = self.dir.join(DB_DIR);
        if RocksDbManifestPosition::in_use(&db_dir)? == self.watermark.manifest() {
            return Ok(());
        }
        self.watermark.record_manifest(RocksDbManifestPosition::synced(&db_dir)?)
    }

    /// Records a disk fault, which stops the store's groups. Only the first fault is kept.
    pub(crate) fn fail(&self, fault: Error) {
        self.fault.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(fault);
            }
            first
        });
    }

    /// Like [`RocksDbHandle::fail`], for work that will be retried. Running out of file descriptors is only
    /// logged.
    pub(crate) fn report(&self, text: String) {
        if is_out_of_files(&text) {
            tracing::warn!("{}", self.classify_error(text));
        } else {
            self.fail(self.classify_error(text));
        }
    }

    /// Like [`RocksDbHandle::fail`], for a RocksDB error.
    pub(crate) fn failed(&self, error: rocksdb::Error) -> io::Error {
        let text = error.into_string();
        if text.contains(REPEATED_ERROR) {
            // The thread that hit the original error is about to report it.
            let end = Instant::now() + FIRST_ERROR_WAIT;
            while self.fault.borrow().is_none() && Instant::now() < end {
                std::thread::sleep(FIRST_ERROR_WAIT / 50);
            }
        }
        self.fail(self.classify_error(text.clone()));
        io::Error::other(text)
    }

    /// Returns a watch of the store's first fault.
    pub(crate) fn fault(&self) -> watch::Receiver<Option<Error>> {
        self.fault.subscribe()
    }

    /// Classifies a store error for the operator. If a fault has already been recorded, returns that instead.
    pub(crate) fn classify_error(&self, text: String) -> Error {
        if let Some(fault) = &*self.fault.borrow() {
            return fault.clone();
        }
        Error::classify(&self.dir, text)
    }

    pub(crate) fn damaged(&self, reason: String) -> Error {
        Error::Damaged { path: self.dir.display().to_string(), reason }
    }

    fn disk(&self, reason: String) -> Error {
        Error::disk(&self.dir, reason)
    }
}

/// Sets the merge operator of the column family that holds the write counters.
pub(super) fn set_counter_merge(options: &mut Options) {
    options.set_merge_operator_associative("revoq.count", add);
}

fn add(_: &[u8], existing: Option<&[u8]>, operands: &MergeOperands) -> Option<Vec<u8>> {
    let sum = existing.into_iter().chain(operands).filter_map(number).fold(0, u64::wrapping_add);
    Some(sum.to_be_bytes().to_vec())
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn counter_family(db: &Db) -> io::Result<ColumnFamilyHandle<'_>> {
    db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME)
        .ok_or_else(|| io::Error::other("the default column family is missing"))
}

/// Returns the sequence number of the last durable write in the database, and the number of writes present.
pub(super) fn write_counters(db: &Db) -> Result<(u64, u64), rocksdb::Error> {
    // Both keys are in the default column family.
    let read = |key| Ok(db.get(key)?.as_deref().and_then(number).unwrap_or(0));
    Ok((read(LAST)?, read(COUNT)?))
}
