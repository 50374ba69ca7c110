//! Dry runs and listings while a broker node is dead.

use anyhow::{Result, ensure};
use rcgen::RevocationReason;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{FleetConfig, ProcessFleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_the_node_whose_session_count_is_missing() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 2)).await?;
    fleet.set("stale_grace", "1h").await?;
    fleet.set("client_certificate", "optional").await?;
    let mut session = fleet.connect(0, &fleet.issue("pump").await?, "pump").await?;
    std::fs::write(fleet.directory().join("stolen.csv"), "device\npump\n")?;
    let maker = ExternalAuthority::root("Maker")?;
    std::fs::write(fleet.directory().join("maker.pem"), maker.pem())?;
    std::fs::write(
        fleet.directory().join("maker.crl"),
        maker.crl(1, [(7, RevocationReason::KeyCompromise)])?,
    )?;
    fleet.register("valve", &maker.leaf("valve", 7)?.chain[0]).await?;
    fleet.broker_process(1).kill().await?;
    for (line, expected) in [
        ("certificate revoke --device pump --dry-run -o json", "\"credentials\": 1"),
        ("certificate revoke --from stolen.csv --dry-run -o json", "\"credentials\": 1"),
        ("crl import maker maker.crl --issuer maker.pem --dry-run", ""),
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
