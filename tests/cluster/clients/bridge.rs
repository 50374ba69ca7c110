//! A mosquitto bridge with default settings.

use std::path::Path;

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, Packet, PacketId, QoS, ReasonCode, SubscribeOptions, Version};
use revoq_tests::mqtt::message;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::transports::open;
use revoq_tests::{InProcessTestCluster, until};
use tokio::process::Command;

use super::OUTPUT_TIMEOUT;

const STATE: &str = "$SYS/broker/connection/edge/state";

async fn subscriber(
    lab: &InProcessTestCluster,
    node: usize,
    client_id: &str,
    filter: &str,
) -> Result<RawMqttClient> {
    let stream = open(ListenerKind::Tcp, lab.address(node, ListenerKind::Tcp)?, lab.tls(None)?).await?;
    let mut raw = RawMqttClient::new(stream, Version::V5);
    raw.connect(Connect::new(Version::V5, client_id.parse()?)).await?;
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, retain_as_published: true, ..Default::default() };
    raw.subscribe(filter, options).await?;
    Ok(raw)
}

fn local_client(program: &str, socket: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("--unix").arg(socket).args(["-q", "1", "-V", "5"]);
    command
}

/// Starts mosquitto, which serves only `socket` and bridges all topics to broker node 0.
fn start_bridge(lab: &InProcessTestCluster, socket: &Path, protocol: &str) -> Result<OutputFollower> {
    let config = lab.directory().join("mosquitto.conf");
    let socket = socket.display();
    let address = lab.address(0, ListenerKind::Tcp)?;
    let text = format!(
        "user root\nlistener 0 {socket}\nallow_anonymous true\nconnection revoq\naddress {address}\n\
         remote_clientid edge\nbridge_protocol_version {protocol}\ntopic # both 1\n"
    );
    std::fs::write(&config, text)?;
    OutputFollower::start(Command::new("mosquitto").arg("-c").arg(config))
}

async fn bridge_behaves_as_with_mosquitto(protocol: &str) -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    // With `sessions = node`, retained messages do not reach the other node.
    lab.set("sessions", "replicated").await?;
    lab.set("client_certificate", "optional").await?;
    lab.wait_linked().await?;
    let mut state = subscriber(&lab, 1, "monitor", STATE).await?;
    let mut cloud = subscriber(&lab, 1, "cloud", "up/#").await?;
    let socket = lab.directory().join("mosquitto.sock");
    let bridge = start_bridge(&lab, &socket, protocol)?;
    ensure!(state.take("1").await?.retain, "the state is retained");

    // This arrives as a retained or a live message, depending on when the bridge subscribes.
    let publish = |topic: &str, payload: &str| {
        let Packet::Publish(publish) = message(topic, payload, Some(PacketId::FIRST))? else {
            unreachable!()
        };
        anyhow::Ok(revoq_mqtt::Publish { retain: true, ..publish })
    };
    cloud.publish(publish("down/ready", "ready")?).await?;
    until("mosquitto listens", OUTPUT_TIMEOUT, || async { Ok(socket.exists().then_some(())) }).await?;
    let mut command = local_client("mosquitto_sub", &socket);
    let mut edge = OutputFollower::start(command.args(["-t", "#", "--retain-as-published", "-F", "%t %r"]))?;
    edge.wait_for_line("down/ready 1", OUTPUT_TIMEOUT).await?;

    let sent =
        run_with(local_client("mosquitto_pub", &socket).args(["-t", "up/reading", "-r", "-m", "21"])).await?;
    ensure!(sent.code == 0, "{sent:?}");
    ensure!(cloud.take("21").await?.retain, "RETAIN is forwarded from the bridge");
    cloud.publish(publish("down/command", "open")?).await?;
    let line = edge.wait_for_line("down/command", OUTPUT_TIMEOUT).await?;
    ensure!(line == "down/command 1", "RETAIN is forwarded to the bridge: {line}");
    let copies = edge.lines_read().iter().filter(|line| line.starts_with("up/reading")).count();
    ensure!(copies == 1, "the bridge's own message is not echoed: {:?}", edge.lines_read());

    let packet_id = Some(cloud.next_id());
    cloud.send_packet(&message(STATE, "forged", packet_id)?).await?;
    let packet = cloud.packet().await?;
    ensure!(matches!(&packet, Packet::PubAck(ack) if ack.reason == ReasonCode::NotAuthorized), "{packet:?}");
    drop(bridge);
    state.take("0").await?;
    subscriber(&lab, 1, "late", "$SYS/broker/connection/#").await?.take("0").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_with_protocol_level_0x84_gets_no_echo_and_reports_its_state() -> Result<()> {
    bridge_behaves_as_with_mosquitto("mqttv311").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_with_protocol_level_0x83_gets_no_echo_and_reports_its_state() -> Result<()> {
    bridge_behaves_as_with_mosquitto("mqttv31").await
}
