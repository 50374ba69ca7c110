//! Brings the survivor of a forced recovery up to the end of the archive.
//!
//! The archive holds only committed entries. The survivor's log may end earlier, or end in entries of a deposed
//! leader. If the log leads to the archived state, its later entries may be committed too, and are kept.
//! Otherwise the archived state replaces the survivor's.

use revoq_archive::{Archive, Plan};
use revoq_consensus::{StateReader, Store, Survivor};
use revoq_credentials::NodeId;
use revoq_pki::{Keyring, KeysById};
use revoq_state::query;
use tracing::{info, warn};

use super::history::history;
use super::rebuild::{hash_rows, rebuild_plan};
use super::scratch::ScratchStore;
use super::source::{RestoreSource, last_epoch, revisions};
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::state::data::DataDirectory;

/// The archived state is rebuilt here, below the credential store. An interrupted run leaves it behind.
const SCRATCH_DIRECTORY: &str = "archived";

/// Uses each of `sources`, or only the one that names a revision. An archive changes the survivor only after it
/// was read completely.
pub(crate) async fn catch_up(
    survivor: &mut Survivor,
    data: &DataDirectory,
    keyring: &Keyring,
    sources: &[RestoreSource],
    memory: MemoryBudget,
) -> Result<(), Error> {
    let path = data.state().join(SCRATCH_DIRECTORY);
    if path.exists() {
        std::fs::remove_dir_all(&path).map_err(Error::file(&path))?;
    }
    let epoch = history(&survivor.reader()?, keyring)?.epoch;
    let advise = |error: Error| match error {
        Error::Archive(_) | Error::Backup { .. } => Error::Backup {
            path: data.state(),
            reason: format!(
                "the forced recovery cannot catch up from the archive: {error}. To recover only what this replica \
                 has, start it once without `archive` and `restore`"
            ),
        },
        error => error,
    };
    // A revision of an earlier epoch is left over from the recovery that began this one.
    let chosen = sources.iter().find_map(|source| source.until).filter(|until| *until >= epoch);
    for source in sources {
        if source.time.is_some() {
            warn!(archive = %source, "ignoring `restore`: a forced recovery takes a revision, but no time");
            continue;
        }
        if source.until != chosen {
            warn!(archive = %source, "not catching up from this archive, because of the revision in `restore`");
            continue;
        }
        let needed = needed_files(source, survivor.reader()?, keyring).await.map_err(advise)?;
        let Some((archive, plan)) = needed else {
            info!(archive = %source, "the archive has nothing that this replica lacks");
            continue;
        };
        let scratch = ScratchStore::create(path.clone(), memory)?;
        let merged = merge(survivor, data, keyring, source, &archive, &plan, &scratch.store).await;
        scratch.close().await;
        merged.map_err(advise)?;
    }
    Ok(())
}

async fn needed_files(
    source: &RestoreSource,
    state: StateReader,
    keyring: &Keyring,
) -> Result<Option<(Archive, Plan)>, Error> {
    let own = history(&state, keyring)?;
    let applied = state.applied();
    let digest = state.digest();
    let has_keys = query::sealing_keys(&state)?.needed().all(|id| keyring.key(id).is_ok());
    let (archive, catalog) = source.list().await?;
    catalog.check_cluster(own.cluster)?;
    if let Some(later) = last_epoch(&catalog).filter(|epoch| *epoch > own.epoch) {
        let epochs = catalog.segments.iter().map(|segment| segment.name.history.epoch);
        let next = epochs.filter(|epoch| *epoch > own.epoch).min().unwrap_or(later);
        let last = revisions(&catalog).filter(|revision| *revision < next).max().unwrap_or(applied);
        return Err(source.unusable(format!(
            "the cluster was already recovered elsewhere, as epoch {later}. Restore the archive into empty data \
             directories or, if that was a drill, set `restore` to {source}@{last}"
        )));
    }
    let is_needed = match revisions(&catalog).max() {
        Some(last) if last < applied => !has_keys && last >= own.epoch,
        // An interrupted run may have applied uncommitted entries up to here.
        Some(last) if last == applied => {
            match catalog.segments.iter().find(|segment| segment.name.last == last) {
                Some(segment) => !has_keys || archive.header(segment).await?.digest != digest,
                None => true,
            }
        }
        // The plan rejects an empty archive, which may be a volume that is not mounted.
        _ => true,
    };
    Ok(if is_needed { Some((archive, source.plan(&catalog, Some(own.epoch))?)) } else { None })
}

async fn merge(
    survivor: &mut Survivor,
    data: &DataDirectory,
    keyring: &Keyring,
    source: &RestoreSource,
    archive: &Archive,
    plan: &Plan,
    scratch: &Store,
) -> Result<(), Error> {
    let archived = rebuild_plan(source, archive, plan, scratch).await?;
    if history(&archived.reader()?, &archived.keyring)? != history(&survivor.reader()?, keyring)? {
        return Err(archived.base.unusable("this backup is from another cluster or epoch: move it away"));
    }
    if archived.point.revision > survivor.reader()?.applied()
        && query::node(&archived.reader()?, NodeId(survivor.node()))?.is_none()
    {
        return Err(source.unusable(
            "the cluster had removed this replica: restore the archive into empty data directories instead",
        ));
    }
    let mut keys = KeysById::new();
    for id in archived.keyring.ids() {
        keys.insert(id, archived.keyring.key(id)?.key);
    }
    keyring.update(|held| held.extend(keys), |encoded| data.write_keyring(encoded))?;
    let point = archived.point;
    survivor.apply_until(point.revision).await?;
    let own = survivor.reader()?;
    let applied = own.applied();
    let is_included = match point.digest {
        _ if applied != point.revision => applied > point.revision,
        Some(digest) => own.digest() == digest.0,
        None => hash_rows(own).await? == hash_rows(archived.reader()?).await?,
    };
    if is_included {
        info!("this replica's log includes the archive, which ends at {point}");
    } else {
        survivor.replace(&archived.seed).await?;
        warn!(own = applied, "caught up from the archive, to {point}");
    }
    Ok(())
}
