//! Selects the backups and archives that a replica reads.

use std::path::Path;

use async_recursion::async_recursion as boxed;
use revoq_replica::Error;
use revoq_replica::cluster::backup::{RestoreSource, Verification, verify};
use revoq_replica::memory::MemoryBudget;
use revoq_replica::state::CredentialState;
use revoq_state::query;
use tracing::warn;

use crate::config::Config;

/// Returns the backup or archive from which to bootstrap.
pub(crate) fn source(config: &Config) -> Option<RestoreSource> {
    let mut source = RestoreSource::new(config.restore.as_ref()?, config.backup_secrets());
    source.own_archive = config.archive.as_ref().map(Into::into);
    source.is_drill = config.drill;
    source.drops_later_denials = config.drop_later_denials;
    Some(source)
}

/// Fails if the operator asked for a drill, but the replica belongs to an ordinary cluster. A replica that has just
/// joined may have no state yet.
pub(crate) fn check_drill(config: &Config, state: &CredentialState) -> Result<(), Error> {
    if config.drill && query::cluster(&state.stale_read()?)?.is_some() && !state.is_drill() {
        let remedy = "this replica's cluster is not a drill; start every replica of a drill with `drill` and an \
                      empty data directory";
        let origin = "configuration".to_owned();
        let key = "drill".to_owned();
        return Err(Error::Config { origin, key, value: "true".to_owned(), remedy: remedy.to_owned() });
    }
    Ok(())
}

/// Returns the archives from which a forced recovery can catch up.
pub(crate) fn recovery_archives(config: &Config) -> Vec<RestoreSource> {
    if config.drop_later_denials {
        warn!("`drop_later_denials` is ignored in a forced recovery");
    }
    let own = config
        .archive
        .iter()
        .map(|location| RestoreSource::whole(Path::new(location), config.backup_secrets()));
    let mut archives: Vec<_> = own.collect();
    match source(config) {
        Some(restore) if !restore.is_archive() => {
            warn!(%restore, "`restore` is ignored: it is not an archive");
        }
        restore => archives.extend(restore),
    }
    archives
}

/// Restores a backup or archive into a temporary directory, with the secrets of `config`. It uses no data
/// directory, and contacts no replica.
#[boxed]
pub async fn verify_archive(location: &Path, config: &Config) -> Result<Verification, Error> {
    let secrets = config.backup_secrets();
    if secrets.is_empty() {
        let remedy = "required with --verify-archive; set REVOQ_CONTROL_SECRET, or pass --config".to_owned();
        let origin = "configuration".to_owned();
        let key = "secret".to_owned();
        return Err(Error::Config { origin, key, value: String::new(), remedy });
    }
    revoq_resources::open_files::raise_limit();
    let memory = MemoryBudget::of(config.limits.memory);
    verify(&RestoreSource::new(location, secrets), &std::env::temp_dir(), memory).await
}
