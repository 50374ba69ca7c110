//! `revoqctl`, as operators and scripts use it.

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{binary, run};
use serde_json::Value;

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
async fn a_repeated_revocation_waits_for_the_fence_and_a_hold_is_warned_about() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.revoqctl_ok(&["certificate", "issue", "pump", "--out", "pump"]).await?;
    let revoke = async |options: &[&str]| {
        let command =
            ["certificate", "revoke", "pump/cert.pem", "--reason", "certificate-hold", "-o", "json"];
        lab.revoqctl(&[&command, options].concat()).await
    };
    let (dry, first) = (revoke(&["--dry-run"]).await?, revoke(&[]).await?);
    for done in [&dry, &first] {
        let is_warned =
            done.err.contains("Warning: a revocation is permanent") && done.err.contains("`suspend`");
        ensure!(done.code == 0 && is_warned && done.out.contains("\"warnings\""), "{done:?}");
    }
    let again = revoke(&[]).await?;
    ensure!(again.code == 4 && again.err.contains("revoqctl cluster fence "), "{again:?}");
    let waited = revoke(&["--wait"]).await?;
    ensure!(waited.code == 4, "{waited:?}");
    let (first, waited): (Value, Value) =
        (serde_json::from_str(&first.out)?, serde_json::from_str(&waited.out)?);
    ensure!(waited["revision"].as_u64() >= first["revision"].as_u64(), "{first} {waited}");
    ensure!(
        waited["fence"]["effective"] == true && waited["fence"]["nodes"][0]["state"] == "confirmed",
        "{waited}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_warnings_name_the_lines_of_the_file() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    std::fs::write(
        lab.directory().join("acl"),
        "# Pumps\r\n\r\ndeny publish ‘secret/a’\r\nallow publish %c/#\r\n",
    )?;
    let done = lab.revoqctl(&["policy", "apply", "pumps", "acl", "--all"]).await?;
    for expected in [
        "line 3: ",
        "`deny publish secret/a`",
        "line 4: ",
        "`allow publish ${client_id}/#`",
        "`allow connect`",
    ] {
        ensure!(done.code == 0 && done.err.contains(expected), "{expected}: {done:?}");
    }
    let done = lab.revoqctl(&["policy", "apply", "own-topics"]).await?;
    ensure!(done.code == 0 && !done.err.contains("Warning"), "{done:?}");
    lab.cluster.shutdown().await;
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
