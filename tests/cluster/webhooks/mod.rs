//! Webhooks, with a receiver that verifies signatures with the `standardwebhooks` library.

mod access;
mod authorization;
mod delivery;
mod faults;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{OutputFollower, installed};
use revoq_tests::{ClusterAccess, InProcessTestCluster, MqttTestClient, until};
use serde_json::Value;
use tokio::process::Command;

use crate::revoqctl::{run, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);

/// `tests/clients/webhook.py`, which is killed on drop.
struct Receiver {
    url: String,
    log: PathBuf,
    _process: OutputFollower,
}

impl Receiver {
    async fn start(cluster: &ClusterAccess, arguments: &[&str]) -> Result<Receiver> {
        let mut command = Command::new(installed("python/standardwebhooks-1.4.2/bin/python")?);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/webhook.py")).args(arguments);
        let mut process = OutputFollower::start(command.current_dir(cluster.directory()))?;
        let url = format!("http://{}", process.wait_for_line(":", TIMEOUT).await?);
        Ok(Receiver { url, log: cluster.directory().join("webhook.jsonl"), _process: process })
    }

    fn requests(&self) -> Result<Vec<Value>> {
        let log = std::fs::read_to_string(&self.log)?;
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        Ok(lines.map(serde_json::from_str).collect::<Result<_, _>>()?)
    }

    /// Returns all accepted messages, once one has a payload that contains `last`.
    async fn messages_until(&self, last: &str) -> Result<Vec<Value>> {
        until(last, TIMEOUT, || async {
            let accepted = self.requests()?.into_iter().filter(|request| request["status"] == 200);
            let all: Vec<Value> =
                accepted.filter_map(|one| one["messages"].as_array().cloned()).flatten().collect();
            Ok(all.iter().any(|message| payload(message).contains(last)).then_some(all))
        })
        .await
    }

    async fn expect(&self, payloads: &[&str]) -> Result<()> {
        let messages = self.messages_until(payloads.last().context("a payload")?).await?;
        ensure!(messages.iter().map(payload).eq(payloads.iter().copied()), "{messages:#?}");
        Ok(())
    }
}

fn payload(message: &Value) -> &str {
    message["payload"].as_str().unwrap_or_default()
}

fn write(cluster: &ClusterAccess, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    let temporary = cluster.directory().join("written");
    std::fs::write(&temporary, content)?;
    Ok(std::fs::rename(temporary, cluster.directory().join(name))?)
}

async fn allow(cluster: &ClusterAccess, address: &str) -> Result<()> {
    for (key, value) in [("sessions", "replicated"), ("message_access", "allow"), ("outbound_allow", address)]
    {
        cluster.set(key, value).await?;
    }
    Ok(())
}

/// Creates the webhook `hook`, and gives its secret to the receiver.
async fn create(cluster: &ClusterAccess, filter: &str, url: &str) -> Result<()> {
    let created = succeed(cluster, &format!("webhook create hook --filter {filter} --url {url}")).await?;
    write(cluster, "webhook.secret", created.out)
}

/// Starts a cluster with a publisher and a webhook for `data/#`.
async fn start() -> Result<(InProcessTestCluster, Receiver, MqttTestClient)> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    allow(&lab, "127.0.0.1").await?;
    let receiver = Receiver::start(&lab, &["127.0.0.1:0"]).await?;
    let publisher = lab.connect(0, &lab.issue("sensor").await?, "sensor").await?;
    create(&lab, "data/#", &format!("{}/hidden-path", receiver.url)).await?;
    Ok((lab, receiver, publisher))
}

async fn wait_for_status(cluster: &ClusterAccess, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let show = || run(cluster, "webhook show hook --output json");
    let poll = || async { Ok(serde_json::from_str::<Value>(&show().await?.out).ok().filter(&condition)) };
    match until("the status of the webhook", TIMEOUT, poll).await {
        Ok(status) => Ok(status),
        Err(error) => Err(error.context(format!("{:?}", show().await?))),
    }
}

async fn wait_for_error(cluster: &ClusterAccess, cause: &str) -> Result<Value> {
    let has_cause = |status: &Value| status["last_error"].to_string().contains(cause);
    wait_for_status(cluster, |status| status["state"] == "failing" && has_cause(status)).await
}
