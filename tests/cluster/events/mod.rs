//! Presence, credential and fence events under `$revoq/events/`.

mod access;
mod changes;
mod presence;
mod recovery;

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Disconnect, Packet, QoS, ReasonCode, Version};
use revoq_tests::{ClusterAccess, DeviceWithCertificate, MqttTestClient, packets, until};
use serde_json::{Value, json};

use crate::replicated::lab;
use crate::revoqctl::stdout as run;

const TIMEOUT: Duration = Duration::from_secs(90);
const OPEN: &str = "allow connect\nallow publish,subscribe #\nallow publish,subscribe $revoq/#\n";
/// The presence of the device `pump`.
const PUMP: &str = "$revoq/events/presence/pump/+";

/// Changes `events`, and waits until the message log applies it.
async fn set_events(cluster: &ClusterAccess, arguments: &[&str]) -> Result<()> {
    until("the message log applies the setting", TIMEOUT, || async {
        let output = cluster
            .revoqctl_ok(&[&["setting", "set", "events", "--output=json"], arguments].concat())
            .await?;
        Ok((!output.contains("not applied")).then_some(()))
    })
    .await
}

/// Lets a tenant's device `monitor` read events, and every device do anything else.
async fn grant(cluster: &ClusterAccess, tenant: &str) -> Result<()> {
    let reader = "allow publish,subscribe $revoq/events/#\n";
    for (name, text, clients) in [("open", OPEN, "--all"), ("reader", reader, "--device=monitor")] {
        let file = cluster.directory().join(format!("{name}.txt"));
        std::fs::write(&file, text)?;
        let file = file.to_string_lossy();
        cluster.revoqctl_ok(&["policy", "apply", name, &file, clients, "--tenant", tenant, "--wait"]).await?;
    }
    Ok(())
}

/// Enables events in the default tenant. Returns its devices `monitor` and `pump`.
async fn prepare(cluster: &ClusterAccess) -> Result<(DeviceWithCertificate, DeviceWithCertificate)> {
    let devices = (cluster.issue("monitor").await?, cluster.issue("pump").await?);
    grant(cluster, "default").await?;
    set_events(cluster, &["on", "--tenant=default"]).await?;
    Ok(devices)
}

/// Like [`prepare`], for the new tenant `acme`, whose events stay disabled.
async fn prepare_acme(cluster: &ClusterAccess) -> Result<(DeviceWithCertificate, DeviceWithCertificate)> {
    cluster.create_open_tenant("acme").await?;
    run(cluster, "authority create ca --tenant acme").await?;
    let devices =
        (cluster.issue_in("acme", "ca", "monitor").await?, cluster.issue_in("acme", "ca", "pump").await?);
    grant(cluster, "acme").await?;
    Ok(devices)
}

fn session(client_id: &str, is_persistent: bool) -> Result<Connect> {
    let mut connect = Connect::new(Version::V5, client_id.parse()?);
    connect.clean_start = !is_persistent;
    connect.keepalive_s = 0;
    connect.properties.session_expiry_s = is_persistent.then_some(3600);
    Ok(connect)
}

fn with_will(connect: Connect, topic: &str) -> Result<Connect> {
    let will = packets::will(topic, "will", QoS::AtLeastOnce)?;
    Ok(Connect { will: Some(will), ..connect })
}

/// Connects to broker node `n`, retrying while it is not serving, and subscribes.
async fn connect(
    cluster: &ClusterAccess,
    n: usize,
    device: &DeviceWithCertificate,
    connect: Connect,
    filters: &[&str],
) -> Result<MqttTestClient> {
    let mut client = cluster.connect_retrying(n, &device.leaf, connect, TIMEOUT).await?;
    for filter in filters {
        client.subscribe(filter).await?;
    }
    Ok(client)
}

async fn disconnect(mut client: MqttTestClient) -> Result<()> {
    client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?;
    client.ended().await.map(drop)
}

/// Returns the next event. The payload of any other message is returned as a `reason`.
async fn next(subscriber: &mut MqttTestClient) -> Result<Value> {
    let message = subscriber.next_message().await?;
    if message.topic.is_event() {
        return Ok(serde_json::from_slice(&message.payload)?);
    }
    Ok(json!({ "reason": String::from_utf8_lossy(&message.payload) }))
}

/// Expects the next messages to have these space-separated reasons, and returns them.
async fn expect(subscriber: &mut MqttTestClient, reasons: &str) -> Result<Vec<Value>> {
    let mut events = Vec::new();
    for reason in reasons.split(' ') {
        let event = next(subscriber).await?;
        ensure!(event["reason"] == reason, "expected {reason} after {events:?}, not {event}");
        events.push(event);
    }
    Ok(events)
}
