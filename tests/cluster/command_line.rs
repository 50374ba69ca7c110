//! `revoqctl`, as operators and scripts use it.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::mqtt::login;
use revoq_tests::process::{binary, run};
use revoq_tests::{InProcessTestCluster, MqttTestClient};
use serde_json::Value;

use crate::revoqctl::{fails, json, succeed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn common_operator_commands_work() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let status = lab.revoqctl_json(&["cluster", "status"]).await?;
    let nodes = status["nodes"].as_array().context("nodes are a list")?;
    ensure!(nodes.len() == 5, "{status:#}");

    lab.revoqctl_ok(&["device", "create", "pump", "--label", "site=north"]).await?;
    lab.revoqctl_ok(&["certificate", "issue", "pump", "--out", "pump"]).await?;
    let key = std::fs::metadata(lab.directory().join("pump/key.pem"))?;
    ensure!(
        std::os::unix::fs::PermissionsExt::mode(&key.permissions()) & 0o777 == 0o600,
        "key.pem does not have mode 0600"
    );
    let listed = lab.revoqctl_json(&["certificate", "list"]).await?;
    ensure!(listed.to_string().contains("pump"), "{listed:#}");

    let dry = lab.revoqctl_ok(&["certificate", "suspend", "--label", "site=north", "--dry-run"]).await?;
    ensure!(dry.contains('1'), "{dry}");
    let wet = lab.revoqctl_ok(&["certificate", "suspend", "--device", "pump", "--wait"]).await?;
    for named in ["broker-1", "broker-2", "confirmed"] {
        ensure!(wet.contains(named), "{named} is not in {wet}");
    }
    let explained = lab.revoqctl(&["certificate", "explain", "--device", "pump"]).await?;
    ensure!(format!("{}{}", explained.out, explained.err).contains("suspended"), "{explained:?}");
    lab.revoqctl_ok(&["certificate", "reactivate", "--device", "pump", "--wait"]).await?;
    lab.revoqctl_ok(&["setting", "set", "cut_deadline", "1s"]).await?;
    let setting = lab.revoqctl_ok(&["setting", "get", "cut_deadline", "--output", "yaml"]).await?;
    ensure!(setting.contains("1s"), "{setting}");
    lab.revoqctl_ok(&["audit", "verify"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_have_distinct_exit_codes_and_readable_errors() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    lab.revoqctl_ok(&["certificate", "issue", "pump", "--out", "pump"]).await?;
    let usage = lab.revoqctl(&["certificate", "suspend"]).await?;
    ensure!(usage.code == 2, "{usage:?}");
    let missing = lab.revoqctl(&["device", "show", "nobody"]).await?;
    ensure!(missing.code == 3 && missing.err.contains("nobody"), "{missing:?}");
    lab.revoqctl_ok(&["certificate", "revoke", "pump/cert.pem", "--reason", "key-compromise"]).await?;
    let illegal = lab.revoqctl(&["certificate", "reactivate", "pump/cert.pem"]).await?;
    ensure!(illegal.code == 4 && illegal.err.contains("revoked"), "{illegal:?}");
    let completion = lab.revoqctl_ok(&["completion", "bash"]).await?;
    ensure!(completion.contains("revoqctl"));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_revocation_waits_for_the_fence() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.revoqctl_ok(&["certificate", "issue", "pump", "--out", "pump"]).await?;
    let revoke = async |options: &[&str]| {
        let command = ["certificate", "revoke", "pump/cert.pem", "--reason", "superseded", "-o", "json"];
        lab.revoqctl(&[&command, options].concat()).await
    };
    let first = revoke(&[]).await?;
    let again = revoke(&["--no-wait"]).await?;
    ensure!(again.code == 4 && again.err.contains("revoqctl cluster fence "), "{again:?}");
    let waited = revoke(&[]).await?;
    ensure!(waited.code == 4, "{waited:?}");
    let first: Value = serde_json::from_str(&first.out)?;
    let waited: Value = serde_json::from_str(&waited.out)?;
    ensure!(waited["revision"].as_u64() >= first["revision"].as_u64(), "{first} {waited}");
    ensure!(
        waited["fence"]["effective"] == true && waited["fence"]["nodes"][0]["state"] == "confirmed",
        "{waited}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_in_a_policy_is_refused_with_its_line_in_the_file() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    std::fs::write(
        lab.directory().join("acl"),
        "# Pumps\r\n\r\ndeny publish ‘secret/a’\r\nallow publish %c/#\r\n",
    )?;
    let done = lab.revoqctl(&["policy", "apply", "pumps", "acl", "--all"]).await?;
    for expected in ["acl: line 3", "`deny publish secret/a`", "`# literal`"] {
        ensure!(done.code == 2 && done.err.contains(expected), "{expected}: {done:?}");
    }
    let done = lab.revoqctl(&["policy", "apply", "own-topics"]).await?;
    ensure!(done.code == 0 && !done.err.contains("Warning"), "{done:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificates_of_a_device_can_be_revoked_and_replaced() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let old = [lab.issue("pump").await?, lab.issue("pump").await?];
    let client = lab.connect(0, &old[0], "pump").await?;
    succeed(&lab, "token create pump").await?;
    let revoke = "certificate revoke --device pump";
    let dry = json(&lab, &format!("{revoke} --dry-run")).await?;
    ensure!(dry["credentials"] == 2 && dry["live_sessions"] == 1, "{dry:#}");
    let done = json(&lab, &format!("{revoke} --wait")).await?;
    ensure!(done["credentials"] == 2 && done["fence"]["effective"] == true, "{done:#}");
    client.ended().await?;
    for device in &old {
        ensure!(lab.try_connect(0, device, "pump").await?.is_err(), "a revoked certificate is accepted");
    }
    ensure!(json(&lab, &format!("{revoke} --wait")).await?["unchanged"] == 2);
    ensure!(json(&lab, "token list").await?["items"][0]["state"] == "inactive");
    lab.connect(0, &lab.issue("pump").await?, "pump").await?.ping().await?;

    succeed(&lab, "device create bare").await?;
    fails(&lab, "certificate revoke --device bare --certificates-only", "a certificate of device").await?;
    std::fs::write(lab.directory().join("list.csv"), "device\nbare\n")?;
    let listed = succeed(&lab, "certificate revoke --from list.csv --dry-run").await?;
    ensure!(listed.err.contains("revoke the device itself"), "{listed:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_password_names_the_settings_that_it_needs() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    std::fs::write(lab.directory().join("secret"), "open sesame")?;
    std::fs::write(lab.directory().join("list"), "meter:swordfish\n")?;
    let commands = [
        "password import list",
        "token create meter",
        "password set kiosk --device kiosk --password-file secret",
    ];
    let mut warning = String::new();
    for line in commands {
        warning = succeed(&lab, line).await?.err;
        ensure!(warning.contains("requires client certificates"), "{line}: {warning}");
    }
    let steps: Vec<_> = warning.split('`').filter_map(|part| part.strip_prefix("revoqctl ")).collect();
    ensure!(
        steps == ["setting set anonymous refuse", "setting set client_certificate optional"],
        "{warning}"
    );
    for step in steps {
        succeed(&lab, &format!("{step} --wait")).await?;
    }
    let with_password = login(Version::V5, "kiosk", Some("open sesame"))?;
    let accepted = MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, with_password).await?;
    ensure!(accepted.is_ok(), "the password is rejected");
    let anonymous = MqttTestClient::connect(lab.broker(0), lab.tls(None)?, Version::V5, "nobody").await?;
    ensure!(anonymous.is_err(), "an anonymous client is accepted");
    for line in commands {
        let done = succeed(&lab, line).await?;
        ensure!(!done.err.contains("Warning"), "{line}: {done:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_arguments_accept_the_directory_that_issue_wrote() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    succeed(&lab, "certificate issue thermometer --out thermometer").await?;
    let shown = json(&lab, "certificate show thermometer/cert.pem").await?;
    let serial = shown["serial"].as_str().context("a serial number")?;
    for selector in ["thermometer", "thermometer/", &format!("--issuer thermometer --serial {serial}")] {
        ensure!(json(&lab, &format!("certificate show {selector}")).await? == shown, "{selector}");
    }
    for command in ["certificate explain", "session list", "certificate suspend", "certificate reactivate"] {
        succeed(&lab, &format!("{command} thermometer")).await?;
    }
    let imported = json(&lab, "certificate import thermometer --dry-run").await?;
    ensure!(imported["unchanged"] == 1, "{imported:#}");
    let register = async |path| lab.revoqctl(&["certificate", "register", "other", path]).await;
    let by_directory = register("thermometer").await?;
    let by_file = register("thermometer/chain.pem").await?;
    ensure!(by_directory.code == 4 && by_directory.err == by_file.err, "{by_directory:?} {by_file:?}");
    let parts = "--authority thermometer --certificate thermometer --key thermometer";
    succeed(&lab, &format!("context add parts {parts} --endpoint {}", lab.replica(0))).await?;
    succeed(&lab, "certificate revoke thermometer").await?;
    ensure!(json(&lab, "certificate show thermometer").await?["state"] == "revoked");

    std::fs::create_dir(lab.directory().join("empty"))?;
    fails(&lab, "certificate revoke empty", "contains no cert.pem or chain.pem").await?;
    fails(&lab, "certificate sign pump --csr empty", "name a file instead of a directory").await?;
    fails(&lab, "certificate revoke pump", "certificate list --device NAME").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[test]
fn broker_sizes_and_durations_accept_units() -> Result<()> {
    let load = |key: &str, value: &str| {
        let flag = format!("--{}", key.replace('_', "-"));
        let needed = ["revoq-broker", "--name", "n", "--control-plane", "127.0.0.1:1", "--join-secret"];
        let arguments = [&needed[..], &["0123456789abcdef0123456789abcdef", &flag, value]].concat();
        let config = revoq_broker::CommandLine::load(arguments).map_err(|error| error.to_string())?.config;
        Ok::<_, String>((config.limits, config.tls_record_size_max))
    };
    let sizes = "packet_size_max client_id_bytes_max publish_bytes_rate_max mailbox_bytes_max queue_bytes_max \
                 outbound_bytes_max queued_bytes_max retained_bytes_max mesh_queue_bytes_max hashing_bytes_max \
                 tls_record_size_max";
    let units = [("2KiB", "2048"), ("2 kB", "2000"), ("600B", "600")];
    let cases = sizes.split(' ').flat_map(|key| units.map(|(with_unit, plain)| (key, with_unit, plain)));
    for (key, with_unit, plain) in cases.chain([
        ("packet_size_max", "2MiB", "2097152"),
        ("queued_bytes_max", "8GiB", "8589934592"),
        ("keepalive_max", "5m", "300"),
        ("keepalive_max", "0s", "0"),
    ]) {
        let loaded = load(key, with_unit);
        ensure!(loaded.is_ok() && loaded == load(key, plain), "{key} = {with_unit}: {loaded:?}");
    }
    for (key, value, expected) in [
        ("packet_size_max", "2M", "KiB, MiB"),
        ("packet_size_max", "1GiB", "256 to 268435460 bytes"),
        ("packet_size_max", "4097MiB", "256 to 268435460 bytes"),
        ("queued_bytes_max", "0MiB", "at least 1 byte"),
        ("queued_bytes_max", "1.5GiB", "a whole number"),
        ("queued_bytes_max", "99999999999TiB", "a whole number"),
        ("keepalive_max", "1500ms", "whole seconds"),
        ("keepalive_max", "1d", "0 to 65535"),
        ("connections_max", "1MiB", "a whole number"),
        ("publish_rate_max", "10/s", "a whole number"),
    ] {
        let error = load(key, value).err().with_context(|| format!("{key} = {value} is accepted"))?;
        ensure!(error.contains(key) && error.contains(expected), "{key} = {value}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn every_binary_prints_its_version_and_commit() -> Result<()> {
    let is_in_git = async |revision: &str| {
        let found = run("git", ["-C", env!("CARGO_MANIFEST_DIR"), "cat-file", "-e", revision]).await;
        found.is_ok_and(|found| found.code == 0)
    };
    for name in ["revoqctl", "revoq-broker", "revoq-control", "revoq-local"] {
        let done = run(binary(name)?, ["--version"]).await?;
        let rest = done.out.strip_prefix(&format!("{name} {} (", env!("CARGO_PKG_VERSION")));
        let commit = rest.and_then(|rest| rest.strip_suffix(")\n")).with_context(|| format!("{done:?}"))?;
        let is_right = match option_env!("REVOQ_COMMIT").filter(|commit| !commit.is_empty()) {
            Some(configured) => commit == configured,
            None if is_in_git("HEAD").await => is_in_git(commit).await,
            None => commit == "unknown",
        };
        ensure!(done.code == 0 && is_right, "{done:?}");
    }
    Ok(())
}
