//! Benchmarks of large credential changes, and of suspensions while they run.

pub(crate) mod bulk;
pub(crate) mod crl;
mod fixture;
pub(crate) mod issue;
mod suspensions;

use std::num::NonZeroUsize;

use clap::Args;
use serde::Serialize;

/// The options that these benchmarks share.
#[derive(Args, Clone, Copy, Debug, Serialize)]
struct CommonArguments {
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Broker nodes.
    #[arg(long, default_value = "3")]
    brokers: NonZeroUsize,
    /// Suspensions per second during each change.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    suspension_rate: u32,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
}
