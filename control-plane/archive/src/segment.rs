//! The format of a segment: a line of text, and sealed chunks with the keyring and the entries.

use std::borrow::Cow;
use std::io::BufRead;
use std::{fmt, iter};

use bytes::{Buf as _, Bytes};
use revoq_credentials::Millis;
use revoq_proto::secret::Secret;
use revoq_rows::{Digest, Entry, EntryHasher, Write};
use zeroize::Zeroizing;

use crate::cipher::{Decryptor, Encryptor, read_line};
use crate::error::Error;
use crate::names::{History, SegmentName};

const VERSION_1: &str = "revoq-segment 1 ";
/// Entries are cut into chunks of this size, wherever that falls, so an entry can have any size.
const CHUNK_BYTES: usize = 256 * 1024;

// The tags of fields. Each is followed by a number: the index for `ENTRY`, otherwise the length of the data.
const ENTRY: u8 = b'e';
const PUT: u8 = b'p';
const VALUE: u8 = b'v';
const DELETE: u8 = b'd';
const CHANGE: u8 = b'c';
const END: u8 = b'.';

pub(crate) const NOT_A_SEGMENT: &str =
    "its first line is truncated or damaged, or a later release wrote this segment";
const MALFORMED: &str = "its entries cannot be decoded";

/// The first line of a segment. It is plain text, and is authenticated with every chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The cluster, epoch and revisions.
    pub name: SegmentName,
    /// When the segment was written.
    pub time: Millis,
    /// The state digest at `name.after`.
    pub digest_before: Digest,
    /// The state digest at `name.last`.
    pub digest: Digest,
    /// The number of the last audit entry in the segment, if it has any.
    pub audit: Option<u64>,
}

impl SegmentHeader {
    /// Parses the first line of `start`, which is the start of a file.
    #[must_use]
    pub fn parse(start: &[u8]) -> Option<SegmentHeader> {
        let line = std::str::from_utf8(start.split(|byte| *byte == b'\n').next()?).ok()?;
        let words = line.strip_prefix(VERSION_1)?.split(' ');
        let mut values = words.filter_map(|word| Some(word.split_once('=')?.1));
        let name = SegmentName::from_fields(&mut values)?;
        let time = Millis::parse(values.next()?)?;
        let mut digest = || Digest::try_from(hex::decode(values.next()?).ok()?).ok();
        let digest_before = digest()?;
        let digest = digest()?;
        let audit = values.next().and_then(|number| number.parse().ok());
        let header = SegmentHeader { name, time, digest_before, digest, audit };
        (header.to_string() == line).then_some(header)
    }

    pub(crate) fn check_name(&self, name: SegmentName) -> Result<(), String> {
        if self.name == name {
            Ok(())
        } else if self.name.history.cluster == name.history.cluster {
            Err(renamed(self.name))
        } else {
            Err(format!("it was replaced by the segment {} from another cluster", self.name))
        }
    }
}

pub(crate) fn renamed(original: SegmentName) -> String {
    format!("this segment was renamed or reordered: its name must be {original}")
}

/// The line, without a newline.
impl fmt::Display for SegmentHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SegmentName { history: History { cluster, epoch, kept }, after, last } = self.name;
        write!(f, "{VERSION_1}cluster={cluster} epoch={epoch} kept={kept} after={after} revision={last} ")?;
        let before = hex::encode(self.digest_before);
        let digest = hex::encode(self.digest);
        write!(f, "time={} previous={before} digest={digest}", self.time)?;
        self.audit.map_or(Ok(()), |number| write!(f, " audit={number}"))
    }
}

/// Returns the parts of a segment file, each of about 256 KiB at most, and encrypts them on demand.
///
/// `entries` lead from the header's first revision and digest to its last. `keyring` must open the state at the
/// last revision.
pub fn seal_segment<'a>(
    secret: &Secret,
    header: &SegmentHeader,
    keyring: &[u8],
    entries: &'a [Entry],
) -> Result<impl Iterator<Item = Result<Vec<u8>, Error>> + Send + use<'a>, Error> {
    if entries.last().map_or(header.name.after, |entry| entry.index) != header.name.last {
        return Err(Error::Seal("the entries do not end at the segment's revision"));
    }
    let (mut encryptor, mut start) = Encryptor::new(secret, header)?;
    start.extend(encryptor.seal(keyring.to_vec(), entries.is_empty())?);
    let pieces: Box<dyn Iterator<Item = Cow<'a, [u8]>> + Send + 'a> =
        Box::new(entries.iter().flat_map(encode));
    let mut pieces = pieces.peekable();
    let mut rest = Vec::new();
    let chunks = iter::from_fn(move || {
        let mut chunk = std::mem::take(&mut rest);
        while let Some(piece) = pieces.next_if(|_| chunk.len() <= CHUNK_BYTES) {
            chunk.extend_from_slice(&piece);
        }
        rest = chunk.split_off(chunk.len().min(CHUNK_BYTES));
        (!chunk.is_empty()).then(|| encryptor.seal(chunk, rest.is_empty()))
    });
    Ok(iter::once(Ok(start)).chain(chunks))
}

/// Encodes an entry in pieces that are no larger than a chunk.
fn encode(entry: &Entry) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let head = |tag: u8, number: u64| iter::once(Cow::Owned([&[tag][..], &number.to_be_bytes()].concat()));
    let writes = entry.writes.iter().flat_map(|write| match write {
        Write::Put(key, value) => [Some((PUT, key)), Some((VALUE, value))],
        // The digest does not distinguish the two, and a plain delete is correct in any store.
        Write::Delete(key) | Write::DeleteOnce(key) => [Some((DELETE, key)), None],
    });
    let fields = writes.flatten().chain(entry.change.as_ref().map(|change| (CHANGE, change)));
    let fields = fields.flat_map(move |(tag, data)| {
        head(tag, data.len() as u64).chain(data.chunks(CHUNK_BYTES).map(Cow::Borrowed))
    });
    head(ENTRY, entry.index).chain(fields).chain(head(END, 0))
}

/// One step through a segment.
#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    /// A write of the entry with this index.
    Write(u64, Write),
    /// The entry with this index is complete, and leads to this digest.
    Applied(u64, Digest),
}

/// Decrypts one segment and recomputes its digests. It holds one chunk and one row in memory.
///
/// Errors are for the operator, and do not name the file.
pub struct SegmentReader<R> {
    pub(crate) header: SegmentHeader,
    pub(crate) keyring: Zeroizing<Vec<u8>>,
    pub(crate) chunks: Decryptor<R>,
    chunk: Bytes,
    /// The index of the latest entry that has begun.
    index: u64,
    /// The digest after the latest complete entry.
    digest: Digest,
    /// `None` between two entries.
    hasher: Option<EntryHasher>,
}

impl<R: BufRead> SegmentReader<R> {
    /// Reads the start of the segment `name`, with whichever of `secrets` opens it.
    pub fn open(secrets: &[Secret], name: SegmentName, mut source: R) -> Result<SegmentReader<R>, String> {
        let line = read_line(&mut source)?;
        let header = SegmentHeader::parse(&line).ok_or(NOT_A_SEGMENT)?;
        header.check_name(name)?;
        let mut chunks = Decryptor::new("segment", secrets, line, source)?;
        let keyring = Zeroizing::new(chunks.next_chunk()?.unwrap_or_default());
        let index = name.after;
        let digest = header.digest_before;
        Ok(SegmentReader { header, keyring, chunks, chunk: Bytes::new(), index, digest, hasher: None })
    }

    /// Returns the next record, or `None` once the segment has ended with the revision and digest of its header.
    pub fn next_record(&mut self) -> Result<Option<Record>, String> {
        while self.has_more()? {
            let (tag, number) = self.head()?;
            let Some(mut hasher) = self.hasher.take() else {
                if tag != ENTRY || number <= self.index {
                    return Err(MALFORMED.to_owned());
                }
                self.index = number;
                self.hasher = Some(EntryHasher::new(&self.digest, number));
                continue;
            };
            let data = self.data(number)?;
            let write = match tag {
                PUT => Write::Put(data, self.value()?),
                DELETE => Write::Delete(data),
                CHANGE => {
                    self.hasher.insert(hasher).change(&data);
                    continue;
                }
                END => {
                    self.digest = hasher.finish();
                    return Ok(Some(Record::Applied(self.index, self.digest)));
                }
                _ => return Err(MALFORMED.to_owned()),
            };
            hasher.write(&write);
            self.hasher = Some(hasher);
            return Ok(Some(Record::Write(self.index, write)));
        }
        if self.hasher.is_some() || (self.index, self.digest) != (self.header.name.last, self.header.digest) {
            return Err("its entries do not lead to the revision and digest in its first line".to_owned());
        }
        Ok(None)
    }

    fn has_more(&mut self) -> Result<bool, String> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.next_chunk()? else { return Ok(false) };
            self.chunk = chunk.into();
        }
        Ok(true)
    }

    fn head(&mut self) -> Result<(u8, u64), String> {
        let head = self.data(9)?;
        Ok((head[0], (&head[1..]).get_u64()))
    }

    fn value(&mut self) -> Result<Vec<u8>, String> {
        match self.head()? {
            (VALUE, length) => self.data(length),
            _ => Err(MALFORMED.to_owned()),
        }
    }

    /// Allocates only for bytes that have arrived, whatever `length` claims.
    fn data(&mut self, length: u64) -> Result<Vec<u8>, String> {
        let mut data = Vec::new();
        let length = usize::try_from(length).map_err(|_| MALFORMED)?;
        while data.len() < length {
            if !self.has_more()? {
                return Err(MALFORMED.to_owned());
            }
            let count = self.chunk.len().min(length - data.len());
            data.extend_from_slice(&self.chunk[..count]);
            self.chunk.advance(count);
        }
        Ok(data)
    }
}
