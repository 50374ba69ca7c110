//! `revoqctl apply` neither opens a tenant nor locks it out by omission.

use anyhow::{Result, ensure};
use revoq_tests::{ClusterAccess, InProcessTestCluster};

use super::admits_anonymous;
use crate::revoqctl::{fails, json, stdout, succeed};

fn write(cluster: &ClusterAccess, text: &str) -> Result<()> {
    std::fs::write(cluster.directory().join("password"), "correct horse")?;
    Ok(std::fs::write(cluster.directory().join("revoq.toml"), text)?)
}

async fn may_read_all(cluster: &ClusterAccess, device: &str, tenant: &str) -> Result<bool> {
    Ok(json(cluster, &format!("policy test {device} subscribe # --tenant {tenant}")).await?["allowed"]
        == true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_without_policies_keeps_the_built_in_ones() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    succeed(&lab, "policy apply allow-all").await?;
    for line in ["policy delete own-topics", "policy delete services", "device create pump"] {
        succeed(&lab, line).await?;
    }
    write(&lab, "[tenants.default]\n[tenants.acme]\n")?;
    let plan = stdout(&lab, "apply revoq.toml --prune").await?;
    ensure!(plan.contains("+ policy acme/own-topics"), "{plan}");
    succeed(&lab, "apply revoq.toml --fail-on-drift").await?;
    succeed(&lab, "device create pump --tenant acme").await?;
    ensure!(may_read_all(&lab, "pump", "default").await? && !may_read_all(&lab, "pump", "acme").await?);
    ensure!(json(&lab, "policy test pump connect --tenant acme").await?["allowed"] == true);

    write(&lab, "[tenants.default.policies.quiet]\nall = true\ntext = 'allow connect'")?;
    let plan = stdout(&lab, "apply revoq.toml").await?;
    ensure!(
        plan.contains("- policy default/allow-all") && !may_read_all(&lab, "pump", "default").await?,
        "{plan}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_omitted_label_keeps_no_rights() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let login = "[tenants.default.logins.backend]\npassword = { file = 'password' }\n";
    std::fs::write(lab.directory().join("readers"), "allow subscribe #")?;
    succeed(&lab, "policy apply readers readers --label reader").await?;
    write(&lab, &format!("{login}labels = {{ service = 'yes', note = 'x' }}"))?;
    succeed(&lab, "apply revoq.toml").await?;
    ensure!(may_read_all(&lab, "backend", "default").await?);
    write(&lab, login)?;
    succeed(&lab, "apply revoq.toml").await?;
    ensure!(!may_read_all(&lab, "backend", "default").await?);
    succeed(&lab, "device label backend reader=yes").await?;
    fails(&lab, "apply revoq.toml", "the label reader would keep its rights").await?;
    write(&lab, &format!("{login}labels.reader = 'yes'"))?;
    ensure!(stdout(&lab, "apply revoq.toml").await?.contains("No changes"));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setting_is_tightened_before_the_policies_change() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let file = |anonymous: &str, condition: &str| {
        format!(
            "[settings]\nclient_certificate = 'optional'\nanonymous = '{anonymous}'\n[tenants.default.policies.read]\n\
             all = true\ntext = \"allow connect\\nallow subscribe secret {condition}\"\n"
        )
    };
    let last_changes = async || {
        let entries = json(&lab, "audit list --all").await?;
        let subjects =
            entries["items"].as_array().into_iter().flatten().map(|entry| entry["subject"].to_string());
        let subjects: Vec<_> =
            subjects.filter(|it| it.contains("anonymous") || it.contains("/read")).collect();
        anyhow::Ok(subjects[subjects.len() - 2..].concat())
    };
    write(&lab, &file("allow", "anonymous no"))?;
    succeed(&lab, "apply revoq.toml --prune").await?;
    ensure!(admits_anonymous(&lab).await?);
    ensure!(last_changes().await? == "\"policy default/read\"\"setting anonymous\"");
    write(&lab, &file("refuse", ""))?;
    succeed(&lab, "apply revoq.toml --prune").await?;
    ensure!(last_changes().await? == "\"setting anonymous\"\"policy default/read\"");
    lab.cluster.shutdown().await;
    Ok(())
}
