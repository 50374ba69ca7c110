//! How `revoqctl` chooses the tenant.

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{ProcessOutput, run_with};
use serde_json::Value;

use super::fixture::{ACME, ISSUER, IsolationFixture, RIVAL, start_lab};

/// Runs a command line, with `REVOQ_TENANT` set to `variable` unless that is empty.
async fn run(lab: &InProcessTestCluster, variable: &str, line: &str) -> Result<ProcessOutput> {
    let mut command = lab.revoqctl_command(&line.split(' ').collect::<Vec<_>>())?;
    if !variable.is_empty() {
        command.env("REVOQ_TENANT", variable);
    }
    run_with(&mut command).await
}

/// The tenants of the items that a command lists.
async fn tenants(lab: &InProcessTestCluster, variable: &str, line: &str) -> Result<Vec<String>> {
    let done = run(lab, variable, &format!("{line} --output json")).await?;
    let list: Value = serde_json::from_str(&done.out).with_context(|| format!("{line}: {done:?}"))?;
    let items = list["items"].as_array().context("a list")?.iter();
    let mut tenants: Vec<_> = items.map(|item| item["tenant"].as_str().unwrap_or("all").to_owned()).collect();
    tenants.sort();
    tenants.dedup();
    Ok(tenants)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_flag_and_the_variable_limit_commands_that_name_no_tenant() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let lab = &fixture.lab;
    let rival = &fixture.rival;
    let before = fixture.state_outside_acme().await?;
    for line in ["session list", "session show online", "session refused", "access list"] {
        ensure!(tenants(lab, "", line).await? == [ACME, RIVAL], "{line}");
        ensure!(tenants(lab, ACME, line).await? == [ACME], "{line}");
        ensure!(tenants(lab, RIVAL, &format!("{line} --tenant {ACME}")).await? == [ACME], "{line}");
    }
    for (line, code) in [
        (format!("certificate show {}", rival.registered.id), 3),
        (format!("certificate revoke {}", rival.registered.id), 3),
        (format!("token show {}", rival.token_id), 3),
        (format!("token delete {}", rival.token_id), 3),
        (format!("access remove {}", rival.api_token), 3),
        (format!("administrator remove {}", rival.api_token), 3),
        (format!("certificate revoke --serial 7 --issuer {ISSUER}"), 0),
        ("session disconnect --client-id online".to_owned(), 0),
        ("access create deploy --role operator".to_owned(), 0),
        ("administrator issue olga --role operator".to_owned(), 0),
        ("access remove ci".to_owned(), 0),
        ("session list --tenant acne".to_owned(), 3),
        ("setting set quota_sessions 5".to_owned(), 0),
        ("setting get lease".to_owned(), 0),
        ("setting set anonymous allow --tenant acme".to_owned(), 2),
    ] {
        let done = run(lab, ACME, &line).await?;
        ensure!(done.code == code, "{line}: {done:?}");
        ensure!(fixture.state_outside_acme().await? == before, "{line} changed another tenant");
    }
    ensure!(tenants(lab, ACME, "certificate list --state revoked").await? == [ACME]);
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenants_administrator_need_not_name_the_tenant() -> Result<()> {
    let lab = start_lab().await?;
    lab.create_open_tenant(ACME).await?;
    ensure!(
        run(&lab, ACME, "administrator issue olga --role administrator --out olga.toml").await?.code == 0
    );
    for line in [
        "certificate issue pump",
        "certificate suspend --device pump --wait",
        "device reactivate pump",
        "policy apply own-topics",
        "topic-map set thingsboard",
        "setting set quota_overflow reject",
        "session queues",
        "message publish commands stop",
        "access create ci --role operator",
        "administrator issue otto --role auditor",
    ] {
        let done = run(&lab, "", &format!("--context ./olga.toml {line}")).await?;
        ensure!(done.code == 0, "{line}: {done:?}");
    }
    let raised = run(&lab, "", "--context ./olga.toml setting set quota_queue_bytes 1TiB").await?;
    ensure!(raised.err.contains("an administrator of the whole cluster"), "{raised:?}");
    ensure!(tenants(&lab, "", "--context ./olga.toml device list").await? == [ACME]);
    ensure!(
        tenants(&lab, "", "device list").await?.is_empty()
            && tenants(&lab, "", "access list").await? == [ACME]
    );
    lab.cluster.shutdown().await;
    Ok(())
}
