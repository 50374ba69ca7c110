//! The operations on an archive.

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use revoq_proto::backup::{LINE_BYTES_MAX, Summary};
use revoq_proto::secret::Secret;
use revoq_rows::{Digest, Entry};
use zeroize::Zeroizing;

use crate::catalog::{Base, Catalog, Segment};
use crate::changes::ChangeReader;
use crate::cipher::{Decryptor, read_line};
use crate::error::Error;
use crate::names::{BASE_SUFFIX, History, SEGMENT_SUFFIX, SegmentName};
use crate::retention::Retention;
use crate::segment::{NOT_A_SEGMENT, SegmentHeader, seal_segment};
use crate::storage::{Download, Location, Storage, Upload};

/// The first line and the keyring of a file fit in this many bytes.
const START_BYTES: u64 = 16 * 1024;
/// The subdirectory that receives the files of abandoned epochs.
const ABANDONED: &str = "abandoned";

/// A handle to an archive. Every request to its storage has a timeout.
#[derive(Clone)]
pub struct Archive {
    storage: Storage,
}

impl Archive {
    /// Configures the access, for S3 from the `AWS_*` environment variables. It does not contact the storage.
    pub fn open(location: &Location) -> Result<Archive, Error> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Archive::open_with(location, variables)
    }

    /// Like [`Archive::open`], with `variables` instead of the environment.
    pub fn open_with(
        location: &Location,
        variables: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<Archive, Error> {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Ok(Archive { storage: Storage::open(location, variables)? })
    }

    /// Returns the location.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.storage.location
    }

    /// Lists the archive, and reads the first line of each base backup. A missing directory is empty.
    #[boxed]
    pub async fn catalog(&self) -> Result<Catalog, Error> {
        let mut bases = Vec::new();
        let mut segments = Vec::new();
        let mut damaged = Vec::new();
        let mut renamed = Vec::new();
        for (name, bytes) in self.storage.list().await? {
            if let Some(name) = SegmentName::parse(&name) {
                segments.push(Segment { name, bytes });
            } else if name.ends_with(BASE_SUFFIX) {
                let Some(start) = self.first_bytes(&name, LINE_BYTES_MAX as u64).await? else { continue };
                match Summary::parse(&start) {
                    Some(summary) => bases.push(Base { name, bytes, summary }),
                    None => damaged.push(name),
                }
            } else if name.to_ascii_lowercase().contains(SEGMENT_SUFFIX) {
                let header = self.start(&name).await?.and_then(|start| SegmentHeader::parse(&start));
                // A compressed segment can be recognized only by its name.
                let stem = name.split_inclusive(SEGMENT_SUFFIX).next().and_then(SegmentName::parse);
                renamed.extend(header.map(|header| header.name).or(stem).map(|original| (name, original)));
            }
        }
        bases.sort_by_key(|base| (base.revision(), base.summary.header.time));
        segments.sort_unstable_by_key(|segment| segment.name);
        Ok(Catalog { bases, segments, location: self.location().clone(), damaged, renamed })
    }

    /// Returns whether the file exists.
    #[boxed]
    pub async fn contains(&self, name: &str) -> Result<bool, Error> {
        Ok(self.storage.size(name).await?.is_some())
    }

    /// Reads the first line of a segment, without authenticating it.
    #[boxed]
    pub async fn header(&self, segment: &Segment) -> Result<SegmentHeader, Error> {
        let name = segment.name.to_string();
        let start = self.storage.read(&name, 0..segment.bytes.min(START_BYTES)).await?;
        let unusable = |reason| Error::Unusable { path: self.location().path(&name), reason };
        let header = SegmentHeader::parse(&start).ok_or_else(|| unusable(NOT_A_SEGMENT.to_owned()))?;
        header.check_name(segment.name).map_err(unusable)?;
        Ok(header)
    }

    /// Returns the number of the last audit entry in a base backup or segment, without authenticating it.
    #[boxed]
    pub async fn last_audit_entry(&self, catalog: &Catalog) -> Result<Option<u64>, Error> {
        let base = catalog.bases.last();
        catalog.check_damaged(base, |_| true)?;
        let is_later = |segment: &&Segment| base.is_none_or(|base| segment.name.last > base.revision());
        for segment in catalog.segments.iter().rev().filter(is_later) {
            if let Some(number) = self.header(segment).await?.audit {
                return Ok(Some(number));
            }
        }
        Ok(base.map(|base| base.summary.header.audit))
    }

    /// Returns whether a base backup or segment exists, and `secret` decrypts its first chunk.
    #[boxed]
    pub async fn can_open(&self, name: &str, secret: &Secret) -> Result<bool, Error> {
        let start = self.start(name).await?.unwrap_or_default();
        let mut source = &start[..];
        let keyring = read_line(&mut source).and_then(|line| {
            Decryptor::new("file", std::slice::from_ref(secret), line, source)?.next_chunk()
        });
        Ok(keyring.map(Zeroizing::new).is_ok())
    }

    /// Returns the first 16 KiB of a file, or `None` if it does not exist.
    #[boxed]
    pub async fn start(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.first_bytes(name, START_BYTES).await
    }

    async fn first_bytes(&self, name: &str, count: u64) -> Result<Option<Bytes>, Error> {
        let Some(bytes) = self.storage.size(name).await? else { return Ok(None) };
        let start = self.storage.read(name, 0..bytes.min(count)).await;
        // A writer may be pruning the archive.
        if start.is_err() && !self.contains(name).await? { Ok(None) } else { start.map(Some) }
    }

    /// Begins to write a file.
    #[must_use]
    pub fn upload(&self, name: &str) -> Upload {
        Upload::new(self.storage.clone(), name)
    }

    /// Writes a segment durably, and returns its size. See [`seal_segment`] for the arguments.
    #[boxed]
    pub async fn put_segment(
        &self,
        secret: &Secret,
        header: &SegmentHeader,
        keyring: &[u8],
        entries: &[Entry],
    ) -> Result<u64, Error> {
        let mut upload = self.upload(&header.name.to_string());
        for part in seal_segment(secret, header, keyring, entries)? {
            upload.write(&part?).await?;
        }
        upload.finish().await
    }

    /// Streams a base backup, for [`open_backup`](crate::open_backup).
    #[must_use]
    pub fn download(&self, base: &Base) -> Download {
        Download::new(self.storage.clone(), std::iter::once((base.name.clone(), base.bytes)))
            .begin_file(base.bytes)
    }

    /// Streams the writes in `segments` that follow the revision `after`, whose digest is checked if it is given.
    /// Each segment may use any of `secrets`.
    #[must_use]
    pub fn changes(
        &self,
        segments: &[Segment],
        after: u64,
        digest: Option<Digest>,
        secrets: &[Secret],
    ) -> ChangeReader {
        ChangeReader::new(&self.storage, segments, after, digest, secrets)
    }

    /// Moves the epochs after `revision` into a subdirectory, which is an archive too. Returns its location, or
    /// `None` if there are none. `revision` is the running cluster's, and must be read after `catalog`.
    ///
    /// # Errors
    /// Fails without a change unless the remaining files restore that cluster's epoch.
    #[boxed]
    pub async fn reclaim(&self, mut catalog: Catalog, revision: u64) -> Result<Option<String>, Error> {
        let bases = catalog.bases.extract_if(.., |base| base.revision() > revision);
        let mut files: Vec<(String, u64)> = bases.map(|base| (base.name, base.bytes)).collect();
        let segments = catalog.segments.extract_if(.., |segment| segment.name.history.epoch > revision);
        files.extend(segments.map(|segment| (segment.name.to_string(), segment.bytes)));
        if catalog.plan(Some(catalog.epoch_at(revision)))?.revision() > revision {
            let reason =
                "it has changes that this cluster has lost: restore from it, or use another location";
            return Err(Error::Unusable { path: self.location().to_string(), reason: reason.to_owned() });
        }
        for (name, bytes) in &files {
            // The first attempt may only find out that the provider rejects checksums.
            if self.storage.copy_into(ABANDONED, name, *bytes).await.is_err() {
                self.storage.copy_into(ABANDONED, name, *bytes).await?;
            }
        }
        // Backups go first, because one without segments would count as part of the previous epoch.
        let names: Vec<String> = files.into_iter().map(|(name, _)| name).collect();
        self.storage.delete(&names).await?;
        Ok((!names.is_empty()).then(|| self.location().path(ABANDONED)))
    }

    /// Deletes the expired backups among those that [`base_name`](crate::base_name) named, and then the
    /// segments that no remaining backup needs. `history` is the caller's own.
    ///
    /// Later epochs are left alone. So are earlier ones while the archive is [forked](Error::Forked).
    #[boxed]
    pub async fn prune(&self, history: History, retention: Retention) -> Result<(), Error> {
        let catalog = self.catalog().await?;
        let (bases, segments) = catalog.expired(history, retention)?;
        // Backups go first, so that an interruption leaves none without its segments.
        let bases: Vec<String> = bases.into_iter().map(|base| base.name.clone()).collect();
        self.storage.delete(&bases).await?;
        let segments: Vec<String> = segments.iter().map(SegmentName::to_string).collect();
        self.storage.delete(&segments).await?;
        self.storage.delete_abandoned().await
    }
}
