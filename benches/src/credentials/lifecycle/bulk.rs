//! `revoq-bench bulk`: `revoqctl` imports a PEM bundle, and then revokes its certificates from a file.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use super::CommonArguments;
use super::fixture::{ExternalFleet, LifecycleCluster};
use crate::report::{Figures, repeat};

/// Options of `revoq-bench bulk`.
#[derive(Args, Debug, Serialize)]
pub(crate) struct BulkArguments {
    /// Certificates to import and revoke, each of its own device.
    #[arg(long, default_value_t = 100_000)]
    certificates: usize,
    /// Also measure the servers in this directory, with the revoqctl of this build.
    #[arg(long, value_name = "DIR")]
    beside: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    common: CommonArguments,
}

pub(crate) async fn run(arguments: &BulkArguments) -> Result<()> {
    let fleet = ExternalFleet::generate(arguments.certificates)?;
    let both = async || {
        let mut figures = measure(arguments, None, &fleet).await?;
        if let Some(directory) = &arguments.beside {
            let beside = measure(arguments, Some(directory), &fleet).await?;
            beside.0.iter().for_each(|(name, value)| figures.add("beside", name, *value));
        }
        Ok(figures)
    };
    repeat("bulk", arguments, arguments.common.runs, both).await?;
    Ok(())
}

async fn measure(
    arguments: &BulkArguments,
    binaries: Option<&Path>,
    fleet: &ExternalFleet,
) -> Result<Figures> {
    let cluster = LifecycleCluster::start(arguments.common, binaries, fleet).await?;
    let import = cluster.revoqctl("certificate import {}/fleet.pem --wait");
    let (result, import) = cluster.measure_with_suspensions("import", import).await?;
    ensure!(result["imported"] == arguments.certificates, "the import is incomplete: {result}");
    let sessions = cluster.connect_last().await?;
    let revoke = cluster.revoqctl("certificate revoke --from {}/fleet.csv --yes --wait");
    let (result, revoke) = cluster.measure_with_suspensions("revoke", revoke).await?;
    ensure!(result["credentials"] == arguments.certificates, "the revocation is incomplete: {result}");
    cluster.last_cut_ns(sessions).await?;
    cluster.cluster.stop().await?;
    Ok(Figures([import.0, revoke.0].concat()))
}
