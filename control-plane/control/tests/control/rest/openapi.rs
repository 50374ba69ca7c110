//! Checks the API against its `OpenAPI` description, with valid and invalid requests from schemathesis.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use serde_json::json;
use tokio::process::Command;

use super::{RestClient, on_loopback};
use crate::support::TestCluster;

/// The path where `tests/run` installs schemathesis.
const SCHEMATHESIS: &str = "target/python/schemathesis-4.32.5/bin/schemathesis";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_conforms_to_its_openapi_description() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let schemathesis = root.join(SCHEMATHESIS);
    ensure!(schemathesis.is_file(), "{} is missing: run tests/run", schemathesis.display());
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    for number in 0..3 {
        for (path, body) in [
            ("devices", json!({"name": format!("pump {number}"), "labels": {"site": "berlin"}})),
            ("certificates", json!({"device": format!("pump {number}")})),
            ("tokens", json!({"device": format!("pump {number}")})),
        ] {
            let (code, answer) = client.request(0, "POST", &format!("/api/v1/{path}"), Some(body)).await?;
            ensure!(code == 201, "{answer}");
        }
    }
    let address = replicas.get(0).web_address().context("no REST address")?;
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/control/rest");
    let done = Command::new(schemathesis)
        .arg("--config-file")
        .arg(directory.join("schemathesis.toml"))
        .args(["run", &format!("http://{address}/api/v1/openapi.json"), "--no-color"])
        .args(["--max-examples", if std::env::var_os("REVOQ_LONG").is_some() { "100" } else { "5" }])
        .env("REVOQ_TOKEN", &client.token)
        .env("SCHEMATHESIS_HOOKS", directory.join("schemathesis_hooks.py"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(replicas.data(0))
        .output()
        .await?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_array_is_no_request_body_unless_it_is_empty() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    for (method, path, body, expected) in [
        ("POST", "devices", json!(["pump"]), 422),
        ("POST", "devices", json!({"name": "pump"}), 201),
        ("DELETE", "devices/pump/enrolment-token", json!([{"dry_run": true}]), 422),
        ("POST", "keys/rotate", json!([]), 200),
    ] {
        let (code, response) = client.request(0, method, &format!("/api/v1/{path}"), Some(body)).await?;
        ensure!(code == expected, "{method} {path}: {code} {response}");
    }
    replicas.stop().await;
    Ok(())
}
