//! Broker nodes whose configurations differ.

use anyhow::{Context, Result, ensure};
use revoq_broker::{Broker, Config, ListenerKind};
use revoq_mqtt::{QoS, Version};
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::{CreateJoinTokenRequest, NodeKind};
use revoq_tests::{InProcessTestCluster, MqttTestClient};

use super::{TIMEOUT, message, publish};

/// Adds a broker node whose configuration differs from the rest of the cluster.
async fn join(lab: &InProcessTestCluster, config: Config) -> Result<Broker> {
    let request = CreateJoinTokenRequest { kind: NodeKind::Broker.into(), uses: 1, ttl_ms: 600_000 };
    let token = ClusterClient::new(lab.channel(0)?).create_join_token(request).await?.into_inner().token;
    let config = Config {
        name: "other".to_owned(),
        control_plane: vec![lab.replica(0).to_string()],
        join_token: Some(token),
        tls_listen: vec!["127.0.0.1:0".parse()?],
        tls_names: vec!["localhost".to_owned()],
        http_listen: None,
        mesh_listen: Some("127.0.0.1:0".parse()?),
        ..config
    };
    let broker = Broker::start(config).await?;
    broker.wait_ready(TIMEOUT).await?;
    lab.wait_links(0..1, 1).await?;
    Ok(broker)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_above_another_nodes_packet_size_limit_still_reaches_it() -> Result<()> {
    const SIZE: u32 = 3 * 1024 * 1024;
    let lab = InProcessTestCluster::start(1, 1).await?;
    let mut config = Config::default();
    config.limits.packet_size_max = 2 * SIZE;
    let other = join(&lab, config).await?;
    let device = lab.issue("device").await?;
    let mut subscriber = lab.connect(0, &device, "subscriber").await?;
    subscriber.subscribe("large/#").await?;
    let address = other.addresses().iter().find(|(kind, _)| *kind == ListenerKind::Tls);
    let (_, address) = address.context("the node has a TLS listener")?;
    let tls = lab.tls(Some(&device.leaf))?;
    let publisher = MqttTestClient::connect(*address, tls, Version::V5, "publisher").await?;
    let mut publisher = publisher.ok().context("the publisher is refused")?;
    publish(&mut publisher, &message("large/1", vec![7; SIZE as usize], QoS::AtLeastOnce)?).await?;
    ensure!(subscriber.next_message().await?.payload.len() == SIZE as usize);
    other.shutdown().await;
    lab.cluster.shutdown().await;
    Ok(())
}
