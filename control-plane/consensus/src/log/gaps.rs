//! Finds missing log entries without reading the whole log.
//!
//! RocksDB records the row count and key range of each SST file. If the row count equals the number of
//! indexes in the range, the file has no gaps and only its ends need to be read.
use std::io;

use rocksdb::LiveFile;

use crate::store::GroupStore;
use crate::types::io_error;

/// The first and last index of an SST file.
type IndexRange = (u64, u64);

/// Returns the first index at or after `first` that has no entry although a later index has an entry.
pub(crate) fn first_gap(store: &GroupStore, first: u64) -> io::Result<Option<u64>> {
    let mut tables = gapless_tables(store)?;
    let mut rows = store.db().raw_iterator_cf(&store.log_family()?);
    let mut expected = first;
    rows.seek(first.to_be_bytes());
    while let Some(found) = rows.key() {
        if found != expected.to_be_bytes() {
            return Ok(Some(expected));
        }
        let around = tables.iter().position(|(from, to)| (*from..*to).contains(&expected));
        if let Some((_, last)) = around.map(|at| tables.swap_remove(at)) {
            rows.seek(last.to_be_bytes());
            if rows.key() == Some(&last.to_be_bytes()) {
                expected = last;
            } else {
                // The end of this file has since been truncated from the log.
                rows.seek(expected.to_be_bytes());
            }
        }
        rows.next();
        expected += 1;
    }
    rows.status().map_err(io_error)?;
    Ok(None)
}

/// Returns the ranges of the SST files that are known to have no gaps. Files with deletions are excluded, and
/// unflushed entries are in no file.
fn gapless_tables(store: &GroupStore) -> io::Result<Vec<IndexRange>> {
    let mut tables = store.db().live_files().map_err(io_error)?;
    tables.retain(|table| store.is_log(&table.column_family_name));
    let tables: Vec<_> = tables.iter().filter_map(Table::of).collect();
    Ok(select_gapless(&tables, rows_and_deletions(store)?))
}

fn select_gapless(tables: &[Table], totals: Option<Totals>) -> Vec<IndexRange> {
    // After startup, RocksDB reports row counts for only the first 20 files. For the others, only the overall
    // total is available. No file has more entries than indexes, so if the totals match, every file is complete.
    let expected = |table: &Table| if table.rows > 0 { table.rows } else { table.indices() };
    // A truncation extends its file to the highest index.
    let rows = tables.iter().map(expected).try_fold(0, u64::checked_add);
    let deletions = tables.iter().map(|table| table.deletions).sum();
    let is_complete = rows.is_some_and(|rows| totals == Some(Totals { rows, deletions }));
    let is_gapless = |table: &&Table| match table.rows {
        0 => is_complete,
        rows => table.deletions == 0 && rows == table.indices(),
    };
    tables.iter().filter(is_gapless).map(|table| table.range).collect()
}

/// The counts of all SST files of the log together.
#[derive(Clone, Copy, PartialEq)]
struct Totals {
    rows: u64,
    deletions: u64,
}

fn rows_and_deletions(store: &GroupStore) -> io::Result<Option<Totals>> {
    let [rows, deletions] = store.table_totals(&store.log_family()?, ["# entries", "# deletions"])?;
    Ok(rows.zip(deletions).map(|(rows, deletions)| Totals { rows, deletions }))
}

/// An SST file of the log. Its counts are 0 if RocksDB does not report them.
struct Table {
    range: IndexRange,
    rows: u64,
    deletions: u64,
}

impl Table {
    fn of(file: &LiveFile) -> Option<Table> {
        let index = |key: &Option<Vec<u8>>| Some(u64::from_be_bytes(key.as_deref()?.try_into().ok()?));
        let range = (index(&file.start_key)?, index(&file.end_key)?);
        Some(Table { range, rows: file.num_entries, deletions: file.num_deletions })
    }

    /// Returns the number of indexes in its range.
    fn indices(&self) -> u64 {
        self.range.1.saturating_sub(self.range.0).saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;
    use crate::storage_suite::temp_dir;
    use crate::store::Store;

    const ENTRIES_PER_TABLE: u64 = 50;

    /// Writes one SST file whose entries are large enough to occupy a block each.
    fn write(store: &GroupStore, indices: impl Iterator<Item = u64>) {
        let family = store.log_family().expect("the log family exists");
        for index in indices {
            store.db().put_cf(&family, index.to_be_bytes(), [7; 5000]).expect("the put succeeds");
        }
        store.db().flush_cf(&family).expect("the flush succeeds");
    }

    /// Builds a log with `fill` and reopens it. Returns the first gap and the number of blocks read to find
    /// it.
    async fn find_gap(fill: impl Fn(&GroupStore)) -> (Option<u64>, u64) {
        let dir = temp_dir();
        let store = Store::open(dir.path()).expect("a fresh store opens");
        fill(&store.group(1).expect("a fresh group opens"));
        store.close().await;
        let store = Store::open(dir.path()).expect("the store opens");
        let group = store.group(1).expect("the group opens");
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counts = PerfContext::default();
        counts.reset();
        let gap = first_gap(&group, 0).expect("the log is read");
        let blocks = [PerfMetric::BlockReadCount, PerfMetric::BlockCacheHitCount];
        let blocks = blocks.into_iter().map(|metric| counts.metric(metric)).sum();
        set_perf_stats(PerfStatsLevel::Disable);
        (gap, blocks)
    }

    #[tokio::test]
    async fn checking_a_long_log_reads_few_blocks() {
        let tables = 60;
        let table = |n| n * ENTRIES_PER_TABLE..(n + 1) * ENTRIES_PER_TABLE;
        let (gap, blocks) = find_gap(|store| (0..tables).for_each(|n| write(store, table(n)))).await;
        assert_eq!(gap, None);
        assert!(blocks < tables * 10, "{blocks} blocks for {} entries", tables * ENTRIES_PER_TABLE);
    }

    #[tokio::test]
    async fn gaps_are_found_within_and_across_tables() {
        // A gap inside a file, a whole missing file, and a gap that spans two files.
        for gap in [10..20, 100..150, 130..170] {
            let fill = |store: &GroupStore| {
                for n in 0..4 {
                    let table = n * ENTRIES_PER_TABLE..(n + 1) * ENTRIES_PER_TABLE;
                    write(store, table.filter(|index| !gap.contains(index)));
                }
            };
            assert_eq!(find_gap(fill).await.0, Some(gap.start));
        }
    }

    #[test]
    fn a_truncation_in_a_table_without_counts_proves_nothing() {
        let table = |range, rows| Table { range, rows, deletions: 0 };
        let tables = [table((0, 9), 10), table((10, 19), 0), table((5, u64::MAX), 0)];
        assert_eq!(select_gapless(&tables[..2], Some(Totals { rows: 20, deletions: 0 })), [(0, 9), (10, 19)]);
        assert_eq!(select_gapless(&tables, Some(Totals { rows: 21, deletions: 1 })), [(0, 9)]);
    }

    #[tokio::test]
    async fn truncation_is_not_a_gap() {
        let fill = |added: u64| {
            move |store: &GroupStore| {
                write(store, 0..100);
                let family = store.log_family().expect("the log family exists");
                store
                    .db()
                    .delete_range_cf(&family, 90_u64.to_be_bytes(), [u8::MAX; 8])
                    .expect("the range is deleted");
                write(store, 90..90 + added);
            }
        };
        for added in [0, 5, 50] {
            assert_eq!(find_gap(fill(added)).await.0, None);
        }
    }
}
