//! A store damaged by a crash, a disk or an operator must either have every acknowledged write or refuse to
//! open.
//!
//! The tests copy the files while the store is open, which captures them as a process crash would leave them.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, RaftLogReader as _};
use tempfile::TempDir;

use super::{Budget, DB_DIR, DiskUsage, Store, StoreTuning, WATERMARK_FILE};
use crate::Error;
use crate::format::Format as _;
use crate::log::LogStore;
use crate::storage_suite::temp_dir;
use crate::types::{LogEntry, LogId, OpaquePayload, Vote};

const GROUP: u32 = 1;

fn entry(index: u64) -> LogEntry {
    let id =
        LogId::new(openraft::impls::leader_id_std::LeaderId::<u64, u64>::new(1, 1).to_committed(), index);
    // Some entries span several blocks of the write-ahead log, but most do not.
    let size = if index % 9 == 4 { 40_000 } else { 40 + usize::try_from(index).expect("it fits in usize") };
    LogEntry::new(id, EntryPayload::Normal(OpaquePayload(vec![7; size].into())))
}

/// An open store, with the entries and the term that it has acknowledged.
struct LiveStore {
    dir: TempDir,
    store: Store,
    log: LogStore,
    entries: u64,
    term: u64,
}

impl LiveStore {
    fn open() -> Self {
        let dir = temp_dir();
        let store = Store::open(dir.path()).expect("a fresh store opens");
        let log =
            LogStore::open(Arc::new(store.group(GROUP).expect("a fresh group opens"))).expect("an empty log");
        Self { dir, store, log, entries: 0, term: 0 }
    }

    /// Appends an entry and waits until it is durable.
    async fn append(&mut self) {
        self.log.append([entry(self.entries)], IOFlushed::noop()).await.expect("the append succeeds");
        self.store.shared.flusher.flushed().await.expect("the flush succeeds");
        self.entries += 1;
    }

    async fn vote(&mut self) {
        self.term += 1;
        self.log.save_vote(&Vote::new(self.term, 1)).await.expect("the vote is saved");
    }

    /// Writes entries that reach the file but are neither synced nor acknowledged.
    fn write_unsynced(&self, entries: u64) {
        let database = &self.store.shared.database;
        for index in self.entries..self.entries + entries {
            let mut batch = rocksdb::WriteBatch::default();
            let family = database.db.cf_handle("log.1").expect("the log family exists");
            batch.put_cf(&family, index.to_be_bytes(), entry(index).encode().expect("encoded"));
            database.write(batch).expect("the write succeeds");
        }
        database.db.flush_wal(false).expect("the flush succeeds");
    }

    fn image(&self) -> CrashImage {
        let files = files(self.dir.path());
        CrashImage { files, entries: self.entries, term: self.term }
    }
}

fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let db_dir =
        fs::read_dir(root.join(DB_DIR)).expect("it exists").map(|file| file.expect("listed").file_name());
    let names = db_dir.map(|name| Path::new(DB_DIR).join(name)).chain([WATERMARK_FILE.into()]);
    names.map(|name| (name.clone(), fs::read(root.join(name)).expect("read"))).collect()
}

/// A copy of the store's files, with the entries and the term that had been acknowledged.
#[derive(Clone)]
struct CrashImage {
    files: BTreeMap<PathBuf, Vec<u8>>,
    entries: u64,
    term: u64,
}

impl CrashImage {
    /// Returns the names of the write-ahead logs, oldest first.
    fn logs(&self) -> Vec<PathBuf> {
        let log = |name: &&PathBuf| name.extension().is_some_and(|extension| extension == "log");
        self.files.keys().filter(log).cloned().collect()
    }

    fn named(&self, part: &str) -> PathBuf {
        let found = self.files.keys().find(|name| name.to_string_lossy().contains(part));
        found.expect("the file exists").clone()
    }

    fn with(&self, name: &Path, change: impl FnOnce(&mut Vec<u8>)) -> CrashImage {
        let mut changed = self.clone();
        change(changed.files.get_mut(name).expect("the file exists"));
        changed
    }

    fn without(&self, name: &Path) -> CrashImage {
        let mut changed = self.clone();
        changed.files.remove(name);
        changed
    }

    /// Opens a store from these files. Asserts that it has every acknowledged write, or fails with an error
    /// that calls for replacing the replica.
    async fn start(&self) -> Result<u64, Error> {
        let dir = temp_dir();
        fs::create_dir(dir.path().join(DB_DIR)).expect("the directory is created");
        for (name, content) in &self.files {
            fs::write(dir.path().join(name), content).expect("written");
        }
        let opened = self.open(dir.path()).await;
        if let Err(refused) = &opened {
            assert!(refused.needs_replacement(), "{refused}");
            // The first attempt must not have removed the evidence.
            let again = self.open(dir.path()).await;
            assert!(again.as_ref().is_err_and(Error::needs_replacement), "after {refused}: {again:?}");
        }
        opened
    }

    async fn open(&self, dir: &Path) -> Result<u64, Error> {
        let store = Store::open(dir)?;
        let mut log = LogStore::open(Arc::new(store.group(GROUP)?))?;
        let stored = log.try_get_log_entries(..).await.expect("the entries are read");
        let indices: Vec<u64> = stored.iter().map(|entry| entry.log_id.index).collect();
        let count = stored.len() as u64;
        assert!(indices.into_iter().eq(0..count), "the log has no gaps");
        assert!(count >= self.entries, "{count} of {} acknowledged entries", self.entries);
        let term = log.read_vote().await.expect("the vote is read").map_or(0, |vote| vote.leader_id.term);
        assert!(term >= self.term, "the vote of term {} was lost", self.term);
        assert!(stored.iter().all(|found| found.payload == entry(found.log_id.index).payload), "same data");
        drop(log);
        store.close().await;
        Ok(count)
    }
}

/// Returns roughly `count` evenly spaced offsets in `from..to`, plus the last one.
fn sample(from: usize, to: usize, count: usize) -> Vec<usize> {
    let step = ((to - from) / count).max(1);
    // An odd step makes the samples hit different fields of the records.
    (from..to).step_by(step | 1).chain([to.saturating_sub(1).max(from)]).collect()
}

#[tokio::test]
async fn a_truncated_log_is_detected() {
    let mut live = LiveStore::open();
    let mut ends = Vec::new();
    for n in 0..24 {
        if n % 5 == 3 {
            live.vote().await;
        } else {
            live.append().await;
        }
        ends.push(live.image().files[&live.image().logs()[0]].len());
    }
    let synced = *ends.last().expect("the list is not empty");
    live.write_unsynced(6);
    let image = live.image();
    let [log] = &image.logs()[..] else { panic!("one log: {:?}", image.logs()) };
    let length = image.files[log].len();
    assert!(length > synced, "the log has an unacknowledged tail");
    assert!(matches!(image.start().await, Ok(count) if count == live.entries + 6));

    // Truncate inside records, between records, and at the last byte.
    let offsets = sample(0, synced, 30).into_iter().chain(ends.iter().copied().filter(|end| *end < synced));
    for offset in offsets.chain([synced - 1]) {
        let started = image.with(log, |bytes| bytes.truncate(offset)).start().await;
        assert!(matches!(started, Err(Error::Lost { .. })), "truncated at {offset}/{synced}: {started:?}");
    }
    // A real torn tail: only unacknowledged writes are lost.
    for offset in sample(synced, length, 20) {
        let started = image.with(log, |bytes| bytes.truncate(offset)).start().await;
        assert!(started.is_ok(), "truncated at {offset}, {synced} bytes acknowledged: {started:?}");
    }
    let Err(lost) = image.without(log).start().await else { panic!("opened without its log") };
    assert!(matches!(lost, Error::Lost { lost: 24, held: 0, promised: 24, .. }), "{lost:?}");
    let text = lost.to_string();
    assert!(
        text.contains("lost 24 acknowledged writes (0 < 24)") && text.contains("cluster remove"),
        "{text}"
    );
}

/// Simulates a power loss in which only some pages of the unsynced writes reached the disk.
#[tokio::test]
async fn an_unacknowledged_torn_tail_is_truncated() {
    const PAGE: usize = 4096;
    let mut live = LiveStore::open();
    for _ in 0..12 {
        live.append().await;
        live.vote().await;
    }
    let synced = live.image().files[&live.image().logs()[0]].len();
    live.write_unsynced(30);
    let image = live.image();
    let log = &image.logs()[0];
    let length = image.files[log].len();
    let pages: Vec<usize> = (synced.next_multiple_of(PAGE)..length).step_by(PAGE).collect();
    assert!(pages.len() > 20, "{synced} of {length} bytes are acknowledged");
    let mut counts = Vec::new();
    for lost in [0, 1, pages.len() / 2, pages.len() - 1] {
        for garbage in [0, 0x5a] {
            let start = pages[lost];
            let torn = image.with(log, |bytes| bytes[start..length.min(start + PAGE)].fill(garbage));
            let started = torn.start().await;
            counts.push(started.unwrap_or_else(|refused| panic!("without the page at {start}: {refused}")));
        }
    }
    assert!(counts.is_sorted() && counts.last() > counts.first(), "earlier entries survive: {counts:?}");
    // The same damage before an acknowledged write must be rejected.
    for page in [0, synced / 2] {
        let torn = image.with(log, |bytes| bytes[page..page + 64].fill(0));
        assert!(torn.start().await.is_err(), "zeros at {page} of {synced}");
    }
}

#[tokio::test]
async fn flipped_bits_never_cause_silent_loss() {
    let mut live = LiveStore::open();
    for _ in 0..12 {
        live.append().await;
        live.vote().await;
    }
    let synced = live.image().files[&live.image().logs()[0]].len();
    live.write_unsynced(3);
    let image = live.image();
    let log = &image.logs()[0];
    let flip =
        async |offset: usize| image.with(log, |bytes| bytes[offset] ^= 1 << (offset % 8)).start().await;
    let mut refused = 0;
    for offset in sample(0, synced, 50) {
        // A flip in bytes that RocksDB does not read, such as block padding, is harmless.
        refused += usize::from(flip(offset).await.is_err());
    }
    assert!(refused > 40, "only {refused} bit flips were detected");
    for offset in sample(synced, image.files[log].len(), 10) {
        let started = flip(offset).await;
        assert!(started.is_ok(), "the write at {offset} was not acknowledged: {started:?}");
    }
}

#[tokio::test]
async fn damage_to_an_older_log_is_detected() {
    let mut live = LiveStore::open();
    for _ in 0..6 {
        live.append().await;
    }
    let flush = |family: &str| {
        let db = &live.store.shared.database.db;
        db.flush_cf(&db.cf_handle(family).expect("the family exists")).expect("flushed");
    };
    // Start a new write-ahead log. The first one is retained for its unflushed entries.
    flush("meta.1");
    flush("default");
    for _ in 0..6 {
        live.append().await;
    }
    let image = live.image();
    let logs = image.logs();
    assert!(logs.len() > 1, "{logs:?}");
    assert!(matches!(image.start().await, Ok(12)));
    for log in &logs {
        let length = image.files[log].len();
        if length == 0 {
            continue;
        }
        image.without(log).start().await.expect_err("a log is missing");
        for offset in sample(0, length, 6) {
            let started = image.with(log, |bytes| bytes.truncate(offset)).start().await;
            assert!(started.is_err(), "{} truncated at {offset} of {length}", log.display());
        }
    }
}

#[tokio::test]
async fn an_unreadable_store_reports_how_to_replace_it() {
    let mut live = LiveStore::open();
    live.append().await;
    live.vote().await;
    let image = live.image();
    let manifest = image.named("MANIFEST");
    let current = image.named("CURRENT");
    let watermark = PathBuf::from(WATERMARK_FILE);
    for (what, damaged) in [
        ("no MANIFEST", image.without(&manifest)),
        ("half a MANIFEST", image.with(&manifest, |bytes| bytes.truncate(bytes.len() / 2))),
        ("a changed MANIFEST", image.with(&manifest, |bytes| bytes[20] ^= 0xff)),
        ("no CURRENT", image.without(&current)),
        ("an empty CURRENT", image.with(&current, Vec::clear)),
        ("no watermark", image.without(&watermark)),
        ("a zeroed watermark", image.with(&watermark, |bytes| bytes.fill(0))),
        ("half a watermark", image.with(&watermark, |bytes| bytes.truncate(10))),
    ] {
        let Err(error) = damaged.start().await else { panic!("{what}: the store opened") };
        let text = error.to_string();
        assert!(text.contains("replace this replica: stop it, remove it"), "{what}: {text}");
    }
    // Tearing either of the watermark's two records is harmless.
    let torn = image.with(&watermark, |bytes| bytes[4096..4104].fill(0));
    let also = image.with(&watermark, |bytes| bytes[..8].fill(0));
    for (what, image) in [("the second", torn), ("the first", also)] {
        assert!(image.start().await.is_ok(), "{what} watermark record is torn");
    }
}

#[tokio::test]
async fn only_a_synced_manifest_is_required() {
    let mut live = LiveStore::open();
    live.append().await;
    let database = &live.store.shared.database;
    let before = live.image();
    database.db.flush_cf(&database.db.cf_handle("log.1").expect("the family exists")).expect("flushed");
    database.maintain();
    database.maintain();
    let image = live.image();
    let watermark = Path::new(WATERMARK_FILE);
    let with_current_watermark = |image: &CrashImage| {
        image.with(watermark, |bytes| *bytes = fs::read(live.dir.path().join(watermark)).expect("read"))
    };
    let reverted = with_current_watermark(&before).start().await.expect_err("the flush is missing");
    assert!(reverted.to_string().contains("its manifest is out of date"), "{reverted}");

    // The manifest moves on, but no fsync of it succeeds, so a power loss reverts it.
    let db_dir = live.dir.path().join(DB_DIR);
    std::os::unix::fs::symlink("/dev/null", db_dir.join("MANIFEST-999999")).expect("linked");
    fs::write(db_dir.join("CURRENT"), "MANIFEST-999999\n").expect("written");
    database.maintain();
    database.maintain();
    let started = with_current_watermark(&image).start().await;
    assert!(matches!(started, Ok(1)), "after maintenance: {started:?}");
    drop(live.store.group(GROUP));
    let started = with_current_watermark(&image).start().await;
    assert!(matches!(started, Ok(1)), "after opening a group: {started:?}");
}

#[tokio::test]
async fn a_store_without_a_watermark_is_upgraded_once() {
    let dir = temp_dir();
    let db_dir = dir.path().join(DB_DIR);
    {
        let tuning =
            StoreTuning::new(Budget::default(), DiskUsage::of(dir.path()).expect("statvfs succeeds"));
        let mut all = tuning.database_options();
        all.create_missing_column_families(true);
        let families = ["log.1", "meta.1", "state.1.0"].map(|name| (name, tuning.family_options(name)));
        let db = super::Db::open_cf_with_opts(&all, &db_dir, families).expect("the database opens");
        let family = db.cf_handle("log.1").expect("the log family exists");
        let value = entry(0).encode().expect("encoded");
        db.put_cf(&family, 0_u64.to_be_bytes(), value).expect("written");
        db.flush_wal(true).expect("durable");
    }
    assert!(Store::is_in(dir.path()));
    let store = Store::open(dir.path()).expect("a store from an earlier release opens");
    let mut log =
        LogStore::open(Arc::new(store.group(GROUP).expect("the group opens"))).expect("the log opens");
    log.save_vote(&Vote::new(3, 1)).await.expect("the vote is saved");
    drop(log);
    store.close().await;
    let image = CrashImage { files: files(dir.path()), entries: 1, term: 3 };
    assert!(matches!(image.start().await, Ok(1)));
    image.without(Path::new(WATERMARK_FILE)).start().await.expect_err("the watermark is now required");
}
