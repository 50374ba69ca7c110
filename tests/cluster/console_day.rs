//! An operator's day in the console, in Chromium and without `revoqctl` after the sign-in. The scenarios and their
//! assertions are in `clients/console-day.js`.

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{node, run_with};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console-day.js");

/// Runs a scenario on a new cluster that has default settings, the default listener and no authority.
async fn run(scenario: &str) -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let link = lab.revoqctl_ok(&["console"]).await?;
    let port = lab.address(0, ListenerKind::Tls)?.port().to_string();
    let done =
        run_with(node()?.args([SCRIPT, scenario, link.trim(), &port]).current_dir(lab.directory())).await;
    lab.cluster.shutdown().await;
    let done = done?;
    ensure!(done.code == 0, "{scenario}: {}", done.err);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_run_for_a_day_without_revoqctl() -> Result<()> {
    run("day").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_updates_keep_clicks_focus_selection_and_typed_text() -> Result<()> {
    run("live").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmations_name_their_tenant_and_ignore_a_held_key() -> Result<()> {
    run("confirmations").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_file_is_rejected_with_its_cause() -> Result<()> {
    run("wrongFiles").await
}
