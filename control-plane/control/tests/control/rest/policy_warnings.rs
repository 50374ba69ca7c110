//! Changes of policies after which no client can connect.

use anyhow::{Result, ensure};
use revoq_proto::v1;
use serde_json::{Value, json};

use super::{RestClient, on_loopback};
use crate::support::TestCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_of_policies_reports_its_warnings() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let policy = |name: &str, text: &str| json!({"name": name, "text": text});
    let all = json!({"all": true});
    let locked_out = "so every client is refused";
    for (method, path, body, expected) in [
        ("POST", "", policy("topics", "allow publish a"), &[][..]),
        ("POST", "", policy("door", "allow connect"), &[]),
        ("DELETE", "/services", Value::Null, &[]),
        ("DELETE", "/own-topics", Value::Null, &[locked_out]),
        ("POST", "/topics/attach", all.clone(), &[locked_out]),
        ("POST", "/door/attach", all.clone(), &[]),
        ("POST", "/door/detach", all.clone(), &[locked_out]),
        ("POST", "/door/attach", all, &[]),
        ("POST", "", policy("door", "deny connect\nallow connect"), &[locked_out]),
        ("DELETE", "/door", Value::Null, &[locked_out]),
        ("DELETE", "/topics", Value::Null, &[locked_out]),
        ("POST", "", json!({"name": "allow-all"}), &[]),
    ] {
        let body = Some(body).filter(|body| !body.is_null());
        let (code, done) = client.request(0, method, &format!("/api/v1/policies{path}"), body).await?;
        let warnings: Vec<_> =
            done["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        ensure!(code < 300 && warnings.len() == expected.len(), "{method} {path}: {done}");
        ensure!(warnings.iter().zip(expected).all(|(warning, part)| warning.contains(part)), "{done}");
    }
    replicas.stop().await;
    Ok(())
}
