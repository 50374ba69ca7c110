//! Repairs the torn tail that a power loss leaves in the write-ahead log.
//!
//! Some pages of the unsynced writes reach the disk, in any order, and the others read as zeros. None of
//! those writes was acknowledged. RocksDB rejects most such logs, but in some logs it continues past a hole
//! as if nothing were missing. The logs are therefore truncated after their last intact record before RocksDB
//! opens them, provided that every acknowledged write survives the truncation. Any other log is left
//! unchanged, for RocksDB and the write counter to check.
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// RocksDB writes a log in blocks. A record that does not fit in the rest of a block is split into fragments.
const BLOCK_BYTES: usize = 32 * 1024;
/// The header of a fragment: checksum, length and type. If less than this remains in a block, it is padding.
const HEADER_BYTES: usize = 7;
/// The fragment types that are followed by another fragment of the same record.
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;

/// Truncates a torn tail from the logs in `db_dir`.
///
/// `is_complete` receives a directory of candidate logs, created in `scratch`, and returns whether the
/// database has every acknowledged write with those logs.
pub(super) fn truncate_torn_tail(
    db_dir: &Path,
    scratch: &Path,
    is_complete: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    let logs = logs(db_dir)?;
    let mut torn = Vec::new();
    for (position, log) in logs.iter().enumerate() {
        let intact = intact_len(File::open(log)?)?;
        if intact < fs::metadata(log)?.len() {
            torn.push((position, intact));
        }
    }
    // Try the newest first. An older torn log may be left over from an earlier startup that no longer needed
    // it.
    for (position, intact) in torn.into_iter().rev() {
        let (kept, later) = logs.split_at(position + 1);
        if is_complete_with(kept, intact, scratch, &is_complete)? {
            return truncate_logs(db_dir, &kept[position], intact, later);
        }
    }
    Ok(())
}

/// Lists the write-ahead logs, oldest first.
fn logs(db_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(db_dir)?.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?;
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    let mut logs: Vec<_> = files.into_iter().filter(is_log).collect();
    logs.sort();
    Ok(logs)
}

/// Calls `is_complete` on copies of `logs`, with the last one truncated to `intact` bytes.
fn is_complete_with(
    logs: &[PathBuf],
    intact: u64,
    scratch: &Path,
    is_complete: impl Fn(&Path) -> bool,
) -> io::Result<bool> {
    let dir = scratch.join("logs");
    fs::create_dir(&dir)?;
    let mut last = None;
    for log in logs {
        let copy = dir.join(log.file_name().unwrap_or_default());
        fs::copy(log, &copy)?;
        last = Some(copy);
    }
    if let Some(last) = last {
        File::options().write(true).open(last)?.set_len(intact)?;
    }
    let complete = is_complete(&dir);
    fs::remove_dir_all(&dir)?;
    Ok(complete)
}

fn truncate_logs(db_dir: &Path, torn: &Path, intact: u64, later: &[PathBuf]) -> io::Result<()> {
    let file = File::options().write(true).open(torn)?;
    tracing::warn!(
        log = %torn.display(), bytes = file.metadata()?.len() - intact, later_logs = later.len(),
        "truncating the write-ahead log's torn tail, typical of a power loss; no acknowledged data is lost"
    );
    // Delete the later logs first. If the torn log were truncated and the process then died, nothing would
    // reveal the gap before them.
    for log in later.iter().rev() {
        fs::remove_file(log)?;
    }
    File::open(db_dir)?.sync_all()?;
    file.set_len(intact)?;
    file.sync_all()
}

/// Returns the length of the longest prefix of `log` that consists of intact records.
fn intact_len(mut log: impl Read) -> io::Result<u64> {
    let mut intact = 0;
    let mut before = 0;
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    loop {
        block.clear();
        log.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        let mut at = 0;
        while let Some((bytes, is_last)) = fragment(&block[at..]) {
            at += bytes;
            if is_last {
                intact = before + at as u64;
            }
        }
        if BLOCK_BYTES - at >= HEADER_BYTES {
            return Ok(intact);
        }
        before += BLOCK_BYTES as u64;
    }
}

/// Returns the size of the fragment at the start of `bytes` and whether it ends its record, or `None` if it
/// is corrupt or incomplete.
fn fragment(bytes: &[u8]) -> Option<(usize, bool)> {
    let (checksum, rest) = bytes.split_first_chunk::<4>()?;
    let (length, _) = rest.split_first_chunk::<2>()?;
    let size = HEADER_BYTES + usize::from(u16::from_le_bytes(*length));
    // The checksum also covers the type byte.
    let content = bytes.get(HEADER_BYTES - 1..size)?;
    let is_intact = u32::from_le_bytes(*checksum) == checksum_of(content);
    is_intact.then(|| (size, ![FIRST, MIDDLE].contains(&content[0])))
}

/// CRC-32C (RFC 3720 appendix B.4), masked as RocksDB does for checksums that are stored with their data.
fn checksum_of(bytes: &[u8]) -> u32 {
    crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8)
}

fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |crc, byte| (crc >> 8) ^ CRC_TABLE[usize::from(crc.to_le_bytes()[0] ^ byte)])
}

static CRC_TABLE: [u32; 256] = crc_table();

const fn crc_table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0_u32;
    while byte < 256 {
        let mut crc = byte;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
            bit += 1;
        }
        table[byte as usize] = crc;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a log with one record of each given size.
    fn log(sizes: &[u16]) -> Vec<u8> {
        let fragment = |size: &u16| {
            let content = vec![1; usize::from(*size) + 1];
            [&checksum_of(&content).to_le_bytes()[..], &size.to_le_bytes(), &content].concat()
        };
        sizes.iter().flat_map(fragment).collect()
    }

    #[test]
    fn crc32c_matches_its_test_vectors() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
    }

    #[test]
    fn a_log_is_intact_up_to_the_first_bad_record() {
        let intact = |log: &[u8]| intact_len(log).expect("reading a slice cannot fail");
        let mut bytes = log(&[10, 20, 30]);
        assert_eq!(intact(&bytes), 17 + 27 + 37);
        assert_eq!(intact(&bytes[..bytes.len() - 1]), 17 + 27);
        bytes.extend([0; 50]);
        assert_eq!(intact(&bytes), 17 + 27 + 37, "zeros are not a record");
        bytes[20] ^= 1;
        assert_eq!(intact(&bytes), 17);
        assert_eq!(intact(&[]), 0);
    }

    #[test]
    fn logs_after_a_torn_log_are_deleted() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let db_dir = root.path().join("rows");
        let scratch = root.path().join("scratch");
        for dir in [&db_dir, &scratch] {
            fs::create_dir(dir)?;
        }
        let torn = [log(&[10]), vec![0; 9], log(&[10])].concat();
        let write = || {
            fs::write(db_dir.join("000004.log"), log(&[10]))?;
            fs::write(db_dir.join("000007.log"), &torn)?;
            fs::write(db_dir.join("000009.log"), log(&[10, 10]))?;
            fs::write(db_dir.join("000010.sst"), "no log")
        };
        let sizes = |dir: &Path| -> Vec<u64> {
            let logs = logs(dir).expect("the directory is readable");
            logs.iter().map(|log| fs::metadata(log).expect("the log exists").len()).collect()
        };
        write()?;
        truncate_torn_tail(&db_dir, &scratch, |_| false)?;
        assert_eq!(sizes(&db_dir), [17, 43, 34], "truncation would lose acknowledged writes");
        truncate_torn_tail(&db_dir, &scratch, |logs| sizes(logs) == [17, 17])?;
        assert_eq!(sizes(&db_dir), [17, 17]);
        assert_eq!(fs::read_dir(&scratch)?.count(), 0);
        // Two logs are torn, and the older one is no longer needed.
        write()?;
        fs::write(db_dir.join("000009.log"), &torn)?;
        truncate_torn_tail(&db_dir, &scratch, |logs| sizes(logs) == [17, 43, 17])?;
        assert_eq!(sizes(&db_dir), [17, 43, 17]);
        Ok(())
    }
}
