//! Everyday operations in the console, in Chromium. The scenarios and their assertions are in
//! `clients/console-operations.js`.

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_broker::ListenerKind;
use revoq_proto::v1;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{binary, node, run_with};
use tempfile::TempDir;
use tokio::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console-operations.js");

async fn run(scenario: &str, replicas: usize, brokers: usize) -> Result<()> {
    run_on(InProcessTestCluster::start(replicas, brokers).await?, scenario, brokers).await
}

async fn start_with_archive() -> Result<InProcessTestCluster> {
    let directory = TempDir::with_prefix("revoq-")?;
    let archive = directory.path().join("archive");
    std::fs::create_dir(&archive)?;
    InProcessTestCluster::open_with_control(directory, 1, 1, &format!("archive = '{}'\n", archive.display()))
        .await
}

fn script(lab: &InProcessTestCluster, scenario: &str, brokers: usize) -> Result<Command> {
    let revoqctl = lab.revoqctl_command(&[])?;
    let mut command = node()?;
    command.envs(revoqctl.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args([SCRIPT, scenario]).arg(binary("revoqctl")?).current_dir(lab.directory());
    for broker in 0..brokers {
        command.arg(lab.address(broker, ListenerKind::Tls)?.port().to_string());
    }
    Ok(command)
}

async fn run_on(lab: InProcessTestCluster, scenario: &str, brokers: usize) -> Result<()> {
    let done = run_with(&mut script(&lab, scenario, brokers)?).await;
    lab.cluster.shutdown().await;
    let done = done?;
    ensure!(done.code == 0, "{scenario}: {}", done.err);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_are_listed_charted_and_can_be_disconnected() -> Result<()> {
    run("clients", 3, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_searched_and_a_selection_is_changed_after_a_dry_run() -> Result<()> {
    run("lists", 1, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_readme_screenshot_shows_a_confirmed_suspension() -> Result<()> {
    run("readme", 1, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misbehaving_devices_are_diagnosed_listed_and_suspended() -> Result<()> {
    run("diagnosis", 1, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_follows_a_device_across_nodes_and_never_restarts() -> Result<()> {
    run("trace", 1, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_menu_fits_a_phone_and_works_by_keyboard_without_script() -> Result<()> {
    run("navigation", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_has_the_effect_that_its_preview_and_test_showed() -> Result<()> {
    run("policies", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_have_typed_controls_and_warn_about_anonymous_clients() -> Result<()> {
    run("settings", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_is_offered_only_what_it_may_use() -> Result<()> {
    run("roles", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_tabs_release_their_streams_and_resume_with_exact_values() -> Result<()> {
    run("streams", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_are_truncated_and_say_so() -> Result<()> {
    run("limits", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_works_without_devices() -> Result<()> {
    run("pages", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_works_with_a_large_fleet() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let devices = DevicesClient::new(lab.channel(0)?);
    let create = async |number: u32| {
        let tenant = "default".to_owned();
        let name = format!("meter-{number:06}");
        devices.clone().create(v1::CreateDeviceRequest { tenant, name, ..Default::default() }).await.map(drop)
    };
    stream::iter(0..100_000).map(create).buffer_unordered(64).try_collect::<()>().await?;
    run_on(lab, "pages", 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlogs_errors_quota_drops_and_backup_lag_are_shown() -> Result<()> {
    run_on(start_with_archive().await?, "integrations", 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_works_with_a_large_fleet_connected() -> Result<()> {
    let lab = start_with_archive().await?;
    // This may exceed the time limit of `run_with`.
    let status = script(&lab, "fleet", 1)?.kill_on_drop(true).status().await;
    lab.cluster.shutdown().await;
    ensure!(status?.success(), "the scenario failed");
    Ok(())
}
