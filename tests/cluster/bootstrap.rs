//! Replicas that are configured with each other's addresses bootstrap one cluster, and can rejoin it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use revoq_proto::client::{Options, endpoint};
use revoq_proto::secret::{PROOF_METADATA, Secret, Sharers};
use revoq_proto::v1;
use revoq_tests::fleet::{BROKER_SECRET, SECRET};
use revoq_tests::process::run_with;
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost, is_long, until};
use tonic::metadata::MetadataValue;

const SEED: u64 = 7;
/// How long a replica may take to reach a stable state, even if it was killed during startup.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Roughly how long bootstrapping takes, in milliseconds.
const BOOTSTRAP_MS: u64 = 1500;

async fn bootstrap(brokers: usize) -> Result<ProcessFleet> {
    ProcessFleet::start(FleetConfig { has_static_peers: true, brokers, ..FleetConfig::default() }).await
}

/// The cluster's root certificate, as replica `n` reports it.
async fn root(fleet: &ProcessFleet, n: usize) -> Result<Vec<u8>> {
    let mut client = v1::cluster_client::ClusterClient::new(fleet.channel(n)?);
    Ok(client.root(v1::ClusterRootRequest {}).await?.into_inner().certificate.to_vec())
}

/// Waits until every replica votes, checks that all have the same root certificate, and returns it.
async fn common_root(fleet: &ProcessFleet) -> Result<Vec<u8>> {
    fleet.wait_ready().await?;
    let mut roots = BTreeSet::new();
    for n in 0..fleet.replicas() {
        roots.insert(root(fleet, n).await?);
    }
    ensure!(roots.len() == 1, "{} roots", roots.len());
    roots.pop_first().context("a root")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_its_data_rejoins() -> Result<()> {
    let fleet = bootstrap(1).await?;
    let before = common_root(&fleet).await?;
    let device = fleet.issue("device").await?;
    for n in [0, 2] {
        fleet.replica_process(n).kill().await?;
        std::fs::remove_dir_all(fleet.data(n))?;
        fleet.start_replica(n).await?;
        until("the replica has joined", SETTLE_TIMEOUT, || async {
            Ok(fleet.data(n).join("node.toml").exists().then_some(()))
        })
        .await?;
        ensure!(common_root(&fleet).await? == before, "a second cluster was bootstrapped");
    }
    fleet.wait_for_agreement(SETTLE_TIMEOUT).await?;
    fleet.connect(0, &device, "device").await?.ping().await
}

/// When all administrator certificates have expired, any replica's data directory restores access.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicas_data_directory_grants_administrator_access() -> Result<()> {
    let fleet = bootstrap(0).await?;
    let directory = fleet.data(1).display().to_string();
    let bundle = fleet
        .revoqctl_ok(&["--context", &directory, "administrator", "issue", "alice", "--role", "auditor"])
        .await?;
    let file = fleet.data(1).join("alice.toml");
    std::fs::write(&file, bundle)?;
    let nodes = fleet.revoqctl_ok(&["--context", &file.display().to_string(), "cluster", "nodes"]).await?;
    ensure!(nodes.contains("replica-3"), "{nodes}");
    // Issuing a tenant's first certificate creates its authority.
    fleet.revoqctl_ok(&["tenant", "create", "acme"]).await?;
    fleet.revoqctl_ok(&["--context", &directory, "certificate", "issue", "pump", "--tenant", "acme"]).await?;
    let audit = fleet.revoqctl_ok(&["audit", "list"]).await?;
    ensure!(audit.contains("replica replica-2"), "the audit log does not name the replica: {audit}");
    Ok(())
}

/// The chart's Job configures a new cluster in this way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_replicas_secret_can_apply_a_configuration() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, ..FleetConfig::sized(1, 0) }).await?;
    std::fs::write(fleet.directory().join("apply.toml"), "[tenants.acme]\n")?;
    let address = fleet.replica(0).to_string();
    let mut apply =
        fleet.revoqctl_command(&["apply", "apply.toml", "--endpoint", &address, "--timeout", "60s"])?;
    let done = run_with(apply.env_remove("REVOQ_CONTEXT").env("REVOQ_CONTROL_SECRET", SECRET)).await?;
    ensure!(done.code == 0, "{done:?}");
    let audit = fleet.revoqctl_ok(&["audit", "list"]).await?;
    ensure!(audit.lines().any(|line| line.contains("replica secret") && line.contains("acme")), "{audit}");

    let of_brokers = Secret::parse(BROKER_SECRET).map_err(anyhow::Error::msg)?;
    let channel = endpoint(&address, &of_brokers.tls(Sharers::Brokers)?, Options::default())?.connect_lazy();
    for proof in [of_brokers.proof(), Vec::new()] {
        let mut request = tonic::Request::new(v1::ClusterStatusRequest::default());
        request.metadata_mut().insert_bin(PROOF_METADATA, MetadataValue::from_bytes(&proof));
        let response = v1::cluster_client::ClusterClient::new(channel.clone()).status(request).await;
        let code = response.err().map(|status| status.code());
        ensure!(code == Some(tonic::Code::PermissionDenied), "{code:?}");
    }
    Ok(())
}

/// The chart's Job can start before the replicas have found each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_a_cluster_is_unavailable_for_administration() -> Result<()> {
    let fleet = bootstrap(0).await?;
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
    }
    std::fs::remove_dir_all(fleet.data(0))?;
    fleet.start_replica(0).await?;
    let tls = Secret::parse(SECRET).map_err(anyhow::Error::msg)?.tls(Sharers::Replicas)?;
    let channel = endpoint(&fleet.replica(0).to_string(), &tls, Options::default())?.connect_lazy();
    until("the replica reports that it has no cluster", SETTLE_TIMEOUT, || async {
        let mut client = v1::cluster_client::ClusterClient::new(channel.clone());
        let status = client.status(v1::ClusterStatusRequest::default()).await.err();
        Ok(status.filter(|status| {
            status.code() == tonic::Code::Unavailable && status.message().contains("no cluster yet")
        }))
    })
    .await?;
    Ok(())
}

/// The node learns of its removal immediately or, if it is partitioned, when it reconnects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_broker_node_exits_and_can_rejoin() -> Result<()> {
    let fleet = bootstrap(1).await?;
    let device = fleet.issue("device").await?;
    for is_cut_off in [false, true] {
        if is_cut_off {
            let replicas: Vec<TestClusterHost> =
                (0..fleet.replicas()).map(TestClusterHost::Replica).collect();
            fleet.hosts().partition(&[TestClusterHost::Broker(0)], &replicas).await?;
        }
        let name = TestClusterHost::Broker(0).to_string();
        let status = fleet.status(0).await?;
        let node = status.nodes.iter().find(|node| node.name == name).context("not a member")?.node;
        let mut client = v1::cluster_client::ClusterClient::new(fleet.channel(0)?);
        client.remove_node(v1::RemoveNodeRequest { node }).await?;
        fleet.hosts().heal().await?;
        let ended = fleet.broker_process(0).wait_for_exit(SETTLE_TIMEOUT).await?;
        ensure!(ended.code() == Some(5), "partitioned: {is_cut_off}: {ended}");
        fleet.start_broker(0).await?;
        fleet.broker_ready(0, SETTLE_TIMEOUT).await?;
        fleet.connect(0, &device, "device").await?.ping().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_bootstrap_yields_one_cluster() -> Result<()> {
    let rounds = if is_long() { 20 } else { 1 };
    let mut random = StdRng::seed_from_u64(SEED);
    for _ in 0..rounds {
        let victim = random.random_range(0..3);
        let after = Duration::from_millis(random.random_range(0..BOOTSTRAP_MS));
        eprintln!("replica {victim} is killed after {after:?}");
        let interrupted = Some((victim, after));
        let fleet = ProcessFleet::start(FleetConfig {
            has_static_peers: true,
            interrupted,
            ..FleetConfig::sized(3, 0)
        })
        .await?;
        common_root(&fleet).await?;
    }
    Ok(())
}

/// Removed replicas exit, and rejoin once the cluster is resized to include them. A single replica makes both
/// others voters in one step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_shrinks_to_one_replica_and_grows_again() -> Result<()> {
    let fleet = bootstrap(1).await?;
    let root_before = common_root(&fleet).await?;
    let device = fleet.issue("device").await?;
    let all: Vec<String> = fleet
        .status(0)
        .await?
        .nodes
        .into_iter()
        .filter(|node| node.kind == i32::from(v1::NodeKind::Replica))
        .map(|node| format!("{}={}", node.name, node.address))
        .collect();
    ensure!(all.len() == 3, "{all:?}");

    fleet.revoqctl_ok(&["cluster", "resize", &all[0]]).await?;
    for n in [1, 2] {
        let ended = fleet.replica_process(n).wait_for_exit(SETTLE_TIMEOUT).await?;
        ensure!(ended.code() == Some(5), "replica {n}: {ended}");
        fleet.start_replica(n).await?;
    }
    fleet.revoqctl_ok(&["device", "suspend", "device"]).await?;
    ensure!(fleet.connect(0, &device, "device").await.is_err(), "the suspension had no effect");
    let nodes = fleet.status(0).await?.nodes;
    let replicas = nodes.iter().filter(|node| node.kind == i32::from(v1::NodeKind::Replica));
    ensure!(replicas.count() == 1, "the removed replicas rejoined without a resize");

    let before = fleet.replica_process(0).log_length();
    fleet.revoqctl_ok(&["cluster", "resize", &all.join(",")]).await?;
    ensure!(common_root(&fleet).await? == root_before, "a second cluster was bootstrapped");
    // A replica is ready when it votes. The node list does not show whether a joining replica votes yet, so
    // check the log.
    let log = fleet.replica_process(0).log_since(before);
    let votes: Vec<&str> = log.lines().filter(|line| line.contains("promoted learners to voters")).collect();
    let is_of_both = |line: &&str| [1, 2].iter().all(|n| line.contains(&fleet.replica(*n).to_string()));
    ensure!(!votes.is_empty() && votes.iter().all(is_of_both), "expected one promotion of both: {votes:?}");
    fleet.wait_for_agreement(SETTLE_TIMEOUT).await?;
    ensure!(fleet.connect(0, &device, "device").await.is_err(), "the suspension was lost");
    fleet.revoqctl_ok(&["device", "reactivate", "device"]).await?;
    fleet.connect(0, &device, "device").await?.ping().await
}

/// Recovery from the loss of a majority. A lost replica that returns joins as a new member, with or without
/// its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_surviving_replica_can_continue_alone() -> Result<()> {
    let fleet = bootstrap(1).await?;
    let root_before = common_root(&fleet).await?;
    let device = fleet.issue("device").await?;
    let lost = fleet.issue("lost").await?;
    fleet.revoqctl_ok(&["device", "suspend", "lost"]).await?;
    fleet.wait_for_agreement(SETTLE_TIMEOUT).await?;
    let directory = fleet.data(2).display().to_string();
    let restore = ["--context", &directory, "cluster", "restore", "--others-are-lost"];
    let refused = fleet.revoqctl(&restore).await?;
    ensure!(
        refused.code != 0 && refused.err.contains("a majority of the replicas is reachable"),
        "{refused:?}"
    );

    for n in [0, 1] {
        fleet.replica_process(n).kill().await?;
    }
    std::fs::remove_dir_all(fleet.data(1))?;
    fleet.revoqctl_ok(&restore).await?;
    fleet.replica_process(2).wait_for_exit(SETTLE_TIMEOUT).await?;
    fleet.start_replica(2).await?;
    until("survivor is ready", SETTLE_TIMEOUT, || async { Ok(fleet.replica_ready(2).await.then_some(())) })
        .await?;
    let issued =
        fleet.revoqctl(&["--context", &directory, "device", "suspend", "device", "--no-wait"]).await?;
    ensure!(issued.code == 0, "{issued:?}");

    for n in [0, 1] {
        fleet.start_replica(n).await?;
    }
    // This replica still has its old data, and exits when it learns that the data is obsolete.
    let ended = fleet.replica_process(0).wait_for_exit(SETTLE_TIMEOUT).await?;
    ensure!(ended.code() == Some(5), "{ended}");
    fleet.start_replica(0).await?;
    ensure!(common_root(&fleet).await? == root_before, "a second cluster was bootstrapped");
    fleet.wait_for_agreement(SETTLE_TIMEOUT).await?;
    fleet.revoqctl_ok(&["--context", &directory, "device", "reactivate", "device"]).await?;
    // `--wait` would wait for unknown broker nodes.
    let connect = || async { Ok(fleet.connect(0, &device, "device").await.ok()) };
    until("the broker node has the reactivation", SETTLE_TIMEOUT, connect).await?.ping().await?;
    ensure!(fleet.connect(0, &lost, "lost").await.is_err(), "the earlier suspension was lost");
    Ok(())
}
