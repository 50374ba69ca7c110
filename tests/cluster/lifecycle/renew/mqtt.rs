//! Renewal over MQTT.

use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::FutureExt;
use revoq_credentials::limits::CSR_BYTES_MAX;
use revoq_credentials::x509;
use revoq_mqtt::{Ack, Connect, Forwarded, ForwardedProperty, Packet, PacketId, QoS, ReasonCode, Version};
use revoq_proto::v1::Transition;
use revoq_tests::InProcessTestCluster;
use revoq_tests::mqtt::message;
use revoq_tests::process::{OutputFollower, python};
use tokio::process::Command;

use super::*;

const RENEW: &str = "$revoq/certificate/renew";
const ACCEPTED: &str = "$revoq/certificate/renew/accepted";

/// Returns the topic and payload of the response.
pub(crate) async fn request(client: &mut MqttTestClient, csr: &str) -> Result<String> {
    client.publish(RENEW, csr).await?;
    let response = client.next_message().await?;
    Ok(format!("{}\n{}", response.topic.as_str(), std::str::from_utf8(&response.payload)?))
}

async fn connect_persistent(lab: &ClusterAccess, leaf: &LeafCertificate) -> Result<MqttTestClient> {
    let connect = Connect { clean_start: false, ..Connect::new(Version::V311, "pump-7".parse()?) };
    MqttTestClient::connect_with(lab.broker(0), lab.tls(Some(leaf))?, connect).await?.ok().context("rejected")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_paho_example_renews_and_loses_no_message() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    lab.wait_linked().await?;
    ctl(&lab, "renewal enable").await?;
    let old = lab.issue_for("pump-7", 86_400_000).await?;
    connect_persistent(&lab, &old.leaf).await?.subscribe("devices/pump-7/commands").await?;
    let mut publisher = lab.connect(1, &lab.issue("backend").await?, "backend").await?;
    let directory = lab.write_pem(&old)?;
    let read = |name| std::fs::read_to_string(directory.join(name));
    std::fs::write(directory.join("device.pem"), read("key.pem")? + &read("chain.pem")?)?;
    let mut command = Command::new(python("2.1.0")?);
    command.args(["-c", example("paho")?, "localhost", &lab.broker(0).port().to_string()]);
    let mut device = OutputFollower::start(command.current_dir(&directory))?;

    let mut missing = BTreeSet::new();
    {
        let mut superseded = pin!(wait_until_superseded(&lab, &old.leaf));
        while (&mut superseded).now_or_never().transpose()?.is_none() {
            publisher.publish_acknowledged("devices/pump-7/commands", &missing.len().to_string()).await?;
            missing.insert(format!("devices/pump-7/commands {}", missing.len()));
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
    // Deleting a certificate discards its sessions, but this one now belongs to the successor.
    lab.change(0, Transition::Delete, old.selector()).await?;
    publisher.publish_acknowledged("devices/pump-7/commands", "last").await?;
    device.wait_for_line("devices/pump-7/commands last", TIMEOUT).await?;
    missing.retain(|line| !device.lines_read().contains(line));
    ensure!(missing.is_empty(), "lost {missing:?}");
    drop(device);
    let new = LeafCertificate::from_pem(&read("device.pem")?, &read("device.pem")?)?;
    ensure!(connect_persistent(&lab, &new).await?.is_session_present());
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_is_private_repeatable_and_keeps_the_names() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    ctl(&lab, "certificate issue pump --out pump --common-name P7 --san URI:plant:7").await?;
    let read = |name| std::fs::read_to_string(lab.directory().join(name));
    let old = LeafCertificate::from_pem(&read("pump/chain.pem")?, &read("pump/key.pem")?)?;
    let (key, csr) = new_csr()?;
    let mut client = connect(&lab, &old).await?.context("rejected")?;
    let mut other = lab.connect(0, &lab.issue("other").await?, "other").await?;
    other.subscribe("$revoq/#").await?;
    expect_text(&request(&mut client, &csr).await?, "rejected\ndenied: tenant default has renewal disabled")?;
    expect_text(&ctl(&lab, "session refused").await?, "certificate request failed")?;
    ctl(&lab, "renewal enable --ttl 10d").await?;
    expect_text(&request(&mut client, "a request").await?, "rejected\ninvalid: csr")?;
    expect_text(&request(&mut client, &format!("{csr:CSR_BYTES_MAX$} ")).await?, "larger than")?;

    let response = request(&mut client, &format!("{csr:CSR_BYTES_MAX$}")).await?;
    ensure!(response.starts_with(ACCEPTED) && response == request(&mut client, &csr).await?, "{response}");
    let new = LeafCertificate::from_pem(&response, &key)?;
    let parsed = x509::parse(&new.chain[0])?;
    ensure!(
        parsed.subject_text == "CN=P7" && parsed.uris == ["urn:revoq:default:pump", "plant:7"],
        "{parsed:?}"
    );
    ensure!((9..=10).contains(&((parsed.not_after.0 - parsed.not_before.0) / 86_400_000)), "{parsed:?}");

    let Packet::Publish(mut publish) = message(RENEW, &csr, None)? else { unreachable!() };
    publish.properties.forwarded = Forwarded::new([ForwardedProperty::CorrelationData("7".into())])?;
    client.send_all(&[message(RENEW, &csr, None)?, Packet::Publish(publish.clone())]).await?;
    let busy = client.next_message().await?;
    ensure!(busy.payload.starts_with(b"unavailable:") && busy.properties == publish.properties, "{busy:?}");
    ensure!(client.next_message().await?.topic.as_str() == ACCEPTED);

    let mut persistent = connect_persistent(&lab, &old).await?;
    publish.qos = QoS::ExactlyOnce;
    publish.packet_id = Some(PacketId::FIRST);
    publish.properties = Default::default();
    persistent.send(&Packet::Publish(publish)).await?;
    ensure!(persistent.next_message().await?.topic.as_str() == ACCEPTED);
    persistent.send(&Packet::PubRel(Ack::new(PacketId::FIRST, ReasonCode::Success))).await?;
    ensure!(matches!(persistent.receive().await?, Packet::PubComp(_)));

    client.publish_acknowledged(ACCEPTED, "forged").await?;
    client.publish_acknowledged("$revoq/marker", "routed").await?;
    ensure!(other.next_message().await?.payload == "routed");

    let successor = connect(&lab, &new).await?.context("the successor is rejected")?;
    client.ended().await?;
    ctl(&lab, &format!("certificate revoke {} --wait", fingerprint(&old))).await?;
    ensure!(connect(&lab, &new).await?.is_none(), "the successor outlived the fence");
    successor.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_renewal_outlives_the_fence_that_it_races_with() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 1).await?;
    ctl(&lab, "renewal enable").await?;
    let mut delay = Duration::from_millis(4);
    for round in 0..30 {
        let old = lab.issue(&format!("pump-{round}")).await?;
        let (key, csr) = new_csr()?;
        let mut client = lab.connect(0, &old, "pump").await?;
        client.send(&message(RENEW, &csr, None)?).await?;
        tokio::time::sleep(delay).await;
        let transition = [Transition::Suspend, Transition::Revoke, Transition::Delete][round % 3];
        lab.change(round / 10, transition, old.selector()).await?;
        // The delay converges on the point at which the two commands cross.
        match client.receive_or_end().await? {
            Some(Packet::Publish(response)) if response.topic.as_str() == ACCEPTED => {
                let new = LeafCertificate::from_pem(std::str::from_utf8(&response.payload)?, &key)?;
                ensure!(connect(&lab, &new).await?.is_none(), "a successor outlived {transition:?}");
                delay /= 2;
            }
            _ => delay *= 2,
        }
        ensure!(delay < TIMEOUT, "no renewal succeeds");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
