//! The stored data, commands and REST calls of earlier releases work with the current servers.
//!
//! The released binaries write their data during each test. A stored copy would contain private keys, fixed
//! ports, and certificates and tokens that expire.

mod commands;
mod data;
mod hold;
mod rest;
mod rolling;

use std::time::Duration;

use anyhow::Result;
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost, UnpackedRelease};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of current binaries with one broker node and the product's default settings.
fn current(replicas: usize) -> FleetConfig {
    FleetConfig { replicas, brokers: 1, settings: Vec::new(), ..FleetConfig::default() }
}

/// Starts the cluster with the binaries of `release` instead.
async fn start_released(release: &UnpackedRelease, config: FleetConfig) -> Result<ProcessFleet> {
    let replicas = (0..config.replicas).map(|n| (TestClusterHost::Replica(n), release.path("revoq-control")));
    let binaries = replicas.chain([(TestClusterHost::Broker(0), release.path("revoq-broker"))]).collect();
    ProcessFleet::start(FleetConfig { binaries, ..config }).await
}
