//! Dry runs and listings while a broker node is dead.

use anyhow::{Result, ensure};
use revoq_tests::{FleetConfig, ProcessFleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_the_node_whose_session_count_is_missing() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { replicas: 1, brokers: 2, ..FleetConfig::default() }).await?;
    fleet.set("stale_grace", "1h").await?;
    fleet.set("client_certificate", "optional").await?;
    let mut session = fleet.connect(0, &fleet.issue("pump").await?, "pump").await?;
    fleet.broker_process(1).kill().await?;
    std::fs::write(fleet.directory().join("stolen.csv"), "device\npump\n")?;
    for (line, expected) in [
        ("certificate revoke --device pump --dry-run -o json", "\"credentials\": 1"),
        ("certificate revoke --from stolen.csv --dry-run -o json", "\"credentials\": 1"),
        ("authority suspend factory --dry-run", "broker-1"),
        ("topic-map set thingsboard --dry-run", "dry run"),
        ("setting set client_certificate required --dry-run", ""),
        ("session list", "broker-1"),
    ] {
        let done = fleet.revoqctl(&line.split(' ').collect::<Vec<_>>()).await?;
        ensure!(
            done.code == 0 && done.out.contains(expected) && done.err.contains("broker-2"),
            "{line}: {done:?}"
        );
    }
    session.ping().await
}
