//! Archiving the credential store's changes, and restoring a lost cluster from the archive.

mod continuous;
mod restore;
mod restore_options;
mod s3;
mod schedule;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::process::{ProcessOutput, binary, run_with};
use revoq_tests::{FleetConfig, ProcessFleet, fleet};
use tokio::process::Command;

use crate::revoqctl::succeed;

/// Time limit for archiving, restoring or opening, even under heavy load.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A fleet whose replicas share a secret, and archive to `location`: a directory or an S3 URL.
pub(crate) fn archiving(location: impl AsRef<Path>, replicas: usize, brokers: usize) -> FleetConfig {
    let location: &str = location.as_ref().display().to_string().leak();
    FleetConfig {
        has_static_peers: replicas > 1,
        replica_environment: vec![
            ("REVOQ_CONTROL_SECRET", fleet::SECRET),
            ("REVOQ_CONTROL_ARCHIVE", location),
        ],
        ..FleetConfig::sized(replicas, brokers)
    }
}

/// Waits until the first replica's current revision is archived, and returns it.
pub(crate) async fn wait_archived(fleet: &ProcessFleet) -> Result<u64> {
    let revision = fleet.status(0).await?.revision;
    succeed(fleet, &format!("cluster fence {revision} --archived")).await?;
    Ok(revision)
}

/// Starts the destroyed replicas from `location`, opens the cluster, and waits until it is ready. Returns the
/// output of `cluster open`.
pub(crate) async fn restore_and_open(
    fleet: &ProcessFleet,
    location: impl AsRef<Path>,
) -> Result<ProcessOutput> {
    let context = crate::backup::restore(fleet, location.as_ref()).await?;
    let opened = succeed(fleet, &format!("{context} cluster open --yes")).await?;
    fleet.wait_ready().await?;
    Ok(opened)
}

/// Runs `revoq-control --verify-archive` with the fleet's secret, unless `environment` has another.
async fn verify(location: impl AsRef<Path>, environment: &[(&str, &str)]) -> Result<ProcessOutput> {
    let mut command = Command::new(binary("revoq-control")?);
    command.arg("--verify-archive").arg(location.as_ref());
    run_with(command.env("REVOQ_CONTROL_SECRET", fleet::SECRET).envs(environment.iter().copied())).await
}

async fn expect_valid(location: impl AsRef<Path>, environment: &[(&str, &str)]) -> Result<()> {
    let verified = verify(location, environment).await?;
    ensure!(verified.code == 0, "{verified:?}");
    Ok(())
}

/// The files whose names end in `suffix`, in order.
fn files(directory: &Path, suffix: &str) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    paths.sort();
    Ok(paths)
}
