//! The files of a journal. Each is named after the index of its first record.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;

use super::record::{self, RecordHeader};

/// A file takes no further record once it has this size. Files are read and deleted as a whole.
const FILE_BYTES: u64 = 256 * 1024;

pub(super) struct JournalFiles {
    directory: PathBuf,
    bytes_max: u64,
    /// The size of each file, by its first index.
    sizes: BTreeMap<u64, u64>,
    /// The sum of `sizes`.
    bytes: u64,
    /// The last record, if the files can be continued.
    last: Option<RecordHeader>,
}

impl JournalFiles {
    /// Starts again if the files cannot be read.
    pub(super) fn open(directory: PathBuf, bytes_max: u64) -> Self {
        Self::recover(directory.clone(), bytes_max).unwrap_or_else(|error| {
            let is_deleted = fs::remove_dir_all(&directory).is_ok();
            tracing::warn!(%error, is_deleted, path = %directory.display(), "cannot read the journal; starting a new one");
            Self { directory, bytes_max, sizes: BTreeMap::new(), bytes: 0, last: None }
        })
    }

    /// Finds the files, and removes a torn tail.
    fn recover(directory: PathBuf, bytes_max: u64) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut sizes = BTreeMap::new();
        for file in fs::read_dir(&directory)? {
            let file = file?;
            if let Some(first) = file.file_name().to_str().and_then(|name| name.parse::<u64>().ok()) {
                sizes.insert(first, file.metadata()?.len());
            }
        }
        let mut files = Self { directory, bytes_max, sizes, bytes: 0, last: None };
        while let Some((first, _)) = files.sizes.pop_last() {
            let path = files.path(first);
            let mut size = 0;
            let content = fs::read(&path)?;
            for record in record::split(&content).take_while(|record| record.verify().is_some()) {
                files.last = Some(record.header);
                size += record.bytes.len() as u64;
            }
            if size > 0 {
                File::options().write(true).open(path)?.set_len(size)?;
                files.sizes.insert(first, size);
                break;
            }
            fs::remove_file(path)?;
        }
        files.bytes = files.sizes.values().sum();
        Ok(files)
    }

    /// Appends records, except those that a replay of the Raft log has repeated.
    pub(super) fn append(&mut self, records: &[u8]) -> io::Result<()> {
        // After an error, `self.last` stays empty, so the next record starts again.
        let mut last = self.last.take();
        let mut writer = None::<BufWriter<File>>;
        for record in record::split(records) {
            let header = record.header;
            let size = record.bytes.len() as u64;
            if last.is_some_and(|last| header.index <= last.index) {
                continue;
            }
            let continues =
                last.is_some_and(|last| (last.index + 1, last.after) == (header.index, header.before));
            self.shrink_to(if continues { self.bytes_max.saturating_sub(size) } else { 0 })?;
            let current = self.sizes.last_key_value().filter(|(_, size)| **size < FILE_BYTES);
            let first = current.map_or(header.index, |(first, _)| *first);
            let mut file = match writer.take() {
                Some(file) if first != header.index => file,
                previous => {
                    previous.map_or(Ok(()), |mut file| file.flush())?;
                    fs::create_dir_all(&self.directory)?;
                    BufWriter::new(File::options().create(true).append(true).open(self.path(first))?)
                }
            };
            *self.sizes.entry(first).or_default() += size;
            self.bytes += size;
            file.write_all(record.bytes)?;
            last = Some(header);
            writer = Some(file);
        }
        writer.map_or(Ok(()), |mut file| file.flush())?;
        self.last = last;
        Ok(())
    }

    /// Deletes the oldest files until at most `bytes` are left.
    fn shrink_to(&mut self, bytes: u64) -> io::Result<()> {
        while let Some(first) = self.first_index().filter(|_| self.bytes > bytes) {
            match fs::remove_file(self.path(first)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.bytes -= self.sizes.remove(&first).unwrap_or(0),
            }
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.sizes.keys().next().copied()
    }

    /// Returns the file that would hold `index`, and all later ones.
    pub(super) fn paths_from(&self, index: u64) -> impl Iterator<Item = PathBuf> {
        let first = self.sizes.range(..=index).next_back().map_or(u64::MAX, |(first, _)| *first);
        self.sizes.range(first..).map(|(first, _)| self.path(*first))
    }

    fn path(&self, first: u64) -> PathBuf {
        self.directory.join(format!("{first:020}"))
    }
}
