//! RocksDB options.
use super::database::set_counter_merge;
use rocksdb::{BlockBasedOptions, DBCompressionType, DBRecoveryMode, Options, WriteOptions};

const MIB: usize = 1024 * 1024;
const LOG_BUFFER_BYTES: usize = 32 * MIB;
const META_BUFFER_BYTES: usize = MIB;
const STATE_BUFFER_BYTES: usize = 32 * MIB;
/// Above this size, the oldest write buffers are flushed so that their write-ahead logs can be deleted.
const WAL_BYTES_MAX: u64 = 256 * MIB as u64;
/// Maximum number of open SST files, enough for 16 GiB of rows. Any others are opened on demand.
pub(super) const OPEN_TABLES_MAX: u16 = 256;

pub(super) fn database_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    // A torn tail is normal after a crash. Corruption before the tail means that acknowledged entries are
    // lost, and the replica must refuse to start. A truncated log looks like a torn tail, so `recovery`
    // checks for it. A torn tail that is more than one incomplete record is removed beforehand by `tail`.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // A missing or truncated closed log also means that acknowledged entries are lost.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_max_open_files(OPEN_TABLES_MAX.into());
    // The flusher thread writes the log together with its fdatasync, rather than on every append.
    options.set_manual_wal_flush(true);
    options.set_bytes_per_sync(MIB as u64);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 * MIB);
    options
}

/// Returns the options of a column family, based on the prefix of its name.
pub(super) fn family_options(name: &str) -> Options {
    match name.split('.').next() {
        Some("log") => log_options(),
        Some("state") => state_options(),
        Some("default") => counter_options(),
        _ => meta_options(),
    }
}

fn counter_options() -> Options {
    let mut options = meta_options();
    set_counter_merge(&mut options);
    options
}

fn log_options() -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(LOG_BUFFER_BYTES);
    options.set_compression_type(DBCompressionType::None);
    options
}

fn meta_options() -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(META_BUFFER_BYTES);
    options
}

pub(crate) fn state_options() -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_bloom_filter(10.0, false);
    blocks.set_format_version(5);
    let mut options = Options::default();
    options.set_write_buffer_size(STATE_BUFFER_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_block_based_table_factory(&blocks);
    options
}

/// Returns the write options for the state, for which the Raft log serves as the write-ahead log.
pub(crate) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}
