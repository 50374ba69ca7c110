//! Following the CRLs of external authorities.

mod failover;
mod files;
mod issuers;
pub(crate) mod restore;
pub(crate) mod server;
mod tools;
mod urls;

use std::time::Duration;

use anyhow::{Context, Result};
use revoq_tests::{ClusterAccess, InProcessTestCluster, LeafCertificate, MqttTestClient, http, until};
use serde_json::Value;

use crate::revocation::connect;
use crate::revoqctl::{fails, json as ctl};

const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn write(cluster: &ClusterAccess, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    Ok(std::fs::write(cluster.directory().join(name), content)?)
}

/// Trusts an authority whose certificates are registered on first use.
async fn trust(cluster: &ClusterAccess, name: &str, pem: &str) -> Result<()> {
    write(cluster, "trusted.pem", pem)?;
    let line = format!("authority trust {name} --certificate trusted.pem --registration on-first-use");
    let revision = ctl(cluster, &line).await?["revision"].as_u64().context("a revision")?;
    cluster.fence(0, revision).await.map(drop)
}

async fn session(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<MqttTestClient> {
    until("the certificate is accepted", TIMEOUT, || connect(cluster, leaf)).await
}

/// Waits until any source meets the condition.
async fn wait_for_source(cluster: &ClusterAccess, condition: impl Fn(&Value) -> bool) -> Result<()> {
    let is_met = async || {
        let status = ctl(cluster, "crl status").await?;
        Ok(status["items"].as_array().context("a list")?.iter().any(&condition).then_some(()))
    };
    match until("a source's status", TIMEOUT, &is_met).await {
        Ok(()) => Ok(()),
        Err(error) => Err(error.context(ctl(cluster, "crl status").await?)),
    }
}

/// Waits until the gauge behind the alerts counts this many sources with a problem.
async fn wait_for_problem(lab: &InProcessTestCluster, problem: &str, sources: f64) -> Result<()> {
    let address = lab.cluster.layout().replicas[0].http;
    until(problem, TIMEOUT, async || {
        Ok((http::metric(address, "revoq_control_crl_problems", problem).await? == sources).then_some(()))
    })
    .await
}
