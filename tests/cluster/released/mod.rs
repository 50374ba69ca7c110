//! The stored data of every release, and the nodes and REST calls of the previous one, work with the current servers.
//!
//! The released binaries write their data during each test. A stored copy would contain private keys, fixed
//! ports, and certificates and tokens that expire.

mod commands;
mod data;
mod defaults;
mod hold;
mod rest;
pub(crate) mod rolling;
mod traffic;

use std::time::Duration;

use anyhow::Result;
use revoq_tests::{FleetConfig, ProcessFleet, UnpackedRelease};

pub(crate) const HOLD: (&str, &str) = ("REVOQ_CONTROL_UPGRADE_HOLD", "true");
pub(crate) const FINALIZE: &str = "cluster finalize-upgrade --yes";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of current binaries with one broker node and the product's default settings.
fn current(replicas: usize) -> FleetConfig {
    FleetConfig { settings: Vec::new(), ..FleetConfig::sized(replicas, 1) }
}

/// Starts the cluster with the binaries of `release` instead.
async fn start_released(release: &UnpackedRelease, config: FleetConfig) -> Result<ProcessFleet> {
    let binaries = release.binaries(0..config.replicas, 0..config.brokers);
    ProcessFleet::start(FleetConfig { binaries, ..config }).await
}
