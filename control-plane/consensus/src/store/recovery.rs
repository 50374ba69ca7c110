//! Opens the database, and fails if acknowledged writes are missing.
use std::fs::File;
use std::path::Path;

use rocksdb::DEFAULT_COLUMN_FAMILY_NAME;

use super::database::write_counters;
use super::watermark::{DurabilityWatermark, DurablePoint, RocksDbManifestPosition};
use super::{DB_DIR, Db, StoreTuning, WATERMARK_FILE, tail};
use crate::Error;

/// Opens the database in `dir`. Returns it with the sequence number of its last durable write and an
/// up-to-date watermark. `scratch` must be an empty directory on the same file system.
pub(super) fn open(
    dir: &Path,
    scratch: &Path,
    tuning: &StoreTuning,
) -> Result<(Db, u64, DurabilityWatermark), Error> {
    let db_dir = dir.join(DB_DIR);
    let watermark = dir.join(WATERMARK_FILE);
    let recorded = DurabilityWatermark::read(&watermark).map_err(|error| unreadable(dir, &error))?;
    let present = db_dir.join("CURRENT").exists();
    if recorded.is_none() && !present {
        // Create the watermark first, so that a database without a watermark must be from an earlier release.
        create(dir, DurablePoint::default())?;
        // The store's directory is new too, and must be durable before a write in it is acknowledged.
        let parent = File::open(dir.join("..")).and_then(|parent| parent.sync_all());
        parent.map_err(|error| Error::disk(dir, error.to_string()))?;
    }
    let required = recorded.unwrap_or_default();
    if !present && required.writes > 0 {
        return Err(Error::lost(dir, 0, required.writes));
    }
    if present {
        check_manifest(dir, &db_dir, required.manifest)?;
    }
    if present && recorded.is_some() {
        tail::truncate_torn_tail(&db_dir, scratch, |logs| {
            is_complete(&db_dir, logs, required.writes, tuning)
        })
        .map_err(|error| Error::disk(dir, error.to_string()))?;
    }
    let failed = |error: rocksdb::Error| Error::classify(dir, error.into_string());
    let db = open_db(&db_dir, tuning).map_err(failed)?;
    let (last, count) = write_counters(&db).map_err(failed)?;
    if count < last.max(required.writes) {
        return Err(Error::lost(dir, count, last.max(required.writes)));
    }
    if recorded.is_none() && present {
        if last > 0 {
            let reason = format!(
                "{} is missing, so the write-ahead log cannot be checked for lost writes",
                watermark.display()
            );
            return Err(damaged(dir, reason));
        }
        tracing::warn!(
            path = %dir.display(),
            "this store was written by an earlier release; adding a watermark file to detect lost writes"
        );
    }
    // By now the recovered writes are in SST files, and the manifest has been rewritten.
    let manifest = RocksDbManifestPosition::synced(&db_dir).map_err(|error| unreadable(dir, &error))?;
    let watermark = create(dir, DurablePoint { writes: last, manifest })?;
    Ok((db, last, watermark))
}

/// Checks that the manifest has not regressed: it may only grow or be replaced by a later one.
fn check_manifest(dir: &Path, db_dir: &Path, required: RocksDbManifestPosition) -> Result<(), Error> {
    let manifest = RocksDbManifestPosition::in_use(db_dir).map_err(|error| unreadable(dir, &error))?;
    if manifest < required {
        let reason = format!("its manifest is out of date: found {manifest:?}, expected {required:?}");
        return Err(damaged(dir, reason));
    }
    Ok(())
}

fn open_db(db_dir: &Path, tuning: &StoreTuning) -> Result<Db, rocksdb::Error> {
    let options = tuning.database_options();
    let mut names = vec![DEFAULT_COLUMN_FAMILY_NAME.to_owned()];
    if db_dir.join("CURRENT").exists() {
        names = Db::list_cf(&options, db_dir)?;
    }
    let families = names.into_iter().map(|name| {
        let options = tuning.family_options(&name);
        (name, options)
    });
    Db::open_cf_with_opts(&options, db_dir, families)
}

/// Returns whether the database, opened with the write-ahead logs in `logs`, has at least `writes` writes and
/// no gaps. Modifies nothing.
fn is_complete(db_dir: &Path, logs: &Path, writes: u64, tuning: &StoreTuning) -> bool {
    let mut options = tuning.database_options();
    options.create_if_missing(false);
    options.set_wal_dir(logs);
    let counts = [(DEFAULT_COLUMN_FAMILY_NAME, tuning.family_options(DEFAULT_COLUMN_FAMILY_NAME))];
    let found = Db::open_cf_with_opts_for_read_only(&options, db_dir, counts, false)
        .and_then(|db| write_counters(&db));
    found.is_ok_and(|(last, count)| count >= last.max(writes))
}

fn create(dir: &Path, point: DurablePoint) -> Result<DurabilityWatermark, Error> {
    DurabilityWatermark::create(&dir.join(WATERMARK_FILE), point)
        .map_err(|error| Error::disk(dir, error.to_string()))
}

fn damaged(dir: &Path, reason: String) -> Error {
    Error::Damaged { path: dir.display().to_string(), reason }
}

/// Classifies an error in reading the watermark or the manifest.
fn unreadable(dir: &Path, error: &std::io::Error) -> Error {
    use std::io::ErrorKind::{InvalidData, NotFound};
    let reason = format!("cannot read the watermark file or the RocksDB manifest: {error}");
    if matches!(error.kind(), InvalidData | NotFound) {
        damaged(dir, reason)
    } else {
        Error::disk(dir, reason)
    }
}
