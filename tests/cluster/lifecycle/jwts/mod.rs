//! JWT authentication, against npm's `oidc-provider`.

mod denials;
mod fetching;
mod guide;
mod key_files;
mod provider;
mod variants;

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use revoq_mqtt::Version;
use revoq_tests::mqtt::login;
use revoq_tests::{ClusterAccess, ConnectRejection, InProcessTestCluster, MqttTestClient, until};
use serde_json::Value;

use super::crls::write;
use crate::revoqctl::{fails, json as ctl};
use provider::Provider;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts three replicas and three broker nodes that trust a provider with these keys, as the issuer `sso`.
async fn start(keys: &str, options: &str) -> Result<(InProcessTestCluster, Provider)> {
    let lab = InProcessTestCluster::start(3, 3).await?;
    let provider = Provider::start(keys).await?;
    allow_jwts(&lab).await?;
    change(&lab, &format!("{} {options}", provider.trust_command())).await?;
    Ok((lab, provider))
}

async fn allow_jwts(cluster: &ClusterAccess) -> Result<()> {
    cluster.set("client_certificate", "off").await?;
    ctl(cluster, "setting set outbound_allow 127.0.0.1").await.map(drop)
}

/// Makes a change, waits for its fence, and returns the number of sessions that it cut.
async fn change(cluster: &ClusterAccess, line: &str) -> Result<u64> {
    let done = ctl(cluster, &format!("{line} --wait")).await?;
    ensure!(done["fence"]["effective"] == true, "{line}: {done}");
    let nodes = done["fence"]["nodes"].as_array().context("the fence's nodes")?;
    Ok(nodes.iter().filter_map(|node| node["sessions_cut"].as_u64()).sum())
}

async fn log_in(
    cluster: &ClusterAccess,
    broker: usize,
    jwt: &str,
) -> Result<Result<MqttTestClient, ConnectRejection>> {
    let connect = login([Version::V5, Version::V311][broker % 2], "jwt", Some(jwt))?;
    MqttTestClient::connect_with(cluster.broker(broker), cluster.tls(None)?, connect).await
}

async fn check(cluster: &ClusterAccess, jwt: &str) -> Result<Value> {
    write(cluster, "token.jwt", format!("\u{feff}{jwt}\r\n"))?;
    ctl(cluster, "jwt check token.jwt").await
}

/// Checks that every broker node rejects a JWT, and that `jwt check` names the cause.
async fn expect_rejected(cluster: &ClusterAccess, jwt: &str, cause: &str) -> Result<()> {
    for broker in 0..cluster.brokers() {
        let result = log_in(cluster, broker, jwt).await?.map(drop);
        ensure!(matches!(result, Err(ConnectRejection::ConnAck(_))), "{cause}: {result:?}");
    }
    let verdict = check(cluster, jwt).await?;
    ensure!(verdict["reason"].as_str().is_some_and(|reason| reason.contains(cause)), "{cause}: {verdict}");
    Ok(())
}

/// One session with the same JWT on each broker node.
struct JwtSessions {
    jwt: String,
    clients: Vec<MqttTestClient>,
}

impl JwtSessions {
    async fn open(cluster: &ClusterAccess, jwt: String) -> Result<JwtSessions> {
        let mut clients = Vec::new();
        for broker in 0..cluster.brokers() {
            match log_in(cluster, broker, &jwt).await? {
                Ok(client) => clients.push(client),
                Err(rejection) => return Err(anyhow!("{rejection:?}: {}", check(cluster, &jwt).await?)),
            }
        }
        Ok(JwtSessions { jwt, clients })
    }

    /// Retries until the cluster knows the JWT's key.
    async fn open_eventually(cluster: &ClusterAccess, jwt: String) -> Result<JwtSessions> {
        until("the JWT is accepted", TIMEOUT, async || Ok(JwtSessions::open(cluster, jwt.clone()).await.ok()))
            .await
    }

    async fn ping(&mut self) -> Result<()> {
        for client in &mut self.clients {
            client.ping().await?;
        }
        Ok(())
    }

    /// Waits until the sessions have ended, checks that the JWT is rejected, and returns it.
    async fn ended(self, cluster: &ClusterAccess, cause: &str) -> Result<String> {
        for client in self.clients {
            client.ended().await.context(cause.to_owned())?;
        }
        expect_rejected(cluster, &self.jwt, cause).await?;
        Ok(self.jwt)
    }

    /// Checks that a command and its dry run count exactly these sessions, and that none outlives the fence.
    async fn cut_by(mut self, cluster: &ClusterAccess, line: &str, cause: &str) -> Result<String> {
        let count = self.clients.len() as u64;
        let preview = cluster.revoqctl_ok(&line.split(' ').chain(["--dry-run"]).collect::<Vec<_>>()).await?;
        ensure!(preview.contains(&format!(" {count} live session")), "{line}: {preview}");
        self.ping().await.context("the dry run cut a session")?;
        let cut = change(cluster, line).await?;
        ensure!(cut == count, "{line} cut {cut} sessions");
        for client in &mut self.clients {
            ensure!(client.ping().await.is_err(), "a session outlived the fence of {line}");
        }
        self.ended(cluster, cause).await
    }
}
