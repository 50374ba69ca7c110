//! Topic filters at the scale of a large fleet: the memory that the filters use on a node that has none of
//! their subscribers, and how soon a joining node learns them all. Uses a million filters if `REVOQ_LONG` is
//! set.

use std::ops::RangeInclusive;
use std::time::Instant;

use anyhow::{Result, ensure};
use revoq_mqtt::{
    Connect, Packet, PacketId, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeOptions, Subscription,
    Version,
};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, is_long, until};

use super::{TIMEOUT, message, publish};

/// The number of filters per session, all sent in one SUBSCRIBE.
const FILTERS_PER_SESSION: usize = 10_000;
/// Raises the broker nodes' limit to `FILTERS_PER_SESSION`.
const SUBSCRIPTIONS_MAX: (&str, &str) = ("REVOQ_BROKER_SUBSCRIPTIONS_MAX", "10000");
/// The bytes per filter in another node's tables. A slot takes 13 bytes, and a table doubles when it is 7/8 full, so
/// about two thirds of the slots are used.
const FILTER_SIZES: RangeInclusive<usize> = 13..=24;
/// Allowance for the buffers that receive the announcements, which the process does not release.
const BUFFER_BYTES: usize = 4 << 20;

/// The topic that the device with this number subscribes to.
fn topic(device: usize) -> String {
    format!("fleet/{}/pump-{device}/command", device % 100)
}

/// A client that subscribes to the topics of its devices.
async fn subscriber(
    fleet: &ProcessFleet,
    node: usize,
    device: &DeviceWithCertificate,
    number: usize,
) -> Result<MqttTestClient> {
    let connect = Connect { keepalive_s: 0, ..Connect::new(Version::V5, format!("gate-{number}").parse()?) };
    let tls = fleet.tls(Some(&device.leaf))?;
    let connected = MqttTestClient::connect_with(fleet.broker(node), tls, connect).await?;
    let mut client = connected.map_err(|refused| anyhow::anyhow!("{refused:?}"))?;
    let retain_handling = RetainHandling::DoNotSend;
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, retain_handling, ..SubscribeOptions::default() };
    let devices = number * FILTERS_PER_SESSION..(number + 1) * FILTERS_PER_SESSION;
    let subscriptions = devices.map(|device| Ok(Subscription { filter: topic(device).parse()?, options }));
    let subscribe = Subscribe {
        packet_id: PacketId::FIRST,
        subscription_id: None,
        user_properties: Default::default(),
        subscriptions: subscriptions.collect::<Result<_>>()?,
    };
    client.send(&Packet::Subscribe(subscribe)).await?;
    let response = client.receive().await?;
    let Packet::SubAck(ack) = &response else { anyhow::bail!("expected SUBACK, got {response:?}") };
    ensure!(ack.reasons == [ReasonCode::GrantedQos1; FILTERS_PER_SESSION], "a subscription was not granted");
    Ok(client)
}

/// Waits until `node` is linked to both other nodes and reports no subscribers for an unused topic. A node
/// forwards every message to a peer until it has received all of that peer's interest.
async fn wait_for_interest(
    fleet: &ProcessFleet,
    node: usize,
    device: &DeviceWithCertificate,
) -> Result<MqttTestClient> {
    fleet.wait_links(node..node + 1, 2).await?;
    let mut client = fleet.connect(node, device, "asks").await?;
    while publish(&mut client, &message("fleet/none", "", QoS::AtLeastOnce)?).await? == ReasonCode::Success {}
    Ok(client)
}

/// Checks the memory of a node that has received `filters` filters since it had `base_kib` of resident memory.
async fn check_memory(fleet: &ProcessFleet, node: usize, filters: usize, base_kib: u64) -> Result<()> {
    let tables = fleet.metric(node, "revoq_broker_mesh_filter_bytes", "").await?;
    let tables: usize = tables.to_string().parse()?;
    ensure!(FILTER_SIZES.contains(&(tables / filters)), "{filters} filters take {tables} bytes");
    // With few filters, buffers outweigh the tables.
    if is_long() {
        // The allocator may keep the tables that were outgrown, which together are as large as the current ones.
        let resident = until("the resident memory fits its bound", TIMEOUT, || async {
            let kib = fleet.broker_process(node).resident_kib().await?.saturating_sub(base_kib);
            let bytes = usize::try_from(kib)? * 1_024;
            Ok((bytes <= 2 * tables + BUFFER_BYTES).then_some(bytes))
        })
        .await?;
        eprintln!("bytes per filter: {} in tables, {} resident", tables / filters, resident / filters);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_of_other_nodes_use_little_memory_and_reach_a_joining_node() -> Result<()> {
    let sessions = if is_long() { 100 } else { 10 };
    let filters = sessions * FILTERS_PER_SESSION;
    let settings = Vec::new();
    let broker_environment = vec![SUBSCRIPTIONS_MAX];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, broker_environment, ..FleetConfig::sized(1, 3) }).await?;
    let device = fleet.issue("gate").await?;
    wait_for_interest(&fleet, 2, &device).await?;
    let base_kib = fleet.broker_process(2).resident_kib().await?;
    let mut subscribers = Vec::new();
    for number in 0..sessions {
        subscribers.push(subscriber(&fleet, number % 2, &device, number).await?);
    }
    check_memory(&fleet, 2, filters, base_kib).await?;

    fleet.broker_process(2).kill().await?;
    let begin = Instant::now();
    fleet.start_broker(2).await?;
    fleet.broker_ready(2, TIMEOUT).await?;
    let mut publisher = wait_for_interest(&fleet, 2, &device).await?;
    eprintln!("a restarted node has all filters after {:?}", begin.elapsed());
    check_memory(&fleet, 2, filters, base_kib).await?;
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        let topic = topic(number * FILTERS_PER_SESSION + number);
        publish(&mut publisher, &message(&topic, "", QoS::AtLeastOnce)?).await?;
        ensure!(subscriber.next_message().await?.topic.as_str() == topic, "expected {topic}");
    }
    Ok(())
}
