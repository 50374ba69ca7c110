//! RocksDB options, sized for the store's memory budget and its disk.
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LruCacheOptions,
    Options, WriteOptions,
};

use super::DiskUsage;
use super::database::set_counter_merge;

const MIB: usize = 1024 * 1024;
/// Write buffers per column family. RocksDB stops all writes when they are full.
pub(super) const WRITE_BUFFERS: u8 = 3;
/// The working space that a store uses on a large disk, in bytes.
const WORKSPACE_MAX: usize = 1024 * MIB;
/// Beyond this size, the caches take a quarter of the budget instead of half.
const LARGE_CACHE_BYTES: usize = 128 * MIB;

/// The resources that a store may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Bytes of memory for write buffers and caches.
    pub memory: usize,
    /// Whether a received snapshot may use the [reserve](DiskUsage::reserve) of the disk.
    pub may_use_reserve: bool,
    /// Whether applied rows stay in memory for a few seconds, so that short-lived rows never reach RocksDB.
    /// Durability and the stored format are the same. The store's machines must not return change rows.
    pub write_back: bool,
}

impl Budget {
    /// Returns the size of the block cache and the read cache together.
    fn cache_bytes(self) -> usize {
        (self.memory / 2).min(LARGE_CACHE_BYTES).max(self.memory / 4)
    }

    /// Returns the size of the write-back buffer's read cache.
    pub(super) fn read_cache_bytes(self) -> usize {
        if self.write_back { self.cache_bytes() / 3 } else { 0 }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { memory: 256 * MIB, may_use_reserve: true, write_back: false }
    }
}

/// The sizes derived from the budget and the disk size, and the block cache that all column families share.
pub(crate) struct StoreTuning {
    pub(crate) budget: Budget,
    /// Bytes of disk for everything but live rows: the Raft log takes up to a quarter of this space, and the
    /// write-ahead log up to a sixth. Deleted rows and a running compaction take up to a quarter each.
    workspace: usize,
    /// The maximum number of open SST files. Any others are opened on demand, which slows down random reads.
    pub(super) open_tables: u16,
    cache: Cache,
}

impl StoreTuning {
    pub(super) fn new(budget: Budget, disk: DiskUsage) -> Self {
        let workspace = usize::try_from(disk.reserve()).unwrap_or(usize::MAX).min(WORKSPACE_MAX);
        let mut cache = LruCacheOptions::default();
        let bytes = budget.cache_bytes() - budget.read_cache_bytes();
        cache.set_capacity(bytes);
        // A block holds at least one whole row, so only a large cache shard can hold a large message.
        cache.set_num_shard_bits(if bytes < 4 * LARGE_CACHE_BYTES { 2 } else { 4 });
        let open_tables = (revoq_resources::open_files::limit() / 16).clamp(256, 8192) as u16;
        Self { budget, workspace, open_tables, cache: Cache::new_lru_cache_opts(&cache) }
    }

    /// Returns the default for [`Config::log_bytes_max`](crate::Config::log_bytes_max).
    pub(crate) fn log_bytes(&self) -> u64 {
        self.workspace as u64 / 16
    }

    /// Returns the target size of an SST file in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.workspace as u64 / 32
    }

    /// Returns the bytes of deleted rows that a small state may keep on disk.
    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.workspace as u64 / 4
    }

    /// Returns the size of one write buffer. Together, the log and state buffers take up to 3/8 of the memory
    /// budget, and the versions of the write-back buffer up to 1/8.
    pub(super) fn buffer_bytes(&self) -> usize {
        (self.budget.memory / 16).clamp(MIB, self.workspace / 32)
    }

    /// Returns the size of one write buffer of the log. A larger one lets more entries be purged before it is flushed.
    pub(crate) fn log_buffer_bytes(&self) -> usize {
        if self.budget.write_back {
            (self.budget.memory / 16).clamp(MIB, self.workspace / 16)
        } else {
            self.buffer_bytes()
        }
    }

    pub(super) fn database_options(&self) -> Options {
        let buffer = self.buffer_bytes();
        let mut options = Options::default();
        options.create_if_missing(true);
        // A torn tail is normal after a crash. Corruption before the tail means that acknowledged entries are
        // lost, and the replica must refuse to start. A truncated log looks like a torn tail, so `recovery`
        // checks for it. A torn tail that consists of more than one incomplete record is removed beforehand
        // by `tail`.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // A missing or truncated closed log also means that acknowledged entries are lost.
        options.set_track_and_verify_wals_in_manifest(true);
        // Above this size, the oldest write buffers are flushed so that their logs can be deleted.
        options.set_max_total_wal_size(4 * buffer as u64);
        options.set_max_open_files(self.open_tables.into());
        // The flusher thread writes the log together with its fdatasync, rather than on every append.
        options.set_manual_wal_flush(true);
        options.set_bytes_per_sync(MIB as u64);
        // One flush and two compactions, so that reclaiming deleted rows does not hold up the log.
        options.set_max_background_jobs(3);
        options.set_max_manifest_file_size(self.workspace / 32);
        options.set_manifest_preallocation_size(self.workspace / 256);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(self.workspace / 256);
        options
    }

    /// Returns the options of a column family, based on the prefix of its name.
    pub(super) fn family_options(&self, name: &str) -> Options {
        match name.split('.').next() {
            Some("log") => self.log_options(),
            Some("state") => self.state_options(),
            Some("default") => {
                let mut options = self.meta_options();
                set_counter_merge(&mut options);
                options
            }
            _ => self.meta_options(),
        }
    }

    fn meta_options(&self) -> Options {
        let mut options = Options::default();
        options.set_write_buffer_size(MIB);
        options.set_max_write_buffer_number(WRITE_BUFFERS.into());
        options.set_block_based_table_factory(&self.blocks());
        options
    }

    fn log_options(&self) -> Options {
        let mut options = self.bulk_options(&self.blocks());
        options.set_write_buffer_size(self.log_buffer_bytes());
        options.set_compression_type(DBCompressionType::None);
        // Purged entries stay on disk while their file is in level 0.
        options.set_level_zero_file_num_compaction_trigger(2);
        options
    }

    pub(crate) fn state_options(&self) -> Options {
        let mut blocks = self.blocks();
        blocks.set_bloom_filter(10.0, false);
        blocks.set_format_version(5);
        // Indexes and filters grow with the state, so they are loaded in parts and charged to the cache.
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        let mut options = self.bulk_options(&blocks);
        options.set_compression_type(DBCompressionType::Lz4);
        // A Bloom filter for each write buffer, because most reads are for rows that the buffer does not hold.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        options
    }

    /// Returns the options that the log and the state have in common.
    fn bulk_options(&self, blocks: &BlockBasedOptions) -> Options {
        let mut options = Options::default();
        options.set_write_buffer_size(self.buffer_bytes());
        options.set_max_write_buffer_number(WRITE_BUFFERS.into());
        options.set_target_file_size_base(self.file_bytes());
        options.set_max_bytes_for_level_base(4 * self.file_bytes());
        options.set_max_compaction_bytes(8 * self.file_bytes());
        options.set_block_based_table_factory(blocks);
        options
    }

    fn blocks(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks
    }
}

/// Returns the write options for the state, for which the Raft log serves as the write-ahead log.
pub(crate) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}
