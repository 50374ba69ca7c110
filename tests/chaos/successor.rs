//! Joins whose response is lost, and broker nodes that prove the exit of their predecessors.
//!
//! The grace period is far longer than any timeout here, so a fence that completes has not waited for it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_credentials::pem;
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::token::JoinToken;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::{self, ExitProof, FenceState, NodeKind, Transition};
use revoq_tests::process::binary;
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, ProcessFleet, TestClusterHost, until};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Channel;

use crate::support::rounds;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// A cluster whose broker nodes share `directory` as their runtime directory.
fn fleet_config(replicas: usize, brokers: usize, directory: &TempDir) -> FleetConfig {
    let directory: &'static str = directory.path().display().to_string().leak();
    let broker_environment = vec![("REVOQ_BROKER_RUNTIME_DIRECTORY", directory)];
    FleetConfig {
        settings: vec![("stale_grace", "1h")],
        broker_environment,
        ..FleetConfig::sized(replicas, brokers)
    }
}

/// Returns the ids of the nodes with this name.
async fn nodes(cluster: &ClusterAccess, name: &str) -> Result<Vec<u64>> {
    let nodes = cluster.status(0).await?.nodes;
    Ok(nodes.iter().filter(|node| node.name == name).map(|node| node.node).collect())
}

/// Waits until exactly one node has this name and is newer than node `after`. Returns its id.
pub(crate) async fn only_node(cluster: &ClusterAccess, name: &str, after: u64) -> Result<u64> {
    until(&format!("{name} is listed once"), TIMEOUT, || async {
        Ok(match nodes(cluster, name).await?[..] {
            [node] if node > after => Some(node),
            _ => None,
        })
    })
    .await
}

pub(crate) async fn has_status(cluster: &ClusterAccess, name: &str, status: &str) -> Result<()> {
    until(&format!("{name} is {status}"), TIMEOUT, || async {
        let nodes = cluster.status(0).await?.nodes;
        Ok(nodes.iter().any(|node| node.name == name && node.status == status).then_some(()))
    })
    .await
}

/// Suspends a new device, and returns the revision.
pub(crate) async fn suspend(cluster: &ClusterAccess, device: &str) -> Result<u64> {
    let device = cluster.issue(device).await?;
    Ok(cluster.transition(0, Transition::Suspend, device.selector(), false).await?.revision)
}

pub(crate) async fn expect_waiting(cluster: &ClusterAccess, revision: u64, node: u64) -> Result<()> {
    let update = cluster.first_fence_update(0, revision).await?;
    let is_waiting = update.nodes.iter().any(|line| line.node == node && line.state() == FenceState::Waiting);
    ensure!(is_waiting && !update.complete, "node {node} must be waited for: {update:#?}");
    Ok(())
}

/// Checks that exactly one node confirms a new change.
async fn expect_confirmed(cluster: &ClusterAccess, device: &str) -> Result<()> {
    let update = cluster.fence(0, suspend(cluster, device).await?).await?;
    ensure!(matches!(&update.nodes[..], [line] if line.state() == FenceState::Confirmed), "{update:#?}");
    Ok(())
}

async fn token(cluster: &ClusterAccess, kind: NodeKind) -> Result<String> {
    let request = v1::CreateJoinTokenRequest { kind: kind.into(), uses: 1, ttl_ms: 0 };
    Ok(ClusterClient::new(cluster.channel(0)?).create_join_token(request).await?.into_inner().token)
}

/// Starts another broker process on the test's own host, with a one-time token.
async fn start_broker(
    cluster: &ClusterAccess,
    name: &str,
    replica: SocketAddr,
    directory: &Path,
) -> Result<Child> {
    let mut command = Command::new(binary("revoq-broker")?);
    command.args(["--name", name, "--control-plane", &replica.to_string(), "--tls-listen", "127.0.0.1:0"]);
    command.args(["--http-listen", "off", "--mesh-listen", "off", "--worker-threads", "1"]);
    command.env("REVOQ_BROKER_JOIN_TOKEN", token(cluster, NodeKind::Broker).await?);
    Ok(command.env("REVOQ_BROKER_RUNTIME_DIRECTORY", directory).kill_on_drop(true).spawn()?)
}

/// Relays one connection at a time to the first replica, until `count` nodes have this name. It then closes
/// the connection, so the response to that join is lost.
async fn lose_join_response(
    relay: &TcpListener,
    cluster: &ClusterAccess,
    name: &str,
    count: usize,
) -> Result<()> {
    let relaying = async {
        loop {
            let (mut from_node, mut to_node) = relay.accept().await?.0.into_split();
            let (mut from_replica, mut to_replica) =
                TcpStream::connect(cluster.replica(0)).await?.into_split();
            let responses = async {
                let mut chunk = vec![0; 16 * 1024];
                loop {
                    let length = from_replica.read(&mut chunk).await.unwrap_or(0);
                    let has_joined = nodes(cluster, name).await?.len() >= count;
                    if has_joined || length == 0 || to_node.write_all(&chunk[..length]).await.is_err() {
                        return anyhow::Ok(has_joined);
                    }
                }
            };
            tokio::select! {
                _ = tokio::io::copy(&mut from_node, &mut to_replica) => {}
                has_joined = responses => if has_joined? { return Ok(()) },
            }
        }
    };
    timeout(TIMEOUT, relaying).await.context("the node did not join")?
}

/// Relays every connection to `replica`, for the rest of the test.
fn relay_all(relay: TcpListener, replica: SocketAddr) {
    tokio::spawn(async move {
        while let Ok((mut node, _)) = relay.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut node, &mut TcpStream::connect(replica).await?).await
            });
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_joins_once_although_the_response_is_lost() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let directory = TempDir::new()?;
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let mut broker = start_broker(&lab, "new", relay.local_addr()?, directory.path()).await?;
    lose_join_response(&relay, &lab, "new", 1).await?;
    relay_all(relay, lab.replica(0));
    tokio::select! {
        status = broker.wait() => anyhow::bail!("the broker node exited: {status:?}"),
        fresh = has_status(&lab, "new", "fresh") => fresh?,
    }
    only_node(&lab, "new", 0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_joins_once_although_the_response_is_lost() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let directory = TempDir::new()?;
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = Command::new(binary("revoq-control")?);
    command.args(["--name", "new", "--listen", "127.0.0.1:0", "--data"]).arg(directory.path().join("data"));
    command.env("REVOQ_CONTROL_SECRET", revoq_tests::fleet::SECRET);
    command.env("REVOQ_CONTROL_JOIN_TOKEN", token(&lab, NodeKind::Replica).await?);
    command.env("REVOQ_CONTROL_JOIN_ENDPOINTS", relay.local_addr()?.to_string());
    let mut replica = command.kill_on_drop(true).spawn()?;
    lose_join_response(&relay, &lab, "new", 1).await?;
    relay_all(relay, lab.replica(0));
    tokio::select! {
        status = replica.wait() => anyhow::bail!("the replica exited: {status:?}"),
        votes = has_status(&lab, "new", "follower") => votes?,
    }
    only_node(&lab, "new", 0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// Returns a client without a certificate, and a request with a one-time token.
async fn prepare_join(
    cluster: &ClusterAccess,
    kind: NodeKind,
    key: &KeyPair,
) -> Result<(NodeClient<Channel>, v1::JoinRequest)> {
    let token = token(cluster, kind).await?;
    let tls = Tls::anonymous(&token.parse::<JoinToken>()?.authority_der);
    let channel = endpoint(&cluster.replica(0).to_string(), &tls, Options::default())?.connect_lazy();
    let request = v1::JoinRequest {
        token,
        kind: kind.into(),
        name: "new".to_owned(),
        csr: CertificateParams::default().serialize_request(key)?.der().to_vec().into(),
        address: "127.0.0.1:1".to_owned(),
        features: revoq_credentials::features::known(),
        ..Default::default()
    };
    Ok((NodeClient::new(channel), request))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offers_do_not_let_a_token_be_used_twice() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let (mut client, request) = prepare_join(&lab, NodeKind::Replica, &key).await?;
    let prepared = client.join(v1::JoinRequest { prepare: true, ..request }).await?.into_inner();
    ensure!(
        prepared == v1::JoinResponse { offer: prepared.offer.clone(), ..Default::default() },
        "{prepared:?}"
    );

    let (mut client, request) = prepare_join(&lab, NodeKind::Broker, &key).await?;
    let prepare = v1::JoinRequest { prepare: true, ..request.clone() };
    let first =
        v1::JoinRequest { offer: client.join(prepare.clone()).await?.into_inner().offer, ..request.clone() };
    let second = v1::JoinRequest { offer: client.join(prepare).await?.into_inner().offer, ..request };
    ensure!(nodes(&lab, "new").await?.is_empty(), "an offer added a node");
    let joined = client.join(first.clone()).await?.into_inner();
    ensure!(client.join(first.clone()).await?.into_inner() == joined);
    let altered = v1::JoinRequest { kind: NodeKind::Replica.into(), ..first };
    for (request, code) in [(second, Code::PermissionDenied), (altered, Code::InvalidArgument)] {
        let result = client.join(request).await;
        ensure!(result.as_ref().is_err_and(|status| status.code() == code), "{result:?}");
    }
    ensure!(nodes(&lab, "new").await? == [joined.node]);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_key_of_a_node_can_prove_its_exit() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let join = async |key: &KeyPair| {
        let (mut client, request) = prepare_join(&lab, NodeKind::Broker, key).await?;
        anyhow::Ok(client.join(request).await?.into_inner())
    };
    let old_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let new_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let old = join(&old_key).await?;
    let new = join(&new_key).await?;
    let chain = pem::encode_certificates(&new.certificates);
    let mut client = NodeClient::new(lab.channel_as(0, &chain, &new_key.serialize_pem())?);
    let forged = ExitProof::sign(&old.certificates[0], &new_key)?;
    let own = ExitProof::sign(&new.certificates[0], &new_key)?;
    for proof in [forged, own, ExitProof::default()] {
        let result = client.report_exit(proof).await;
        ensure!(result.as_ref().is_err_and(|status| status.code() == Code::InvalidArgument), "{result:?}");
    }
    ensure!(nodes(&lab, "new").await? == [old.node, new.node]);
    let proof = ExitProof::sign(&old.certificates[0], &old_key)?;
    for removed in [old.node, 0] {
        ensure!(client.report_exit(proof.clone()).await?.into_inner().node == removed);
    }
    ensure!(nodes(&lab, "new").await? == [new.node]);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fence_waits_for_a_crashed_broker_that_has_restarted() -> Result<()> {
    let directory = TempDir::new()?;
    let fleet = ProcessFleet::start(fleet_config(3, 1, &directory)).await?;
    let mut node = only_node(&fleet, "broker-1", 0).await?;
    for round in 0..rounds(2, 20) {
        fleet.broker_process(0).kill().await?;
        let revision = suspend(&fleet, &format!("device-{round}")).await?;
        expect_waiting(&fleet, revision, node).await?;
        fleet.start_broker(0).await?;
        let update = fleet.fence(0, revision).await?;
        let line = update.nodes.iter().find(|line| line.node == node);
        ensure!(line.is_some_and(|line| line.state() == FenceState::Fenced && line.exited), "{update:#?}");
        let shown = fleet.revoqctl_ok(&["cluster", "fence", &revision.to_string()]).await?;
        ensure!(shown.contains("fenced (exited)"), "{shown}");
        node = only_node(&fleet, "broker-1", node).await?;
        fleet.wait_ready().await?;
    }
    let audit = fleet.revoqctl_ok(&["audit", "list"]).await?;
    ensure!(audit.contains("broker broker-1 (successor)"), "{audit}");

    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    fleet.start_replica(leader).await?;
    fleet.wait_ready().await?;
    expect_confirmed(&fleet, "after-election").await?;

    fleet.broker_process(0).kill().await?;
    for n in 0..3 {
        fleet.replica_process(n).kill().await?;
    }
    for n in 0..3 {
        fleet.start_replica(n).await?;
    }
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;
    only_node(&fleet, "broker-1", node).await?;
    expect_confirmed(&fleet, "after-restart").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_that_crashes_before_it_reports_is_reported_too() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let directory = TempDir::new()?;
    let mut first = start_broker(&lab, "chain", lab.replica(0), directory.path()).await?;
    has_status(&lab, "chain", "fresh").await?;
    first.kill().await?;
    // The second node joins, but never receives the response.
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let mut second = start_broker(&lab, "chain", relay.local_addr()?, directory.path()).await?;
    lose_join_response(&relay, &lab, "chain", 2).await?;
    second.kill().await?;
    let dead = nodes(&lab, "chain").await?;
    ensure!(dead.len() == 2, "{dead:?}");

    let _third = start_broker(&lab, "chain", lab.replica(0), directory.path()).await?;
    only_node(&lab, "chain", dead[1]).await?;
    has_status(&lab, "chain", "fresh").await?;
    expect_confirmed(&lab, "device").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

async fn is_deleted(file: &Path) -> Result<()> {
    until("the exit proof is deleted", TIMEOUT, || async { Ok((!file.exists()).then_some(())) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_or_partitioned_broker_is_waited_for_despite_nodes_of_the_same_name() -> Result<()> {
    let directory = TempDir::new()?;
    let copy = TempDir::new()?;
    let fleet = ProcessFleet::start(fleet_config(1, 1, &directory)).await?;
    let node = only_node(&fleet, "broker-1", 0).await?;
    let file = std::fs::read_dir(directory.path())?.next().context("no exit proof was written")??;
    for is_paused in [true, false] {
        if is_paused {
            fleet.broker_process(0).pause().await?;
        } else {
            fleet.hosts().isolate(TestClusterHost::Broker(0)).await?;
        }
        let revision = suspend(&fleet, &format!("device-{is_paused}")).await?;

        ensure!(Command::new("cp").arg("-a").arg(file.path()).arg(copy.path()).status().await?.success());
        let mut with_copy = start_broker(&fleet, "broker-1", fleet.replica(0), copy.path()).await?;
        is_deleted(&copy.path().join(file.file_name())).await?;
        expect_waiting(&fleet, revision, node).await?;

        // Start a node with the same name and directory. Once the node deletes this marker, it has examined
        // every file.
        let marker = directory.path().join("marker.proof");
        std::fs::write(&marker, "")?;
        let mut with_original = start_broker(&fleet, "broker-1", fleet.replica(0), directory.path()).await?;
        is_deleted(&marker).await?;
        expect_waiting(&fleet, revision, node).await?;

        if is_paused {
            fleet.broker_process(0).resume().await?;
        } else {
            fleet.hosts().heal().await?;
        }
        let update = fleet.fence(0, revision).await?;
        let line = update.nodes.iter().find(|line| line.node == node);
        ensure!(line.is_some_and(|line| line.state() == FenceState::Confirmed), "{update:#?}");
        ensure!(file.path().exists() && nodes(&fleet, "broker-1").await?.contains(&node));
        with_copy.kill().await?;
        with_original.kill().await?;
    }
    Ok(())
}
