//! Shared subscriptions whose members are on several nodes.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::{FleetConfig, ProcessFleet};

use super::{MeshFixture, NODES, message, pending_payloads, publish};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_reaches_exactly_one_member_on_any_node() -> Result<()> {
    const MESSAGES: usize = 300;
    let fixture = MeshFixture::start().await?;
    let mut members = Vec::new();
    for node in 0..NODES {
        let mut member = fixture.client(node, &format!("member-{node}")).await?;
        member.subscribe("$share/workers/jobs/#").await?;
        members.push(member);
    }
    let mut publisher = fixture.client(0, "publisher").await?;
    for n in 0..MESSAGES {
        publish(&mut publisher, &message(&format!("jobs/{n}"), n.to_string(), QoS::AtLeastOnce)?).await?;
    }
    // Poll the members until every message has arrived.
    let mut counts = BTreeMap::new();
    let mut total = 0;
    while total < MESSAGES {
        for (node, member) in members.iter_mut().enumerate() {
            for payload in pending_payloads(member).await? {
                ensure!(counts.insert(payload.clone(), node).is_none(), "{payload} arrived twice");
                total += 1;
            }
        }
    }
    for node in 0..NODES {
        let share = counts.values().filter(|of| **of == node).count();
        ensure!((MESSAGES / 6..MESSAGES / 2 + 1).contains(&share), "node {node} has {share}");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_messages_go_to_a_member_on_another_node() -> Result<()> {
    const MESSAGES: usize = 20;
    let fixture = MeshFixture::start().await?;
    let mut leaving = fixture.client(1, "leaving").await?;
    leaving.subscribe("$share/workers/jobs/#").await?;
    let mut publisher = fixture.client(0, "publisher").await?;
    for n in 0..MESSAGES {
        publish(&mut publisher, &message("jobs/x", n.to_string(), QoS::AtLeastOnce)?).await?;
    }
    let mut first = Vec::new();
    while first.len() < MESSAGES {
        first.extend(pending_payloads(&mut leaving).await?);
    }
    let mut staying = fixture.client(2, "staying").await?;
    staying.subscribe("$share/workers/jobs/#").await?;
    drop(leaving);
    let mut again = Vec::new();
    while again.len() < MESSAGES {
        again.push(String::from_utf8(staying.next_message().await?.payload.to_vec())?);
    }
    first.sort();
    again.sort();
    ensure!(first == again, "{first:?} and then {again:?}");
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_first_uses_other_nodes_only_without_a_local_member() -> Result<()> {
    const MESSAGES: usize = 50;
    let broker_environment = vec![("REVOQ_BROKER_SHARED_STRATEGY", "local_first")];
    let fleet = ProcessFleet::start(FleetConfig { broker_environment, ..FleetConfig::sized(1, 2) }).await?;
    fleet.wait_linked().await?;
    let device = fleet.issue("device").await?;
    let mut near = fleet.connect(0, &device, "near").await?;
    let mut far = fleet.connect(1, &device, "far").await?;
    for member in [&mut near, &mut far] {
        member.subscribe("$share/workers/jobs").await?;
    }
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for n in 0..MESSAGES {
        publish(&mut publisher, &message("jobs", n.to_string(), QoS::AtLeastOnce)?).await?;
        ensure!(near.next_message().await?.payload == n.to_string(), "expected {n} at the local member");
    }
    drop(near);
    publish(&mut publisher, &message("jobs", "last", QoS::AtLeastOnce)?).await?;
    ensure!(far.next_message().await?.payload == "last", "the remote member got an earlier message");
    Ok(())
}
