//! Directories of `cluster backup --keep`, which receive segments.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use revoq_archive::{Archive, Catalog, Location};
use revoq_proto::v1;
use revoq_proto::v1::segments_client::SegmentsClient;
use revoq_tests::process::run_with;
use revoq_tests::released::{THIRD, UnpackedRelease};
use revoq_tests::{FleetConfig, ProcessFleet, fleet, until};

use super::{TIMEOUT, restore_and_open, verify};
use crate::backup::{destroy_all_replicas, single_replica_plan};
use crate::revoqctl::{fails, json, stdout, succeed};

const SCHEDULE: &str = "cluster backup --keep 2 --every 1h";
const NEW_SECRET: &str = "the secret of the replicas after its rotation";

fn one_replica() -> FleetConfig {
    FleetConfig { brokers: 0, ..single_replica_plan() }
}

fn directory(fleet: &ProcessFleet) -> PathBuf {
    fleet.directory().join("backups")
}

async fn catalog(fleet: &ProcessFleet) -> Result<Catalog> {
    Ok(Archive::open(&Location::Directory(directory(fleet)))?.catalog().await?)
}

/// Runs the job with the administrator's certificate, and returns its notes.
async fn back_up(fleet: &ProcessFleet) -> Result<String> {
    let output = succeed(fleet, &format!("{SCHEDULE} backups")).await?;
    ensure!(output.out.is_empty(), "{output:?}");
    Ok(output.err)
}

async fn back_up_by_secret(fleet: &ProcessFleet, replica: usize) -> Result<()> {
    let line = format!("--endpoint {} {SCHEDULE} backups", fleet.replica(replica));
    let mut command = fleet.revoqctl_command(&line.split(' ').collect::<Vec<_>>())?;
    let output =
        run_with(command.env("REVOQ_CONTEXT", "/nowhere").env("REVOQ_CONTROL_SECRET", fleet::SECRET)).await?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

/// Expects that one run takes a backup because of `cause`, and that the next continues that backup.
async fn expect_early_backup(fleet: &ProcessFleet, cause: &str) -> Result<()> {
    let before = catalog(fleet).await?.bases.len();
    let notes = back_up(fleet).await?;
    ensure!(notes.contains(cause) && notes.contains(".backup"), "expected {cause}: {notes}");
    let revision = fleet.status(0).await?.revision;
    let notes = back_up(fleet).await?;
    ensure!(!notes.contains(".backup"), "after {cause}: {notes}");
    let catalog = catalog(fleet).await?;
    ensure!(catalog.bases.len() == before + 1, "an early backup has displaced another: {catalog:?}");
    ensure!(catalog.plan(None)?.revision() >= revision, "{catalog:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_several_replicas_served_restores_exactly() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, ..FleetConfig::sized(3, 0) }).await?;
    fleet.issue("stolen").await?;
    fleet.wait_for_agreement(TIMEOUT).await?;
    back_up(&fleet).await?;
    // The audit log cannot rebuild an issuing authority.
    for (n, change) in
        ["authority create later", "device revoke stolen --yes", "device create last"].iter().enumerate()
    {
        succeed(&fleet, change).await?;
        back_up_by_secret(&fleet, n).await?;
    }
    let (revision, digest) = until("the directory has the latest revision", TIMEOUT, || async {
        let (revision, digest) = fleet.wait_for_agreement(TIMEOUT).await?;
        back_up(&fleet).await?;
        Ok((catalog(&fleet).await?.plan(None)?.revision() == revision).then_some((revision, digest)))
    })
    .await?;
    ensure!(catalog(&fleet).await?.bases.len() == 1);

    destroy_all_replicas(&fleet).await?;
    let opened = restore_and_open(&fleet, directory(&fleet)).await?.out;
    let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    ensure!(
        opened.contains(&format!("revision {revision} ")) && opened.contains(&digest),
        "{digest}: {opened}"
    );
    ensure!(json(&fleet, "device show stolen").await?["state"] == "revoked");
    ensure!(stdout(&fleet, "authority list").await?.contains("later"));
    fleet.wait_for_agreement(TIMEOUT).await?;
    expect_early_backup(&fleet, "restored or recovered").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gap_or_a_rotation_causes_one_early_backup() -> Result<()> {
    let fleet = ProcessFleet::start(one_replica()).await?;
    for device in ["a", "b", "c"] {
        succeed(&fleet, &format!("device create {device}")).await?;
        back_up(&fleet).await?;
    }
    let lost = catalog(&fleet).await?.segments.iter().nth_back(1).context("two segments")?.name.to_string();
    std::fs::remove_file(directory(&fleet).join(&lost))?;
    expect_early_backup(&fleet, &format!("{lost} is missing")).await?;

    succeed(&fleet, "cluster rotate-key").await?;
    expect_early_backup(&fleet, "key-encryption key").await?;

    succeed(&fleet, "device create unsaved").await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    std::fs::remove_dir_all(fleet.data(0).join("state/journal.0"))?;
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    expect_early_backup(&fleet, "journal").await?;

    let rotated = [("REVOQ_CONTROL_SECRET", NEW_SECRET), fleet::FOR_THE_DISK];
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.start_replica_with(0, &rotated).await?;
    fleet.wait_ready().await?;
    expect_early_backup(&fleet, "`secret`").await?;

    // A backup that is due does not interrupt the segments of its predecessor.
    succeed(&fleet, "cluster backup --keep 2 backups").await?;
    let catalog = catalog(&fleet).await?;
    catalog.segments_after(&catalog.bases[0])?;
    ensure!(catalog.bases.len() == 2, "{catalog:?}");
    let oldest = catalog.bases[0].revision();
    ensure!(catalog.segments.iter().all(|segment| segment.name.last >= oldest), "not pruned: {catalog:?}");
    let verified = verify(directory(&fleet), &rotated).await?;
    ensure!(verified.code == 0, "{verified:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_need_the_same_history_a_backup_and_a_valid_proof() -> Result<()> {
    let fleet = ProcessFleet::start(one_replica()).await?;
    let other = ProcessFleet::start(one_replica()).await?;
    back_up(&fleet).await?;
    let bases = catalog(&fleet).await?.bases;
    for n in 0..5 {
        succeed(&other, &format!("device create other-{n}")).await?;
    }
    fails(&other, &format!("cluster backup --keep 1 {}", directory(&fleet).display()), "another cluster")
        .await?;
    ensure!(catalog(&fleet).await?.bases == bases && std::fs::read_dir(directory(&fleet))?.count() == 2);
    fails(&fleet, "cluster backup backups", "add --keep").await?;
    fails(&fleet, "cluster backup --keep 1 -", "needs a directory").await?;
    let continuous = revoq_archive::base_name(bases[0].summary.header.time, bases[0].revision());
    std::fs::copy(directory(&fleet).join(&bases[0].name), directory(&fleet).join(continuous))?;
    fails(&fleet, "cluster backup --keep 1 backups", "continuous archive").await?;

    let mut client = SegmentsClient::new(fleet.channel(0)?);
    let request = v1::TakeSegmentsRequest { after: bases[0].revision(), ..Default::default() };
    ensure!(client.take_by_secret(request.clone()).await.is_err());
    let part = client.take(request.clone()).await?.into_inner().message().await?.context("a part")?;
    ensure!(part.data.is_empty() && !part.gap.is_empty(), "{part:?}");

    let archive = Archive::open(&Location::Directory(directory(&fleet)))?;
    let backup_start = archive.start(&bases[0].name).await?.context("the backup")?;
    let diverged = v1::TakeSegmentsRequest { backup_start, digest: vec![0; 32].into(), ..request };
    for after in [diverged.after, u64::MAX] {
        let mut parts =
            client.take(v1::TakeSegmentsRequest { after, ..diverged.clone() }).await?.into_inner();
        ensure!(parts.message().await.is_err_and(|status| status.message().contains("never had")));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_gains_segments_after_an_upgrade_with_releases() -> Result<()> {
    let release = UnpackedRelease::find(THIRD)?;
    let fleet =
        ProcessFleet::start(FleetConfig { binaries: release.binaries(0..1, 0..0), ..one_replica() }).await?;
    let schedule = format!("{SCHEDULE} backups");
    for line in [&schedule, "device create a", &schedule] {
        release.revoqctl_ok(&fleet, &line.split(' ').collect::<Vec<_>>()).await?;
    }
    ensure!(catalog(&fleet).await?.segments.is_empty());

    fleet.upgrade_replica(0).await?;
    expect_early_backup(&fleet, "journal").await?;
    release.revoqctl_ok(&fleet, &["cluster", "backup", "--keep", "1", "backups"]).await?;
    ensure!(!back_up(&fleet).await?.contains(".backup"), "the backup of the old revoqctl is continued");
    let verified = verify(directory(&fleet), &[]).await?;
    ensure!(verified.code == 0, "{verified:?}");
    Ok(())
}
