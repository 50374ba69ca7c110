use std::path::Path;
use std::{fs, io};

use anyhow::Result;

use super::*;
use crate::digest;

const MIB: u64 = 1024 * 1024;

type History = Vec<(RecordHeader, Entry)>;

/// Returns entries from index 1, with values of the given sizes.
fn history(sizes: &[usize]) -> History {
    let mut after = Digest::default();
    let entry = |(index, size): (u64, &usize)| {
        let put = Write::Put(b"k".into(), vec![7; *size]);
        let writes = vec![put, Write::Delete(b"d".into()), Write::DeleteOnce(b"o".into())];
        let before = after;
        let change = index.is_multiple_of(2).then(Vec::new);
        after = digest::advance(&before, index, &writes, change.as_deref());
        (RecordHeader { index, before, after }, Entry { index, writes, change })
    };
    (1..).zip(sizes).map(entry).collect()
}

fn write(directory: &Path, entries: &[(RecordHeader, Entry)]) -> Journal {
    let journal = Journal::open(directory.to_owned(), MIB);
    for (header, entry) in entries {
        journal.push(header, &entry.writes, entry.change.as_deref());
    }
    journal.flush();
    journal
}

fn page(entries: &[(RecordHeader, Entry)]) -> JournalPage {
    let before = entries[0].0.before;
    let after = entries[entries.len() - 1].0.after;
    JournalPage { before, after, entries: entries.iter().map(|(_, entry)| entry.clone()).collect() }
}

#[test]
fn the_oldest_entries_are_dropped_at_the_limit() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let history = history(&[100_000; 40]);
    for part in history.chunks(7) {
        let journal = write(directory.path(), part);
        let sizes = fs::read_dir(&directory)?.map(|file| Ok(file?.metadata()?.len()));
        assert_eq!(sizes.sum::<io::Result<u64>>()?, journal.bytes());
        assert!((MIB / 2..=MIB).contains(&journal.bytes()));
    }
    let journal = write(directory.path(), &[]);
    assert!(matches!(journal.read(29, 40, usize::MAX), Err(Error::Compacted { oldest: 31 })));
    assert_eq!(journal.read(30, 40, usize::MAX)?, page(&history[30..]));
    assert_eq!(journal.read(31, 38, usize::MAX)?, page(&history[31..38]));
    assert_eq!(journal.read(32, 40, 150_000)?, page(&history[32..34]));
    assert_eq!(journal.read(32, 40, 0)?, page(&history[32..33]));
    Ok(())
}

#[test]
fn an_entry_above_the_limit_leaves_a_gap() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let history = history(&[1, 2_000_000, 1]);
    assert!(matches!(write(directory.path(), &history[..2]).read(1, 2, 1), Err(Error::Compacted { .. })));
    let journal = write(directory.path(), &history[2..]);
    assert!(matches!(journal.read(0, 3, 1), Err(Error::Compacted { oldest: 3 })));
    assert_eq!(journal.read(2, 3, 1)?, page(&history[2..]));
    Ok(())
}

#[test]
fn an_unreadable_journal_is_replaced() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let history = history(&[1]);
    fs::create_dir(directory.path().join(format!("{:020}", 1)))?;
    assert_eq!(write(directory.path(), &history).read(0, 1, 1)?, page(&history));
    Ok(())
}

#[test]
fn damage_is_never_returned_and_a_replay_repairs_the_tail() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let history = history(&[3; 3]);
    let mut journal = write(directory.path(), &history);
    let path = directory.path().join(format!("{:020}", 1));
    let intact = fs::read(&path)?;
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        for damaged in [&intact[..at], &flipped[..]] {
            fs::write(&path, damaged)?;
            if let Ok(read) = journal.read(0, 3, usize::MAX) {
                assert_eq!(read, page(&history[..read.entries.len()]), "byte {at}");
            }
            journal = write(directory.path(), &history);
            assert_eq!(journal.read(0, 3, usize::MAX)?, page(&history), "byte {at}");
        }
    }
    Ok(())
}
