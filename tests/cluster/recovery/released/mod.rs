//! Upgrades of data that the released binaries write during each test.

mod migration;
mod recovered;

use revoq_tests::faketime::FakeClock;
use revoq_tests::process::binary;
use revoq_tests::released::{FOURTH, UnpackedRelease};

use super::*;
use crate::released::HOLD;

async fn start(release: &UnpackedRelease, config: FleetConfig) -> Result<ProcessFleet> {
    ProcessFleet::start(FleetConfig { binaries: release.binaries(0..config.replicas, 0..1), ..config }).await
}
