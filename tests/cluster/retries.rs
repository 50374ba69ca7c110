//! A repeated request claims no more than its first attempt, and returns a revision that has a fence.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, TestClusterHost, until};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::backup::epochs::{restore_without_log, try_connect};
use crate::backup::{NO_UNKNOWN_BROKERS, single_replica_plan};
use crate::rest_client::RestClient;
use crate::revoqctl::{revision_of, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);

fn is_conflict(response: &Value, cause: &str) -> bool {
    response["status"] == 409 && response["detail"].to_string().contains(cause)
}

async fn start(settings: Vec<(&'static str, &'static str)>) -> Result<ProcessFleet> {
    let mut config = FleetConfig { settings, ..single_replica_plan() };
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    ProcessFleet::start(config).await
}

/// Returns a restored cluster, and the session of the device `pump`, which the rule of `plant` has registered.
async fn restored(root: &ExternalAuthority) -> Result<(ProcessFleet, MqttTestClient)> {
    let fleet = start(vec![("stale_grace", "1h"), ("sessions", "node")]).await?;
    let leaf = root.leaf("pump", 1)?;
    std::fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    succeed(&fleet, "authority trust plant --certificate plant.pem --registration on-first-use").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    restore_without_log(&fleet).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    let live = until("first use", TIMEOUT, || try_connect(&fleet, &leaf)).await?;
    Ok((fleet, live))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_a_denial_selects_no_further_device() -> Result<()> {
    let (fleet, mut live) = restored(&ExternalAuthority::root("Plant")?).await?;
    succeed(&fleet, "authority registration plant on-first-use --label unit=${cn}").await?;
    let rest = RestClient::administrator(&fleet).await?;
    let denial = json!({"selector": {"label": "unit=pump"}, "state": "revoked"});
    let first = rest.post("transitions", "first", &denial).await?;
    ensure!(fleet.replica_metric(0, "revoq_control_pending_transitions").await? == 1.0);
    succeed(&fleet, "device label pump unit=pump").await?;
    let retry = rest.post("transitions", "first", &denial).await?;
    ensure!(retry["repeated"] == true && retry["revision"] == first["revision"], "{first}, then {retry}");
    live.ping().await?;

    rest.post("transitions", "second", &denial).await?;
    live.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_a_request_that_changed_nothing_does_not_undo_a_suspension() -> Result<()> {
    let fleet = start(Vec::new()).await?;
    let device = fleet.issue("pump").await?;
    let rest = RestClient::administrator(&fleet).await?;
    let change = async |state: &str| {
        rest.post("transitions", "key", &json!({"selector": {"device": "pump"}, "state": state})).await
    };
    let mut first = try_join_all((0..8).map(|_| change("active"))).await?;
    first.retain(|response| response["repeated"] != true);
    ensure!(first.len() == 1, "{first:?}");
    let mut expected = first.remove(0);
    ensure!(expected["unchanged"] == 1, "{expected}");
    succeed(&fleet, "device suspend pump --wait").await?;
    expected["repeated"] = true.into();
    assert_eq!(change("active").await?, expected);
    ensure!(try_connect(&fleet, &device.leaf).await?.is_none(), "the device is active again");
    let other = change("revoked").await?;
    ensure!(is_conflict(&other, "another request"), "{other}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_confirming_issuers_succeeds_only_within_the_tenant() -> Result<()> {
    let (fleet, _live) = restored(&ExternalAuthority::root("Plant")?).await?;
    std::fs::write(fleet.directory().join("other.pem"), ExternalAuthority::root("Other")?.pem())?;
    succeed(&fleet, "tenant create acme").await?;
    succeed(&fleet, "--tenant acme authority trust plant --certificate other.pem").await?;
    let rest = RestClient::administrator(&fleet).await?;
    let confirm = async |tenant: &str, body: Value| {
        rest.post(&format!("authorities/plant/confirm-issuers?tenant={tenant}"), tenant, &body).await
    };
    assert_eq!(confirm("acme", json!({})).await?["status"], 403);
    assert_eq!(confirm("default", json!({"confirmed": false})).await?["field"], "confirmed");
    let first = confirm("default", json!({})).await?;
    let retry = confirm("default", json!({})).await?;
    ensure!(retry["repeated"] == true && retry["revision"] == first["revision"], "{first}, then {retry}");
    Ok(())
}

/// `body` is the request for a destination at the given address.
async fn retry_waits_for_subscription(kind: &str, deletion: &str, body: fn(String) -> Value) -> Result<()> {
    let fleet = start(vec![("lease", "1m"), ("sessions", "replicated"), ("message_access", "allow")]).await?;
    let address = fleet.hosts().listener(TestClusterHost::Test, 8080).await?.reached;
    fleet.set("outbound_allow", &address.ip().to_string()).await?;
    fleet.wait_message_log().await?;
    let rest = RestClient::administrator(&fleet).await?;
    let path = format!("{kind}s");
    let body = body(address.to_string());
    let create = || rest.post(&path, "key", &body);

    fleet.broker_process(0).pause().await?;
    let is_committed = || async { Ok(revision_of(&fleet, &format!("{kind}.create"), "out").await.ok()) };
    let revision = tokio::select! {
        response = create() => bail!("the paused node has confirmed the subscription: {response:?}"),
        revision = until("the request is committed", TIMEOUT, is_committed) => revision?,
    };
    let early = timeout(Duration::from_secs(2), create()).await;
    ensure!(early.is_err(), "the paused node would not queue messages yet: {early:?}");
    fleet.broker_process(0).resume().await?;
    let retry = create().await?;
    ensure!(retry["repeated"] == true && retry["revision"] == revision, "{retry}");

    succeed(&fleet, deletion).await?;
    let retry = create().await?;
    ensure!(is_conflict(&retry, "was deleted, or its creation failed"), "{retry}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_creating_a_webhook_waits_for_its_subscription() -> Result<()> {
    let body = |address| json!({"name": "out", "filter": "data/#", "url": format!("http://{address}")});
    retry_waits_for_subscription("webhook", "webhook delete out --yes", body).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_creating_a_bridge_waits_for_its_subscription() -> Result<()> {
    retry_waits_for_subscription("bridge", "bridge delete out --force", |address| {
        let rules = json!([{"direction": "out", "filter": "data/#"}]);
        json!({"name": "out", "rules": rules, "url": format!("mqtt://{address}")})
    })
    .await
}
