//! The message log: bootstrapped on demand, present on every replica, and as durable as the credential log.

use std::time::Duration;

use crate::log_leader::broker::claim;
use crate::support::{TENANT, TestCluster, until};
use anyhow::{Context, Result, ensure};
use revoq_consensus::{Group, Status};
use revoq_control::{Config, Join, NodeKind, Replica};
use revoq_credentials::NodeId;
use revoq_message_log::{
    ClaimCommand, Client, CommandBatch, LogCommand, MessageLogEntry, Process, TenantLimits, query,
};
use revoq_state::Operation;
use tokio::runtime::{Builder, Runtime};

async fn bootstrap_log(replicas: &TestCluster, bootstrap_node: u64) -> Result<()> {
    replicas.get(0).commit(Operation::FoundMessages { replica: NodeId(bootstrap_node) }).await?;
    Ok(())
}

fn group(replica: &Replica) -> Result<Group> {
    replica.messages().context("the replica has no message log")
}

fn client(id: &str) -> Client<'_> {
    Client { tenant: TENANT, device: "pump-7", id }
}

/// Returns an entry in which a broker node registers and one of its clients claims a persistent session.
fn entry(node: u64, id: &str) -> Vec<u8> {
    let process = Process { node, incarnation: [7; 16] };
    let claim = ClaimCommand { client: client(id), expiry_s: u32::MAX, revision: 1, ..claim(id, &[], None) };
    let mut greet = Vec::new();
    let mut claims = Vec::new();
    LogCommand::RegisterProcess(process).encode(&mut greet);
    LogCommand::Claim(claim).encode(&mut claims);
    let limits = TenantLimits {
        queue_messages: 10,
        queue_bytes: 1_000,
        retained_messages: 10,
        retained_bytes: 1_000,
        sessions: 10,
    };
    let batches = vec![
        CommandBatch { from: None, first: 1, commands: &greet },
        CommandBatch { from: Some(process), first: 1, commands: &claims },
    ];
    MessageLogEntry { time: 1, limits, batches }.encode()
}

/// Proposes the entry through `replica`, which need not be the leader. Retrying it is harmless.
async fn begin_session(replica: &Replica, node: u64, id: &str) -> Result<()> {
    until("the entry is committed", async || Ok(Some(group(replica)?.propose(entry(node, id)).await?)))
        .await?;
    Ok(())
}

async fn has_sessions(replica: &Replica, ids: &[&str]) -> Result<()> {
    until("the replica has the sessions", async || {
        let state = group(replica)?.reader()?;
        let is_there = |id: &&str| query::session(&state, &client(id)).is_ok_and(|found| found.is_some());
        Ok(ids.iter().all(is_there).then_some(()))
    })
    .await
}

/// Waits until the voters are exactly `expected` and the replica is ready to serve broker nodes.
pub(crate) async fn wait_for_voters(replica: &Replica, expected: &[u64]) -> Result<Status> {
    until("the expected replicas are voters", async || {
        let status = group(replica)?.status();
        let voters = status.members.iter().filter(|member| member.voter).map(|member| member.node);
        let is_complete = voters.eq(expected.iter().copied()) && status.members.len() == expected.len();
        Ok((is_complete && replica.serves_messages()).then_some(status))
    })
    .await
}

/// A replica on its own runtime, so that it can be killed at any time.
pub(crate) struct KillableReplica {
    pub(crate) replica: Replica,
    pub(crate) threads: Runtime,
}

impl KillableReplica {
    /// Starts a replica that joins the cluster of the first replica.
    pub(crate) async fn join(replicas: &TestCluster, n: usize) -> Result<KillableReplica> {
        let token = replicas.get(0).create_join_token(NodeKind::Replica, Some(1), Duration::from_secs(60));
        let endpoints = vec![replicas.get(0).address().to_string()];
        let config = Config { join: Some(Join { token: token.await?, endpoints }), ..replicas.config(n) };
        let threads = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let started = threads.spawn(Replica::start(config)).await;
        Ok(KillableReplica { replica: started??, threads })
    }

    /// The replica that bootstrapped the log is its leader, unless high load caused an election.
    pub(crate) fn kill_log_leader(others: &mut Vec<KillableReplica>) {
        let leads = |other: &KillableReplica| {
            group(&other.replica).is_ok_and(|group| group.leadership().borrow().is_leader)
        };
        let leader = others.iter().position(leads).unwrap_or_default();
        others.swap_remove(leader).kill();
    }

    /// Simulates a crash: there is no leadership transfer and no graceful shutdown.
    pub(crate) fn kill(self) {
        self.threads.shutdown_background();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_has_a_message_log_by_default() -> Result<()> {
    let as_usual = |config: &mut Config| {
        config.settings = Config::new(config.name.clone(), config.data.clone()).settings;
    };
    let mut replicas = TestCluster::start_with(1, as_usual).await?;
    wait_for_voters(replicas.get(0), &[1]).await?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_log_survives_the_loss_of_its_leader() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut others =
        vec![KillableReplica::join(&replicas, 1).await?, KillableReplica::join(&replicas, 2).await?];
    ensure!(replicas.get(0).messages().is_none() && !replicas.get(0).serves_messages());
    ensure!((0..3).all(|n| !replicas.data(n).join("messages").exists()), "no message log yet");

    bootstrap_log(&replicas, 2).await?;
    let again = bootstrap_log(&replicas, 1).await.err().context("a second bootstrap must fail")?.to_string();
    ensure!(again.contains("begun by node `2`"), "{again}");
    for replica in [replicas.get(0), &others[0].replica, &others[1].replica] {
        wait_for_voters(replica, &[1, 2, 3]).await?;
    }
    begin_session(replicas.get(0), 11, "before").await?;
    has_sessions(&others[1].replica, &["before"]).await?;

    KillableReplica::kill_log_leader(&mut others);
    begin_session(replicas.get(0), 12, "after").await?;
    has_sessions(&others[0].replica, &["before", "after"]).await?;
    let KillableReplica { replica, threads } = others.remove(0);
    replica.shutdown().await;
    threads.shutdown_background();
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_follows_the_cluster_and_a_restart_loses_nothing() -> Result<()> {
    let mut replicas = TestCluster::start(2).await?;
    replicas.follower().await?;
    bootstrap_log(&replicas, 1).await?;
    wait_for_voters(replicas.get(1), &[1, 2]).await?;
    begin_session(replicas.get(1), 11, "first").await?;
    replicas.add().await?;
    wait_for_voters(replicas.get(2), &[1, 2, 3]).await?;
    begin_session(replicas.get(2), 12, "second").await?;

    replicas.stop().await;
    replicas.restart().await?;
    for n in 0..3 {
        has_sessions(replicas.get(n), &["first", "second"]).await?;
    }
    replicas.get(0).commit(Operation::RemoveNode { node: NodeId(3) }).await?;
    wait_for_voters(replicas.get(0), &[1, 2]).await?;
    begin_session(replicas.get(0), 13, "third").await?;

    replicas.stop().await;
    std::fs::remove_dir_all(replicas.data(1).join("messages"))?;
    let error = Replica::start(replicas.config(1)).await.err().context("lost votes must be fatal")?;
    ensure!(error.exit_code() == 4, "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_stops_when_it_cannot_store_messages() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    std::fs::write(replicas.data(0).join("messages"), "no folder")?;
    bootstrap_log(&replicas, 1).await?;
    let fault = tokio::time::timeout(Duration::from_secs(60), replicas.get(0).stopped()).await?;
    ensure!(fault.exit_code() == 3 && fault.to_string().contains("/messages: "), "{fault}");
    ensure!(!replicas.get(0).is_ready());
    replicas.stop().await;
    Ok(())
}
