//! Reading a chain of segments as one sequence of writes.

use std::collections::VecDeque;

use revoq_proto::secret::Secret;
use revoq_rows::{Digest, Write};
use zeroize::Zeroizing;

use crate::catalog::Segment;
use crate::error::Error;
use crate::segment::{Record, SegmentHeader, SegmentReader};
use crate::storage::{Download, Storage};

/// The state that a chain of segments has reached.
pub struct ChainEnd {
    /// The revision, time and digest.
    pub header: SegmentHeader,
    /// The encoded keyring that opens this state.
    pub keyring: Zeroizing<Vec<u8>>,
}

/// Yields each write after a revision once, in order, and verifies the digest chain. It blocks as
/// [`Download`] does.
///
/// A segment is verified only at its end, so discard the writes after an error. An error ends the iteration.
pub struct ChangeReader {
    storage: Storage,
    secrets: Vec<Secret>,
    /// The current segment and those after it.
    segments: VecDeque<Segment>,
    reader: Option<SegmentReader<Download>>,
    /// The download, between two segments.
    idle: Option<Download>,
    position: ChainPosition,
    /// The last revision whose writes are wanted.
    until: u64,
    /// The latest digest that was read, up to that revision.
    digest: Digest,
    end: Option<ChainEnd>,
    bytes_read: u64,
}

/// The point at which the current segment must join the chain. Segments may overlap, so it can lie inside one.
struct ChainPosition {
    revision: u64,
    digest: Option<Digest>,
    is_joined: bool,
}

impl ChainPosition {
    fn observe(&mut self, revision: u64, digest: Digest) {
        self.is_joined |= revision == self.revision && self.digest.is_none_or(|own| own == digest);
    }

    fn check_joined(&self) -> Result<(), String> {
        if self.is_joined {
            return Ok(());
        }
        Err(format!(
            "this segment is from another history: it does not continue the state digest at revision {}",
            self.revision
        ))
    }
}

impl ChangeReader {
    pub(crate) fn new(
        storage: &Storage,
        segments: &[Segment],
        revision: u64,
        digest: Option<Digest>,
        secrets: &[Secret],
    ) -> ChangeReader {
        let segments: VecDeque<Segment> = segments.iter().copied().collect();
        let files = segments.clone().into_iter().map(|segment| (segment.name.to_string(), segment.bytes));
        ChangeReader {
            storage: storage.clone(),
            secrets: secrets.to_vec(),
            segments,
            reader: None,
            idle: Some(Download::new(storage.clone(), files)),
            position: ChainPosition { revision, digest, is_joined: false },
            until: u64::MAX,
            digest: Digest::default(),
            end: None,
            bytes_read: 0,
        }
    }

    /// Stops at a revision inside the last segment, which is still verified to its end. [`ChainEnd`] then has that
    /// revision and its digest, but the time and keyring of the whole segment.
    #[must_use]
    pub fn until(self, revision: u64) -> ChangeReader {
        ChangeReader { until: revision, ..self }
    }

    /// Returns the state after the last segment that has been read completely.
    #[must_use]
    pub fn end(&self) -> Option<&ChainEnd> {
        self.end.as_ref()
    }

    /// Returns the size of the segments that have been read completely.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Returns `None` at the end of `segment`.
    fn next_write(&mut self, segment: Segment) -> Result<Option<Write>, String> {
        if let Some(download) = self.idle.take() {
            let reader =
                SegmentReader::open(&self.secrets, segment.name, download.begin_file(segment.bytes))?;
            self.position.observe(segment.name.after, reader.header.digest_before);
            self.digest = reader.header.digest_before;
            self.reader = Some(reader);
        }
        let reader = self.reader.as_mut().expect("the download is idle or belongs to the reader");
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Applied(revision, _) | Record::Write(revision, _) if revision > self.until => {}
                Record::Applied(revision, digest) => {
                    self.position.observe(revision, digest);
                    self.digest = digest;
                }
                Record::Write(revision, _) if revision <= self.position.revision => {}
                Record::Write(_, write) => return self.position.check_joined().map(|()| Some(write)),
            }
        }
        self.position.check_joined()?;
        let SegmentReader { mut header, keyring, chunks, .. } = self.reader.take().expect("it was just used");
        header.name.last = header.name.last.min(self.until);
        header.digest = self.digest;
        self.position =
            ChainPosition { revision: header.name.last, digest: Some(header.digest), is_joined: false };
        self.idle = Some(chunks.into_source());
        self.end = Some(ChainEnd { header, keyring });
        self.bytes_read += segment.bytes;
        Ok(None)
    }
}

impl Iterator for ChangeReader {
    type Item = Result<Write, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let segment = *self.segments.front()?;
            match self.next_write(segment) {
                Ok(Some(write)) => return Some(Ok(write)),
                Ok(None) => self.segments.pop_front(),
                Err(reason) => {
                    self.segments.clear();
                    return Some(Err(Error::Unusable {
                        path: self.storage.location.path(&segment.name),
                        reason,
                    }));
                }
            };
        }
    }
}
