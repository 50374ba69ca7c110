//! Topic filters at the scale of a large fleet: the memory that the filters use on a node that has none of
//! their subscribers, and how soon a joining node learns them all. Uses a million filters if `REVOQ_LONG` is
//! set.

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
/// The most memory that one filter may use on another node, in bytes.
const FILTER_SIZE_MAX: usize = 32;
/// Allowance for the buffers that receive interest announcements, which the process does not release. The run
/// with a million filters gets a much smaller allowance.
const BUFFERS_KIB: usize = 16 * 1_024;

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_of_other_nodes_use_little_memory_and_reach_a_joining_node() -> Result<()> {
    let (sessions, buffers) = if is_long() { (100, 1_024) } else { (10, BUFFERS_KIB) };
    let filters = sessions * FILTERS_PER_SESSION;
    let settings = Vec::new();
    let broker_environment = vec![SUBSCRIPTIONS_MAX];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, broker_environment, ..FleetConfig::sized(1, 3) }).await?;
    let device = fleet.issue("gate").await?;
    wait_for_interest(&fleet, 2, &device).await?;
    let memory =
        async || -> Result<usize> { Ok(usize::try_from(fleet.broker_process(2).resident_kib().await?)?) };
    let before = memory().await?;
    let mut subscribers = Vec::new();
    for number in 0..sessions {
        subscribers.push(subscriber(&fleet, number % 2, &device, number).await?);
    }
    let is_small = || async {
        let more = memory().await?.saturating_sub(before);
        Ok((more <= filters * FILTER_SIZE_MAX / 1_024 + buffers).then_some(more))
    };
    let more = until("remote filters fit the memory bound", TIMEOUT, is_small).await?;
    eprintln!("{filters} remote filters: {more} KiB, {} bytes each", more * 1_024 / filters);

    fleet.broker_process(2).kill().await?;
    let begin = Instant::now();
    fleet.start_broker(2).await?;
    fleet.broker_ready(2, TIMEOUT).await?;
    let mut publisher = wait_for_interest(&fleet, 2, &device).await?;
    let took = begin.elapsed();
    let more = until("the restarted node fits the memory bound", TIMEOUT, is_small).await?;
    eprintln!("a restarted node has all filters after {took:?}; {more} KiB");
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        let topic = topic(number * FILTERS_PER_SESSION + number);
        publish(&mut publisher, &message(&topic, "", QoS::AtLeastOnce)?).await?;
        ensure!(subscriber.next_message().await?.topic.as_str() == topic, "expected {topic}");
    }
    Ok(())
}
