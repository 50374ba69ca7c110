//! Entity tags and conditional requests.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use serde_json::{Value, json};

use super::{RestClient, on_loopback, text};
use crate::support::TestCluster;

impl RestClient<'_> {
    /// Sends a GET request with `If-None-Match: known`, and returns the entity tag and the status code.
    async fn tag(&self, path: &str, known: &str) -> Result<(String, String)> {
        let mut command = self.curl(0, path)?;
        command.args(["-D", "-", "-o", "/dev/null", "-H", &format!("if-none-match: {known}")]);
        let answer = text(&mut command).await?;
        let tag = answer.lines().find_map(|line| line.strip_prefix("etag: ")).context("a tag")?;
        let code = answer.lines().last().context("a code")?;
        Ok((tag.to_owned(), code.to_owned()))
    }

    async fn set(&self, method: &str, tag: &str, value: Option<&str>) -> Result<(u16, Value)> {
        let mut command = self.curl(0, "/api/v1/settings/lease")?;
        command.args(["-X", method, "-H", &format!("if-match: {tag}")]);
        if let Some(value) = value {
            let body = json!({ "value": value }).to_string();
            command.args(["-H", "content-type: application/json", "-d", &body]);
        }
        super::json_response(&mut command).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_resource_returns_304() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let path = "/api/v1/devices";
    let (tag, code) = client.tag(path, "\"x\"").await?;
    ensure!(code == "200", "{code}");
    client.request(0, "POST", "/api/v1/tenants", Some(json!({"name": "acme"}))).await?;
    ensure!(client.tag(path, &tag).await? == (tag.clone(), "304".to_owned()), "no device has changed");
    client.request(0, "POST", path, Some(json!({"name": "pump"}))).await?;
    let (other, code) = client.tag(path, &tag).await?;
    ensure!(code == "200" && other != tag, "{code}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_match_prevents_lost_updates_of_a_setting() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let path = "/api/v1/settings/lease";
    let (first, _) = client.tag(path, "\"x\"").await?;
    // Exactly one of several concurrent updates with the same entity tag succeeds.
    let values = ["2s", "3s", "4s", "6s"];
    let all = values.map(|value| client.set("PUT", &first, Some(value)));
    let codes: Vec<u16> =
        futures_util::future::try_join_all(all).await?.into_iter().map(|(code, _)| code).collect();
    ensure!(codes.iter().filter(|code| **code == 200).count() == 1, "{codes:?}");
    ensure!(codes.iter().filter(|code| **code == 412).count() == 3, "{codes:?}");
    ensure!(client.set("DELETE", &first, None).await?.0 == 412);
    let (_, setting) = client.get(0, path).await?;
    ensure!(setting["value"] != setting["default"], "{setting}");
    let (now, _) = client.tag(path, &first).await?;
    ensure!(client.set("DELETE", &now, None).await?.0 == 200);
    let (code, changed) = client.request(0, "PUT", path, Some(json!({"value": "3s"}))).await?;
    ensure!(code == 200, "without a condition: {changed}");
    let (code, problem) = client.request(0, "PUT", path, Some(json!({"value": "soon"}))).await?;
    ensure!(code == 400 && problem["field"] == "setting lease", "{problem}");
    replicas.stop().await;
    Ok(())
}
