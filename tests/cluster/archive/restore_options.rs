//! Drills, and restores that undo a mistake.

use anyhow::Context as _;
use revoq_credentials::Millis;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::until;
use tempfile::TempDir;

use super::*;
use crate::backup::{
    NO_UNKNOWN_BROKERS, destroy_all_replicas, is_accepted, resume, single_replica_plan, wait_restored,
};
use crate::revoqctl::{fails, json, revision_of, run, stdout};

const SAVE: &str = "cluster backup --keep 2 --every 1h backups";
const DRILL: &str = "REVOQ_CONTROL_DRILL";
const DROP: &str = "REVOQ_CONTROL_DROP_LATER_DENIALS";

/// Replaces the replicas with restored ones. Returns the start of the command that opens them.
async fn restore_with(fleet: &ProcessFleet, location: &str, option: &str, value: &str) -> Result<String> {
    destroy_all_replicas(fleet).await?;
    for n in 0..fleet.replicas() {
        fleet.start_replica_with(n, &[("REVOQ_CONTROL_RESTORE", location), (option, value)]).await?;
    }
    Ok(format!("{} cluster open", wait_restored(fleet, TIMEOUT).await?))
}

fn backups(fleet: &ProcessFleet) -> String {
    fleet.directory().join("backups").display().to_string()
}

/// Checks that every replica reports a drill, and that messages stay in the backlogs.
async fn expect_drill(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_ready().await?;
    for n in 0..fleet.replicas() {
        ensure!(fleet.status(n).await?.warnings.concat().contains("is a drill"), "replica {n}");
    }
    for show in ["bridge show plant", "webhook show hook"] {
        until(show, TIMEOUT, || async {
            run(fleet, "message publish up/a one --qos 1").await?;
            let status = json(fleet, show).await.unwrap_or_default();
            let is_paused = status["state"] == "paused" && status["reason"].to_string().contains("drill");
            Ok((is_paused && status["backlog"].as_u64() > Some(1)).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_contacts_no_bridge_or_webhook_even_after_a_restart() -> Result<()> {
    let settings = vec![("sessions", "replicated"), ("stale_grace", "1h"), ("message_access", "allow")];
    let config =
        FleetConfig { settings, is_on_loopback: true, has_static_peers: true, ..FleetConfig::sized(3, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let (address, _reservation) = reserve_port().await?;
    succeed(&fleet, "setting set outbound_allow 127.0.0.1").await?;
    succeed(&fleet, &format!("bridge create plant --url mqtt://{address} --out up/#")).await?;
    succeed(&fleet, &format!("webhook create hook --filter up/# --url http://{address}/hidden")).await?;
    succeed(&fleet, SAVE).await?;

    let open = restore_with(&fleet, &backups(&fleet), DRILL, "true").await?;
    let outside = std::net::TcpListener::bind(address)?;
    outside.set_nonblocking(true)?;
    let warnings = succeed(&fleet, &format!("{open} --yes")).await?.err;
    ensure!(warnings.contains(&format!("not contact these bridge peers: mqtt://{address}")), "{warnings}");
    fleet.wait_ready().await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    expect_drill(&fleet).await?;
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
    }
    for n in 0..fleet.replicas() {
        fleet.start_replica(n).await?;
    }
    expect_drill(&fleet).await?;
    fails(&fleet, &format!("bridge create other --url mqtt://{address} --out up/#"), "is a drill").await?;
    fails(&fleet, SAVE, "is a drill").await?;
    // The job has exported the audit entries of the drill.
    files(Path::new(&backups(&fleet)), ".json")?.into_iter().try_for_each(fs::remove_file)?;
    ensure!(outside.accept().is_err(), "the drill has connected");

    let open = restore_with(&fleet, &backups(&fleet), DRILL, "false").await?;
    let warnings = succeed(&fleet, &format!("{open} --yes")).await?.err;
    ensure!(warnings.contains(&format!("uses these webhook receivers: http://{address}")), "{warnings}");
    ensure!(!warnings.contains("hidden"), "{warnings}");
    until("the bridge connects", TIMEOUT, || async { Ok(outside.accept().ok()) }).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_of_an_ordinary_cluster_does_not_start_as_a_drill() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &backups(&fleet)), (DRILL, "true")]).await?;
    fleet.replica_process(0).wait_for_exit(TIMEOUT).await?;
    ensure!(fleet.replica_process(0).log().contains("is not a drill"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_does_not_repeat_dropped_denials() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { settings: vec![("stale_grace", "1h")], ..single_replica_plan() })
            .await?;
    succeed(&fleet, SAVE).await?;
    let stolen = fleet.issue("stolen").await?;
    succeed(&fleet, "authority create plant").await?;
    let honest = fleet.issue_in("default", "plant", "honest").await?;
    for line in ["device revoke stolen --yes --wait", "authority revoke plant --yes --wait", SAVE] {
        succeed(&fleet, line).await?;
    }
    let before = revision_of(&fleet, "revoke", "authority default/plant").await? - 1;

    let open = restore_with(&fleet, &format!("{}@{before}", backups(&fleet)), DROP, "true").await?;
    let warnings = succeed(&fleet, &format!("{open} --dry-run")).await?.err;
    ensure!(warnings.contains("drops `revoke` of authority default/plant"), "{warnings}");
    ensure!(!warnings.contains("stolen"), "{warnings}");
    succeed(&fleet, &format!("{open} --yes")).await?;
    // A node reports before it replaces its view.
    resume(&fleet, &honest).await?;
    ensure!(!is_accepted(&fleet, &stolen).await, "an earlier denial was dropped");
    ensure!(stdout(&fleet, "audit list --all").await?.contains("restore.drop-denials"));
    succeed(&fleet, "audit verify").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_repeats_later_denials_by_default() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(FleetConfig {
        settings: vec![("stale_grace", "1h")],
        ..archiving(&archive, 1, 1)
    })
    .await?;
    fleet.issue("stolen").await?;
    let location = format!("{}@{}", archive.path().display(), wait_archived(&fleet).await?);
    succeed(&fleet, "device revoke stolen --yes --wait --archived").await?;
    let open = restore_with(&fleet, &location, "REVOQ_CONTROL_ARCHIVE", "").await?;
    succeed(&fleet, &format!("{open} --yes")).await?;
    until("the denial is repeated", TIMEOUT, || async {
        Ok(stdout(&fleet, "device show stolen").await?.contains("revoked").then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_selects_a_revision_inside_a_segment() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    for line in [SAVE, "device create first", "device create second", SAVE] {
        succeed(&fleet, line).await?;
    }
    let log = json(&fleet, "audit list --all").await?;
    let mut entries = log["items"].as_array().into_iter().flatten();
    let first = entries.find(|entry| entry["subject"] == "device default/first").context("no entry")?;
    let location = format!("{}@{}", backups(&fleet), first["time"].as_str().context("no time")?);
    expect_valid(&location, &[]).await?;
    let early = verify(format!("{}@{}", backups(&fleet), Millis(0)), &[]).await?;
    ensure!(early.code == 2 && early.err.contains("no base backup is as old"), "{early:?}");

    let open = restore_with(&fleet, &location, DROP, "true").await?;
    succeed(&fleet, &format!("{open} --yes")).await?;
    let devices = stdout(&fleet, "device list").await?;
    ensure!(devices.contains("first") && !devices.contains("second"), "{devices}");
    Ok(())
}
