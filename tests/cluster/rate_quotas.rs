//! The quotas on messages and bytes per second, and the counters that they rest on.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Packet, Publish, QoS, Version};
use revoq_proto::v1;
use revoq_proto::v1::publishing_client::PublishingClient;
use revoq_tests::mqtt::message;
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const ACME: &str = "tenant=\"acme\"";

async fn revoqctl(cluster: &ClusterAccess, line: &str) -> Result<String> {
    cluster.revoqctl_ok(&line.split(' ').collect::<Vec<_>>()).await
}

async fn set_quota(cluster: &ClusterAccess, quota: &str) -> Result<()> {
    revoqctl(cluster, &format!("setting set {quota} --tenant acme --wait")).await.map(drop)
}

/// Starts two broker nodes, and returns a device of the tenant `acme`.
async fn start() -> Result<(ProcessFleet, DeviceWithCertificate)> {
    let fleet = ProcessFleet::start(FleetConfig {
        settings: vec![("message_access", "allow")],
        ..FleetConfig::sized(1, 2)
    })
    .await?;
    fleet.wait_feature("format-7").await?;
    fleet.wait_linked().await?;
    fleet.create_open_tenant("acme").await?;
    revoqctl(&fleet, "authority create factory --tenant acme").await?;
    let device = fleet.issue_in("acme", "factory", "pump").await?;
    // The fence also tells that every node knows the authority.
    set_quota(&fleet, "quota_message_rate 1000000").await?;
    Ok((fleet, device))
}

/// Publishes numbered messages of `size` bytes, without waiting for PUBACK.
async fn send(publisher: &mut MqttTestClient, count: usize, size: usize) -> Result<()> {
    for n in 0..count {
        publisher.publish("data", &format!("{n:size$}")).await?;
    }
    Ok(())
}

/// Expects the messages of [`send`] to be acknowledged, and delivered in order to every subscriber.
async fn receive(
    publisher: &mut MqttTestClient,
    subscribers: &mut [MqttTestClient],
    count: usize,
) -> Result<()> {
    for n in 0..count {
        publisher.expect_puback().await?;
        for subscriber in &mut *subscribers {
            let message = subscriber.next_message().await?;
            let number: usize = String::from_utf8_lossy(&message.payload).trim().parse()?;
            ensure!(number == n, "expected message {n}, not {number}");
        }
    }
    Ok(())
}

async fn subscribe(
    cluster: &ClusterAccess,
    device: &DeviceWithCertificate,
    count: usize,
) -> Result<Vec<MqttTestClient>> {
    let mut subscribers = Vec::new();
    for n in 0..count {
        let mut subscriber = cluster.connect(1, device, &format!("subscriber-{n}")).await?;
        subscriber.subscribe("data").await?;
        subscribers.push(subscriber);
    }
    Ok(subscribers)
}

async fn until_throttled(cluster: &ClusterAccess) -> Result<()> {
    let throttled = async || cluster.metric(0, "revoq_broker_tenant_throttled_seconds_total", ACME).await;
    let before = throttled().await?;
    until("a publisher waits", TIMEOUT, || async { Ok((throttled().await? > before + 1.0).then_some(())) })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_on_another_node_slow_the_publisher_and_nothing_is_lost() -> Result<()> {
    let (fleet, device) = start().await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let mut subscribers = subscribe(&fleet, &device, 19).await?;
    revoqctl(&fleet, "administrator issue alice --role administrator --tenant acme --out alice.toml").await?;
    // Each quota allows 20 messages a second with their deliveries, and all 120 at once without them.
    for (key, rate) in [("quota_message_rate", 400), ("quota_byte_rate", 400_000)] {
        set_quota(&fleet, &format!("{key} {rate}")).await?;
        let lifted = fleet.revoqctl(&["--context", "alice.toml", "setting", "set", key, "unlimited"]).await?;
        ensure!(lifted.code == 5, "the tenant's administrator is not denied: {lifted:?}");
        let started = Instant::now();
        for _ in 0..6 {
            send(&mut publisher, 20, 1_000).await?;
            receive(&mut publisher, &mut subscribers, 20).await?;
        }
        // The burst is one second's worth, and the last messages are paid for after they are delivered.
        ensure!(started.elapsed() >= Duration::from_secs(2), "{key}: {:?}", started.elapsed());
        set_quota(&fleet, &format!("{key} unlimited")).await?;
    }
    fleet.wait_metric(0, "revoq_broker_tenant_received_messages_total", ACME, 240.0).await?;
    fleet.wait_metric(1, "revoq_broker_tenant_sent_messages_total", ACME, 19.0 * 240.0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_in_debt_waits_alone_until_its_quota_is_lifted() -> Result<()> {
    let (fleet, device) = start().await?;
    let mut subscribers = subscribe(&fleet, &device, 1).await?;
    set_quota(&fleet, "quota_byte_rate 100").await?;
    let mut first = fleet.connect(0, &device, "publisher").await?;
    send(&mut first, 1, 50_000).await?;
    receive(&mut first, &mut subscribers, 1).await?;

    // A new connection finds the same debt, and outlasts its keep-alive.
    let connect = Connect { keepalive_s: 1, ..Connect::new(Version::V5, "publisher".parse()?) };
    let mut publisher = fleet.connect_with(0, &device, connect).await?;
    send(&mut publisher, 50, 1_000).await?;
    let mut suspended = fleet.connect(0, &fleet.issue_in("acme", "factory", "valve").await?, "valve").await?;
    suspended.publish("data", "never").await?;
    until_throttled(&fleet).await?;
    let request =
        v1::PublishMessageRequest { tenant: "acme".into(), topic: "data".into(), ..Default::default() };
    let rejected = PublishingClient::new(fleet.channel(0)?).publish(request).await;
    ensure!(
        rejected.as_ref().is_err_and(|status| status.code() == tonic::Code::ResourceExhausted),
        "{rejected:?}"
    );
    let refusals = fleet.metric(0, "revoq_broker_limit_refusals_total", "publish_rate").await?;
    ensure!(refusals == 0.0, "a plan must not raise the alert for limits");

    subscribers[0].ping().await?;
    let mut neighbour = fleet.connect(0, &fleet.issue("neighbour").await?, "neighbour").await?;
    neighbour.publish_acknowledged("data", "x").await?;
    revoqctl(&fleet, "device suspend valve --tenant acme --wait").await?;
    suspended.ended().await?;
    let diagnosis = revoqctl(&fleet, "device diagnose pump --tenant acme").await?;
    ensure!(diagnosis.contains("the tenant's rate quota"), "{diagnosis}");
    fleet.wait_metric(0, "revoq_broker_tenant_received_messages_total", ACME, 1.0).await?;

    set_quota(&fleet, "quota_byte_rate unlimited").await?;
    receive(&mut publisher, &mut subscribers, 50).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_publishers_share_the_quota_with_one_that_floods() -> Result<()> {
    let (fleet, device) = start().await?;
    let mut publishers = Vec::new();
    for n in 0..100 {
        publishers.push(fleet.connect(n % 2, &device, &format!("publisher-{n}")).await?);
    }
    let mut flooder = fleet.connect(0, &device, "flooder").await?;
    set_quota(&fleet, "quota_message_rate 25").await?;
    let started = Instant::now();
    // This backlog outlasts the timeouts below.
    flooder.send_all(&vec![message("data", "", None)?; 4_000]).await?;
    for publisher in &mut publishers {
        publisher.publish("data", "x").await?;
    }
    for publisher in &mut publishers {
        publisher.expect_puback().await?;
    }
    ensure!(started.elapsed() >= Duration::from_secs(2), "{:?}", started.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_message_is_counted_until_the_tenant_is_deleted() -> Result<()> {
    let (fleet, device) = start().await?;
    let mut persistent = Connect { clean_start: false, ..Connect::new(Version::V311, "backend".parse()?) };
    persistent.keepalive_s = 0;
    let mut backend = fleet.connect_with(0, &device, persistent.clone()).await?;
    backend.subscribe("queued").await?;
    drop(backend);
    fleet.wait_metric(0, "revoq_broker_tenant_connections", ACME, 0.0).await?;

    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let retained =
        Publish { retain: true, ..packets::publish("retained", "x".repeat(1_000), QoS::AtMostOnce)? };
    publisher.send(&Packet::Publish(retained)).await?;
    publisher.publish_acknowledged("queued", "x").await?;
    revoqctl(&fleet, "message publish queued x --qos 1 --tenant acme").await?;
    let mut backend = fleet.connect_with(0, &device, persistent).await?;
    backend.next_message().await?;
    backend.next_message().await?;
    backend.subscribe("retained").await?;
    backend.next_message().await?;
    fleet.wait_metric(0, "revoq_broker_tenant_connections", ACME, 2.0).await?;
    drop((backend, publisher));
    fleet.wait_metric(0, "revoq_broker_tenant_connections", ACME, 0.0).await?;
    let total = async |name: &str| {
        let name = format!("revoq_broker_tenant_{name}_total");
        anyhow::Ok(fleet.metric(0, &name, ACME).await? + fleet.metric(1, &name, ACME).await?)
    };
    for direction in ["received", "sent"] {
        let messages = total(&format!("{direction}_messages")).await?;
        let bytes = total(&format!("{direction}_bytes")).await?;
        ensure!(messages == 3.0 && (1_000.0..1_100.0).contains(&bytes), "{direction}: {messages}, {bytes}");
    }

    revoqctl(&fleet, "device delete pump --tenant acme --yes").await?;
    revoqctl(&fleet, "authority delete factory --tenant acme --yes").await?;
    revoqctl(&fleet, "tenant delete acme --yes --wait").await?;
    ensure!(!fleet.metrics(0).await?.contains(ACME));
    Ok(())
}
