//! `revoq-bench archive`: the lag of the continuous archive, its cost for fences, and the time to restore it.

mod fence;
mod fixture;
mod lag;
mod restore;

use std::num::{NonZeroU32, NonZeroUsize};

use anyhow::Result;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::report::{Figures, Thresholds, repeat};
use fixture::{BenchArchive, Storage};

/// Options of `revoq-bench archive`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct ArchiveArguments {
    /// The measurement.
    #[arg(long, value_enum, default_value_t = Scenario::Lag)]
    scenario: Scenario,
    /// The kind of archive.
    #[arg(long, value_enum, default_value_t = Storage::Directory)]
    storage: Storage,
    /// For `lag` and `fence`: replicas of the control plane.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// For `lag` and `fence`: how long each cluster is measured.
    #[arg(long, default_value = "20")]
    seconds: NonZeroU32,
    /// For `lag`: changes per second.
    #[arg(long, default_value = "100")]
    rate: NonZeroU32,
    /// For `restore`: certificates in the base backup.
    #[arg(long, default_value = "1000000")]
    certificates: NonZeroUsize,
    /// For `restore`: changes after the base backup.
    #[arg(long, default_value_t = 100_000)]
    changes: usize,
    /// Runs, each with a new cluster and archive.
    #[arg(long, default_value = "1")]
    runs: NonZeroUsize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Scenario {
    /// The time until a change is archived, if nobody waits for it.
    Lag,
    /// The time to the fence, compared with a cluster without an archive.
    Fence,
    /// The time and memory of a restore.
    Restore,
}

pub(crate) async fn run(arguments: &ArchiveArguments) -> Result<()> {
    let runs = repeat("archive", arguments, arguments.runs, async || {
        let archive = BenchArchive::create(arguments.storage).await?;
        match arguments.scenario {
            Scenario::Lag => Box::pin(lag::measure(arguments, &archive)).await,
            Scenario::Fence => Box::pin(fence::measure(arguments, &archive)).await,
            Scenario::Restore => Box::pin(restore::measure(arguments, &archive)).await,
        }
    })
    .await?;
    let median = |name, limit| (name, Figures::summarize(&runs, name).median, limit);
    arguments.thresholds.check(&match arguments.scenario {
        Scenario::Lag => vec![median("lag.p99_ms", 2_000.0)],
        Scenario::Fence => vec![("ratio.p50, best run", Figures::summarize(&runs, "ratio.p50").low, 1.1)],
        Scenario::Restore => {
            vec![median("restore.seconds", 120.0), median("restore.peak_mib", restore::MEMORY_MIB)]
        }
    })
}
