//! A dry run changes nothing, however the request spells the option.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use serde_json::{Value, json};

use super::{RestClient, create_device, json_response, on_loopback};
use crate::support::{TENANT, TestCluster};

const PUMP: &str = "/api/v1/devices/pump";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_is_honoured_or_refused_and_never_revokes() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    create_device(&replicas, TENANT, "pump").await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let revoke = async |query: &str| {
        client.request(0, "PUT", &format!("{PUMP}/state?{query}"), Some(json!({"state": "revoked"}))).await
    };
    let (_, before) = client.get(0, PUMP).await?;
    for query in ["dry_run=true", "dry-run=true", "dryRun=true", "dry_run=1", "dry_run=True"] {
        let (code, dry) = revoke(query).await?;
        ensure!(code == 200 && dry["dry_run"] == true && dry["revision"].is_null(), "{query}: {dry}");
    }
    for (query, field) in [
        ("dryrun=true", "dryrun"),
        ("dry_rum=true", "dry_rum"),
        ("dry-run", "dry-run"),
        ("dry_run=true&dryRun=false", "dryRun"),
        ("tennant=acme", "tennant"),
        ("Tenant=acme", "Tenant"),
    ] {
        let (code, problem) = revoke(query).await?;
        ensure!(code == 400 && problem["field"] == field, "{query}: {problem}");
    }
    let (code, problem) = revoke(&Vec::from_iter((0..=100).map(|n| format!("extra{n}=1"))).join("&")).await?;
    ensure!(code == 400 && problem.to_string().contains("more than 100 unknown"), "{problem}");
    ensure!(client.get(0, &format!("{PUMP}?dryrun=1")).await?.1["state"] == before["state"]);

    let (code, done) = revoke("dry-run=false&trace=abc").await?;
    ensure!(code == 200 && done["revision"].is_u64(), "other parameters are accepted: {done}");
    ensure!(client.get(0, PUMP).await?.1["state"] == "revoked");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_of_a_setting_validates_the_value_and_keeps_the_old_one() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let path = "/api/v1/settings/lease";
    let value = |value: &str| Some(json!({"value": value}));
    client.request(0, "PUT", path, value("7s")).await?;
    let dry_run = format!("{path}?dry_run=true");
    for (method, body) in [("PUT", value("3s")), ("DELETE", None)] {
        let (code, dry) = client.request(0, method, &dry_run, body).await?;
        ensure!(code == 200 && dry["dry_run"] == true && dry["total"] == 0, "{method}: {dry}");
    }
    let (code, problem) = client.request(0, "PUT", &dry_run, value("soon")).await?;
    ensure!(code == 400 && problem["field"] == "setting lease", "{problem}");
    for (option, flag, expected) in
        [("-d", "dry_run=true", 422), ("-H", "X-Dry-Run: true", 400), ("-H", "Prefer: dry-run", 400)]
    {
        let (code, problem) =
            json_response(client.curl(0, path)?.args(["-X", "DELETE", option, flag])).await?;
        ensure!(code == expected, "{flag}: {problem}");
    }
    ensure!(client.get(0, path).await?.1["value"] == "7s");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_in_the_body_of_a_message_is_not_ignored() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let message = json!({"topic": "valve", "tenant": "acme"});
    let (code, problem) = client.request(0, "POST", "/api/v1/messages", Some(message)).await?;
    ensure!(code == 400 && problem["field"] == "tenant", "{problem}");
    replicas.stop().await;
    Ok(())
}

/// Each mutating operation of the API description: method, a path, and whether it declares `dry_run`.
fn mutating_routes(document: &Value) -> Result<Vec<(String, String, bool)>> {
    let mut routes = Vec::new();
    for (path, operations) in document["paths"].as_object().context("paths")? {
        for (method, operation) in operations.as_object().context("operations")? {
            let mut parameters = operation["parameters"].as_array().into_iter().flatten();
            let has_dry_run = parameters.any(|parameter| parameter["name"] == "dry_run");
            routes.push((method.to_uppercase(), path.replace(['{', '}'], ""), has_dry_run));
        }
    }
    routes.retain(|(method, ..)| method != "GET");
    Ok(routes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_mutating_route_is_guarded() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let routes = mutating_routes(&client.get(0, "/api/v1/openapi.json").await?.1)?;
    ensure!(routes.len() > 20, "{routes:?}");
    for (method, path, has_dry_run) in routes {
        for (query, body, refused) in [
            ("dry-run=true", json!({}), (!has_dry_run).then_some("dry_run")),
            ("dryrun=true", json!({}), Some("dryrun")),
            ("tenent=acme", json!({}), Some("tenent")),
            ("", json!({"dryRun": true}), Some("dryRun")),
        ] {
            let (code, problem) = client.request(0, &method, &format!("{path}?{query}"), Some(body)).await?;
            let is_expected = match refused {
                Some(field) => matches!(code, 400 | 422) && problem["field"] == field,
                None => problem["field"] != "dry_run",
            };
            ensure!(is_expected, "{method} {path}?{query}: {code} {problem}");
        }
    }
    replicas.stop().await;
    Ok(())
}
