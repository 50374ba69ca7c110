//! The durability watermark: a file outside RocksDB that records what RocksDB's files must contain.
//!
//! A truncated write-ahead log looks the same as one whose last writes never reached the disk, which is
//! normal after a crash. Only a record outside the log can tell them apart. The watermark is written after
//! each fdatasync of the log and is synced later, so it never claims more than the log holds: killing the
//! process leaves the watermark intact, and a power loss can only revert it to an older value. The watermark
//! also records the manifest, which lists all other files, so that a truncated manifest is detected too. It
//! is likewise recorded only after an fdatasync.
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// Two slots are written alternately, so a torn write leaves the other one intact.
const SLOTS: u64 = 2;
/// The distance between the slots, chosen so that one device write cannot tear both.
const SLOT_BYTES: u64 = 4096;
const MAGIC: &[u8; 8] = b"revoqwal";
const RECORD_BYTES: usize = 40;

/// A point up to which the store is known to have been durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DurablePoint {
    /// The number of durable writes.
    pub(super) writes: u64,
    pub(super) manifest: RocksDbManifestPosition,
}

/// The number and size in bytes of a RocksDB manifest. A manifest only grows, until one with a higher number
/// replaces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RocksDbManifestPosition {
    number: u64,
    size: u64,
}

impl RocksDbManifestPosition {
    /// Returns the manifest that the database in `db_dir` currently uses.
    pub(super) fn in_use(db_dir: &Path) -> io::Result<Self> {
        Ok(Self::open(db_dir)?.0)
    }

    /// Like [`RocksDbManifestPosition::in_use`], but returns only once a power loss cannot revert the result.
    ///
    /// RocksDB's threads change the manifest at any time, and a change is visible long before a slow disk has it.
    pub(super) fn synced(db_dir: &Path) -> io::Result<Self> {
        let (position, manifest) = Self::open(db_dir)?;
        manifest.sync_data()?;
        // RocksDB switches to a new manifest by renaming a file to `CURRENT`.
        File::open(db_dir)?.sync_all()?;
        Ok(position)
    }

    fn open(db_dir: &Path) -> io::Result<(Self, File)> {
        // RocksDB may replace the manifest between reading its name and opening it.
        Self::named_in_current(db_dir).or_else(|_| Self::named_in_current(db_dir))
    }

    fn named_in_current(db_dir: &Path) -> io::Result<(Self, File)> {
        let name = std::fs::read_to_string(db_dir.join("CURRENT"))?;
        let name = name.trim_end();
        let number = name.strip_prefix("MANIFEST-").and_then(|number| number.parse().ok());
        let number = number
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "CURRENT does not name a manifest"))?;
        let manifest = File::open(db_dir.join(name))?;
        Ok((Self { number, size: manifest.metadata()?.len() }, manifest))
    }
}

/// The open watermark file.
pub(super) struct DurabilityWatermark {
    file: File,
    /// The last record written, and the slot for the next one.
    state: Mutex<(DurablePoint, u64)>,
    /// Whether a record has been written since the last sync.
    unsynced: AtomicBool,
}

impl DurabilityWatermark {
    /// Reads the newest valid record from the file at `path`, or returns `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> io::Result<Option<DurablePoint>> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let points = (0..SLOTS).filter_map(|slot| read_slot(&file, slot));
        let unreadable = || io::Error::new(ErrorKind::InvalidData, "the file has no valid record");
        points.max().map(Some).ok_or_else(unreadable)
    }

    /// Atomically and durably replaces the file with one that holds `point`.
    pub(super) fn create(path: &Path, point: DurablePoint) -> io::Result<Self> {
        let mut content = vec![0; usize::try_from(SLOTS * SLOT_BYTES).map_err(io::Error::other)?];
        content[..RECORD_BYTES].copy_from_slice(&record(point));
        let file = revoq_proto::durable::replace(path, &content, 0o666)?;
        Ok(Self { file, state: Mutex::new((point, 1)), unsynced: AtomicBool::new(false) })
    }

    /// Records that `writes` writes are durable. The record survives a process exit, but not yet a power
    /// loss.
    pub(super) fn record_writes(&self, writes: u64) -> io::Result<()> {
        self.update(|point| point.writes = writes)
    }

    /// Returns the manifest of the last record.
    pub(super) fn manifest(&self) -> RocksDbManifestPosition {
        self.state.lock().0.manifest
    }

    /// Records `manifest`, which must be on disk.
    pub(super) fn record_manifest(&self, manifest: RocksDbManifestPosition) -> io::Result<()> {
        self.update(|point| point.manifest = manifest)
    }

    fn update(&self, change: impl FnOnce(&mut DurablePoint)) -> io::Result<()> {
        let mut state = self.state.lock();
        let (mut point, slot) = *state;
        change(&mut point);
        if point == state.0 {
            return Ok(());
        }
        self.file.write_all_at(&record(point), slot * SLOT_BYTES)?;
        *state = (point, (slot + 1) % SLOTS);
        self.unsynced.store(true, Ordering::Release);
        Ok(())
    }

    /// Syncs the file, so that the last record also survives a power loss.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.unsynced.swap(false, Ordering::AcqRel) { self.file.sync_data() } else { Ok(()) }
    }
}

fn record(point: DurablePoint) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(MAGIC);
    record[8..16].copy_from_slice(&point.writes.to_be_bytes());
    record[16..24].copy_from_slice(&point.manifest.number.to_be_bytes());
    record[24..32].copy_from_slice(&point.manifest.size.to_be_bytes());
    let checksum = Sha256::digest(&record[..32]);
    record[32..].copy_from_slice(&checksum[..8]);
    record
}

fn read_slot(file: &File, slot: u64) -> Option<DurablePoint> {
    let mut found = [0; RECORD_BYTES];
    file.read_exact_at(&mut found, slot * SLOT_BYTES).ok()?;
    let number = |at: usize| found[at..at + 8].try_into().ok().map(u64::from_be_bytes);
    let manifest = RocksDbManifestPosition { number: number(16)?, size: number(24)? };
    let point = DurablePoint { writes: number(8)?, manifest };
    (found == record(point)).then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_valid_record_is_used() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("durable");
        assert_eq!(DurabilityWatermark::read(&path).expect("absent"), None);
        let manifest = RocksDbManifestPosition { number: 4, size: 100 };
        let point = |writes| DurablePoint { writes, manifest };
        let watermark = DurabilityWatermark::create(&path, point(7)).expect("created");
        let read = || DurabilityWatermark::read(&path).expect("a record is valid");
        assert_eq!(read(), Some(point(7)));
        watermark.record_writes(8).expect("written");
        assert_eq!(read(), Some(point(8)));
        watermark.record_writes(9).expect("written");
        let manifest = RocksDbManifestPosition { size: 120, ..manifest };
        watermark.record_manifest(manifest).expect("written");
        watermark.sync().expect("synced");
        assert_eq!(read(), Some(DurablePoint { writes: 9, manifest }));
        // Tear the last record. The previous one remains.
        watermark.file.write_all_at(b"??", SLOT_BYTES + 12).expect("written");
        assert_eq!(read(), Some(point(9)));
        watermark.file.write_all_at(b"?", 0).expect("written");
        assert_eq!(
            DurabilityWatermark::read(&path).expect_err("both are torn").kind(),
            ErrorKind::InvalidData
        );
        assert_eq!(
            DurabilityWatermark::create(&path, point(3))
                .and_then(|_| DurabilityWatermark::read(&path))
                .expect("recreated"),
            Some(point(3))
        );
    }
}
