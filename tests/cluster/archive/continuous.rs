//! The leader's archiver, its status, and waiting for it.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use revoq_archive::{Archive, Location};
use revoq_proto::v1;
use revoq_proto::v1::archiving_client::ArchivingClient;
use revoq_tests::disk::SmallDisk;
use revoq_tests::{ProcessFleet, fleet, process, until};
use serde_json::Value;
use tempfile::TempDir;

use super::{TIMEOUT, archiving, expect_valid, files, restore_and_open, verify, wait_archived};
use crate::backup::{destroy_all_replicas, restore};
use crate::rest_client::RestClient;
use crate::revoqctl::{fails, json, run, stdout, succeed};

const ARCHIVE: &str = "REVOQ_CONTROL_ARCHIVE";
/// A change that can be repeated after an election.
const CHANGE: &str = "setting set stale_grace 1h --wait --archived";

async fn restart(fleet: &ProcessFleet, n: usize, variables: &[(&str, &str)]) -> Result<()> {
    fleet.replica_process(n).kill().await?;
    fleet.start_replica_with(n, variables).await?;
    fleet.wait_ready().await
}

/// Makes a change through replica `n`, and checks that the archive has it when the command returns.
async fn expect_archived(fleet: &ProcessFleet, n: usize, archive: &Path) -> Result<()> {
    let line = format!("--endpoint {} {CHANGE} --wait-timeout 20s --output json", fleet.replica(n));
    let attempt = || async { Ok(Some(run(fleet, &line).await?).filter(|done| done.code == 0)) };
    let done: Value = serde_json::from_str(&until("a change is archived", TIMEOUT, attempt).await?.out)?;
    let catalog = Archive::open(&Location::Directory(archive.to_owned()))?.catalog().await?;
    let reached = catalog.plan(None)?.revision();
    ensure!(done["fence"]["archive"]["archived"] == true, "{done}");
    ensure!(
        reached >= done["revision"].as_u64().context("a revision")?,
        "only {reached} is archived: {done}"
    );
    Ok(())
}

async fn wait(fleet: &ProcessFleet, revision: u64) -> Result<v1::WaitArchivedResponse> {
    let mut client = ArchivingClient::new(fleet.channel(0)?);
    Ok(client.wait(v1::WaitArchivedRequest { revision }).await?.into_inner())
}

/// Waits until the status at replica `n` contains `text`.
async fn expect_status(fleet: &ProcessFleet, n: usize, text: &str) -> Result<()> {
    let line = format!("--endpoint {} cluster status", fleet.replica(n));
    until(text, TIMEOUT, || async { Ok(run(fleet, &line).await?.out.contains(text).then_some(())) }).await
}

async fn metric(fleet: &ProcessFleet, name: &str) -> Result<f64> {
    fleet.replica_metric(0, &format!("revoq_control_{name}")).await
}

/// Makes the archive fail, by putting a file in the place of its directory.
async fn begin_outage(fleet: &ProcessFleet, archive: &Path) -> Result<()> {
    fleet.replica_process(0).pause().await?;
    fs::rename(archive, archive.with_extension("away"))?;
    fs::write(archive, "")?;
    fleet.replica_process(0).resume().await
}

async fn end_outage(fleet: &ProcessFleet, archive: &Path) -> Result<()> {
    fleet.replica_process(0).pause().await?;
    fs::remove_file(archive)?;
    fs::rename(archive.with_extension("away"), archive)?;
    fleet.replica_process(0).resume().await
}

/// Commits at least 90 kB per round.
async fn write_policies(fleet: &ProcessFleet, rounds: usize) -> Result<()> {
    for round in 0..rounds {
        let lines: Vec<_> = (0..100).map(|n| format!("allow publish {round}/{n:0900}")).collect();
        let policy = v1::Policy { tenant: "default".into(), name: "large".into(), text: lines.join("\n") };
        let request = v1::ApplyPolicyRequest {
            policy: Some(policy),
            clients: None,
            beside: None,
            ..Default::default()
        };
        v1::policies_client::PoliciesClient::new(fleet.channel(0)?).apply(request).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_continues_the_chain_and_every_replica_reports_it() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 3, 0)).await?;
    for n in 0..3 {
        expect_archived(&fleet, n, archive.path()).await?;
        expect_status(&fleet, n, "lag 0 ms, base backup of").await?;
    }
    let bases = files(archive.path(), ".backup")?;
    let leader = fleet.leader().await?;
    let revision = fleet.status(leader).await?.revision;
    fleet.replica_process(leader).kill().await?;
    succeed(&fleet, &format!("--timeout 60s cluster fence {revision} --archived")).await?;
    expect_archived(&fleet, (leader + 1) % 3, archive.path()).await?;
    assert_eq!(files(archive.path(), ".backup")?, bases);
    expect_valid(archive.path(), &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_archive_that_a_majority_shares_is_confirmed() -> Result<()> {
    let archive = TempDir::new()?;
    let private = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 3, 0)).await?;
    let directory = |n: usize| format!("{}/{n}", private.path().display());
    restart(&fleet, 2, &[(ARCHIVE, "")]).await?;
    expect_status(&fleet, 0, "has no archive").await?;
    for n in [2, 1] {
        restart(&fleet, n, &[(ARCHIVE, &directory(n))]).await?;
    }
    expect_status(&fleet, 1, "does not find the leader's files").await?;
    until("the confirmation is withheld", TIMEOUT, || async {
        let Ok(response) = wait(&fleet, 0).await else { return Ok(None) };
        ensure!(!response.archived, "three separate directories count as an archive");
        Ok(response.obstacle.contains("no majority").then_some(()))
    })
    .await?;
    restart(&fleet, 1, &[]).await?;
    fleet.replica_process(2).kill().await?;
    expect_archived(&fleet, 1, archive.path()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_bridges_an_outage_and_a_crash_and_a_base_follows_its_overflow() -> Result<()> {
    let root = TempDir::new()?;
    let archive = &root.path().join("archive");
    let mut config = archiving(archive, 1, 0);
    config.replica_environment.push(("REVOQ_CONTROL_LIMITS_JOURNAL_BYTES", "1MiB"));
    let fleet = ProcessFleet::start(config).await?;
    fleet.issue("pump").await?;
    wait_archived(&fleet).await?;

    begin_outage(&fleet, archive).await?;
    // The second command changes nothing, and must not succeed for that reason.
    for _ in 0..2 {
        let done = run(&fleet, "device suspend pump --wait --archived --wait-timeout 300ms").await?;
        ensure!(done.code == 7 && done.err.contains("is committed"), "{done:?}");
    }
    expect_status(&fleet, 0, "Not a directory").await?;
    ensure!(json(&fleet, "cluster status").await?["archive"]["error"].is_string());
    ensure!(
        metric(&fleet, "archive_failing").await? == 1.0 && metric(&fleet, "archive_lag_seconds").await? > 0.0
    );
    restart(&fleet, 0, &[]).await?;
    end_outage(&fleet, archive).await?;
    expect_archived(&fleet, 0, archive).await?;

    let gaps = metric(&fleet, "archive_gaps_total").await?;
    ensure!(gaps == 0.0, "the crash cost {gaps} gaps");
    begin_outage(&fleet, archive).await?;
    write_policies(&fleet, 15).await?;
    end_outage(&fleet, archive).await?;
    expect_archived(&fleet, 0, archive).await?;
    ensure!(metric(&fleet, "archive_gaps_total").await? > 0.0 && files(archive, ".backup")?.len() > 1);
    ensure!((1.0..=1_048_576.0).contains(&metric(&fleet, "journal_bytes").await?));
    let works = || async { Ok((metric(&fleet, "archive_failing").await? == 0.0).then_some(())) };
    until("the error is cleared", TIMEOUT, works).await?;
    expect_valid(archive, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_directory_delays_neither_a_revocation_nor_a_shutdown() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 1)).await?;
    let device = fleet.issue("pump").await?;
    wait_archived(&fleet).await?;
    // Opening a FIFO blocks, as on a network file system without its server.
    fleet.replica_process(0).pause().await?;
    let paths = files(archive.path(), "")?;
    paths.iter().try_for_each(fs::remove_file)?;
    ensure!(process::run("mkfifo", &paths).await?.code == 0);
    fleet.replica_process(0).resume().await?;

    let revoked = json(&fleet, "device revoke pump --yes --wait").await?;
    ensure!(fleet.connect(0, &device, "pump").await.is_err());
    let line = format!("cluster fence {} --archived --wait-timeout 500ms", revoked["revision"]);
    fails(&fleet, &line, "is committed").await?;
    ensure!(fleet.replica_process(0).terminate(TIMEOUT).await?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_archive_continues_once_it_has_space_with_mounts() -> Result<()> {
    let archive = TempDir::new()?;
    let disk = SmallDisk::mount(archive.path(), 4 << 20)?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    wait_archived(&fleet).await?;
    let reported = async {
        write_policies(&fleet, 1).await?;
        expect_status(&fleet, 0, "No space left on device").await
    };
    tokio::select! {
        biased;
        error = disk.keep_full() => return Err(error),
        reported = reported => reported?,
    }
    disk.free()?;
    expect_archived(&fleet, 0, archive.path()).await?;
    expect_valid(archive.path(), &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_files_are_replaced_and_another_cluster_is_refused() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    wait_archived(&fleet).await?;
    for suffix in [".backup", ".segment"] {
        fleet.replica_process(0).kill().await?;
        files(archive.path(), suffix)?.iter().try_for_each(fs::remove_file)?;
        fleet.start_replica(0).await?;
        expect_archived(&fleet, 0, archive.path()).await?;
        // The running leader must notice too.
        files(archive.path(), ".backup")?.iter().try_for_each(fs::remove_file)?;
        expect_archived(&fleet, 0, archive.path()).await?;
    }
    expect_valid(archive.path(), &[]).await?;
    fleet.replica_process(0).kill().await?;
    let before = files(archive.path(), "")?;
    let other = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    expect_status(&other, 0, "is from another cluster").await?;
    assert_eq!(wait(&other, 0).await?.obstacle, "archiving fails");
    assert_eq!(files(archive.path(), "")?, before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_follows_a_truncated_segment() -> Result<()> {
    let root = TempDir::new()?;
    let archive = &root.path().join("archive");
    let fleet = ProcessFleet::start(archiving(archive, 1, 0)).await?;
    for is_restarted in [true, false] {
        wait_archived(&fleet).await?;
        expect_archived(&fleet, 0, archive).await?;
        let segment = files(archive, ".segment")?.pop().context("a segment")?;
        expect_archived(&fleet, 0, archive).await?;
        let bases = files(archive, ".backup")?.len();
        fs::write(segment, "")?;
        if is_restarted {
            restart(&fleet, 0, &[]).await?;
        } else {
            // An error brings the next listing forward.
            begin_outage(&fleet, archive).await?;
            expect_status(&fleet, 0, "cannot list").await?;
            end_outage(&fleet, archive).await?;
        }
        let replaced = || async { Ok((files(archive, ".backup")?.len() > bases).then_some(())) };
        until("a base backup follows", TIMEOUT, replaced).await?;
        expect_archived(&fleet, 0, archive).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_is_ahead_of_the_cluster_is_preserved_and_reported() -> Result<()> {
    let archive = TempDir::new()?;
    let saved = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    wait_archived(&fleet).await?;
    fleet.replica_process(0).kill().await?;
    let copy = saved.path().join("data");
    let early = saved.path().join("archive");
    ensure!(process::run("cp", [Path::new("-a"), archive.path(), &early]).await?.code == 0);
    ensure!(process::run("cp", [Path::new("-a"), fleet.data(0), &copy]).await?.code == 0);
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    write_policies(&fleet, 3).await?;
    wait_archived(&fleet).await?;
    destroy_all_replicas(&fleet).await?;
    ensure!(process::run("cp", [Path::new("-a"), &copy, fleet.data(0)]).await?.code == 0);
    let before = files(archive.path(), ".backup")?;
    fleet.start_replica(0).await?;
    expect_status(&fleet, 0, "that this cluster never had").await?;

    // The cluster overtakes the archive, and can no longer open it to compare the digests.
    write_policies(&fleet, 10).await?;
    restart(
        &fleet,
        0,
        &[("REVOQ_CONTROL_SECRET", "the new secret of the replicas in tests"), fleet::FOR_THE_DISK],
    )
    .await?;
    expect_status(&fleet, 0, "that this cluster never had").await?;
    assert_eq!(files(archive.path(), ".backup")?, before);

    destroy_all_replicas(&fleet).await?;
    // With its archive, the restore would catch up instead of forking it.
    let early = early.display().to_string();
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &early), (ARCHIVE, "")]).await?;
    let open = format!("--context {} cluster open --yes", fleet.data(0).display());
    until("the cluster opens", TIMEOUT, || async { Ok((run(&fleet, &open).await?.code == 0).then_some(())) })
        .await?;
    restart(&fleet, 0, &[]).await?;
    expect_status(&fleet, 0, "holds two histories").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotations_and_retention_leave_the_archive_restorable() -> Result<()> {
    let root = TempDir::new()?;
    let archive = &root.path().join("archive");
    let fleet = ProcessFleet::start(archiving(archive, 1, 0)).await?;
    wait_archived(&fleet).await?;
    succeed(&fleet, "cluster rotate-key").await?;
    wait_archived(&fleet).await?;
    expect_valid(archive, &[]).await?;

    // The first segment after this outage would end at a state whose key has been erased.
    begin_outage(&fleet, archive).await?;
    succeed(&fleet, "cluster rotate-key").await?;
    write_policies(&fleet, 50).await?;
    succeed(&fleet, "cluster rotate-key").await?;
    until("the previous key is erased", TIMEOUT, || async {
        Ok(json(&fleet, "cluster keys").await?["replicas"][0]["keys"][1].is_null().then_some(()))
    })
    .await?;
    restart(&fleet, 0, &[]).await?;
    end_outage(&fleet, archive).await?;
    wait_archived(&fleet).await?;
    ensure!(metric(&fleet, "archive_gaps_total").await? > 0.0);
    expect_valid(archive, &[]).await?;

    let secret = ("REVOQ_CONTROL_SECRET", "the new secret of the replicas in tests");
    let old = [files(archive, ".backup")?, files(archive, ".segment")?].concat();
    restart(&fleet, 0, &[secret, fleet::FOR_THE_DISK, ("REVOQ_CONTROL_ARCHIVE_KEEP", "1")]).await?;
    let pruned = || async { Ok(old.iter().all(|path| !path.exists()).then_some(())) };
    until("a base with the new secret has replaced the old files", TIMEOUT, pruned).await?;
    expect_valid(archive, &[secret]).await?;
    restart(&fleet, 0, &[secret, ("REVOQ_CONTROL_ARCHIVE_EVERY", "1s")]).await?;
    let repeated = || async { Ok((files(archive, ".backup")?.len() > 2).then_some(())) };
    until("base backups follow the schedule", TIMEOUT, repeated).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_of_a_lost_tail_is_never_confirmed() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    let kept = wait_archived(&fleet).await?;
    restart(&fleet, 0, &[(ARCHIVE, "")]).await?;
    let done = run(&fleet, CHANGE).await?;
    ensure!(done.code == 7 && done.err.contains("has no archive"), "{done:?}");
    ensure!(json(&fleet, "cluster status").await?.get("archive").is_none());
    let lost = fleet.status(0).await?.revision;
    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, &archive).await?;
    let archived = || async { Ok(wait(&fleet, kept).await?.archived.then_some(())) };
    until("the new epoch is archived", TIMEOUT, archived).await?;
    for (revision, cause) in [(lost, "was lost"), (u64::MAX, "no committed revision")] {
        let error = wait(&fleet, revision).await.expect_err(cause).to_string();
        ensure!(error.contains(cause), "{error}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_waits_for_the_archive_without_learning_its_location() -> Result<()> {
    let root = TempDir::new()?;
    let archive = &root.path().join("confidential");
    let mut config = archiving(archive, 1, 0);
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let fleet = ProcessFleet::start(config).await?;
    succeed(&fleet, "tenant create acme").await?;
    succeed(&fleet, "--tenant acme administrator issue ann --role administrator --out ann.toml").await?;
    succeed(&fleet, "--context ann.toml device create pump").await?;
    let done = succeed(&fleet, "--context ann.toml device suspend pump --wait --archived").await?;
    ensure!(done.err.contains("is archived."), "{done:?}");
    let tenant = stdout(&fleet, "--context ann.toml api-token create ci --role auditor").await?;
    let cluster = stdout(&fleet, "api-token create all --role auditor").await?;
    let link = stdout(&fleet, "console").await?;
    let get = async |token: &str, path: &str| RestClient::new(&fleet, &link, token)?.call("GET", path).await;
    assert_eq!(get(&tenant, "archived/0?wait=60").await?["archived"], true);

    begin_outage(&fleet, archive).await?;
    succeed(&fleet, "--context ann.toml device reactivate pump").await?;
    expect_status(&fleet, 0, "archiving fails").await?;
    assert_eq!(get(&tenant, "archived/0").await?["obstacle"], "archiving fails");
    ensure!(!get(&tenant, "status").await?.to_string().contains("confidential"));
    ensure!(get(&cluster, "status").await?["archive"]["error"].to_string().contains("confidential"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_an_empty_disk_advises_a_restore_and_leaves_the_archive_alone() -> Result<()> {
    let archive = TempDir::new()?;
    let only_base = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    succeed(&fleet, "device create pump").await?;
    succeed(&fleet, &format!("cluster backup {}/state.backup", only_base.path().display())).await?;
    wait_archived(&fleet).await?;
    destroy_all_replicas(&fleet).await?;
    for location in [archive.path(), only_base.path()] {
        let before = files(location, "")?;
        let empty = ProcessFleet::start(archiving(location, 1, 0)).await?;
        expect_status(&empty, 0, &format!("--restore {}", location.display())).await?;
        assert_eq!(files(location, "")?, before);
    }
    restore_and_open(&fleet, &archive).await?;
    succeed(&fleet, "device show pump").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_repairs_an_archive_that_a_deleted_copy_wrote_to() -> Result<()> {
    let archive = TempDir::new()?;
    let reclaim = format!("cluster backup --reclaim {}", archive.path().display());
    let production = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    wait_archived(&production).await?;
    // The copy opens only if the archive has not grown since its restore.
    production.replica_process(0).kill().await?;
    let segments = files(archive.path(), ".segment")?.len();

    let copy = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    fails(&copy, &reclaim, "is from another cluster").await?;
    destroy_all_replicas(&copy).await?;
    let context = restore(&copy, archive.path()).await?;
    succeed(&copy, &format!("{context} cluster open --yes")).await?;
    let written = || async { Ok((files(archive.path(), ".segment")?.len() > segments).then_some(())) };
    until("the copy has archived", TIMEOUT, written).await?;
    destroy_all_replicas(&copy).await?;

    production.start_replica(0).await?;
    production.wait_ready().await?;
    succeed(&production, "device create pump").await?;
    expect_status(&production, 0, "cluster backup --reclaim").await?;
    ensure!(!wait(&production, 0).await?.archived);
    let forked = || async { Ok((verify(archive.path(), &[]).await?.code != 0).then_some(())) };
    until("the verification fails", TIMEOUT, forked).await?;

    succeed(&production, &reclaim).await?;
    expect_archived(&production, 0, archive.path()).await?;
    expect_valid(archive.path(), &[]).await?;
    expect_valid(archive.path().join("abandoned"), &[]).await
}
