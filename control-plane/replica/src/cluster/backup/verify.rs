//! Proves that a backup or an archive can be restored, without writing to it.

use std::fmt;
use std::path::Path;

use async_recursion::async_recursion as boxed;
use revoq_archive::{Archive, Catalog, Plan};
use revoq_pki::signer::ClusterAuthority;
use revoq_state::query;

use super::rebuild::{RebuiltState, RestorePoint, hash_rows, rebuild, rebuild_plan};
use super::scratch::ScratchStore;
use super::source::RestoreSource;
use crate::error::Error;
use crate::memory::MemoryBudget;

const OLDER: &str = "any older backup needs its own run, with LOCATION@REVISION";

/// The result of a successful verification.
#[derive(Debug)]
pub struct Verification {
    pub point: RestorePoint,
    /// The earlier base backup that leads to the same rows, or why none could be compared.
    pub compared: Result<String, String>,
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verified up to {}", self.point)?;
        match &self.compared {
            Ok(base) => {
                write!(f, "the earlier backup {base} and its segments lead to the same rows; {OLDER}")
            }
            Err(reason) => {
                write!(f, "the optional comparison with an earlier backup was skipped: {reason}; {OLDER}")
            }
        }
    }
}

/// Restores `source` below the directory `temporary`, which recomputes the digests of its segments.
///
/// A digest covers only changes. The state is therefore restored again from the previous base backup, and must
/// have the same rows.
#[boxed]
pub async fn verify(
    source: &RestoreSource,
    temporary: &Path,
    memory: MemoryBudget,
) -> Result<Verification, Error> {
    let source = &source.resolve().await?;
    let trial = TrialRestore { source, temporary, memory };
    if !source.is_archive() {
        return Ok(Verification {
            point: trial.run(None).await?.0,
            compared: Err("this backup is a single file".to_owned()),
        });
    }
    let (archive, catalog) = source.list().await?;
    let plan = source.plan(&catalog, None)?;
    let (point, rows) = trial.run(Some(PlannedRestore { archive: &archive, plan: &plan })).await?;
    if let Some(name) = catalog.damaged.first() {
        return Err(
            source.unusable(format!("the newest backup restores {point}, but {name} is damaged: delete it"))
        );
    }
    let earlier = match earlier_plan(&catalog, &plan) {
        Ok(earlier) => earlier,
        Err(reason) => return Ok(Verification { point, compared: Err(reason) }),
    };
    let name = earlier.base.name.clone();
    let mut opens = false;
    for secret in &source.secrets {
        opens |= archive.can_open(&name, secret).await?;
    }
    if !opens {
        let reason = format!("{name} needs an earlier secret in `restore_secret`, or is damaged");
        return Ok(Verification { point, compared: Err(reason) });
    }
    let earlier = PlannedRestore { archive: &archive, plan: &earlier };
    let (other_point, other_rows) = trial.run(Some(earlier)).await.map_err(|error| {
        source
            .unusable(format!("the newest backup restores {point}, but the one before it does not: {error}"))
    })?;
    if (other_point.digest, other_rows) != (point.digest, rows) {
        return Err(source.unusable(format!(
            "{name} and {} lead to different states at revision {}: take a new backup, and keep this archive for \
             a bug report",
            plan.base.name, point.revision
        )));
    }
    Ok(Verification { point, compared: Ok(name) })
}

/// Returns the files that reach the end of `plan` from the previous base backup.
fn earlier_plan(catalog: &Catalog, plan: &Plan) -> Result<Plan, String> {
    let history = plan.segments.first().ok_or("the newest backup has no segments")?.name.history;
    let earlier = history.epoch..plan.base.revision();
    let base = catalog.bases.iter().rfind(|base| earlier.contains(&base.revision()));
    let base = base.ok_or("this epoch has no earlier backup")?.clone();
    let segments =
        catalog.chain(history, base.revision()).map_err(|_| format!("a gap follows {}", base.name))?;
    Ok(Plan { base, segments, cluster: plan.cluster })
}

/// A plan, and the archive that holds its objects.
struct PlannedRestore<'a> {
    archive: &'a Archive,
    plan: &'a Plan,
}

struct TrialRestore<'a> {
    source: &'a RestoreSource,
    temporary: &'a Path,
    memory: MemoryBudget,
}

impl TrialRestore<'_> {
    /// Also returns the hash of the rows.
    async fn run(&self, plan: Option<PlannedRestore<'_>>) -> Result<(RestorePoint, Vec<u8>), Error> {
        let path = self.temporary.join(format!("revoq-verify-{:016x}", rand::random::<u64>()));
        let scratch = ScratchStore::create(path, self.memory)
            .map_err(|error| Error::Precondition(format!("{error}; set TMPDIR to a writable directory")))?;
        let trial = async {
            let state = match plan {
                Some(PlannedRestore { archive, plan }) => {
                    rebuild_plan(self.source, archive, plan, &scratch.store).await?
                }
                None => rebuild(self.source, &scratch.store).await?,
            };
            inspect(state).await
        };
        let result = trial.await;
        scratch.close().await;
        result
    }
}

/// Decrypts the rest of what a restore needs: the cluster authority's key, and any messages.
async fn inspect(mut state: RebuiltState) -> Result<(RestorePoint, Vec<u8>), Error> {
    let reader = state.reader()?;
    let cluster = query::cluster(&reader)?.ok_or_else(|| state.base.unusable("it has no cluster"))?;
    ClusterAuthority::reseal(&cluster, &*state.keyring, &*state.keyring)?;
    state.base.try_for_each(|row| row.map(drop))?;
    Ok((state.point, hash_rows(reader).await?))
}
