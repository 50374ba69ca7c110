//! The keys about archives and restores.

use std::path::Path;

use revoq_archive::{Archive, Location};
use revoq_replica::Error;
use revoq_replica::archiver::ArchiveSettings;
use revoq_replica::cluster::backup::RestoreSource;

use super::{Config, wrong};

impl Config {
    pub(super) fn check_archive(&self) -> Result<(), Error> {
        if self.archive.is_some() && self.secret.is_none() {
            return wrong(
                "secret",
                "",
                "required with archive, which it encrypts; use 32 or more random characters",
            );
        }
        if self.drill && self.restore.is_none() {
            return wrong("drill", "true", "needs `restore`; a restored drill stays one without either key");
        }
        let has_revision = |location: &Path| RestoreSource::new(location, Vec::new()).has_revision();
        if self.drop_later_denials && !self.restore.as_deref().is_some_and(has_revision) {
            let remedy = "needs `restore` with @REVISION, or with a time such as @2027-01-31T09:30:00Z";
            return wrong("drop_later_denials", "true", remedy);
        }
        self.archive_settings().map(drop)
    }

    /// Configures the access to the archive, without contacting it.
    pub(crate) fn archive_settings(&self) -> Result<Option<ArchiveSettings>, Error> {
        let (Some(location), Some(secret)) = (&self.archive, self.secret.clone()) else { return Ok(None) };
        let archive = match Location::parse(location) {
            Ok(Location::Directory(path)) if is_within(&path, &self.data) => {
                let remedy = "must be outside `data`, which is emptied to replace or restore a replica";
                return wrong("archive", location, remedy).map(|()| None);
            }
            Ok(location) => Archive::open(&location)?,
            Err(remedy) => return wrong("archive", "…", &remedy).map(|()| None),
        };
        Ok(Some(ArchiveSettings { archive, secret, keep: self.archive_keep, every: self.archive_every }))
    }
}

/// Does not resolve links, because the archive's file system may hang.
fn is_within(path: &Path, directory: &Path) -> bool {
    let (Ok(path), Ok(directory)) = (std::path::absolute(path), std::path::absolute(directory)) else {
        return false;
    };
    path.strip_prefix(directory).is_ok_and(|rest| !rest.starts_with(".."))
}
