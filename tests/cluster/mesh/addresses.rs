//! How broker nodes reach each other: by a detected or a configured address, and with certificates that the
//! operator supplies.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_broker::{Broker, Config, IdentityFiles};
use revoq_credentials::{NodeKind, features, pem};
use revoq_mqtt::{QoS, Version};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1;
use revoq_tests::process::run;
use revoq_tests::{InProcessTestCluster, MqttTestClient, http, until};

use super::{TIMEOUT, message};

const TOKEN_TTL: Duration = Duration::from_secs(600);

async fn token(lab: &InProcessTestCluster) -> Result<String> {
    Ok(lab.cluster.replica(0)?.create_join_token(NodeKind::Broker, Some(1), TOKEN_TTL).await?)
}

/// Creates the files for a node that starts with a certificate instead of a join token. The certificate is
/// valid only for client authentication.
async fn identity(lab: &InProcessTestCluster, name: &str) -> Result<IdentityFiles> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let csr = rcgen::CertificateParams::default().serialize_request(&key)?;
    let request = v1::JoinRequest {
        token: token(lab).await?,
        kind: v1::NodeKind::Broker.into(),
        name: name.to_owned(),
        csr: csr.der().to_vec().into(),
        features: features::known(),
        ..Default::default()
    };
    let anonymous = endpoint(&lab.replica(0).to_string(), &Tls::anonymous(&lab.root), Options::default())?;
    let joined = v1::node_client::NodeClient::new(anonymous.connect_lazy()).join(request).await?.into_inner();
    let file = |name: &str, content: &str| -> Result<_> {
        let path = lab.directory().join(name);
        std::fs::write(&path, content)?;
        Ok(path)
    };
    let files = IdentityFiles {
        node: joined.node,
        certificate: file("node.pem", &pem::encode_certificates(&joined.certificates))?,
        key: file("node.key", &key.serialize_pem())?,
        authority: file("cluster.pem", &lab.bundle().authority)?,
    };
    let path = files.certificate.to_str().context("a path")?;
    let shown = run("openssl", ["x509", "-noout", "-ext", "extendedKeyUsage", "-in", path]).await?;
    let is_for_clients = shown.out.contains("Client Authentication") && !shown.out.contains("Server");
    ensure!(is_for_clients, "{shown:?}");
    Ok(files)
}

/// A configuration that listens on ephemeral loopback ports.
fn config(lab: &InProcessTestCluster, name: &str) -> Config {
    let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    Config {
        name: name.to_owned(),
        control_plane: vec![lab.replica(0).to_string()],
        tls_listen: vec![free],
        tls_names: vec!["localhost".to_owned()],
        http_listen: Some(free),
        ..Config::default()
    }
}

/// The node that joined later opens each link, so every node's address is used, except that of the last node
/// to join.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_on_one_host_link_with_every_kind_of_address_and_identity() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let mut brokers = Vec::new();
    for (name, advertise) in [("plain", None), ("ipv6", Some("::1")), ("dns", Some("localhost"))] {
        let advertise = advertise.map(str::to_owned);
        let join_token = Some(token(&lab).await?);
        brokers.push(Broker::start(Config { join_token, advertise, ..config(&lab, name) }).await?);
    }
    let identity = Some(identity(&lab, "given").await?);
    brokers.push(Broker::start(Config { identity, ..config(&lab, "given") }).await?);
    let join_token = Some(token(&lab).await?);
    brokers.push(Broker::start(Config { join_token, ..config(&lab, "last") }).await?);

    for broker in &brokers {
        broker.wait_ready(TIMEOUT).await?;
        let address = broker.http_address().context("the node has an HTTP listener")?;
        until(&format!("{} has its links", broker.name()), TIMEOUT, || async {
            let links = http::metric(address, "revoq_broker_mesh_links", "").await?;
            Ok((links == (brokers.len() - 1) as f64).then_some(()))
        })
        .await?;
    }
    let nodes = lab.status(0).await?.nodes;
    for (name, host) in [("plain", "127.0.0.1:"), ("ipv6", "[::1]:"), ("dns", "localhost:")] {
        let is_there = nodes.iter().any(|node| node.name == name && node.address.starts_with(host));
        ensure!(is_there, "{name} is not at {host}: {nodes:?}");
    }

    let device = lab.issue("device").await?;
    let mut clients = Vec::new();
    for broker in &brokers {
        let (_, address) = broker.addresses()[0];
        let client =
            MqttTestClient::connect(address, lab.tls(Some(&device.leaf))?, Version::V5, broker.name())
                .await?;
        let mut client = client.map_err(|refused| anyhow::anyhow!("{refused:?}"))?;
        client.subscribe("hello").await?;
        clients.push(client);
    }
    for from in 0..clients.len() {
        clients[from].send(&message("hello", from.to_string(), QoS::AtMostOnce)?).await?;
        for client in &mut clients {
            ensure!(client.next_message().await?.payload == from.to_string(), "expected message {from}");
        }
    }
    for broker in brokers {
        broker.shutdown().await;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Such a node remains a member when it stops. Its lease is far longer than any timeout here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_does_not_wait_for_a_stopped_node_that_has_identity_files() -> Result<()> {
    let lab = crate::replicated::lab(1, 1).await?;
    lab.set("lease", "5m").await?;
    let identity = Some(identity(&lab, "given").await?);
    let broker = Broker::start(Config { identity, ..config(&lab, "given") }).await?;
    broker.wait_ready(TIMEOUT).await?;
    let device = lab.issue("device").await?;
    let connect = || revoq_tests::packets::persistent("lasting", 60);
    // The node has requested a lease from the message log by the time that it has claimed a session.
    let (_, address) = broker.addresses()[0];
    let client = MqttTestClient::connect_with(address, lab.tls(Some(&device.leaf))?, connect()?).await?;
    client.map_err(|refused| anyhow::anyhow!("{refused:?}"))?.subscribe("before").await?;
    broker.shutdown().await;
    lab.connect_with(0, &device, connect()?).await?.subscribe("after").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
