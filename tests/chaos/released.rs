//! Released binaries alongside current ones. They interoperate until a new feature is used, and a feature is
//! used only once every node supports it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::binary;
use revoq_tests::released::{FIRST, FOURTH, UnpackedRelease};
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost};

const TIMEOUT: Duration = Duration::from_secs(60);
const FINALIZE: [&str; 3] = ["cluster", "finalize-upgrade", "--yes"];

/// On each broker, connects a device, suspends it with the released `revoqctl`, and reactivates it with the
/// current one.
async fn suspend_and_reactivate(
    released: &UnpackedRelease,
    fleet: &ProcessFleet,
    device: &str,
) -> Result<()> {
    let issued = fleet.issue(device).await?;
    for n in 0..fleet.brokers() {
        let client = fleet.connect(n, &issued, device).await?;
        released.revoqctl_ok(fleet, &["certificate", "suspend", "--device", device, "--wait"]).await?;
        client.ended().await?;
        ensure!(fleet.try_connect(n, &issued, device).await?.is_err(), "accepted while suspended");
        fleet.revoqctl_ok(&["certificate", "reactivate", "--device", device, "--wait"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_of_the_previous_release_serves_until_the_upgrade_is_final() -> Result<()> {
    let released = UnpackedRelease::find(FOURTH)?;
    let binaries = released.binaries(0..1, 0..2);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, 2) }).await?;
    fleet.upgrade_replica(0).await?;
    fleet.upgrade_broker(0).await?;
    suspend_and_reactivate(&released, &fleet, "pump").await?;

    let refused = fleet.revoqctl(&FINALIZE).await?;
    ensure!(refused.code == 4 && refused.err.contains("broker-2"), "{refused:?}");
    let status = fleet.status(0).await?;
    ensure!(status.features.iter().all(|name| name != "format-5"), "{status:?}");
    let lacks =
        |name: &str| status.nodes.iter().filter(|node| node.name == name).any(|node| !node.lacks.is_empty());
    ensure!(lacks("broker-2") && !lacks("broker-1") && !lacks("replica-1"), "{status:?}");

    fleet.broker_process(1).terminate(TIMEOUT).await?;
    fleet.revoqctl_ok(&FINALIZE).await?;
    fleet.start_broker(1).await?;
    let ended = fleet.broker_process(1).wait_for_exit(TIMEOUT).await?;
    let log = fleet.broker_process(1).log();
    ensure!(!ended.success() && log.contains("start a newer release"), "{ended}: {log}");
    fleet.broker_process(1).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;
    suspend_and_reactivate(&released, &fleet, "valve").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_upgraded_one_by_one() -> Result<()> {
    let released = UnpackedRelease::find(FOURTH)?;
    let old = released.path("revoq-control");
    let binaries = (0..3).map(|n| (TestClusterHost::Replica(n), old.clone())).collect();
    let fleet = ProcessFleet::start(FleetConfig { brokers: 1, binaries, ..FleetConfig::default() }).await?;
    // The current broker and `revoqctl` work with the released control plane.
    suspend_and_reactivate(&released, &fleet, "pump-0").await?;
    for n in 0..3 {
        fleet.upgrade_replica(n).await?;
        suspend_and_reactivate(&released, &fleet, &format!("pump-{}", n + 1)).await?;
        fleet.wait_for_agreement(TIMEOUT).await?;
        if n == 0 {
            let refused = fleet.revoqctl(&FINALIZE).await?;
            ensure!(refused.code == 4 && refused.err.contains("replica-3"), "{refused:?}");
        }
    }
    fleet.wait_feature("format-5").await?;
    fleet.wait_for_agreement(TIMEOUT).await?;

    // The released binary would misread the state, so a downgraded replica exits.
    let stale = fleet.replica_process(2);
    stale.terminate(TIMEOUT).await?;
    stale.replace_binary(old).await;
    let offset = stale.log_length();
    fleet.start_replica(2).await?;
    let ended = stale.wait_for_exit(TIMEOUT).await?;
    let log = stale.log_since(offset);
    ensure!(!ended.success() && log.contains("format-5"), "{ended}: {log}");
    stale.replace_binary(binary("revoq-control")?).await;
    fleet.start_replica(2).await?;
    fleet.wait_ready().await?;
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_suspension_that_a_release_ignored_applies_after_the_upgrade() -> Result<()> {
    let released = UnpackedRelease::find(FIRST)?;
    let binaries = released.binaries(0..1, 0..1);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, 1) }).await?;
    let external = ExternalAuthority::root("Factory CA")?;
    let leaf = external.leaf("m1", 1)?;
    fleet.register("m1", &leaf.chain[0]).await?;
    std::fs::write(fleet.directory().join("ca.pem"), external.pem())?;
    fleet.revoqctl_ok(&["authority", "trust", "external", "--certificate", "ca.pem"]).await?;
    fleet.revoqctl_ok(&["authority", "suspend", "external", "--wait"]).await?;
    fleet.connect_leaf(0, &leaf, "m1").await?.context("the release must ignore the suspension")?;

    fleet.upgrade_all().await?;
    ensure!(fleet.connect_leaf(0, &leaf, "m1").await?.is_none(), "accepted while suspended");
    Ok(())
}
