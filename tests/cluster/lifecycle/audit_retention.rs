//! A pruned audit log can still be verified, backed up and replayed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_proto::v1::audit_retention_client::AuditRetentionClient;
use revoq_tests::faketime::FakeClock;
use revoq_tests::{FleetConfig, ProcessFleet, until};
use tonic::Code;

use crate::backup::{destroy_all_replicas, restore, single_replica_plan};
use crate::revoqctl::{fails, json, succeed};

const PRUNE: &str = "audit prune archive --older-than 4m";

/// Nothing is pruned unless the archive holds it intact.
async fn expect_guards(fleet: &ProcessFleet, first_file: &std::path::Path) -> Result<()> {
    let content = std::fs::read_to_string(first_file)?;
    std::fs::write(first_file, content.replace("stolen", "intact"))?;
    fails(fleet, PRUNE, "was changed").await?;
    std::fs::remove_file(first_file)?;
    fails(fleet, PRUNE, "lacks entries 1 to").await?;
    std::fs::write(first_file, content)?;
    fails(fleet, "audit prune archive --older-than 1m", "at least 2m").await?;
    let exported_hash = vec![7; 32].into();
    let request =
        v1::PruneAuditRequest { older_than_ms: 120_000, exported: 3, exported_hash, dry_run: false };
    let response = AuditRetentionClient::new(fleet.channel(0)?).prune(request).await;
    ensure!(response.is_err_and(|status| status.code() == Code::FailedPrecondition));
    ensure!(json(fleet, "audit verify").await?["first"] == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pruned_revocation_is_replayed_from_the_archive() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    clock.restart(&fleet, 0).await?;
    fleet.issue("stolen").await?;
    succeed(&fleet, "administrator issue olga --role operator --out old.toml").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    succeed(&fleet, "cluster backup --keep 2 --every 1h backups").await?;
    succeed(&fleet, "audit export archive").await?;
    succeed(&fleet, "audit export outdated").await?;
    let first_file = std::fs::read_dir(fleet.directory().join("archive"))?.next().context("a file")??.path();
    succeed(&fleet, "device revoke stolen --yes").await?;
    succeed(&fleet, "administrator reissue olga --out new.toml").await?;
    ensure!(json(&fleet, "audit prune archive --older-than 1h").await?["pruned"] == 0);
    let old = json(&fleet, "audit verify archive").await?["last"].as_u64();

    clock.set(250)?;
    until("the entries are old", Duration::from_secs(60), || async {
        succeed(&fleet, "cluster accept-clock").await?;
        Ok((json(&fleet, &format!("{PRUNE} --dry-run")).await?["pruned"].as_u64() >= old).then_some(()))
    })
    .await?;
    succeed(&fleet, "device create recent").await?;
    expect_guards(&fleet, &first_file).await?;
    let pruned = json(&fleet, PRUNE).await?;
    ensure!(json(&fleet, "audit verify").await?["first"] == pruned["first"], "{pruned}");
    let left = succeed(&fleet, "audit list --all").await?;
    ensure!(
        !left.out.contains("stolen") && left.out.contains("recent") && left.err.contains("pruned"),
        "{left:?}"
    );
    ensure!(json(&fleet, PRUNE).await?["pruned"] == 0);
    ensure!(json(&fleet, "audit verify archive").await?["first"] == 1);
    fails(&fleet, "audit export outdated", "which were pruned").await?;
    for has_gap in [true, false] {
        let notes = succeed(&fleet, "cluster backup --keep 2 --every 1h backups").await?.err;
        ensure!([notes.contains("were pruned"), notes.contains(".backup")] == [has_gap; 2], "{notes}");
    }

    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    fails(&fleet, &format!("{context} audit replay backups --finish"), "does not continue").await?;
    succeed(&fleet, &format!("{context} audit replay backups archive --finish")).await?;
    ensure!(json(&fleet, "--context new.toml device show stolen").await?["state"] == "revoked");
    fails(&fleet, "--context old.toml device list", "no longer").await?;
    fails(&fleet, PRUNE, "before this one was restored").await
}
