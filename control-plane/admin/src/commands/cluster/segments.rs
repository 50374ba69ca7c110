//! The segments in a directory of `revoqctl cluster backup --keep`.

use std::path::Path;

use revoq_archive::{Archive, Base, Catalog, History, Location, Retention, SegmentHeader};
use revoq_proto::v1;
use tonic::{Status, Streaming};

use super::backup::BackupSource;
use crate::error::Error;

/// Appends segments to a directory of backups.
pub(super) struct SegmentDirectory<'a> {
    archive: Archive,
    source: &'a BackupSource,
    /// The history of the last segment that this run has saved.
    history: Option<History>,
}

impl<'a> SegmentDirectory<'a> {
    pub(super) async fn open(path: &Path, source: &'a BackupSource) -> Result<SegmentDirectory<'a>, Error> {
        let archive = Archive::open(&Location::Directory(path.to_owned()))?;
        // `--keep` would delete the backups that `archive_keep` retains.
        if let Some(base) = archive.catalog().await?.bases.iter().find(|base| base.is_continuous()) {
            return Err(Error::Usage(format!(
                "{} belongs to the replicas' continuous archive: write to another directory",
                path.join(&base.name).display()
            )));
        }
        Ok(SegmentDirectory { archive, source, history: None })
    }

    /// Saves the changes that `backup` and its segments lack. Returns the reason if that needs a new backup.
    pub(super) async fn extend(&mut self, backup: &Path) -> Result<Option<String>, Error> {
        let catalog = self.archive.catalog().await?;
        let Some(base) = catalog.bases.iter().find(|base| backup.ends_with(&base.name)) else {
            return Ok(Some(format!("{} is hidden or was deleted", backup.display())));
        };
        let last = match self.last_segment(&catalog, base).await {
            Ok(last) => last,
            Err(revoq_archive::Error::Missing { path, .. }) => return Ok(Some(format!("{path} is missing"))),
            Err(damage @ revoq_archive::Error::Unusable { .. }) => return Ok(Some(damage.to_string())),
            Err(error) => return Err(error.into()),
        };
        let request = v1::TakeSegmentsRequest {
            backup_start: self.archive.start(&base.name).await?.unwrap_or_default(),
            after: last.map_or(base.revision(), |last| last.name.last),
            digest: last.map_or_default(|last| last.digest.to_vec().into()),
            cluster: catalog.cluster()?.map(|cluster| cluster.0),
            ..Default::default()
        };
        self.save(self.source.segments(request).await?).await
    }

    /// Deletes the segments that no backup in the directory needs.
    pub(super) async fn prune(&self) -> Result<(), Error> {
        let Some(history) = self.history else { return Ok(()) };
        Ok(self.archive.prune(history, Retention::newest(usize::MAX)).await?)
    }

    async fn last_segment(
        &self,
        catalog: &Catalog,
        base: &Base,
    ) -> Result<Option<SegmentHeader>, revoq_archive::Error> {
        match catalog.segments_after(base)?.last() {
            Some(segment) => self.archive.header(segment).await.map(Some),
            None => Ok(None),
        }
    }

    async fn save(&mut self, mut parts: Streaming<v1::SegmentPart>) -> Result<Option<String>, Error> {
        let interrupted = || Status::unavailable("the replica stopped in the middle of a segment; try again");
        while let Some(mut part) = parts.message().await? {
            if !part.gap.is_empty() {
                return Ok(Some(part.gap));
            }
            let header =
                SegmentHeader::parse(&part.data).ok_or(Error::IncompleteResponse("a segment header"))?;
            let mut upload = self.archive.upload(&header.name.to_string());
            upload.write(&part.data).await?;
            while !part.is_last {
                part = parts.message().await?.ok_or_else(interrupted)?;
                upload.write(&part.data).await?;
            }
            upload.finish().await?;
            self.history = Some(header.name.history);
        }
        Ok(None)
    }
}
