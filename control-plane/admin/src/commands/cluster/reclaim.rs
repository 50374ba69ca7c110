//! `revoqctl cluster backup --reclaim`: repairs an archive to which a restored copy of the cluster has written.

use std::path::Path;

use revoq_archive::{Archive, Location};
use revoq_proto::v1;
use tonic::{Code, Status};

use super::backup::BackupSource;
use crate::error::Error;

/// Returns the note for the operator.
pub(super) async fn run(source: &BackupSource, target: &Path) -> Result<String, Error> {
    let location = Location::parse(&target.to_string_lossy()).map_err(Error::Usage)?;
    let archive = Archive::open(&location)?;
    let catalog = archive.catalog().await?;
    let Some(cluster) = catalog.cluster()? else {
        return Err(Error::Usage(format!("{location} has no segments: pass the replicas' `archive`")));
    };
    // Without the start of a backup, the replica checks the cluster id and sends no segment.
    let request = v1::TakeSegmentsRequest { cluster: Some(cluster.0), ..Default::default() };
    source.segments(request).await?.message().await.map_err(|status| match status.code() {
        Code::FailedPrecondition => Status::failed_precondition(format!(
            "{location} is from another cluster: use that cluster's context or, if it is lost, restore it"
        )),
        _ => status,
    })?;
    // Unlike the cluster's status, the audit log never reports a stale revision.
    let revision = source.audit(0).await?.revision;
    Ok(match archive.reclaim(catalog, revision).await? {
        Some(moved) => format!("moved the files of the restored copy to {moved}"),
        None => format!("{location} has no files of a later copy of this cluster"),
    })
}
