//! Restoring, verifying and catching up from an archive.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use revoq_mqtt::Version;
use revoq_tests::credential::{CredentialKind, TestCredential};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{MqttTestClient, TestClusterHost, until};
use tempfile::TempDir;

use super::*;
use crate::backup::{
    NO_UNKNOWN_BROKERS, destroy_all_replicas, expect_message, is_accepted, restore, resume,
    single_replica_plan, subscribe_offline,
};
use crate::revoqctl::{fails, json, run, stdout};

const NEW_SECRET: &str = "a-new-secret-0123456789abcdef0123456789";
const SAVE: &str = "cluster backup --keep 2 --every 1h backups";

fn file_name(path: &Path) -> Result<&str> {
    path.file_name().and_then(|name| name.to_str()).context("a file name")
}

fn context(fleet: &ProcessFleet, replica: usize) -> String {
    format!("--context {}", fleet.data(replica).display())
}

async fn is_revoked(fleet: &ProcessFleet, device: &str) -> Result<bool> {
    Ok(stdout(fleet, &format!("device show {device}")).await?.contains("revoked"))
}

/// Starts the first replica, which must exit, and returns its error.
async fn failed_start(fleet: &ProcessFleet, variables: &[(&str, &str)]) -> Result<String> {
    let offset = fleet.replica_process(0).log_length();
    fleet.start_replica_with(0, variables).await?;
    fleet.replica_process(0).wait_for_exit(TIMEOUT).await?;
    let log = fleet.replica_process(0).log_since(offset);
    Ok(log.rsplit_once("revoq-control: ").with_context(|| log.clone())?.1.to_owned())
}

async fn failed_restore(fleet: &ProcessFleet, location: impl AsRef<Path>) -> Result<String> {
    let error =
        failed_start(fleet, &[("REVOQ_CONTROL_RESTORE", &location.as_ref().display().to_string())]).await?;
    ensure!(!fleet.data(0).join("node.toml").exists(), "a cluster was bootstrapped despite {error}");
    Ok(error)
}

async fn import_crl(fleet: &ProcessFleet) -> Result<()> {
    let root = ExternalAuthority::root("Plant")?;
    fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    fs::write(fleet.directory().join("plant.crl"), root.crl(1, [])?)?;
    succeed(fleet, "authority trust plant --certificate plant.pem").await?;
    succeed(fleet, "crl import plant plant.crl").await.map(drop)
}

/// The lists that must be the same after a restore.
async fn lists(fleet: &ProcessFleet) -> Result<Vec<serde_json::Value>> {
    let mut lists = Vec::new();
    for tenant in ["default", "other"] {
        for kind in ["authority", "device", "password", "token"] {
            let items = json(fleet, &format!("--tenant {tenant} {kind} list")).await?["items"].take();
            ensure!(items.as_array().is_some_and(|items| !items.is_empty()), "{tenant} has no {kind}");
            lists.push(items);
        }
    }
    Ok(lists)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_restored_and_the_location_serves_a_second_restore() -> Result<()> {
    let archive = TempDir::new()?;
    let settings = vec![("stale_grace", "1h"), ("client_certificate", "optional")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..archiving(&archive, 1, 1) }).await?;
    fails(&fleet, "cluster open --yes", "never restored").await?;
    wait_archived(&fleet).await?;
    let honest = fleet.issue("honest").await?;
    let stolen = fleet.issue("stolen").await?;
    let password = TestCredential::new(&fleet, CredentialKind::Password, "meter").await?;
    fs::write(fleet.directory().join("password"), "a long enough password")?;
    import_crl(&fleet).await?;
    for line in [
        "token create meter",
        "tenant create other",
        "--tenant other authority create own",
        "--tenant other token create stolen",
        "--tenant other password set stolen --device stolen --password-file password",
        "device revoke stolen --yes --wait --archived",
    ] {
        succeed(&fleet, line).await?;
    }
    let before = lists(&fleet).await?;
    destroy_all_replicas(&fleet).await?;

    let context = restore(&fleet, archive.path()).await?;
    succeed(&fleet, "cluster status").await?;
    fails(&fleet, "cluster open --yes", "data directory").await?;
    fails(&fleet, &format!("{context} cluster open"), "--yes").await?;
    ensure!(!fleet.replica_ready(0).await, "the cluster opened without a confirmation");
    succeed(&fleet, &format!("{context} cluster open --yes")).await?;
    ensure!(stdout(&fleet, "cluster open").await?.contains("already open"));
    assert_eq!(lists(&fleet).await?, before);
    ensure!(!stdout(&fleet, "crl status --output json").await?.contains("awaiting_reload"));
    ensure!(stdout(&fleet, "audit list --all").await?.contains("cluster.open"));
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    resume(&fleet, &honest).await?;
    ensure!(!is_accepted(&fleet, &stolen).await, "the revoked device is accepted");
    until("the password is accepted", TIMEOUT, || async {
        let packet = password.connect(Version::V5, "meter")?;
        Ok(MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, packet).await?.ok())
    })
    .await?;

    succeed(&fleet, "device revoke honest --yes --wait --archived").await?;
    fleet.broker_process(0).kill().await?;
    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, &archive).await?;
    ensure!(is_revoked(&fleet, "honest").await? && is_revoked(&fleet, "stolen").await?);
    succeed(&fleet, "audit verify").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_reports_the_denials_of_the_lost_tail() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { settings: vec![("stale_grace", "1h")], ..single_replica_plan() })
            .await?;
    let honest = fleet.issue("honest").await?;
    let stolen = fleet.issue("stolen").await?;
    succeed(&fleet, SAVE).await?;
    // As if the cluster were lost between a base backup and its first segment.
    succeed(&fleet, "cluster backup backups/last.backup").await?;
    succeed(&fleet, "device revoke stolen --yes --wait").await?;
    let lost = fleet.status(0).await?.revision;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("backups/last.backup")).await?;
    fails(&fleet, &format!("{context} cluster open --yes"), "without segments").await?;
    destroy_all_replicas(&fleet).await?;
    let opened = restore_and_open(&fleet, fleet.directory().join("backups")).await?;
    ensure!(opened.err.contains("declare-dead 0`. Stop none if this cluster is a test copy"), "{opened:?}");
    until("the report is shown", TIMEOUT, || async {
        Ok(fleet.status(0).await?.warnings.join("\n").contains("1 in force again, 0 failed").then_some(()))
    })
    .await?;
    fails(&fleet, &format!("cluster fence {lost}"), "was lost").await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    resume(&fleet, &honest).await?;
    ensure!(is_revoked(&fleet, "stolen").await? && !is_accepted(&fleet, &stolen).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_has_the_lost_digest_after_rotations_of_secret_and_key() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    wait_archived(&fleet).await?;
    fleet.issue("early").await?;
    succeed(&fleet, "cluster rotate-key").await?;
    wait_archived(&fleet).await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    let new = ("REVOQ_CONTROL_SECRET", NEW_SECRET);
    let refused = verify(&archive, &[new]).await?;
    ensure!(refused.code == 2 && refused.err.contains("restore_secret"), "{refused:?}");
    let older = verify(&archive, &[new, ("REVOQ_CONTROL_RESTORE_SECRET", fleet::SECRET)]).await?;
    ensure!(older.code == 0, "{older:?}");

    fleet.start_replica_with(0, &[new, ("REVOQ_CONTROL_PREVIOUS_SECRET", fleet::SECRET)]).await?;
    fleet.wait_ready().await?;
    succeed(&fleet, "cluster rotate-key").await?;
    succeed(&fleet, "device revoke early --yes").await?;
    let (revision, digest) = until("the new secret alone restores the current digest", TIMEOUT, || async {
        let (revision, digest) = fleet.wait_for_agreement(TIMEOUT).await?;
        let digest = revoq_credentials::Fingerprint(digest.as_slice().try_into()?).to_string();
        Ok(verify(&archive, &[new]).await?.out.contains(&digest).then_some((revision, digest)))
    })
    .await?;
    destroy_all_replicas(&fleet).await?;

    // The leader may have committed more since.
    let location = format!("{}@{revision}", archive.path().display());
    // `revoqctl` finds this file through the data directory.
    let file = fleet.directory().join("secret").display().to_string();
    fs::write(&file, NEW_SECRET)?;
    let secret = [("REVOQ_CONTROL_SECRET", ""), ("REVOQ_CONTROL_SECRET_FILE", file.as_str())];
    fleet
        .start_replica_with(
            0,
            &[secret, [("REVOQ_CONTROL_RESTORE", &location), ("REVOQ_CONTROL_ARCHIVE", "")]].concat(),
        )
        .await?;
    let open = format!("{} cluster open", context(&fleet, 0));
    let preview = || async { Ok(json(&fleet, &format!("{open} --dry-run")).await.ok()) };
    let preview = until("the restored replica responds", TIMEOUT, preview).await?;
    ensure!(
        preview["revision"] == revision && preview["digest"] == digest && preview["time"].is_string(),
        "{preview}"
    );
    let log = fleet.replica_process(0).log();
    ensure!(
        log.contains("% of 1 MB") && log.contains(&format!("restored up to revision {revision} of ")),
        "{log}"
    );
    succeed(&fleet, &format!("{open} --yes")).await?;
    ensure!(is_revoked(&fleet, "early").await?);
    fleet.issue("late").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_does_not_open_behind_its_own_archive() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 1, 0)).await?;
    fleet.issue("stolen").await?;
    wait_archived(&fleet).await?;
    succeed(&fleet, SAVE).await?;
    succeed(&fleet, "device revoke stolen --yes --wait --archived").await?;
    destroy_all_replicas(&fleet).await?;
    let directory = fleet.directory().join("backups");
    let saved = verify(&directory, &[]).await?.out;
    let revision = saved.split(' ').find_map(|word| word.parse::<u64>().ok()).context("a revision")?;
    let context = restore(&fleet, Path::new(&format!("{}@{revision}", directory.display()))).await?;
    for command in ["cluster open --yes", "audit replay --finish"] {
        let err = run(&fleet, &format!("{context} {command}")).await?.err;
        ensure!(
            err.contains("reaches revision") && err.contains("--drill") && !err.contains("stop"),
            "{err}"
        );
    }
    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, directory).await?;
    ensure!(is_revoked(&fleet, "stolen").await?, "the archive did not continue the scheduled backup");
    Ok(())
}

/// Saves a base backup, and then one segment for each device.
async fn save_devices(fleet: &ProcessFleet, devices: &[&str]) -> Result<Vec<PathBuf>> {
    succeed(fleet, SAVE).await?;
    let mut segments = Vec::new();
    for device in devices {
        succeed(fleet, &format!("device create {device}")).await?;
        succeed(fleet, SAVE).await?;
        segments.extend(files(&fleet.directory().join("backups"), ".segment")?.pop());
    }
    Ok(segments)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_is_named_and_only_the_operator_can_leave_it_out() -> Result<()> {
    let start = || ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() });
    let fleet = start().await?;
    let other = start().await?;
    let foreign = save_devices(&other, &["foreign"]).await?.remove(0);
    import_crl(&fleet).await?;
    let segments = save_devices(&fleet, &["first", "second", "third"]).await?;
    let directory = fleet.directory().join("backups");
    let second = &segments[1];
    destroy_all_replicas(&fleet).await?;

    let stray = directory.join(file_name(&foreign)?);
    fs::copy(&foreign, &stray)?;
    let mut error = failed_restore(&fleet, &directory).await?;
    ensure!(error.contains(file_name(&foreign)?) && error.contains("another cluster"), "{error}");
    fs::remove_file(stray)?;
    let intact = fs::read(second)?;
    let truncated = intact[..intact.len() - 1].to_vec();
    let mut modified = intact.clone();
    modified[intact.len() - 20] ^= 1;
    for content in
        [None, Some(truncated), Some(modified), Some(fs::read(&segments[2])?), Some(fs::read(&foreign)?)]
    {
        content.map_or_else(|| fs::remove_file(second), |content| fs::write(second, content))?;
        error = failed_restore(&fleet, &directory).await?;
        ensure!(error.contains(file_name(second)?) && error.contains("backups@"), "{error}");
        let verified = verify(&directory, &[]).await?;
        ensure!(verified.code == 2 && verified.err.contains(file_name(second)?), "{verified:?}");
    }
    let beyond = failed_restore(&fleet, format!("{}@999999", directory.display())).await?;
    ensure!(beyond.contains("the nearest ends at"), "{beyond}");

    let context =
        restore(&fleet, Path::new(error.split_whitespace().next_back().context("the advice")?)).await?;
    let devices = stdout(&fleet, &format!("{context} device list")).await?;
    ensure!(devices.contains("first") && !devices.contains("second"), "{devices}");
    ensure!(
        stdout(&fleet, &format!("{context} crl status --output json")).await?.contains("awaiting_reload")
    );
    let open = format!("{context} cluster open --yes");
    fails(&fleet, &open, "which the restored segments lack").await?;
    succeed(&fleet, &format!("{context} audit replay backups")).await?;
    ensure!(succeed(&fleet, &open).await?.err.contains("default/plant"));
    // Each epoch now has changes that the other lacks. The lost audit entries would stop the job.
    files(&directory, ".json")?.into_iter().try_for_each(fs::remove_file)?;
    save_devices(&fleet, &["fourth"]).await?;
    destroy_all_replicas(&fleet).await?;
    let forked = failed_restore(&fleet, &directory).await?;
    ensure!(forked.contains("two histories"), "{forked}");
    restore_and_open(&fleet, forked.split_whitespace().next_back().context("the advice")?).await?;
    succeed(&fleet, "device show fourth").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verification_compares_rows_and_leaves_no_trace() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    let directory = fleet.directory().join("backups");
    let temporary = TempDir::new()?;
    save_devices(&fleet, &["first"]).await?;
    succeed(&fleet, "cluster backup later.backup").await?;
    let segments = save_devices(&fleet, &["second"]).await?;
    fs::rename(fleet.directory().join("later.backup"), directory.join("later.backup"))?;
    let count = fs::read_dir(&directory)?.count();
    let environment = [("TMPDIR", temporary.path().to_str().context("a path in UTF-8")?)];
    let verified = verify(&directory, &environment).await?;
    ensure!(verified.code == 0 && verified.out.contains("lead to the same rows"), "{verified:?}");
    let file = verify(directory.join("later.backup"), &environment).await?;
    ensure!(file.code == 0 && file.out.contains("without segments"), "{file:?}");
    fs::write(&segments[0], "")?;
    for wrong in [directory.as_path(), temporary.path(), &directory.join("absent")] {
        ensure!(verify(wrong, &environment).await?.code != 0, "{} passed", wrong.display());
    }
    ensure!(fs::read_dir(&temporary)?.count() == 0 && fs::read_dir(&directory)?.count() == count);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_messages_lose_what_the_segments_revoke_or_delete() -> Result<()> {
    let settings = vec![("sessions", "replicated"), ("stale_grace", "1h"), ("message_access", "allow")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..single_replica_plan() }).await?;
    // The test reserves this address, but does not listen on it, so the webhook keeps its backlog.
    let receiver = fleet.hosts().listener(TestClusterHost::Test, 8080).await?;
    fleet.set("outbound_allow", &receiver.reached.ip().to_string()).await?;
    succeed(&fleet, &format!("webhook create gone --filter hook --url http://{}", receiver.reached)).await?;
    let reader = subscribe_offline(&fleet, "reader", "news").await?;
    for name in ["revoked", "deleted"] {
        subscribe_offline(&fleet, name, "news").await?;
    }
    for line in [
        "tenant create other",
        "--tenant other message publish state on --retain --qos 1",
        "message publish hook backlog --qos 1",
        "message publish news one --qos 1",
    ] {
        succeed(&fleet, line).await?;
    }
    ensure!(stdout(&fleet, "--tenant other retained list").await?.contains("state"));
    let save = format!("{SAVE} --messages");
    for line in [
        save.as_str(),
        "device revoke revoked --yes",
        "device delete deleted --yes",
        "tenant delete other --yes",
        "webhook delete gone --yes",
        &save,
    ] {
        succeed(&fleet, line).await?;
    }
    let directory = fleet.directory().join("backups");
    ensure!(files(&directory, ".backup")?.len() == 1, "the second run took a new snapshot");
    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, directory).await?;
    for (kind, count) in [("sessions", 1.0), ("waiting", 1.0), ("retained", 0.0)] {
        let name = format!("revoq_control_messages_{kind}");
        until(&name, TIMEOUT, || async {
            Ok((fleet.replica_metric(0, &name).await? == count).then_some(()))
        })
        .await?;
    }
    expect_message(&mut resume(&fleet, &reader).await?, "one").await
}

/// Loses all replicas but the first, which is stopped, and requests its forced recovery.
async fn lose_majority(fleet: &ProcessFleet) -> Result<()> {
    for n in [1, 2] {
        fleet.replica_process(n).kill().await?;
    }
    fleet.start_replica(0).await?;
    until("the survivor responds", TIMEOUT, || async { Ok(fleet.status(0).await.ok()) }).await?;
    succeed(fleet, &format!("{} cluster force-recover --others-are-lost", context(fleet, 0))).await?;
    fleet.replica_process(0).wait_for_exit(TIMEOUT).await.map(drop)
}

async fn start_survivor(fleet: &ProcessFleet, variables: &[(&str, &str)]) -> Result<()> {
    fleet.start_replica_with(0, variables).await?;
    until("the recovery has finished", TIMEOUT, || async {
        Ok((!fleet.data(0).join("survivor").exists() && fleet.replica_ready(0).await).then_some(()))
    })
    .await
}

/// Restarts the first replica with a pending recovery that has recorded the revision `kept`.
async fn continue_recovery(fleet: &ProcessFleet, kept: &str, variables: &[(&str, &str)]) -> Result<()> {
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fs::write(fleet.data(0).join("survivor"), kept)?;
    start_survivor(fleet, variables).await
}

async fn recovery_warning(fleet: &ProcessFleet) -> Result<String> {
    let mut warnings = fleet.status(0).await?.warnings.into_iter();
    warnings.find(|warning| warning.starts_with("the forced recovery at")).context("no warning")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_an_interrupted_recovery_applied_do_not_count_as_committed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 0)).await?;
    let kept = fleet.status(0).await?.revision.to_string();
    fleet.issue("later").await?;
    continue_recovery(&fleet, &kept, &[]).await?;
    let warning = recovery_warning(&fleet).await?;
    ensure!(warning.contains(&format!("after revision {kept}.")), "{kept}: {warning}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_takes_changes_and_keys_from_the_archive() -> Result<()> {
    let archive = TempDir::new()?;
    let empty = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(&archive, 3, 0)).await?;
    let retry = async |line: &str| {
        let line = format!("{} {line}", context(&fleet, 1));
        until(&line, TIMEOUT, || async { Ok((run(&fleet, &line).await?.code == 0).then_some(())) }).await
    };
    fleet.issue("stolen").await?;
    retry("cluster rotate-key").await?;
    retry(SAVE).await?;
    fleet.wait_for_agreement(TIMEOUT).await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    for line in ["cluster rotate-key", "token create meter", "device revoke stolen --yes --wait --archived"] {
        retry(line).await?;
    }
    lose_majority(&fleet).await?;

    let unmounted =
        failed_start(&fleet, &[("REVOQ_CONTROL_ARCHIVE", &empty.path().display().to_string())]).await?;
    ensure!(unmounted.contains("start it once without `archive`"), "{unmounted}");
    let wrong_secret = failed_start(&fleet, &[("REVOQ_CONTROL_SECRET", NEW_SECRET)]).await?;
    ensure!(wrong_secret.contains("encrypted with the replicas' `secret`"), "{wrong_secret}");
    // As if a run had been killed.
    fs::create_dir_all(fleet.data(0).join("state/archived/rocksdb"))?;
    let [behind, ahead] =
        [fleet.directory().join("backups").as_path(), archive.path()].map(|path| path.display().to_string());
    start_survivor(&fleet, &[("REVOQ_CONTROL_ARCHIVE", &behind), ("REVOQ_CONTROL_RESTORE", &ahead)]).await?;
    ensure!(is_revoked(&fleet, "stolen").await? && stdout(&fleet, "token list").await?.contains("meter"));
    fleet.issue("signed with the rotated key").await?;

    // A recovery that was interrupted just before its end still knows where the lost history began.
    let before = recovery_warning(&fleet).await?;
    let kept = before.split("after revision ").nth(1).and_then(|rest| rest.split('.').next());
    continue_recovery(&fleet, kept.unwrap_or_default(), &[("REVOQ_CONTROL_ARCHIVE", &behind)]).await?;
    assert_eq!(recovery_warning(&fleet).await?, before);

    // A second recovery is ahead of the archive.
    continue_recovery(&fleet, "", &[]).await?;
    ensure!(stdout(&fleet, "device list").await?.contains("rotated key"));
    succeed(&fleet, "cluster open --yes").await?;
    ensure!(!fleet.status(0).await?.warnings.join("\n").contains("forced recovery"), "the warning stays");
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    wait_archived(&fleet).await?;
    let verified = verify(&archive, &[]).await?;
    ensure!(verified.code == 0, "{verified:?}");
    succeed(&fleet, "audit verify").await.map(drop)
}
