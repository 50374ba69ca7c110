//! Tests of whole archives in a directory. The cluster tests cover a real S3 server.

mod chains;
mod providers;
mod retention;
mod storage;

use std::path::PathBuf;

use revoq_credentials::Millis;
use revoq_proto::backup::{Header, Summary};
use revoq_proto::secret::Secret;
use revoq_rows::{Digest, Entry, Write};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::{
    Archive, Catalog, ClusterId, Encryptor, Error, History, Location, Retention, SegmentHeader, SegmentName,
    base_name, seal_segment,
};

const ORIGINAL: History = History { cluster: ClusterId(0xc1), epoch: 0, kept: 0 };

fn secret(number: u8) -> Secret {
    Secret::parse(&format!("{number:032}")).expect("long enough")
}

fn is_long() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}

/// Every run tries the same cases.
fn seeded() -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    proptest::test_runner::Config { cases: 100, rng_seed, failure_persistence: None, ..Default::default() }
}

/// The entries that follow the first revision of an epoch.
struct Log {
    history: History,
    entries: Vec<Entry>,
    /// The digest before each entry, and after the last.
    digests: Vec<Digest>,
    secret: Secret,
}

impl Log {
    fn new(history: History, count: u64) -> Log {
        let entry = |index: u64| {
            let key = index.to_be_bytes().to_vec();
            let writes = match index % 3 {
                0 => Vec::new(),
                1 => vec![Write::Put(key.clone(), Vec::new())],
                _ => vec![Write::Put(vec![1], key.clone()), Write::Delete(key.clone())],
            };
            Entry { index, writes, change: index.is_multiple_of(2).then_some(key) }
        };
        Log::of(history, (history.epoch + 1..=history.epoch + count).map(entry).collect())
    }

    fn of(history: History, entries: Vec<Entry>) -> Log {
        let mut digests = vec![[7; 32]];
        for (n, entry) in entries.iter().enumerate() {
            digests.push(entry.digest(&digests[n]));
        }
        Log { history, entries, digests, secret: secret(0) }
    }

    fn range(&self, after: u64, last: u64) -> (SegmentHeader, &[Entry]) {
        let [from, to] =
            [after, last].map(|revision| usize::try_from(revision - self.history.epoch).expect("small"));
        let name = SegmentName { history: self.history, after, last };
        let header = SegmentHeader {
            name,
            time: Millis(last),
            digest_before: self.digests[from],
            digest: self.digests[to],
            audit: None,
        };
        (header, &self.entries[from..to])
    }

    /// The result of a restore from a base at `after`.
    fn expected(&self, after: u64, last: u64) -> (Vec<Write>, Option<Digest>) {
        let (header, entries) = self.range(after, last);
        (entries.iter().flat_map(|entry| entry.writes.clone()).collect(), Some(header.digest))
    }
}

/// Writes its files without syncing, for speed.
struct TestArchive {
    directory: TempDir,
    archive: Archive,
    runtime: Runtime,
}

impl TestArchive {
    fn new() -> TestArchive {
        let directory = TempDir::new().expect("a directory");
        let archive = Archive::open(&Location::Directory(directory.path().into())).expect("opens");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        TestArchive { directory, archive, runtime }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, content: &[u8]) {
        std::fs::write(self.path(name), content).expect("writes");
    }

    /// Deletes a file, and returns its content.
    fn take(&self, name: &str) -> Vec<u8> {
        let content = std::fs::read(self.path(name)).expect("reads");
        std::fs::remove_file(self.path(name)).expect("deletes");
        content
    }

    fn base(&self, revision: u64) -> String {
        let header = Header { cluster: "plant".into(), revision, audit: 0, time: Millis(revision) };
        let (mut encryptor, start) =
            Encryptor::new(&secret(0), &Summary { header, messages: None }).expect("seals");
        let name = base_name(Millis(revision), revision);
        self.write(&name, &[start, encryptor.seal(b"keys".to_vec(), true).expect("seals")].concat());
        name
    }

    fn segment(&self, log: &Log, after: u64, last: u64) -> String {
        let (header, entries) = log.range(after, last);
        let parts = seal_segment(&log.secret, &header, &last.to_be_bytes(), entries).expect("seals");
        let parts: Vec<_> = parts.map(|part| part.expect("seals")).collect();
        assert!(parts.iter().all(|part| part.len() < 257 * 1024));
        let name = header.name.to_string();
        self.write(&name, &parts.concat());
        name
    }

    fn catalog(&self) -> Catalog {
        self.runtime.block_on(self.archive.catalog()).expect("lists")
    }

    /// Returns the writes after the selected base, and the final digest.
    fn restore(&self, epoch: Option<u64>) -> Result<(Vec<Write>, Option<Digest>), Error> {
        let plan = self.catalog().plan(epoch)?;
        let _runtime = self.runtime.enter();
        let mut changes =
            self.archive.changes(&plan.segments, plan.base.revision(), None, &[secret(0), secret(1)]);
        let writes = changes.by_ref().collect::<Result<_, _>>()?;
        assert_eq!(plan.base.bytes + changes.bytes_read(), plan.bytes());
        assert!(changes.end().is_none_or(|end| *end.keyring == plan.revision().to_be_bytes()));
        Ok((writes, changes.end().map(|end| end.header.digest)))
    }

    #[track_caller]
    fn expect_error(&self, name: &str, cause: &str) {
        let error = self.restore(None).expect_err("must not restore").to_string();
        assert!(error.starts_with(&*self.path(name).to_string_lossy()) && error.contains(cause), "{error}");
    }
}
