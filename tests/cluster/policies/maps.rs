//! Topic maps, and the effect of changing one on connected clients and offline sessions.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Forwarded, ForwardedProperty, PublishProperties, QoS, ReasonCode, Topic, Version};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, packets};

use super::{client, connect, message, publish, subscribe};

/// Connects with a persistent session. Returns the client and Session Present.
async fn connect_persistent(
    lab: &InProcessTestCluster,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<(RawMqttClient, bool)> {
    let mut connect = Connect { clean_start: false, ..connect(Version::V5, client_id)? };
    connect.properties.session_expiry_s = Some(600);
    let mut raw = lab.open_raw(0, Some(&device.leaf), Version::V5).await?;
    let ack = raw.connect_accepted(connect).await?;
    Ok((raw, ack.session_present))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_a_topic_map_ends_only_the_affected_sessions() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    // The dry run must count sessions that are stored on broker nodes.
    lab.set("sessions", "node").await?;
    let pump = lab.issue("pump").await?;
    let other = lab.issue("other").await?;
    for (client_id, filter) in [("touched", "v1/devices/me/#"), ("apart", "news/#")] {
        let (mut raw, _) = connect_persistent(&lab, &pump, client_id).await?;
        subscribe(&mut raw, filter, QoS::AtLeastOnce).await?;
        raw.drop_connection().await;
    }
    let mut live = client(&lab, 0, &pump, connect(Version::V5, "live")?).await?;
    subscribe(&mut live, "v1/devices/me/rpc", QoS::AtLeastOnce).await?;
    let mut silent = client(&lab, 0, &pump, connect(Version::V5, "silent")?).await?;
    let preview = lab.revoqctl_ok(&["topic-map", "set", "thingsboard", "--dry-run"]).await?;
    ensure!(preview.contains("1 persistent session of offline clients would end"), "{preview}");
    lab.revoqctl_ok(&["topic-map", "set", "thingsboard", "--wait"]).await?;
    live.send([0xC0, 0]).await?;
    live.disconnected(ReasonCode::AdministrativeAction).await?;
    let mut service = client(&lab, 0, &other, connect(Version::V5, "service")?).await?;
    subscribe(&mut service, "#", QoS::AtLeastOnce).await?;
    publish(&mut silent, message("v1/devices/me/telemetry", "1", QoS::AtLeastOnce, false)?).await?;
    let received = service.take("1").await?;
    ensure!(received.topic.as_str() == "devices/pump/telemetry", service.failed("expected the mapped topic"));
    let (touched, present) = connect_persistent(&lab, &pump, "touched").await?;
    ensure!(!present, touched.failed("a session with a remapped subscription was resumed"));
    let (apart, present) = connect_persistent(&lab, &pump, "apart").await?;
    ensure!(present, apart.failed("an unaffected session was lost"));
    let listed = lab.revoqctl_ok(&["topic-map", "list"]).await?;
    ensure!(listed.contains("v1/devices/me/#") && listed.contains("devices/${device}/#"), "{listed}");
    lab.revoqctl_ok(&["topic-map", "delete", "thingsboard", "--wait"]).await?;
    publish(&mut silent, message("v1/devices/me/telemetry", "2", QoS::AtLeastOnce, false)?).await?;
    let received = service.take("2").await?;
    ensure!(
        received.topic.as_str() == "v1/devices/me/telemetry",
        service.failed("expected the unmapped topic")
    );
    lab.cluster.shutdown().await;
    Ok(())
}

/// Starts a cluster with the `thingsboard` topic map, two devices and a service.
async fn start_with_map() -> Result<(InProcessTestCluster, [DeviceWithCertificate; 3])> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let devices = [lab.issue("pump").await?, lab.issue("valve").await?, lab.issue("service").await?];
    lab.revoqctl_ok(&["topic-map", "set", "thingsboard", "--wait"]).await?;
    Ok((lab, devices))
}

/// Expects a retained message with the device's name as its payload, and returns its topic.
async fn expect_retained(raw: &mut RawMqttClient, device: &DeviceWithCertificate) -> Result<String> {
    let publish = raw.take(&device.name).await?;
    ensure!(publish.retain, raw.failed("expected a retained message"));
    Ok(publish.topic.as_str().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_device_gets_its_own_retained_message_back() -> Result<()> {
    let (lab, [pump, valve, service]) = start_with_map().await?;
    for device in [&pump, &valve] {
        let mut raw = client(&lab, 0, device, connect(Version::V5, &device.name)?).await?;
        let state = message("v1/devices/me/state", &device.name, QoS::AtLeastOnce, true)?;
        ensure!(!publish(&mut raw, state).await?.is_error(), raw.failed("PUBLISH was denied"));
    }
    let mut observer = client(&lab, 0, &service, connect(Version::V5, "observer")?).await?;
    for device in [&pump, &valve] {
        let ours = format!("devices/{}/state", device.name);
        subscribe(&mut observer, &ours, QoS::AtLeastOnce).await?;
        let topic = expect_retained(&mut observer, device).await?;
        ensure!(topic == ours, observer.failed("expected the mapped topic"));
        for version in [Version::V31, Version::V311, Version::V5] {
            let mut raw =
                client(&lab, 0, device, connect(version, &format!("{}-back", device.name))?).await?;
            subscribe(&mut raw, "v1/devices/me/#", QoS::AtLeastOnce).await?;
            let topic = expect_retained(&mut raw, device).await?;
            ensure!(topic == "v1/devices/me/state", raw.failed("expected the device-side topic"));
            raw.expect_quiet().await?;
        }
    }
    subscribe(&mut observer, "v1/devices/me/#", QoS::AtLeastOnce).await?;
    observer.expect_quiet().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

fn response_topic(topic: &str) -> Result<PublishProperties> {
    let forwarded = Forwarded::new([ForwardedProperty::ResponseTopic(topic.parse()?)])?;
    Ok(PublishProperties { forwarded, ..PublishProperties::default() })
}

/// Publishes a request with a Response Topic. The payload is the topic name.
async fn publish_request(raw: &mut RawMqttClient, topic: &str, reply_topic: &str) -> Result<()> {
    let mut request = message(topic, topic, QoS::AtLeastOnce, false)?;
    request.properties = response_topic(reply_topic)?;
    ensure!(publish(raw, request).await? == ReasonCode::Success, raw.failed("PUBLISH was denied"));
    Ok(())
}

/// Expects a message with the given payload, topic and Response Topic.
async fn expect_request(
    raw: &mut RawMqttClient,
    payload: &str,
    topic: &str,
    reply_topic: &str,
) -> Result<()> {
    let publish = raw.take(payload).await?;
    let found = publish.properties.forwarded.response_topic();
    let found = (publish.topic.as_str(), found.as_ref().map(Topic::as_str));
    ensure!(
        found == (topic, Some(reply_topic)),
        raw.failed(&format!("{topic}, {reply_topic} expected, not {found:?}"))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_topics_are_mapped_with_their_messages() -> Result<()> {
    let (lab, [pump, _, service]) = start_with_map().await?;
    let mut observer = client(&lab, 0, &service, connect(Version::V5, "service")?).await?;
    for filter in ["devices/pump/question", "devices/pump/gone"] {
        subscribe(&mut observer, filter, QoS::AtLeastOnce).await?;
    }
    let mut will = packets::will("v1/devices/me/gone", "will", QoS::AtLeastOnce)?;
    will.properties = response_topic("v1/devices/me/why")?;
    let dying = Connect { will: Some(will), ..connect(Version::V5, "pump")? };
    let mut requester = client(&lab, 0, &pump, dying).await?;
    publish_request(&mut requester, "v1/devices/me/question", "v1/devices/me/answer").await?;
    expect_request(&mut observer, "v1/devices/me/question", "devices/pump/question", "devices/pump/answer")
        .await?;

    for filter in ["v1/devices/me/rpc/+", "news"] {
        subscribe(&mut requester, filter, QoS::AtLeastOnce).await?;
    }
    let mapped = "devices/pump/rpc/1";
    let other = "devices/pump/rpc/2";
    publish_request(&mut observer, mapped, "devices/pump/answer").await?;
    expect_request(&mut requester, mapped, "v1/devices/me/rpc/1", "v1/devices/me/answer").await?;
    publish_request(&mut observer, other, "devices/service/answer").await?;
    expect_request(&mut requester, other, "v1/devices/me/rpc/2", "devices/service/answer").await?;
    // This message matches a filter that no topic map applies to.
    publish_request(&mut observer, "news", "devices/pump/answer").await?;
    expect_request(&mut requester, "news", "news", "devices/pump/answer").await?;

    requester.drop_connection().await;
    expect_request(&mut observer, "will", "devices/pump/gone", "devices/pump/why").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
