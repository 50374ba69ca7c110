//! Wills stored by an earlier release, after an upgrade.

use anyhow::Result;
use revoq_tests::released::UnpackedRelease;
use revoq_tests::{FleetConfig, ProcessFleet};

use super::{
    NEVER, connect, expect_retained, set_policy, wait_connected, wait_dropped, wait_enabled, with_will,
    without_will,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_stored_by_a_release_are_authorized_after_an_upgrade_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(revoq_tests::released::SECOND)?;
    let binaries = released.binaries(0..1, 0..1);
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, binaries, ..FleetConfig::sized(1, 1) }).await?;
    let device = fleet.issue("device").await?;
    let stored = ["wills/kept", "wills/removed", "$SYS/wills"];
    for topic in stored {
        connect(&fleet, 0, &device, with_will(topic, NEVER, NEVER)?).await?;
    }
    wait_connected(&fleet, 0).await?;
    set_policy(&fleet, "deny publish wills/removed").await?;

    fleet.upgrade_all().await?;
    wait_enabled(&fleet).await?;
    for topic in stored {
        connect(&fleet, 0, &device, without_will(topic, 0)?).await?;
    }
    wait_dropped(&fleet, "policy", 1).await?;
    wait_dropped(&fleet, "reserved_topic", 1).await?;
    expect_retained(&fleet, 0, &["wills/kept".to_owned()]).await
}
