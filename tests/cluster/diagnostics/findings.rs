//! Each finding has evidence, an event and a metric, and suspends nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1;
use revoq_proto::v1::policy_clients::Clients;
use revoq_tests::{ClusterAccess, MqttTestClient, ProcessFleet};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::{
    TIMEOUT, connect_from, diagnostics, disconnect, restrict_topics, start_fleet, take_over, wait_for,
    wait_for_diagnosis,
};
use crate::revoqctl::{stdout, succeed};

/// Longer than the time for which both connections of a cloned credential must be in use.
const OVERLAP: Duration = Duration::from_secs(6);

/// The kind, device and parts of the evidence of each finding, gravest first.
const EXPECTED: [(&str, &str, &[&str]); 5] = [
    ("cloned_credential", "robbed", &["127.0.0.2", "127.0.0.3"]),
    ("cloned_credential", "cloned", &["127.0.0.2", "127.0.0.3"]),
    ("client_id_conflict", "twin", &["10 times"]),
    ("policy_denials", "prober", &["10 requests"]),
    ("flapping", "flapper", &["20"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_suspicious_devices_are_reported_and_they_stay_active() -> Result<()> {
    let fleet = start_fleet().await?;
    let mut monitor = subscribe_to_findings(&fleet).await?;
    let mut clients = cause_findings(&fleet).await?;
    let mut events: Vec<Value> = Vec::new();
    for (kind, device, evidence) in EXPECTED {
        wait_for_diagnosis(&fleet, device, &format!("{kind} with {evidence:?}"), |found| {
            let has_evidence = |one: &v1::Finding| evidence.iter().all(|part| one.evidence.contains(*part));
            found.findings.iter().any(|one| one.kind == kind && has_evidence(one))
        })
        .await?;
        let metric = format!("revoq_control_findings_total{{kind=\"{kind}\"}}");
        let expected = EXPECTED.iter().filter(|other| other.0 == kind).count() as f64;
        wait_for(&metric, || fleet.replica_metric(0, &metric), |count: &f64| *count == expected).await?;
        let message = monitor.next_message().await.with_context(|| format!("events so far: {events:?}"))?;
        let event: Value = serde_json::from_slice(&message.payload)?;
        ensure!(message.topic.as_str().rsplit('/').next() == event["kind"].as_str(), "{message:?}");
        ensure!(event["type"] == "finding.raised" && event["evidence"].is_string(), "{event}");
        events.push(event);
    }

    let list = list_findings(&fleet).await?;
    let kinds = list.findings.iter().map(|finding| finding.kind.as_str());
    ensure!(kinds.eq(EXPECTED.map(|(kind, ..)| kind)), "{list:#?}");
    for (kind, device, _) in EXPECTED {
        ensure!(events.iter().any(|event| event["kind"] == kind && event["device"] == device), "{events:?}");
        let finding =
            list.findings.iter().find(|one| is_about(one, device)).with_context(|| format!("{list:#?}"))?;
        // Only an active device has this command.
        let command = &finding.suspend_command;
        ensure!(command.contains("device suspend") && command.contains(device), "{finding:#?}");
        ensure!(!finding.next_step.is_empty(), "{finding:#?}");
    }
    for client in &mut clients[1..] {
        client.ping().await?;
    }
    check_addresses(&fleet).await?;
    check_restart(&fleet).await?;
    check_dismissal(&fleet).await
}

async fn list_findings(cluster: &ClusterAccess) -> Result<v1::ListFindingsResponse> {
    Ok(diagnostics(cluster)?.list_findings(v1::ListFindingsRequest::default()).await?.into_inner())
}

fn is_about(finding: &v1::Finding, device: &str) -> bool {
    finding.client.as_ref().is_some_and(|client| client.device == device)
}

async fn check_addresses(cluster: &ClusterAccess) -> Result<()> {
    let traveler = cluster.issue("traveler").await?;
    for (source, n) in [("127.0.0.2", 0), ("127.0.0.3", 0), ("127.0.0.2", 1)] {
        disconnect(connect_from(cluster, source, n, &traveler, "traveler").await?).await?;
    }
    let has_both = |found: &v1::Diagnosis| {
        [("127.0.0.2:", 2), ("127.0.0.3:", 1)].into_iter().all(|(address, count)| {
            let events = found.history.iter().filter(|event| event.address.starts_with(address));
            events.map(|event| event.count).sum::<u64>() == count
        })
    };
    wait_for_diagnosis(cluster, "traveler", "both addresses", has_both).await.map(drop)
}

/// Only the last node has seen `prober`.
async fn check_restart(fleet: &ProcessFleet) -> Result<()> {
    fleet.broker_process(2).terminate(TIMEOUT).await?;
    fleet.start_broker(2).await?;
    let is_kept = |one: &v1::Finding| is_about(one, "prober") && one.evidence.contains("10 requests");
    wait_for_diagnosis(fleet, "prober", "the finding", |found| found.findings.iter().any(is_kept)).await?;
    let list = list_findings(fleet).await?;
    ensure!(list.findings.iter().any(is_kept), "{list:#?}");
    Ok(())
}

async fn check_dismissal(cluster: &ClusterAccess) -> Result<()> {
    succeed(cluster, "device label flapper dismiss-flapping=always").await?;
    let list = list_findings(cluster).await?;
    ensure!(list.findings.len() == EXPECTED.len() - 1, "{list:#?}");
    ensure!(!list.findings.iter().any(|one| is_about(one, "flapper")), "{list:#?}");
    Ok(())
}

async fn subscribe_to_findings(cluster: &ClusterAccess) -> Result<MqttTestClient> {
    let monitor = cluster.issue("monitor").await?;
    restrict_topics(cluster).await?;
    cluster
        .apply_policy("events", "allow subscribe $revoq/events/#", Clients::Device("monitor".into()))
        .await?;
    let enable = || stdout(cluster, "setting set events on --output=json");
    wait_for("the message log applies the setting", enable, |out: &String| !out.contains("not applied"))
        .await?;
    let mut client = cluster.connect(2, &monitor, "monitor").await?;
    client.subscribe("$revoq/events/finding/+").await?;
    Ok(client)
}

/// Causes the expected findings, and returns the connected clients.
///
/// The healthy devices act before the suspicious devices, so a false finding would precede the true one.
async fn cause_findings(cluster: &ClusterAccess) -> Result<Vec<MqttTestClient>> {
    let shared = cluster.issue("shared").await?;
    let roamer = cluster.issue("roamer").await?;
    let cloned = cluster.issue("cloned").await?;
    let flapper = cluster.issue("flapper").await?;
    succeed(cluster, "device label shared shared-login=yes --wait").await?;
    let mut clients = Vec::new();
    for device in [&roamer, &shared, &cloned] {
        clients.push(connect_from(cluster, "127.0.0.2", 0, device, "older").await?);
        clients.push(connect_from(cluster, "127.0.0.3", 1, device, "newer").await?);
    }
    let robbed = cluster.issue("robbed").await?;
    let meter = cluster.issue("meter").await?;
    succeed(cluster, "device label robbed dismiss-flapping=always").await?;
    clients.push(connect_from(cluster, "127.0.0.2", 0, &robbed, "original").await?);
    for (device, source, count) in [(&meter, "127.0.0.2", 20), (&robbed, "127.0.0.3", 12)] {
        for n in 0..count {
            let mut brief = connect_from(cluster, source, n % 3, device, "brief").await?;
            brief.publish_acknowledged("data/a", "x").await?;
            disconnect(brief).await?;
        }
    }
    let overlapped = Instant::now() + OVERLAP;
    clients.push(take_over(cluster, &cluster.issue("modem").await?, 12).await?);
    for device in [&shared, &flapper] {
        for n in 0..20 {
            drop(cluster.connect(n % 3, device, &format!("brief-{n}")).await?);
        }
    }
    let twin = cluster.issue("twin").await?;
    let mut current = connect_from(cluster, "127.0.0.2", 0, &twin, "contested").await?;
    for source in ["127.0.0.3", "127.0.0.2"].repeat(5) {
        let next = connect_from(cluster, source, 0, &twin, "contested").await?;
        current.disconnected(ReasonCode::SessionTakenOver).await?;
        current = next;
    }
    clients.push(current);
    let mut prober = cluster.connect(2, &cluster.issue("prober").await?, "prober").await?;
    for _ in 0..10 {
        prober.publish_acknowledged("secret/a", "x").await?;
    }
    clients.push(prober);
    sleep_until(overlapped).await;
    // The older connection of `roamer` stays silent.
    for client in &mut clients[1..] {
        client.ping().await?;
    }
    Ok(clients)
}
