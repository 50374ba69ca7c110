//! Upgrades from the second release, and the repair of the state that this release stored.

use anyhow::{Result, ensure};
use rcgen::KeyUsagePurpose;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::faketime::FakeClock;
use revoq_tests::released::{SECOND, UnpackedRelease};
use revoq_tests::{FleetConfig, ProcessFleet, until};

use super::*;

async fn start(released: &UnpackedRelease, replicas: usize) -> Result<ProcessFleet> {
    let binaries = released.binaries(0..replicas, 0..1);
    ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(replicas, 1) }).await
}

/// Suspends the root, which must cut the session, and reactivates it.
async fn cut_by_root(fleet: &ProcessFleet, leaf: &LeafCertificate) -> Result<()> {
    let client = until("the device is accepted", TIMEOUT, || connect(fleet, leaf)).await?;
    succeed(fleet, "authority suspend root --wait").await?;
    client.ended().await?;
    ensure!(is_rejected(fleet, leaf).await?);
    succeed(fleet, "authority reactivate root --wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_suspension_of_a_root_outlasts_an_upgrade_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let fleet = start(&released, 3).await?;
    let root = ExternalAuthority::root("Root")?;
    let line =
        root.intermediate_with("Line", |params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature])?;
    trust(&fleet, "root", &root, "").await?;
    trust(&fleet, "line", &line, " --registration on-first-use").await?;
    let pump = line.leaf("pump", 1)?;
    cut_by_root(&fleet, &pump).await?;
    succeed(&fleet, "authority suspend root --wait").await?;
    ensure!(fleet.status(0).await?.denied == 1);

    fleet.upgrade_all().await?;
    let is_repaired = || async { Ok((fleet.status(0).await?.denied == 0).then_some(())) };
    until("the authority alone denies the certificate", TIMEOUT, is_repaired).await?;
    ensure!(is_rejected(&fleet, &pump).await?);
    succeed(&fleet, "authority reactivate root --wait").await?;
    cut_by_root(&fleet, &pump).await?;
    fleet.wait_feature("format-8").await?;
    let new = with_issuer(line.leaf("new", 2)?, &line);
    ensure!(is_rejected(&fleet, &new).await?, "the defect of the intermediate was not accepted");
    succeed(&fleet, "authority registration line on-first-use --accept-defect no-key-cert-sign --wait")
        .await?;
    until("the trusted intermediate works again", TIMEOUT, || connect(&fleet, &new)).await?;
    ensure!(
        fleet
            .status(0)
            .await?
            .warnings
            .iter()
            .any(|warning| warning.contains("default/line lacks keyCertSign"))
    );
    fleet.wait_for_agreement(TIMEOUT).await?;

    // The released `revoqctl` can verify entries with records.
    released.revoqctl_ok(&fleet, &["audit", "verify"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upgrade_restores_denials_that_a_wrong_clock_pruned_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let fleet = start(&released, 1).await?;
    const WEEK_MS: u64 = 7 * 86_400_000;
    let revoked = fleet.issue_for("revoked", WEEK_MS).await?;
    let deleted = fleet.issue_for("deleted", WEEK_MS).await?;
    succeed(&fleet, "device revoke revoked --yes").await?;
    succeed(&fleet, "device delete deleted --yes").await?;
    let clock = FakeClock::new(&fleet, 0)?;
    clock.restart(&fleet, 0).await?;
    clock.set(40 * 86_400)?;
    let is_pruned = || async {
        run(&fleet, "token create other").await?;
        Ok(fleet.status(0).await.is_ok_and(|status| status.denied == 0).then_some(()))
    };
    until("the release prunes both denials", TIMEOUT, is_pruned).await?;
    fleet.replica_process(0).kill().await?;
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    until("the release accepts a revoked device", TIMEOUT, || connect(&fleet, &revoked.leaf)).await?;

    fleet.upgrade_all().await?;
    until("both denials are back", TIMEOUT, || async {
        Ok((fleet.status(0).await?.denied == 2).then_some(()))
    })
    .await?;
    fleet.fence(0, fleet.status(0).await?.revision).await?;
    ensure!(is_rejected(&fleet, &revoked.leaf).await? && is_rejected(&fleet, &deleted.leaf).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_intermediate_that_the_release_deleted_keeps_denying_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let fleet = start(&released, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    let pump = line.leaf("pump", 1)?;
    trust(&fleet, "line", &line, "").await?;
    register(&fleet, "pump", &[&pump.chain[0]]).await?;
    succeed(&fleet, "authority revoke line --yes").await?;
    succeed(&fleet, "authority delete line --yes").await?;

    fleet.upgrade_all().await?;
    trust(&fleet, "root", &root, "").await?;
    fleet.fence(0, fleet.status(0).await?.revision).await?;
    ensure!(is_rejected(&fleet, &pump).await?, "trusting the root undid the revocation");
    trust(&fleet, "again", &line, "").await?;
    until("the device is accepted again", TIMEOUT, || connect(&fleet, &pump)).await.map(drop)
}
