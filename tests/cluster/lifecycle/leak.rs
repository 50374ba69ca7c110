//! Certificates from a copy of the cluster, and the steps of "After a leak" in `docs/operations/rotation.md`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{binary, run_with};
use revoq_tests::{FleetConfig, LeafCertificate, MqttTestClient, ProcessFleet, fleet, until};
use serde_json::Value;
use tokio::process::{Child, Command};

use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, restore, single_replica_plan};
use crate::revoqctl::{fails, json, run, stdout, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);
const PAGE: &str = include_str!("../../../docs/operations/rotation.md");
const KIND: &str = "unrecorded_certificate";

/// Restores `state.backup` beside the running cluster, into the directory `name`. The secret comes from a file.
async fn start_copy(fleet: &ProcessFleet, name: &str, flags: &[&str]) -> Result<Child> {
    fs::write(fleet.directory().join("secret"), format!("{}\r\n", fleet::SECRET))?;
    let mut command = Command::new(binary("revoq-control")?);
    command
        .args(["--name", name, "--data", name, "--listen", "127.0.0.1:0", "--restore", "state.backup"])
        .args(flags);
    command.env("REVOQ_CONTROL_SECRET_FILE", "secret").current_dir(fleet.directory());
    let copy = command.kill_on_drop(true).spawn()?;
    until("the copy opens", TIMEOUT, || async {
        let is_complete = fleet.directory().join(name).join("node.toml").exists();
        let open = format!("--context ./{name} audit replay --finish");
        Ok((is_complete && run(fleet, &open).await?.code == 0).then_some(()))
    })
    .await?;
    Ok(copy)
}

async fn issue(
    fleet: &ProcessFleet,
    context: &str,
    device: &str,
    authority: &str,
) -> Result<LeafCertificate> {
    let line = format!("{context} certificate issue {device} --authority {authority} --out {device}");
    succeed(fleet, line.trim()).await?;
    let read = |file| fs::read_to_string(fleet.directory().join(device).join(file));
    LeafCertificate::from_pem(&read("cert.pem")?, &read("key.pem")?)
}

async fn connect(fleet: &ProcessFleet, leaf: &LeafCertificate) -> Result<MqttTestClient> {
    until("the certificate is accepted", TIMEOUT, || async {
        Ok(fleet.connect_leaf(0, leaf, "").await.ok().flatten())
    })
    .await
}

async fn findings(fleet: &ProcessFleet) -> Result<Vec<Value>> {
    let listed = json(fleet, &format!("device findings --kind {KIND}")).await?;
    Ok(listed["items"].as_array().with_context(|| format!("no list: {listed}"))?.clone())
}

async fn wait_until_active(fleet: &ProcessFleet, device: &str) -> Result<()> {
    until("the use is recorded", TIMEOUT, || async {
        let listed = json(fleet, &format!("certificate list --device {device} --state active"))
            .await
            .unwrap_or_default();
        Ok(listed["items"].get(0).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_from_a_leaked_backup_is_recorded_reported_and_revoked() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { is_on_loopback: true, ..single_replica_plan() }).await?;
    fleet.wait_feature("format-7").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    let _drill = start_copy(&fleet, "drill", &["--drill"]).await?;
    fails(&fleet, "--context ./drill certificate issue ghost", "is a drill").await?;
    succeed(&fleet, "--context ./drill authority create trial").await?;
    let of_drill = issue(&fleet, "--context ./drill", "tester", "trial").await?;
    ensure!(!matches!(fleet.connect_leaf(0, &of_drill, "").await, Ok(Some(_))));

    let _copy = start_copy(&fleet, "copy", &[]).await?;
    let _honest = connect(&fleet, &issue(&fleet, "", "pump", "factory").await?).await?;
    let session = connect(&fleet, &issue(&fleet, "--context ./copy", "ghost", "factory").await?).await?;
    wait_until_active(&fleet, "ghost").await?;
    wait_until_active(&fleet, "pump").await?;
    let found = findings(&fleet).await?;
    ensure!(found.len() == 1 && found[0].to_string().contains("ghost"), "{found:?}");
    ensure!(stdout(&fleet, "audit list").await?.contains("certificate.unrecorded"));
    ensure!(stdout(&fleet, "device diagnose ghost").await?.contains("did not issue it"));
    ensure!(fleet.status(0).await?.warnings[0].contains("default/factory may be stolen"));
    succeed(&fleet, "certificate revoke --authority factory --issued-before now --yes --wait").await?;
    session.ended().await?;

    // A client that leaves at once is noticed too, and neither a quota nor a deletion hides it.
    succeed(&fleet, "setting set quota_devices 2").await?;
    drop(connect(&fleet, &issue(&fleet, "--context ./copy", "brief", "factory").await?).await?);
    until("the second finding", TIMEOUT, || async { Ok((findings(&fleet).await?.len() == 2).then_some(())) })
        .await?;
    succeed(&fleet, &format!("device label ghost dismiss-{KIND}=always")).await?;
    ensure!(
        fleet.replica_metric(0, "revoq_control_unrecorded_certificates").await? > 0.0
            && findings(&fleet).await?.len() == 1
    );
    succeed(&fleet, "authority revoke factory --yes --wait").await?;
    ensure!(findings(&fleet).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_a_restore_lost_raises_no_alarm() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    fleet.wait_feature("format-7").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    let lost = issue(&fleet, "", "pump", "factory").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    let _session = connect(&fleet, &lost).await?;
    wait_until_active(&fleet, "pump").await?;
    ensure!(findings(&fleet).await?.is_empty());
    ensure!(!stdout(&fleet, "audit list").await?.contains("certificate.unrecorded"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_secrets_are_reported_and_a_file_can_hold_each() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 0)).await?;
    let file = fleet.directory().join("secret");
    fs::write(&file, format!("{}\n", fleet::SECRET))?;
    let file = file.display().to_string();
    for (broker_secret, is_reported) in [(fleet::SECRET, true), (fleet::BROKER_SECRET, false)] {
        fleet.replica_process(0).terminate(TIMEOUT).await?;
        let logged = fleet.replica_process(0).log_length();
        let variables = [
            ("REVOQ_CONTROL_SECRET", ""),
            ("REVOQ_CONTROL_SECRET_FILE", file.as_str()),
            ("REVOQ_CONTROL_BROKER_SECRET", broker_secret),
        ];
        fleet.start_replica_with(0, &variables).await?;
        fleet.wait_ready().await?;
        let warning = "`broker_secret` equals `secret`";
        ensure!(fleet.status(0).await?.warnings.concat().contains(warning) == is_reported);
        ensure!(fleet.replica_process(0).log_since(logged).contains(warning) == is_reported);
    }
    let mut backup = Command::new(binary("revoqctl")?);
    backup.args(["cluster", "backup", "state.backup", "--endpoint", &fleet.replica(0).to_string()]);
    let done = run_with(backup.env("REVOQ_CONTROL_SECRET_FILE", file).current_dir(fleet.directory())).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}

/// Creates what the runbook replaces, and returns the webhook's secret.
async fn create_integrations(fleet: &ProcessFleet) -> Result<String> {
    for (file, text) in [
        ("old.secret", "the secret that leaked, of at least 32 bytes"),
        ("jwt.secret", "the new secret of the issuer, of at least 32 bytes"),
        ("authorization.txt", "Bearer new"),
        ("bridge.password", "new"),
    ] {
        fs::write(fleet.directory().join(file), text)?;
    }
    let (address, _reservation) = revoq_tests::hosts::proxies::reserve_port().await?;
    succeed(fleet, "setting set outbound_allow 127.0.0.1").await?;
    succeed(
        fleet,
        &format!(
            "bridge create plant --url mqtt://{address} --out up/# --username u --password-file old.secret"
        ),
    )
    .await?;
    succeed(fleet, "jwt trust factory --issuer factory --audience revoq --secret-file old.secret").await?;
    stdout(fleet, &format!("webhook create telemetry --filter up/# --url http://{address}/hook")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_from_a_leaked_backup_works_after_the_runbook() -> Result<()> {
    let settings = vec![("sessions", "replicated"), ("message_access", "allow")];
    let config =
        FleetConfig { settings, is_on_loopback: true, has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.wait_feature("format-7").await?;
    succeed(&fleet, "authority create devices").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    let old_webhook_secret = create_integrations(&fleet).await?;
    let _copy = start_copy(&fleet, "copy", &[]).await?;
    let forged = issue(&fleet, "--context ./copy", "ghost", "devices").await?;
    succeed(&fleet, "administrator issue mallory --role administrator --out mallory.toml").await?;
    let leaked_keys = json(&fleet, "cluster keys").await?;

    fleet.replica_process(0).terminate(TIMEOUT).await?;
    let secrets = [
        ("REVOQ_CONTROL_SECRET", "the new secret of the replicas in tests"),
        ("REVOQ_CONTROL_BROKER_SECRET", "the new secret of the broker nodes in tests"),
        fleet::FOR_THE_DISK,
    ];
    fleet.start_replica_with(0, &secrets).await?;
    fleet.wait_ready().await?;
    let section = PAGE.split_once("## After a leak").context("no runbook")?.1;
    let steps: String = section.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    // `--yes` answers the prompts.
    let script = format!(
        "revoqctl() {{ case $* in *' revoke '*) set -- \"$@\" --yes;; esac; \"$0\" \"$@\"; }}\n{steps}"
    );
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]).arg(binary("revoqctl")?).env("REVOQ_CONTEXT", fleet.bundle_path());
    let done = run_with(shell.current_dir(fleet.directory())).await?;
    ensure!(done.code == 0, "{done:?}");

    ensure!(fleet.connect_leaf(0, &forged, "").await?.is_none(), "the forged certificate connects");
    fails(&fleet, "--context mallory.toml tenant list", "no longer").await?;
    ensure!(json(&fleet, "cluster keys").await?["key"] != leaked_keys["key"]);
    let new_webhook_secret = fs::read_to_string(fleet.directory().join("webhook.secret"))?;
    ensure!(new_webhook_secret.contains("whsec_") && new_webhook_secret != old_webhook_secret);
    connect(&fleet, &issue(&fleet, "", "pump", "devices-2").await?).await.map(drop)
}
