//! Following, publishing and browsing messages in the console, in Chromium and with real clients. The scenarios
//! and their assertions are in `clients/console-messages.js`.

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{binary, node, python};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console-messages.js");

async fn run(scenario: &str) -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let revoqctl = lab.revoqctl_command(&[])?;
    let mut command = node()?;
    command.envs(revoqctl.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args([SCRIPT, scenario]).arg(binary("revoqctl")?).arg(python("2.1.0")?);
    command.arg(lab.address(0, ListenerKind::Tls)?.port().to_string());
    // Each step of a scenario has its own timeout.
    let status = command.current_dir(lab.directory()).kill_on_drop(true).status().await;
    lab.cluster.shutdown().await;
    ensure!(status?.success(), "the scenario {scenario} failed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_is_followed_searched_paused_and_charted() -> Result<()> {
    run("follow").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_keep_clicks_focus_selection_and_typed_text() -> Result<()> {
    run("updates").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_and_payloads_stay_text() -> Result<()> {
    run("text").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_published_and_a_device_replies_to_a_command() -> Result<()> {
    run("commands").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_are_browsed_and_deleted_after_a_dry_run() -> Result<()> {
    run("retained").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_and_message_access_are_explained() -> Result<()> {
    run("access").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_leaves_the_page_usable_and_is_reported() -> Result<()> {
    run("flood").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_retained_tree_is_browsed_in_parts_and_deleted() -> Result<()> {
    run("largeTree").await
}
