//! `sequence` and `connection` rise through restores.

use revoq_tests::{FleetConfig, ProcessFleet};

use super::*;
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, restore, single_replica_plan};

/// Connects a new client, and returns the numbers in its event.
async fn numbers(
    fleet: &ProcessFleet,
    monitor: &DeviceWithCertificate,
    pump: &DeviceWithCertificate,
    id: &str,
) -> Result<[Option<u64>; 2]> {
    set_events(fleet, &["on", "--tenant=default", "--wait"]).await?;
    // Unlike a clean session, a persistent one is accepted only once the node uses the restored message log.
    let mut monitor = connect(fleet, 0, monitor, session(id, true)?, &[PUMP]).await?;
    let _pump = connect(fleet, 0, pump, session(id, false)?, &[]).await?;
    loop {
        let event = next(&mut monitor).await?;
        if event["client_id"] == id {
            return Ok([event["sequence"].as_u64(), event["connection"].as_u64()]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sequences_rise_through_every_restore() -> Result<()> {
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..single_replica_plan() }).await?;
    let (monitor, pump) = prepare(&fleet).await?;
    run(&fleet, "cluster backup plain.backup").await?;
    run(&fleet, "cluster backup --messages messages.backup").await?;
    let mut before = numbers(&fleet, &monitor, &pump, "first").await?;
    for (round, backup) in ["plain.backup", "messages.backup", "plain.backup"].into_iter().enumerate() {
        destroy_all_replicas(&fleet).await?;
        let context = restore(&fleet, &fleet.directory().join(backup)).await?;
        run(&fleet, &format!("{context} audit replay --finish")).await?;
        run(&fleet, NO_UNKNOWN_BROKERS).await?;
        let after = numbers(&fleet, &monitor, &pump, &format!("round{round}")).await?;
        ensure!(after[0] > before[0] && after[1] > before[1], "{backup}: {after:?} follows {before:?}");
        before = after;
    }
    Ok(())
}
