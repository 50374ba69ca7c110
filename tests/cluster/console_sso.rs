//! Single sign-on in Chromium, against `oidc-provider`. The scenarios and their assertions are in
//! `clients/console-sso.js`, which asks this file for the steps that concern processes.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::process::{OutputFollower, binary, node};
use revoq_tests::{FleetConfig, ProcessFleet};

use crate::lifecycle::crls::restore::lose_and_restore;
use crate::revoqctl::stdout;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console-sso.js");
const SECRET: &str = "a client secret: 100% + more";
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

async fn run(scenario: &str, replicas: usize, brokers: usize) -> Result<()> {
    let config = FleetConfig {
        has_static_peers: true,
        // Without network namespaces, the replicas share the provider's loopback interface.
        is_on_loopback: true,
        replica_environment: vec![("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0")],
        ..FleetConfig::sized(replicas, brokers)
    };
    let fleet = ProcessFleet::start(config).await?;
    let revoqctl = fleet.revoqctl_command(&[])?;
    let mut command = node()?;
    let directory = fleet.directory();
    command.envs(revoqctl.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args([SCRIPT, scenario]).arg(binary("revoqctl")?).arg(SECRET).current_dir(directory);
    let mut script = OutputFollower::start(&mut command)?;
    loop {
        let step = script.wait_for_line("step ", STEP_TIMEOUT).await?.replace("step ", "");
        match step.as_str() {
            "kill-leader" => fleet.replica_process(fleet.leader().await?).kill().await?,
            "restore" => lose_and_restore(&fleet).await?,
            "end" => break,
            _ => {}
        }
        let running = fleet.running_replicas().await?.into_iter().map(|n| fleet.replica(n).to_string());
        std::fs::write(directory.join("replicas"), running.collect::<Vec<_>>().join(" "))?;
        std::fs::rename(directory.join("replicas"), directory.join(step))?;
    }
    let mut logs = stdout(&fleet, "audit list --all --output json --timeout 60s").await?;
    logs.extend((0..replicas).map(|n| fleet.replica_process(n).log()));
    ensure!(!logs.contains(SECRET), "a log contains the client secret");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_give_roles_and_sessions_end_with_their_mapping_tenant_or_provider() -> Result<()> {
    run("roles", 1, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_for_another_browser_client_or_issuer_are_rejected_and_store_nothing() -> Result<()> {
    run("responses", 1, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_name_their_cause_and_links_work_while_the_provider_is_down() -> Result<()> {
    run("outage", 1, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_ins_span_replicas_and_survive_the_leader() -> Result<()> {
    run("failover", 3, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_after_key_rotation_keeps_the_secret_but_no_session_or_removed_mapping() -> Result<()> {
    run("restore", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_providers_work_or_name_the_cause() -> Result<()> {
    run("providers", 1, 0).await
}
