//! Device setup in the console, in Chromium and with real clients. The scenarios and their assertions are in
//! `clients/console-devices.js`.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{binary, node, python, run_with};
use tempfile::TempDir;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console-devices.js");

/// Runs a scenario on a new cluster that has default settings, the default listener and no authority.
async fn run(scenario: &str, replicas: usize, brokers: usize) -> Result<()> {
    let lab =
        InProcessTestCluster::open_unchanged(TempDir::new()?, replicas, brokers, "", Vec::new()).await?;
    let revoqctl = lab.revoqctl_command(&[])?;
    let mut command = node()?;
    command.envs(revoqctl.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args([SCRIPT, scenario]).arg(binary("revoqctl")?).arg(python("2.1.0")?);
    let done = run_with(command.current_dir(lab.directory())).await;
    lab.cluster.shutdown().await;
    let done = done?;
    ensure!(done.code == 0, "{scenario}: {}{}", done.out, done.err);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thingsboard_tutorial_with_an_access_token() -> Result<()> {
    run("thingsboardToken", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thingsboard_tutorial_with_a_self_signed_certificate() -> Result<()> {
    run("thingsboardCertificate", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kaa_tutorial_over_one_way_tls() -> Result<()> {
    run("kaaToken", 3, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kaa_tutorial_over_mutual_tls() -> Result<()> {
    run("kaaCertificate", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labels_crls_and_expiry_are_shown_to_each_role() -> Result<()> {
    run("fleet", 1, 1).await
}
