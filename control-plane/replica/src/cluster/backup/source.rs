//! The backup file or archive to recover from.

use std::fmt;
use std::path::{Path, PathBuf};

use revoq_api::view::parse_time;
use revoq_archive::{Archive, Base, Catalog, Error as ArchiveError, Location, Plan};
use revoq_credentials::Millis;
use revoq_proto::secret::Secret;
use tracing::warn;

use super::archived_audit::ArchivedAudit;
use crate::error::Error;

/// A backup file or an archive, and the secrets that may open its files.
#[derive(Clone)]
pub struct RestoreSource {
    pub(super) path: PathBuf,
    /// The revision at which the operator chose to stop.
    pub(super) until: Option<u64>,
    /// The time at which the operator chose to stop. [`RestoreSource::resolve`] finds its revision.
    pub(super) time: Option<Millis>,
    pub(super) secrets: Vec<Secret>,
    /// The archive of the restored replica, which may continue this source.
    pub own_archive: Option<PathBuf>,
    /// Whether the restored cluster is a drill.
    pub is_drill: bool,
    /// Whether broker nodes must not repeat the denials after the chosen revision.
    pub drops_later_denials: bool,
}

impl RestoreSource {
    /// `location` is a file, or else a directory or S3 URL with an optional `@REVISION` or `@TIME`.
    pub fn new(location: &Path, secrets: Vec<Secret>) -> RestoreSource {
        let split = location.to_str().filter(|_| !location.exists()).and_then(|text| text.rsplit_once('@'));
        let (path, end) = split.unwrap_or_default();
        // A date alone may be part of an S3 prefix.
        let time = parse_time(end).filter(|_| end.contains(':')).and_then(|time| u64::try_from(time).ok());
        match (end.parse::<u64>().ok(), time.map(Millis)) {
            (None, None) => RestoreSource::whole(location, secrets),
            (until, time) => RestoreSource { until, time, ..RestoreSource::whole(Path::new(path), secrets) },
        }
    }

    /// Like [`RestoreSource::new`], but `@` has no meaning.
    pub fn whole(location: &Path, secrets: Vec<Secret>) -> RestoreSource {
        RestoreSource {
            path: location.to_owned(),
            until: None,
            time: None,
            secrets,
            own_archive: None,
            is_drill: false,
            drops_later_denials: false,
        }
    }

    /// Returns false for a single file, and for a path that does not exist.
    pub fn is_archive(&self) -> bool {
        self.path.is_dir() || !matches!(self.location(), Ok(Location::Directory(_)))
    }

    /// Returns whether the location names a revision, by its number or by a time.
    pub fn has_revision(&self) -> bool {
        self.until.is_some() || self.time.is_some()
    }

    /// Checks that the location is valid and, unless it is in S3, that it can be opened.
    pub fn check_readable(&self) -> Result<(), Error> {
        match self.location().map_err(|reason| self.unusable(reason))? {
            Location::Directory(path) => {
                std::fs::File::open(path).map(drop).map_err(|error| self.unusable(error.to_string()))
            }
            remote => Ok(Archive::open(&remote).map(drop)?),
        }
    }

    /// Returns this source with the revision of its time, if it names one.
    pub(super) async fn resolve(&self) -> Result<RestoreSource, Error> {
        let mut source = self.clone();
        if let Some(time) = self.time.filter(|_| self.is_archive()) {
            source.until = Some(ArchivedAudit::open(self).await?.revision_at(time).await?);
        }
        Ok(source)
    }

    fn location(&self) -> Result<Location, String> {
        self.path.to_str().map_or_else(|| Ok(Location::Directory(self.path.clone())), Location::parse)
    }

    /// Returns the last audit entry that `cluster backup --keep` has exported to the directory.
    pub(super) fn last_saved_entry(&self) -> Result<Option<u64>, Error> {
        if !self.path.is_dir() {
            return Ok(None);
        }
        let mut last = None;
        for file in self.path.read_dir().map_err(Error::file(&self.path))? {
            let name = file.map_err(Error::file(&self.path))?.file_name();
            let range = name.to_str().and_then(|name| name.strip_prefix("audit-")?.strip_suffix(".json"));
            last = last.max(range.and_then(|range| range.split_once('-')?.1.parse::<u64>().ok()));
        }
        Ok(last)
    }

    pub(super) fn unusable(&self, reason: impl Into<String>) -> Error {
        Error::Backup { path: self.to_string().into(), reason: reason.into() }
    }

    /// Lists the archive, without the files that follow the chosen revision.
    pub(super) async fn list(&self) -> Result<(Archive, Catalog), Error> {
        let archive = Archive::open(&self.location().map_err(|reason| self.unusable(reason))?)?;
        let mut catalog = archive.catalog().await?;
        if let (Some(until), Some(last)) = (self.until, revisions(&catalog).max()) {
            let nearest = revisions(&catalog).min_by_key(|end| end.abs_diff(until)).unwrap_or(last);
            if let Some(oldest) = catalog.bases.first().map(Base::revision).filter(|oldest| *oldest > until) {
                return Err(self.unusable(format!(
                    "no base backup is as old as revision {until}: choose {oldest} or later"
                )));
            }
            if !catalog.truncate(until) {
                return Err(self.unusable(format!(
                    "no backup or segment has revision {until}; the nearest ends at {nearest}"
                )));
            }
            if last > until {
                warn!(until, last, "leaving out the later revisions of the archive, as requested");
            }
        }
        Ok((archive, catalog))
    }

    /// Selects the files of `epoch`. The default is the epoch of the chosen revision, or else the latest.
    pub(super) fn plan(&self, catalog: &Catalog, epoch: Option<u64>) -> Result<Plan, Error> {
        catalog.plan(epoch.or(self.until.and(last_epoch(catalog)))).map_err(|error| match error {
            ArchiveError::Missing { first, .. } => offer_less(self, &error, first - 1),
            ArchiveError::NoBase { epoch: Some(epoch), .. } => {
                match revisions(catalog).filter(|revision| *revision < epoch).max() {
                    Some(intact) => offer_less(self, &error, intact),
                    None => error.into(),
                }
            }
            ArchiveError::Forked { reached, .. } => {
                let last = revisions(catalog).max().unwrap_or_default();
                self.unusable(format!(
                    "{error}. Restore the one that served your devices last: {self}@{reached} or {self}@{last}"
                ))
            }
            error => error.into(),
        })
    }
}

/// The location. An invalid URL is not shown, because it may contain a password.
impl fmt::Display for RestoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.location() {
            Ok(location) => write!(f, "{location}"),
            Err(_) => f.write_str("the location of the archive"),
        }
    }
}

/// Adds how to continue without a file that follows the revision `intact`.
pub(super) fn offer_less(location: &impl fmt::Display, error: &ArchiveError, intact: u64) -> Error {
    let reason = format!(
        "{error}. To give up every change after revision {intact}, including revocations, set `restore` to \
         {location}@{intact}"
    );
    Error::Backup { path: location.to_string().into(), reason }
}

/// The revisions at which the files of an archive end.
pub(crate) fn revisions(catalog: &Catalog) -> impl Iterator<Item = u64> {
    catalog.bases.iter().map(Base::revision).chain(catalog.segments.iter().map(|segment| segment.name.last))
}

pub(super) fn last_epoch(catalog: &Catalog) -> Option<u64> {
    catalog.segments.iter().map(|segment| segment.name.history.epoch).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_can_end_in_a_revision() {
        for (text, shown, until) in [
            ("/none/archive@17", "/none/archive", Some(17)),
            ("s3://bucket/a@b@17", "s3://bucket/a@b", Some(17)),
            ("/none/archive@2027-01-02T13:00:00+01:00", "/none/archive", None),
            ("s3://bucket/a@2027-01-02", "s3://bucket/a@2027-01-02", None),
            ("/none/user@host", "/none/user@host", None),
            ("s3://key:password@bucket", "the location of the archive", None),
        ] {
            let source = RestoreSource::new(Path::new(text), Vec::new());
            assert_eq!((source.to_string().as_str(), source.until), (shown, until));
        }
    }
}
