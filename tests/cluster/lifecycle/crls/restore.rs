//! A restored cluster admits nobody below a source until it has the lost cluster's CRL again.

use anyhow::{Result, ensure};
use rcgen::RevocationReason::{CaCompromise, KeyCompromise};
use revoq_credentials::Fingerprint;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::fleet::BROKER_SECRET;
use revoq_tests::{FleetConfig, LeafCertificate, ProcessFleet};

use super::{TIMEOUT, connect, ctl, session, trust, write};
use crate::backup::wait_restored;
use crate::revoqctl::{run, succeed};

pub(crate) async fn lose_and_restore(fleet: &ProcessFleet) -> Result<()> {
    lose_and_replay(fleet, &["audit.json --finish"]).await
}

/// Restores the backup, and runs `audit replay` with each of these arguments.
pub(crate) async fn lose_and_replay(fleet: &ProcessFleet, replays: &[&str]) -> Result<()> {
    write(fleet, "audit.json", succeed(fleet, "audit list --all --output json").await?.out)?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    std::fs::remove_dir_all(fleet.data(0))?;
    let backup = fleet.directory().join("old.backup").display().to_string();
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &backup)]).await?;
    let context = wait_restored(fleet, TIMEOUT).await?;
    for arguments in replays {
        succeed(fleet, &format!("{context} audit replay {arguments}")).await?;
    }
    fleet.start_broker_with(0, &[("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET)]).await?;
    fleet.wait_ready().await
}

async fn check_rejected(fleet: &ProcessFleet, leaf: &LeafCertificate, finding: &str) -> Result<()> {
    let why = run(fleet, &format!("certificate explain {}", Fingerprint::of(&leaf.chain[0]))).await?.out;
    ensure!(why.contains("revocation list default/plant") && why.contains(finding), "{why}");
    ensure!(connect(fleet, leaf).await?.is_none(), "accepted despite {why}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_after_the_backup_stay_and_the_list_must_be_reloaded() -> Result<()> {
    let config = FleetConfig { settings: Vec::new(), has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let root = ExternalAuthority::root("Plant")?;
    let line = root.intermediate_with("Line", |params| params.serial_number = Some(7.into()))?;
    let valid = root.leaf("a", 1)?;
    let revoked = root.leaf("b", 2)?;
    let mut below = line.leaf("c", 1)?;
    below.chain.push(line.chain[0].clone());
    write(&fleet, "1.crl", root.crl(1, [])?)?;
    write(&fleet, "2.crl", root.crl(2, [(2, KeyCompromise), (7, CaCompromise)])?)?;
    write(&fleet, "3.crl", root.crl(3, [])?)?;
    trust(&fleet, "plant", &root.pem()).await?;
    ctl(&fleet, "crl import plant 1.crl").await?;
    succeed(&fleet, "cluster backup old.backup").await?;
    for leaf in [&valid, &revoked, &below] {
        session(&fleet, leaf).await?;
    }
    ctl(&fleet, "crl import plant 2.crl").await?;

    lose_and_restore(&fleet).await?;
    ctl(&fleet, "crl import plant 1.crl --no-wait").await?;
    check_rejected(&fleet, &valid, "not reloaded since the restore").await?;
    ctl(&fleet, "crl import plant 3.crl --no-wait").await?;
    session(&fleet, &valid).await?;
    check_rejected(&fleet, &revoked, "keyCompromise").await?;
    check_rejected(&fleet, &below, "the CA certificate with serial 0x07").await
}
