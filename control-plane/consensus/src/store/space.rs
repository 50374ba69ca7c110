//! Measuring and reclaiming the disk space of a group.
use std::io;

use rocksdb::FlushOptions;
use rocksdb::properties::{self, PropName};

use super::options::WRITE_BUFFERS;
use super::{ColumnFamilyHandle, GroupStore};
use crate::types::io_error;

/// The number of level 0 files at which compaction counts as behind. RocksDB delays writes at 20.
const LEVEL_0_FILES_MAX: u64 = 12;

impl GroupStore {
    /// Returns whether flushes or compactions are so far behind that RocksDB is about to stall writes.
    pub(crate) fn is_congested(&self) -> io::Result<bool> {
        for family in [self.log_family()?, self.state_family()?] {
            let unflushed = self.property(&family, properties::NUM_IMMUTABLE_MEM_TABLE)?;
            let level_0 = self.db().property_value_cf(&family, properties::num_files_at_level(0));
            let level_0 = level_0.map_err(io_error)?.and_then(|files| files.parse::<u64>().ok());
            if unflushed + 1 >= u64::from(WRITE_BUFFERS) || level_0 >= Some(LEVEL_0_FILES_MAX) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the size of the state's files in bytes.
    pub(crate) fn state_file_bytes(&self) -> io::Result<u64> {
        self.property(&self.state_family()?, properties::LIVE_SST_FILES_SIZE)
    }

    /// Returns the uncompressed size of the rows in the state's files, in bytes. May read from every file.
    pub(crate) fn state_row_bytes(&self) -> io::Result<u64> {
        let totals = self.table_totals(&self.state_family()?, ["raw key size", "raw value size"])?;
        Ok(totals.into_iter().flatten().sum())
    }

    /// Returns the sums of the table properties `names` over all SST files of `family`.
    pub(crate) fn table_totals<const N: usize>(
        &self,
        family: &ColumnFamilyHandle<'_>,
        names: [&str; N],
    ) -> io::Result<[Option<u64>; N]> {
        let text = self.db().property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES);
        let text = text.map_err(io_error)?.unwrap_or_default();
        let pairs = || text.split("; ").filter_map(|part| part.split_once('='));
        Ok(names.map(|name| pairs().find(|(key, _)| *key == name)?.1.parse().ok()))
    }

    /// Merges all deletions into the last level of the state, which frees the space of the deleted rows. Only
    /// files that overlap newer ones are rewritten. Blocks until it is done.
    pub(crate) fn compact_state(&self) -> io::Result<()> {
        self.db().compact_range_cf(&self.state_family()?, None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    /// Deletes the files that hold only log entries up to `purged`, without waiting for a compaction. Blocks.
    pub(crate) fn delete_log_files(&self, purged: u64) -> io::Result<()> {
        // If the purge were lost in a crash, the log would have a gap.
        self.shared.flusher.flush_and_wait()?;
        let from = 0_u64.to_be_bytes();
        let to = purged.to_be_bytes();
        self.db().delete_file_in_range_cf(&self.log_family()?, from, to).map_err(io_error)
    }

    /// Starts to flush the log's write buffer if it is at least half full. Right after a purge, this writes little, and
    /// makes room for the entries up to the next purge.
    pub(crate) fn flush_log_early(&self) -> io::Result<()> {
        let family = self.log_family()?;
        let buffered = self.property(&family, properties::CUR_SIZE_ACTIVE_MEM_TABLE)?;
        if buffered < self.shared.tuning.log_buffer_bytes() as u64 / 2 {
            return Ok(());
        }
        let mut options = FlushOptions::default();
        options.set_wait(false);
        self.db().flush_cf_opt(&family, &options).map_err(io_error)
    }

    fn property(&self, family: &ColumnFamilyHandle<'_>, name: &PropName) -> io::Result<u64> {
        Ok(self.db().property_int_value_cf(family, name).map_err(io_error)?.unwrap_or(0))
    }
}
