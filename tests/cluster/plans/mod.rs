//! The quotas of a plan, and the usage of tenants.

mod changes;
mod devices;
mod usage;

use std::time::Duration;

use anyhow::{Context, Result};
use revoq_tests::InProcessTestCluster;
use serde_json::Value;

use crate::isolation::transport::HttpClient;
use crate::revoqctl::{json, succeed};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The option that runs a command as the administrator of `acme`.
const OLGA: &str = "--context ./olga.toml";

/// Starts a cluster with the tenant `acme` and its administrator.
async fn start(replicas: usize, brokers: usize) -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(replicas, brokers).await?;
    lab.wait_feature("format-7").await?;
    lab.create_open_tenant("acme").await?;
    succeed(&lab, "administrator issue olga --role administrator --tenant acme --out olga.toml").await?;
    Ok(lab)
}

/// Returns a REST client with a new API token of `acme`.
async fn rest_client(lab: &InProcessTestCluster) -> Result<HttpClient> {
    let created = json(lab, "api-token create ci --role administrator --tenant acme").await?;
    Ok(HttpClient::with_token(lab.rest(0)?, created["token"].as_str().context("a token")?))
}

async fn usage_of(lab: &InProcessTestCluster, tenant: &str) -> Result<Value> {
    Ok(json(lab, &format!("tenant usage {tenant}")).await?["items"][0].take())
}

fn write(lab: &InProcessTestCluster, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    Ok(std::fs::write(lab.directory().join(name), content)?)
}
