//! Usernames that need percent-encoding in a path.

use anyhow::{Result, ensure};
use revoq_proto::v1;
use serde_json::json;

use super::{RestClient, on_loopback};
use crate::support::TestCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_path_selects_exactly_one_username() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let usernames =
        [("a/state", "a%2Fstate"), ("a%2Fstate", "a%252Fstate"), ("a ü", "a%20%C3%BC"), ("a", "a")];
    for (username, _) in usernames {
        let body = json!({"username": username, "device": "pump"});
        let (code, done) = client.request(0, "POST", "/api/v1/passwords", Some(body)).await?;
        ensure!(code == 201, "{username}: {done}");
    }
    for (username, encoded) in usernames {
        let path = format!("/api/v1/passwords/{encoded}");
        let (_, before) = client.request(0, "GET", &path, None).await?;
        ensure!(before["username"] == username && before["state"] != "suspended", "{before}");
        client.request(0, "PUT", &format!("{path}/state"), Some(json!({"state": "suspended"}))).await?;
        let (_, after) = client.request(0, "GET", &path, None).await?;
        ensure!(after["state"] == "suspended", "{after}");
    }
    replicas.stop().await;
    Ok(())
}
