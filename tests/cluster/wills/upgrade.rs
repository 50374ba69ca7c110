//! Wills stored by an earlier release, during and after a rolling upgrade.

use anyhow::{Result, ensure};
use revoq_tests::process::binary;
use revoq_tests::released::UnpackedRelease;
use revoq_tests::{FleetConfig, ProcessFleet};

use super::{
    NEVER, TIMEOUT, connect, expect_retained, set_policy, wait_connected, wait_dropped, wait_enabled,
    with_will, without_will,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_stored_by_a_release_are_authorized_after_a_rolling_upgrade_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(revoq_tests::released::SECOND)?;
    let binaries = released.binaries(0..3, 0..1);
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, binaries, ..FleetConfig::sized(3, 1) }).await?;
    let device = fleet.issue("device").await?;
    let stored = ["wills/kept", "wills/removed", "$SYS/wills"];
    for topic in stored {
        connect(&fleet, 0, &device, with_will(topic, NEVER, NEVER)?).await?;
    }
    wait_connected(&fleet, 0).await?;
    set_policy(&fleet, "deny publish wills/removed").await?;

    fleet.broker_process(0).terminate(TIMEOUT).await?;
    fleet.broker_process(0).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(0).await?;
    fleet.upgrade_replica(0).await?;
    fleet.upgrade_replica(1).await?;
    // Replicas of both releases apply the new broker node's commands. A replica that diverged would stop.
    let mut published = vec!["wills/mixed".to_owned()];
    connect(&fleet, 0, &device, with_will("wills/mixed", 0, 0)?).await?;
    let denied = with_will("wills/removed", NEVER, NEVER)?.will;
    connect(&fleet, 0, &device, revoq_mqtt::Connect { will: denied, ..without_will("denied", NEVER)? })
        .await?;
    expect_retained(&fleet, 0, &published).await?;
    let features = fleet.status(0).await?.features;
    ensure!(!features.iter().any(|name| name == "will-authorization"), "{features:?}");

    fleet.upgrade_replica(2).await?;
    wait_enabled(&fleet).await?;
    for topic in stored {
        connect(&fleet, 0, &device, without_will(topic, 0)?).await?;
    }
    wait_dropped(&fleet, "policy", 1).await?;
    wait_dropped(&fleet, "reserved_topic", 1).await?;
    published.push("wills/kept".to_owned());
    expect_retained(&fleet, 0, &published).await?;
    ensure!(fleet.running_replicas().await?.len() == 3, "a replica has stopped");
    Ok(())
}
