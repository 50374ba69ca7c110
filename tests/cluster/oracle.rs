//! Random clients against one broker node, checked by the delivery oracle.

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_credentials::SessionStorageMode;
use revoq_tests::oracle::{DeliveryOracle, RunLength, seeded_round};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet};

const STEPS: usize = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordering_duplicates_and_losses_conform_to_the_standard() -> Result<()> {
    let mut plan = FleetConfig::single("optional", [ListenerKind::Tcp]);
    plan.settings.push(("sessions", "node"));
    let fleet = ProcessFleet::start(plan).await?;
    let device = fleet.issue("oracle").await?;
    seeded_round(async |seed| play(&fleet, &device, seed).await).await
}

async fn play(fleet: &ProcessFleet, device: &DeviceWithCertificate, seed: u64) -> Result<()> {
    let mut oracle = DeliveryOracle::begin(fleet, device, SessionStorageMode::Node, seed).await?;
    oracle.run(RunLength::Steps(STEPS)).await?;
    eprintln!("{}", oracle.finish().await?);
    // Reaching a limit would permit message loss, and so weaken the check.
    ensure!(fleet.metric(0, "revoq_broker_limit_refusals_total", "").await? == 0.0, "a limit was reached");
    Ok(())
}
