//! Revocations of external authorities survive a restore, with the audit log of the current or an earlier
//! release.

use anyhow::{Context, Result, ensure};
use revoq_credentials::{Feature, Fingerprint};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{ProcessOutput, binary, run_with};
use revoq_tests::released::{SECOND, THIRD, UnpackedRelease};
use revoq_tests::{FleetConfig, LeafCertificate, ProcessFleet, TestClusterHost, fleet, until};

use super::*;

const SECRET: (&str, &str) = ("REVOQ_CONTROL_SECRET", fleet::SECRET);

/// Starts a cluster of one replica that was never resized, using the given binaries.
async fn start(programs: Vec<(TestClusterHost, std::path::PathBuf)>) -> Result<ProcessFleet> {
    ProcessFleet::start(FleetConfig {
        replica_environment: vec![SECRET],
        binaries: programs,
        ..FleetConfig::sized(1, 1)
    })
    .await
}

/// Takes a backup, then registers a certificate below each of two authorities. Revokes one certificate by
/// revoking its root, and the other certificate by its issue time.
async fn revoke_after_a_backup(fleet: &ProcessFleet) -> Result<[LeafCertificate; 2]> {
    let root = ExternalAuthority::root("Root")?;
    let other = ExternalAuthority::root("Other")?;
    let line = root.intermediate("Line")?;
    trust(fleet, "root", &root, "").await?;
    trust(fleet, "other", &other, "").await?;
    succeed(fleet, "cluster backup state.backup").await?;
    let leaves = [line.leaf("by-root", 0x1a)?, other.leaf("by-time", 0x1b)?];
    register(fleet, "by-root", &[&leaves[0].chain[0], &line.chain[0]]).await?;
    register(fleet, "by-time", &[&leaves[1].chain[0]]).await?;
    succeed(fleet, "authority revoke root --yes").await?;
    succeed(fleet, "certificate revoke --authority other --issued-before now --yes").await?;
    Ok(leaves)
}

/// Deletes the replica's data, and restores it from the backup using the given binary. Returns the
/// `--context` option for the replay.
pub(crate) async fn restore(fleet: &ProcessFleet, executable: std::path::PathBuf) -> Result<String> {
    std::fs::write(
        fleet.directory().join("audit.json"),
        succeed(fleet, "audit list --all --output json").await?.out,
    )?;
    fleet.replica_process(0).kill().await?;
    std::fs::remove_dir_all(fleet.data(0))?;
    fleet.replica_process(0).replace_binary(executable).await;
    let backup = fleet.directory().join("state.backup");
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", backup.to_str().context("bad path")?)]).await?;
    let context = format!("--context {}", fleet.data(0).display());
    let responds =
        || async { Ok((run(fleet, &format!("{context} audit list")).await?.code == 0).then_some(())) };
    until("the restored replica responds", TIMEOUT, responds).await?;
    Ok(context)
}

async fn replay(fleet: &ProcessFleet, context: &str) -> Result<ProcessOutput> {
    succeed(fleet, &format!("{context} audit replay audit.json --finish")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_repeats_revocations_of_external_authorities() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let revoked = revoke_after_a_backup(&fleet).await?;
    let late = ExternalAuthority::root("Late")?;
    let good = late.leaf("good", 0x1c)?;
    let unseen = late.leaf("unseen", 0x1d)?;
    trust(&fleet, "late", &late, " --registration on-first-use").await?;
    until("the certificate is registered", TIMEOUT, || connect(&fleet, &good)).await?;
    succeed(&fleet, "certificate revoke --issuer CN=Late --serial 0x1d --yes").await?;
    let context = restore(&fleet, binary("revoq-control")?).await?;

    let export = std::fs::read_to_string(fleet.directory().join("audit.json"))?;
    let mut changed: serde_json::Value = serde_json::from_str(&export)?;
    let entries = changed["items"].as_array_mut().context("`items` is not an array")?;
    let revocations: Vec<_> = entries.iter_mut().filter(|entry| entry["action"] == "revoke").collect();
    let [first, second, _] = <[_; 3]>::try_from(revocations).map_err(|all| anyhow::anyhow!("{all:?}"))?;
    first["record"] = second["record"].clone();
    std::fs::write(fleet.directory().join("changed.json"), changed.to_string())?;
    let refused = run(&fleet, &format!("{context} audit replay changed.json --finish")).await?;
    ensure!(refused.code != 0 && refused.err.contains("was changed"), "{refused:?}");

    let done = replay(&fleet, &context).await?;
    ensure!(done.out.contains("devices can connect"), "the replay did not finish: {done:?}");
    fleet.wait_ready().await?;
    until("a good device is accepted", TIMEOUT, || connect(&fleet, &good)).await?;
    for leaf in revoked.iter().chain([&unseen]) {
        ensure!(is_rejected(&fleet, leaf).await?);
    }
    let found = succeed(&fleet, "certificate show --issuer CN=Line --serial 0x1a").await?;
    ensure!(found.out.contains("by-root") && found.out.contains("authority default/root"), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_export_leaves_the_cluster_closed_with_releases() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let stolen = fleet.issue("stolen").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    let after =
        crate::revoqctl::json(&fleet, "audit list --limit 1").await?["items"][0]["number"].to_string();
    for n in 0..50 {
        succeed(&fleet, &format!("device create filler-{n}")).await?;
    }
    let early = succeed(&fleet, &format!("audit list --after {after} -o json")).await?.out;
    succeed(&fleet, "device revoke stolen --yes").await?;
    succeed(&fleet, "cluster backup --keep 1 later").await?;
    let tenant = succeed(&fleet, "audit list --all --tenant default -o json").await?.out;
    let limited = succeed(&fleet, &format!("audit list --after {after} --limit 3 -o json")).await?.out;
    let mut old = tokio::process::Command::new(UnpackedRelease::find(THIRD)?.path("revoqctl"));
    old.arg("--context").arg(fleet.bundle_path()).args(["audit", "list", "--after", &after, "-o", "json"]);
    let old = run_with(&mut old).await?.out;
    let context = restore(&fleet, binary("revoq-control")?).await?;

    for (name, export) in [("limited", limited), ("old", old), ("early", early), ("tenant", tenant)] {
        std::fs::write(fleet.directory().join(name), export)?;
    }
    for directory in ["empty", "continuous"] {
        std::fs::create_dir(fleet.directory().join(directory))?;
    }
    let backup = std::fs::read(fleet.directory().join("state.backup"))?;
    let header = revoq_proto::backup::Summary::parse(&backup).context("no backup")?.header;
    let base = revoq_archive::base_name(header.time, header.revision);
    std::fs::write(fleet.directory().join("continuous").join(base), backup)?;
    for (files, reason) in [
        ("empty", "was written by neither"),
        ("continuous", "was written by neither"),
        ("tenant", "only the entries of tenant default"),
        ("old early", "has exactly 50 entries"),
        ("limited", "had entries up to"),
        ("later", "restore from that directory"),
    ] {
        stays_closed(&fleet, &context, files, reason).await?;
    }
    let done = succeed(&fleet, &format!("{context} audit replay old audit.json --finish")).await?;
    ensure!(!done.err.contains("may be missing"), "{done:?}");
    rejects_only(&fleet, &stolen.leaf).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_lacks_its_newest_export_leaves_the_cluster_closed() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let stolen = fleet.issue("stolen").await?;
    let keep = "cluster backup --keep 1 --every 1h kept";
    for command in [
        keep,
        "cluster backup state.backup",
        "device create filler",
        keep,
        "device revoke stolen --yes",
        keep,
    ] {
        succeed(&fleet, command).await?;
    }
    // An election adds a segment without audit entries.
    fleet.upgrade_replica(0).await?;
    succeed(&fleet, keep).await?;
    let newest = newest(&fleet, "json")?;
    let context = restore(&fleet, binary("revoq-control")?).await?;
    let moved = fleet.directory().join("moved");
    std::fs::rename(&newest, &moved)?;
    stays_closed(&fleet, &context, "kept", "restore from that directory").await?;
    std::fs::rename(&moved, &newest)?;
    succeed(&fleet, &format!("{context} audit replay kept --finish")).await?;
    rejects_only(&fleet, &stolen.leaf).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_that_fails_at_a_gap_remembers_where_the_log_ended() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let stolen = fleet.issue("stolen").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    for device in ["first", "second"] {
        succeed(&fleet, &format!("device create {device}")).await?;
    }
    let early = crate::revoqctl::json(&fleet, "audit list --all").await?;
    succeed(&fleet, "device revoke stolen --yes").await?;
    let first = early["last"].as_u64().context("no last entry")? - 1;
    let second = crate::revoqctl::json(&fleet, &format!("audit list --after {first} --limit 1")).await?;
    for (name, export) in [("early", early), ("second", second)] {
        std::fs::write(fleet.directory().join(name), export.to_string())?;
    }
    let context = restore(&fleet, binary("revoq-control")?).await?;
    stays_closed(&fleet, &context, "second", "does not continue").await?;
    // Nothing in this file shows that the log went on.
    stays_closed(&fleet, &context, "early", "an export is incomplete").await?;
    replay(&fleet, &context).await?;
    rejects_only(&fleet, &stolen.leaf).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_export_is_still_missed_after_it_was_deleted_with_releases() -> Result<()> {
    // This release writes no segments, which would show the entries too.
    let release = UnpackedRelease::find(THIRD)?;
    let fleet = start_released(&release).await?;
    fleet.issue("stolen").await?;
    let keep = "cluster backup --keep 1 --every 1h kept";
    for command in [keep, "cluster backup state.backup", "device revoke stolen --yes", keep] {
        release.revoqctl_ok(&fleet, &Vec::from_iter(command.split(' '))).await?;
    }
    let context = restore(&fleet, binary("revoq-control")?).await?;
    let newest = newest(&fleet, "json")?;
    std::fs::write(&newest, "")?;
    stays_closed(&fleet, &context, "kept", "pass an intact copy").await?;
    std::fs::remove_file(&newest)?;
    stays_closed(&fleet, &context, "kept", "an export is incomplete").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncated_export_is_still_missed_in_a_run_without_it() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let stolen = fleet.issue("stolen").await?;
    for command in ["cluster backup state.backup", "device create filler"] {
        succeed(&fleet, command).await?;
    }
    let early = succeed(&fleet, "audit list --all -o json").await?.out;
    succeed(&fleet, "device revoke stolen --yes").await?;
    let late = succeed(&fleet, "audit list --all -o json").await?.out;
    std::fs::write(fleet.directory().join("early"), early)?;
    std::fs::write(fleet.directory().join("truncated"), &late[..late.len() / 2])?;
    let context = restore(&fleet, binary("revoq-control")?).await?;
    stays_closed(&fleet, &context, "early truncated", "may have later entries").await?;
    stays_closed(&fleet, &context, "early", "an export is incomplete").await?;
    replay(&fleet, &context).await?;
    rejects_only(&fleet, &stolen.leaf).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_or_backup_is_still_missed_after_it_was_deleted() -> Result<()> {
    for (extension, last) in
        [("segment", "cluster backup --keep 2 --every 1h kept"), ("backup", "cluster backup --keep 2 kept")]
    {
        let fleet = start(Vec::new()).await?;
        fleet.issue("stolen").await?;
        let keep = "cluster backup --keep 2 --every 1h kept";
        for command in [keep, "cluster backup state.backup", "device create filler", keep] {
            succeed(&fleet, command).await?;
        }
        let earlier = newest(&fleet, "segment")?;
        for command in ["device revoke stolen --yes", last] {
            succeed(&fleet, command).await?;
        }
        let context = restore(&fleet, binary("revoq-control")?).await?;
        let damaged = newest(&fleet, extension)?;
        std::fs::remove_file(newest(&fleet, "json")?)?;
        // Without any export, the files end before the restored backup.
        while extension == "backup"
            && let Ok(export) = newest(&fleet, "json")
        {
            std::fs::remove_file(export)?;
        }
        std::fs::write(&damaged, "damaged")?;
        let segment = newest(&fleet, "segment")?;
        if segment != earlier && segment != damaged {
            std::fs::remove_file(segment)?;
        }
        stays_closed(&fleet, &context, "kept", "may have later entries is unusable").await?;
        std::fs::remove_file(&damaged)?;
        stays_closed(&fleet, &context, "kept", "an export is incomplete").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_is_passed_by_name_must_end_as_its_name_says_with_releases() -> Result<()> {
    let release = UnpackedRelease::find(THIRD)?;
    let fleet = start_released(&release).await?;
    fleet.issue("stolen").await?;
    let keep = "cluster backup --keep 1 --every 1h kept";
    for command in
        [keep, "cluster backup state.backup", "device create filler", "device revoke stolen --yes", keep]
    {
        release.revoqctl_ok(&fleet, &Vec::from_iter(command.split(' '))).await?;
    }
    let context = restore(&fleet, binary("revoq-control")?).await?;
    let path = newest(&fleet, "json")?;
    let whole = std::fs::read(&path)?;
    let mut export: serde_json::Value = serde_json::from_slice(&whole)?;
    let items = export["items"].as_array_mut().context("no items")?;
    items.truncate(items.iter().position(|entry| entry["action"] == "revoke").context("no revocation")?);
    std::fs::write(&path, export.to_string())?;
    let refused = run(&fleet, &format!("{context} audit replay {} --finish", path.display())).await?;
    ensure!(refused.code == 4 && refused.err.contains("must end with entry"), "{refused:?}");
    // A date in a name is no entry number.
    let names = ["audit-2026-1230.json", "audit-202612290000-202612301200.json"];
    for name in names {
        std::fs::write(fleet.directory().join(name), &whole)?;
    }
    succeed(&fleet, &format!("{context} audit replay {} --finish", names.join(" "))).await.map(drop)
}

fn newest(fleet: &ProcessFleet, extension: &str) -> Result<std::path::PathBuf> {
    let files = std::fs::read_dir(fleet.directory().join("kept"))?.flatten().map(|file| file.path());
    files.filter(|path| path.extension() == Some(extension.as_ref())).max().context("no such file")
}

async fn stays_closed(fleet: &ProcessFleet, context: &str, files: &str, reason: &str) -> Result<()> {
    let refused = run(fleet, &format!("{context} audit replay {files} --finish")).await?;
    ensure!(refused.code != 0 && refused.err.contains(reason), "{files}: {refused:?}");
    let status = succeed(fleet, &format!("{context} cluster status")).await?;
    ensure!(status.out.contains("audit replay"), "{files}: {status:?}");
    let refused = run(fleet, &format!("{context} cluster open --yes")).await?;
    ensure!(
        refused.code == 4 && refused.err.contains("`revoqctl audit replay` first"),
        "{files}: {refused:?}"
    );
    Ok(())
}

async fn rejects_only(fleet: &ProcessFleet, stolen: &LeafCertificate) -> Result<()> {
    fleet.wait_ready().await?;
    let honest = fleet.issue("honest").await?;
    until("a good device is accepted", TIMEOUT, || connect(fleet, &honest.leaf)).await?;
    ensure!(is_rejected(fleet, stolen).await?);
    Ok(())
}

pub(super) async fn start_released(released: &UnpackedRelease) -> Result<ProcessFleet> {
    start(vec![(TestClusterHost::Replica(0), released.path("revoq-control"))]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_audit_log_fails_closed_and_names_the_devices_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let fleet = start_released(&released).await?;
    let revoked = revoke_after_a_backup(&fleet).await?;
    let later = ExternalAuthority::root("Later")?.leaf("later", 1)?;
    register(&fleet, "later", &[&later.chain[0]]).await?;
    let context = restore(&fleet, binary("revoq-control")?).await?;

    let done = run(&fleet, &format!("{context} audit replay audit.json --finish")).await?;
    ensure!(done.code == 4, "expected the cluster to stay closed: {done:?}");
    ensure!(done.out.contains("default/by-root") && done.out.contains("default/by-time"), "{done:?}");
    ensure!(!done.out.contains("default/later") && !done.out.contains("devices can connect"), "{done:?}");
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    fleet.wait_ready().await?;
    until("a certificate that no denial may affect is accepted", TIMEOUT, || connect(&fleet, &later)).await?;
    ensure!(is_rejected(&fleet, &revoked[0]).await? && is_rejected(&fleet, &revoked[1]).await?);

    // A denial that is committed just before the upgrade completes gets no fence.
    fleet.wait_feature(Feature::LATEST.name()).await?;
    // A later denial also fails closed, until the certificate is registered again.
    let suspended = succeed(&fleet, "authority suspend other --wait").await?;
    ensure!(suspended.err.contains("later") && is_rejected(&fleet, &later).await?, "{suspended:?}");
    ensure!(fleet.status(0).await?.warnings.iter().any(|warning| warning.contains("default/later")));
    succeed(&fleet, &format!("certificate reactivate {} --wait", Fingerprint::of(&later.chain[0]))).await?;
    ensure!(is_rejected(&fleet, &later).await?, "a certificate with an unknown path was accepted");
    register(&fleet, "later", &[&later.chain[0]]).await?;
    succeed(&fleet, "authority revoke other --yes --wait").await?;
    ensure!(!is_rejected(&fleet, &later).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upgrade_suspends_what_a_released_replay_missed_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let fleet = start_released(&released).await?;
    let revoked = revoke_after_a_backup(&fleet).await?;
    let context = restore(&fleet, released.path("revoq-control")).await?;
    replay(&fleet, &context).await?;
    let missed = released.revoqctl_ok(&fleet, &["certificate", "list", "--device", "by-root"]).await?;
    ensure!(missed.contains("active") && !missed.contains("revoked"), "the release denies it: {missed}");

    fleet.upgrade_replica(0).await?;
    fleet.wait_ready().await?;
    let suspended = succeed(&fleet, "certificate list --state suspended").await?.out;
    ensure!(suspended.contains("by-root"), "{suspended}");
    for device in &revoked[..2] {
        let rejected = || async { Ok(is_rejected(&fleet, device).await?.then_some(())) };
        until("the broker node rejects the device", TIMEOUT, rejected).await?;
    }
    let audit = succeed(&fleet, "audit list").await?.out;
    ensure!(audit.lines().any(|line| line.contains("repair") && line.contains("default/by-root")), "{audit}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_never_lifts_a_recovered_suspension() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let [stolen, good] = [fleet.issue("stolen").await?, fleet.issue("good").await?];
    succeed(&fleet, "cluster backup state.backup").await?;
    succeed(&fleet, "device suspend stolen").await?;
    succeed(&fleet, "device suspend --all").await?;
    let context = restore(&fleet, binary("revoq-control")?).await?;
    replay(&fleet, &context).await?;
    fleet.wait_ready().await?;
    let again = crate::revoqctl::json(&fleet, &format!("{context} device suspend --all")).await?;
    run(&fleet, &format!("{context} device reactivate --undo {} --wait", again["revision"])).await?;
    ensure!(is_rejected(&fleet, &stolen.leaf).await?);
    succeed(&fleet, &format!("{context} device reactivate good --wait")).await?;
    until("the other device is accepted", TIMEOUT, || connect(&fleet, &good.leaf)).await?;
    ensure!(is_rejected(&fleet, &stolen.leaf).await?);
    Ok(())
}
