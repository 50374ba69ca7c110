//! A cluster with a generated fleet, in a directory that later invocations can reuse.

use std::path::Path;

use anyhow::{Result, ensure};

use super::certificates::FleetSize;
use super::fill::{FillTimings, fill};
use crate::servers::{ClusterOptions, ReleaseCluster, broker_binary};

/// Describes the fleet. It is written last, so it also marks the directory as complete.
const MANIFEST: &str = "filled.json";

/// Creates a cluster with a fleet in an empty directory, or checks that the directory already has that fleet.
pub(crate) async fn prepare(directory: &Path, size: FleetSize) -> Result<FillTimings> {
    let manifest = directory.join(MANIFEST);
    if manifest.exists() {
        let (found, timings): (FleetSize, FillTimings) = serde_json::from_slice(&std::fs::read(manifest)?)?;
        let FleetSize { certificates, denied, revoke } = found;
        let revoke = if revoke { " --revoke" } else { "" };
        ensure!(
            found == size,
            "it was filled with --certificates {certificates} --denied {denied}{revoke}: pass the same flags, \
             or use another directory"
        );
        println!("reusing {}", directory.display());
        return Ok(timings);
    }
    std::fs::create_dir_all(directory)?;
    ensure!(directory.read_dir()?.next().is_none(), "it has files but no {MANIFEST}: use an empty directory");
    let mut cluster = open(Some(directory), 1).await?;
    cluster.terminate_replica(0).await?;
    let timings = fill(&cluster.replica_data(0), size).await?;
    std::fs::write(manifest, serde_json::to_vec(&(size, timings))?)?;
    Ok(timings)
}

/// Starts replicas with a console, and waits until they all serve.
pub(super) async fn open(data: Option<&Path>, replicas: usize) -> Result<ReleaseCluster> {
    let replica_environment = &[("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0".to_owned())];
    let options = ClusterOptions { data, replica_environment, ..Default::default() };
    let cluster = ReleaseCluster::start_replicas(&broker_binary(None)?, replicas, options).await?;
    for n in 0..replicas {
        cluster.connect(n).await?;
    }
    Ok(cluster)
}
