//! The configuration keys that were added after 0.3.0. A new field in [`Config`] would break struct literals.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use revoq_archive::{Archive, Location};
use revoq_proto::key_file::SecretSource;
use revoq_replica::Error;
use revoq_replica::archiver::ArchiveSettings;
use revoq_replica::cluster::backup::RestoreSource;

use super::{Config, ExtendedArgs, SignerConfig, layers, wrong};

/// The complete configuration of a replica. It dereferences to [`Config`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtendedConfig {
    /// The keys of release 0.3.0.
    pub base: Config,
    /// The directory or `s3://BUCKET/PREFIX` to which the leader archives every change. Needs `secret`.
    pub archive: Option<String>,
    /// The number of base backups that the archive retains.
    pub archive_keep: usize,
    /// The interval between base backups.
    pub archive_every: Duration,
    /// The size limit of the journal in bytes. `None` derives it from the size of the disk.
    pub journal_bytes: Option<u64>,
    /// Whether `restore` creates a drill, which never writes an archive or uses a bridge or webhook.
    pub drill: bool,
    /// Whether `restore` drops the denials after its revision or time, which broker nodes would otherwise repeat.
    pub drop_later_denials: bool,
    /// How long `revoq-control` keeps serving after SIGTERM while a quorum depends on it. None by default.
    pub quorum_wait: Option<Duration>,
    /// The signer that holds the external keys of authorities.
    pub signer: SignerConfig,
    /// The file that gives `secret`, if one does.
    pub secret_source: Option<SecretSource>,
}

impl ExtendedConfig {
    /// Reads file, environment and flags.
    pub fn load(args: &ExtendedArgs) -> Result<ExtendedConfig, Error> {
        layers::load(args, |name| std::env::var_os(name))
    }

    /// Like [`ExtendedConfig::load`], but requires no key and checks no constraint between values.
    pub fn load_partial(args: &ExtendedArgs) -> Result<ExtendedConfig, Error> {
        layers::merge(args, |name| std::env::var_os(name))
    }

    /// Applies a file, which may be partial. Call [`ExtendedConfig::check`] afterwards to validate the result.
    pub fn read(&mut self, file: &Path) -> Result<(), Error> {
        layers::read_file(self, file)
    }

    /// Checks the constraints between values.
    pub fn check(&self) -> Result<(), Error> {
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
        self.archive_settings()?;
        self.signer.open()?;
        self.base.check()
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

    /// Fails instead of dropping a key that the operator relies on.
    pub(super) fn into_base(self) -> Result<Config, Error> {
        let remedy = "not supported by `Config`; this program must use `ExtendedConfig`";
        if let Some(archive) = &self.archive {
            wrong("archive", archive, remedy)?;
        }
        if self.drill || self.drop_later_denials {
            wrong(if self.drill { "drill" } else { "drop_later_denials" }, "true", remedy)?;
        }
        if let Some(wait) = self.quorum_wait {
            wrong("timings.quorum_wait", &format!("{wait:?}"), remedy)?;
        }
        if self.signer != SignerConfig::default() {
            wrong("signer", "…", remedy)?;
        }
        Ok(self.base)
    }
}

/// Does not resolve links, because the archive's file system may hang.
fn is_within(path: &Path, directory: &Path) -> bool {
    let (Ok(path), Ok(directory)) = (std::path::absolute(path), std::path::absolute(directory)) else {
        return false;
    };
    path.strip_prefix(directory).is_ok_and(|rest| !rest.starts_with(".."))
}

impl From<Config> for ExtendedConfig {
    fn from(base: Config) -> ExtendedConfig {
        ExtendedConfig {
            base,
            archive: None,
            archive_keep: 7,
            archive_every: Duration::from_secs(24 * 3_600),
            journal_bytes: None,
            drill: false,
            drop_later_denials: false,
            quorum_wait: None,
            signer: SignerConfig::default(),
            secret_source: None,
        }
    }
}

impl Deref for ExtendedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

impl DerefMut for ExtendedConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.base
    }
}
