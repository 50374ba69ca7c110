//! Applies each guide's settings and listeners to a new cluster, and checks that a revoked device stays out.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::{InProcessTestCluster, MqttTestClient};

use super::{read, root};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_works_after_every_guide() -> Result<()> {
    let mut followed = 0;
    for entry in std::fs::read_dir(root().join("docs/guides"))? {
        let path = entry?.path();
        let page = read(&path)?;
        if settings(&page).next().is_some() || token_listeners(&page).next().is_some() {
            let lab = InProcessTestCluster::start(1, 1).await?;
            let result = follow(&lab, &page).await;
            lab.cluster.shutdown().await;
            result.with_context(|| path.display().to_string())?;
            followed += 1;
        }
    }
    ensure!(followed > 0, "no guide changes a setting");
    Ok(())
}

/// The arguments of each command that changes a cluster setting.
fn settings(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = page.lines().filter(|line| line.starts_with("revoqctl setting "));
    lines
        .map(|line| line.split_whitespace().skip(1).take_while(|word| *word != "#"))
        .map(|words| words.map(|word| word.trim_matches('\'')).collect::<Vec<_>>())
        .filter(|arguments| !arguments.contains(&"--tenant"))
}

fn token_listeners(page: &str) -> impl Iterator<Item = &str> {
    let tables = page.split("```").skip(1).step_by(2).flat_map(|block| block.split("[[listener]]"));
    tables.filter(|table| table.contains("\ntopic_token ="))
}

async fn follow(lab: &InProcessTestCluster, page: &str) -> Result<()> {
    // An empty value stands for the default.
    lab.set("anonymous", "").await?;
    let pump = lab.issue("pump").await?;
    for arguments in settings(page) {
        lab.revoqctl_ok(&arguments).await?;
        lab.fence(0, lab.status(0).await?.revision).await?;
        let anonymous = MqttTestClient::connect(lab.broker(0), lab.tls(None)?, Version::V5, "pump").await?;
        // With `topic_token`, a client is refused only at its first topic.
        let is_refused = match anonymous {
            Ok(mut client) => client.publish_acknowledged("pump", "{}").await.is_err(),
            Err(_) => true,
        };
        ensure!(is_refused, "after {arguments:?}, a revoked device can connect without credentials");
    }
    let token = lab.create_token("pump", "pump-token").await?;
    lab.revoqctl_ok(&["token", "revoke", &token.id, "--wait"]).await?;
    for table in token_listeners(page) {
        let address = match table.contains("\ntopic_token_required = true") {
            true => lab.required_topic_token_address(0)?,
            false => lab.topic_token_address(0)?,
        };
        let client = MqttTestClient::connect(address, lab.tls(Some(&pump.leaf))?, Version::V5, "kaa").await?;
        let mut client = client.ok().context("rejected before the first topic")?;
        let published = client.publish_acknowledged("kp1/app/dcx/pump-token/json", "{}").await;
        ensure!(published.is_err(), "a device can publish under its revoked token");
    }
    let session = lab.connect(0, &pump, "pump").await?;
    lab.revoqctl_ok(&["device", "revoke", "pump", "--yes", "--wait"]).await?;
    session.ended().await?;
    ensure!(lab.try_connect(0, &pump, "pump").await?.is_err(), "the revoked device reconnects");
    Ok(())
}
