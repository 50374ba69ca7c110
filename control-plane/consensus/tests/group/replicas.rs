//! Replication, reads, failover and restarts.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::{
    PlaintextDialer, TIMEOUT, TestReplica, cluster, config, eventually, kill_all, leader, lock, propose,
    wait_for_convergence,
};
use anyhow::{Context as _, Result, ensure};
use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use revoq_consensus::{COMMAND_SIZE_MAX, COMMAND_SIZE_PORTABLE, Config, Dial as _, Error};
use revoq_proto::v1::raft_client::RaftClient;
use revoq_proto::v1::raft_server::{Raft, RaftServer};
use revoq_proto::v1::{RaftCall, RaftReply, RaftSnapshotChunk};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status, Streaming};

#[tokio::test]
async fn any_replica_accepts_commands_and_all_converge() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 3).await?;
    leader(&replicas).await?;
    let mut last = 0;
    for round in 0..20 {
        for replica in &replicas {
            let before = if round == 0 { String::new() } else { format!("={}", round - 1) };
            let done = replica.propose(&format!("k{}={round}", replica.node)).await?;
            ensure!(done.index > last, "indexes increase");
            ensure!(done.response == before.into_bytes(), "the response is the previous value");
            last = done.index;
        }
    }
    wait_for_convergence(&replicas).await?;
    for replica in &replicas {
        ensure!(replica.value("k2")? == Some("=19".to_owned()));
        let published = lock(&replica.machine.published).clone();
        ensure!(published == replica.group.changes(0, usize::MAX)?, "each event once and in order");
        ensure!(published.len() == 60, "{} events", published.len());
    }
    Ok(())
}

#[tokio::test]
async fn concurrent_commands_are_all_committed() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    let proposals = (0..400).map(|n| replicas[(at + n) % 3].propose_later(format!("k{}={n}", n % 10)));
    let mut indices = Vec::new();
    for proposal in proposals.collect::<Vec<_>>() {
        indices.push(proposal.await??.index);
    }
    indices.sort_unstable();
    indices.dedup();
    ensure!(indices.len() == 400, "each command has a unique index");
    wait_for_convergence(&replicas).await?;
    ensure!(lock(&replicas[0].machine.published).len() == 400);
    Ok(())
}

#[tokio::test]
async fn submitted_commands_keep_their_order() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    let outcomes = replicas[at].run(|group| async move {
        let mut outcomes = Vec::new();
        for n in 0..400 {
            outcomes.push(group.submit(format!("k={n}").into()).await?);
        }
        let mut done = Vec::new();
        // Await in reverse order, to show that progress does not depend on awaiting earlier outcomes.
        for outcome in outcomes.into_iter().rev() {
            done.push(outcome.await?);
        }
        Ok::<_, Error>(done)
    });
    let mut done = outcomes.await?;
    done.reverse();
    ensure!(done.windows(2).all(|pair| pair[0].index < pair[1].index), "in submission order");
    ensure!(done[399].response == b"=398", "each command sees the previous one");

    let other = &replicas[(at + 1) % 3];
    let refused = other.run(|group| async move { group.submit("k=1".into()).await.map(drop) }).await;
    ensure!(refused == Err(Error::NotLeader { leader: Some(replicas[at].node) }), "{refused:?}");
    let large = vec![0; COMMAND_SIZE_PORTABLE + 1].into();
    let refused = replicas[at].run(|group| async move { group.submit(large).await.map(drop) }).await;
    ensure!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
    Ok(())
}

#[tokio::test]
async fn a_command_submitted_without_a_quorum_is_not_falsely_acknowledged() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    let last = replicas.remove(at);
    let dead = kill_all(replicas).await;
    // The replica remains the leader for a moment, and accepts a command that it cannot commit.
    let submitted = last.run(|group| async move { group.submit("k=1".into()).await }).await?;
    let mut replicas = vec![last];
    for replica in dead {
        replicas.push(replica.start().await?);
    }
    propose(&replicas[1], "after=1").await?;
    wait_for_convergence(&replicas).await?;
    let written = replicas[0].value("k")?;
    match submitted.await {
        Ok(_) => ensure!(written.is_some(), "an acknowledged command was lost"),
        Err(error) => ensure!(matches!(error, Error::Unknown(_)), "{error:?}"),
    }
    Ok(())
}

#[tokio::test]
async fn a_dead_leader_is_replaced_and_rejoins() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    for n in 0..30 {
        propose(&replicas[n % 3], &format!("before={n}")).await?;
    }
    let at = leader(&replicas).await?;
    let dead = replicas.remove(at).kill().await;
    propose(&replicas[0], "after=1").await?;
    leader(&replicas).await?;
    wait_for_convergence(&replicas).await?;
    ensure!(replicas[1].value("before")? == Some("=29".to_owned()));
    replicas.push(dead.start().await?);
    leader(&replicas).await?;
    wait_for_convergence(&replicas).await?;
    ensure!(replicas[2].value("after")? == Some("=1".to_owned()));
    Ok(())
}

#[tokio::test]
async fn restarting_all_replicas_loses_nothing() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 3).await?;
    for n in 0..50 {
        propose(&replicas[0], &format!("k{n}={n}")).await?;
    }
    wait_for_convergence(&replicas).await?;
    let applied = replicas[0].group.status().applied;
    let changes = replicas[0].group.changes(0, usize::MAX)?;
    let dead = kill_all(replicas).await;
    let mut replicas = Vec::new();
    for replica in dead {
        let replica = replica.start().await?;
        ensure!(replica.group.is_initialized());
        ensure!(
            *lock(&replica.machine.restored) == [applied],
            "`restored` is called once with the applied index"
        );
        ensure!(lock(&replica.machine.published).is_empty(), "nothing is published twice");
        replicas.push(replica);
    }
    leader(&replicas).await?;
    wait_for_convergence(&replicas).await?;
    ensure!(replicas[1].group.changes(0, usize::MAX)? == changes);
    ensure!(replicas[2].value("k49")? == Some("=49".to_owned()));
    propose(&replicas[2], "k50=50").await?;
    Ok(())
}

#[tokio::test]
async fn follower_reads_are_linearizable() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    for n in 0..50 {
        let done = replicas[(at + n) % 3].propose(&format!("k={n}")).await?;
        for replica in &replicas {
            let seen = replica.run(|group| async move { group.read_barrier().await }).await?;
            ensure!(seen >= done.index, "the barrier is at {seen}, the command at {}", done.index);
            ensure!(replica.value("k")? == Some(format!("={n}")));
            ensure!(replica.group.reader()?.applied() >= done.index);
        }
    }
    let proof = replicas[at].run(|group| async move { group.prove_leadership().await }).await?;
    ensure!(proof.index >= replicas[at].group.reader()?.applied());
    ensure!(proof.term == replicas[at].group.status().term);
    let refused = replicas[(at + 1) % 3].run(|group| async move { group.prove_leadership().await }).await;
    ensure!(refused == Err(Error::NotLeader { leader: Some(replicas[at].node) }), "{refused:?}");
    Ok(())
}

#[tokio::test]
async fn a_graceful_shutdown_transfers_leadership() -> Result<()> {
    let root = tempfile::tempdir()?;
    // With these timeouts, an ordinary election would take longer than the test waits.
    let slow = |node| {
        let min = 2 * TIMEOUT;
        let max = 3 * TIMEOUT;
        Config { election_min: min, election_max: max, ..config(node) }
    };
    let mut replicas = crate::common::cluster_with(root.path(), 3, slow).await?;
    let at = leader(&replicas).await?;
    propose(&replicas[at], "k=1").await?;
    let _dead = replicas.remove(at).stop().await;
    propose(&replicas[0], "k=2").await?;
    // The last replica needs the vote of the leader itself.
    let at = leader(&replicas).await?;
    let _dead = replicas.remove(at).stop().await;
    eventually("the last replica leads", async || Ok(replicas[0].is_leader())).await
}

#[tokio::test]
async fn a_backlog_larger_than_a_batch_is_applied_intact() -> Result<()> {
    let root = tempfile::tempdir()?;
    let roomy = |node| Config { log_bytes_max: Some(64 << 20), ..config(node) };
    let replicas = crate::common::cluster_with(root.path(), 3, roomy).await?;
    let at = leader(&replicas).await?;
    let slow = &replicas[(at + 1) % 3];
    let value = "v".repeat(1 << 20);
    slow.machine.paused.store(true, Ordering::Relaxed);
    let backlog = async {
        let mut last = 0;
        for n in 0..12 {
            last = propose(&replicas[at], &format!("k{n}={value}")).await?.index;
        }
        eventually("the backlog is committed", async || Ok(slow.group.status().committed >= last)).await
    };
    let backlog = backlog.await;
    slow.machine.paused.store(false, Ordering::Relaxed);
    backlog?;
    wait_for_convergence(&replicas).await?;
    ensure!(slow.value("k11")? == Some(format!("={value}")));
    Ok(())
}

#[tokio::test]
async fn without_a_quorum_nothing_is_acknowledged() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    propose(&replicas[at], "k=1").await?;
    let last = replicas.remove(at);
    let dead = kill_all(replicas).await;
    let proof = last.run(|group| async move { group.prove_leadership().await }).await;
    ensure!(matches!(proof, Err(Error::NoLeader | Error::NotLeader { .. })), "{proof:?}");
    eventually("the leader steps down", async || match last.propose("k=2").await {
        Err(Error::NoLeader) => Ok(true),
        Err(Error::Unknown(_)) => Ok(false),
        other => anyhow::bail!("{other:?}"),
    })
    .await?;
    let mut replicas = vec![last];
    for replica in dead {
        replicas.push(replica.start().await?);
    }
    propose(&replicas[1], "k=3").await?;
    wait_for_convergence(&replicas).await?;
    ensure!(replicas[2].value("k")? == Some("=3".to_owned()));
    Ok(())
}

#[tokio::test]
async fn unflushed_state_is_replayed_from_the_log_after_a_crash() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 1).await?;
    for n in 0..40 {
        propose(&replicas[0], &format!("k{n}={n}")).await?;
    }
    wait_for_convergence(&replicas).await?;
    let expected = replicas[0].group.status();
    // Copy the files as a crash would leave them now, with the state never flushed.
    let copy = root.path().join("copy");
    copy_files(&root.path().join("1/rocksdb"), &copy.join("rocksdb"))?;
    std::fs::copy(root.path().join("1/durable"), copy.join("durable"))?;
    let crashed = TestReplica::start(config(1), &copy, None).await?;
    eventually("the log is replayed", async || Ok(crashed.group.status().applied > expected.applied)).await?;
    ensure!(crashed.machine.applied.load(Ordering::Relaxed) == 40, "every command was replayed");
    ensure!(crashed.group.changes(0, usize::MAX)? == replicas[0].group.changes(0, usize::MAX)?);
    ensure!(crashed.value("k39")? == Some("=39".to_owned()));
    propose(&replicas[0], "k=1").await?;
    Ok(())
}

#[tokio::test]
async fn an_oversized_command_is_rejected() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 1).await?;
    let limit = COMMAND_SIZE_PORTABLE as u64;
    let actual = COMMAND_SIZE_PORTABLE as u64 + 1;
    let refused = replicas[0].propose(&"x".repeat(COMMAND_SIZE_PORTABLE + 1)).await;
    ensure!(
        matches!(&refused, Err(Error::Refused { limit: l, actual: a, .. }) if (*l, *a) == (limit, actual))
    );
    replicas[0].propose(&"x".repeat(COMMAND_SIZE_PORTABLE)).await?;
    let late = replicas[0].group.wait_applied(u64::MAX, Duration::from_millis(20)).await;
    ensure!(matches!(late, Err(Error::Late { .. })), "{late:?}");
    let applied = replicas[0].group.status().applied;
    replicas[0].group.wait_applied(applied, TIMEOUT).await.context("the index is already applied")?;
    Ok(())
}

#[tokio::test]
async fn the_largest_command_is_replicated_without_an_election() -> Result<()> {
    let root = tempfile::tempdir()?;
    let large = |node| Config {
        command_size_max: COMMAND_SIZE_MAX,
        election_min: Duration::from_secs(2),
        election_max: Duration::from_secs(3),
        ..config(node)
    };
    let replicas = crate::common::cluster_with(root.path(), 3, large).await?;
    let at = leader(&replicas).await?;
    let term = replicas[at].group.status().term;
    let command = format!("k={}", "x".repeat(COMMAND_SIZE_MAX - 2));
    // On a busy machine the proposal can time out, but the entry is still replicated.
    let proposed = replicas[at].propose(&command).await;
    ensure!(matches!(proposed, Ok(_) | Err(Error::Unknown(_))), "{proposed:?}");
    wait_for_convergence(&replicas).await?;
    for replica in &replicas {
        ensure!(replica.value("k")?.is_some_and(|value| value == command[1..]));
        ensure!(replica.group.status().term == term);
    }
    Ok(())
}

#[tokio::test]
async fn a_delayed_commit_notice_arrives_with_the_next_entry_or_on_demand() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas =
        crate::common::cluster_with(root.path(), 2, |node| without_heartbeats(node, 10 * TIMEOUT)).await?;
    let follower = &replicas[1].group;
    for _ in 0..10 {
        let first = propose(&replicas[0], "k=1").await?.index;
        let second = propose(&replicas[0], "k=2").await?.index;
        eventually("the first entry is applied", async || Ok(follower.status().applied >= first)).await?;
        follower.wait_applied(second, TIMEOUT).await?;
    }
    let last = propose(&replicas[0], "k=3").await?.index;
    tokio::time::sleep(Duration::from_millis(50)).await;
    ensure!(follower.status().applied < last, "nobody has requested the commit index");
    follower.keep_current();
    wait_for_convergence(&replicas).await
}

#[tokio::test]
async fn a_commit_notice_is_sent_after_its_delay() -> Result<()> {
    for delay in [Duration::ZERO, Duration::from_millis(20)] {
        let root = tempfile::tempdir()?;
        let replicas =
            crate::common::cluster_with(root.path(), 2, |node| without_heartbeats(node, delay)).await?;
        propose(&replicas[0], "k=1").await?;
        wait_for_convergence(&replicas).await?;
    }
    Ok(())
}

/// Returns the positions of the leader, its prompt follower and its standby.
async fn standby_roles(replicas: &[TestReplica]) -> Result<(usize, usize, usize)> {
    let at = leader(replicas).await?;
    let mut roles = (at, (at + 1) % 3, (at + 2) % 3);
    let last_log = |position: usize| replicas[position].group.status().last_log;
    eventually("one follower lags by 20 entries", async || {
        propose(&replicas[at], "k=1").await?;
        if last_log(roles.1) < last_log(roles.2) {
            roles = (at, roles.2, roles.1);
        }
        Ok(last_log(roles.2) + 20 <= last_log(roles.1))
    })
    .await?;
    Ok(roles)
}

#[tokio::test]
async fn a_standby_receives_entries_when_it_is_read() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas =
        crate::common::cluster_with(root.path(), 3, |node| without_heartbeats(node, 10 * TIMEOUT)).await?;
    for _ in 0..3 {
        let (at, _, standby) = standby_roles(&replicas).await?;
        replicas[standby].group.wait_applied(replicas[at].group.status().last_log, TIMEOUT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_standby_completes_the_quorum_when_the_other_follower_fails() -> Result<()> {
    let root = tempfile::tempdir()?;
    let config = |node| without_heartbeats(node, Duration::from_secs(5));
    let mut replicas = crate::common::cluster_with(root.path(), 3, config).await?;
    let (_, prompt, _) = standby_roles(&replicas).await?;
    replicas.remove(prompt).kill().await;
    let at = leader(&replicas).await?;
    for round in 0..100 {
        propose(&replicas[at], &format!("k={round}")).await?;
    }
    wait_for_convergence(&replicas).await
}

/// Heartbeats would carry the commit index too.
fn without_heartbeats(node: u64, replication_delay: Duration) -> Config {
    let heartbeat = 10 * TIMEOUT;
    let election_min = 20 * TIMEOUT;
    let election_max = 30 * TIMEOUT;
    Config { heartbeat, election_min, election_max, replication_delay, ..config(node) }
}

/// A proxy that counts conflicts.
struct CountingProxy {
    client: RaftClient<Channel>,
    /// The number of append requests that did not match the replica's log.
    conflicts: Arc<AtomicUsize>,
}

impl CountingProxy {
    /// Starts a proxy for `replica`, and returns its address.
    fn start(replica: &TestReplica, conflicts: Arc<AtomicUsize>) -> Result<String> {
        let proxy = Self { client: RaftClient::new(PlaintextDialer.channel(&replica.address)?), conflicts };
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let address = incoming.local_addr()?.to_string();
        tokio::spawn(Server::builder().add_service(RaftServer::new(proxy)).serve_with_incoming(incoming));
        Ok(address)
    }
}

#[tonic::async_trait]
impl Raft for CountingProxy {
    type AppendStream = BoxStream<'static, Result<RaftReply, Status>>;

    async fn call(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        self.client.clone().call(request.into_inner()).await
    }

    async fn append(
        &self,
        calls: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let calls = calls.into_inner().filter_map(|call| std::future::ready(call.ok()));
        let conflicts = Arc::clone(&self.conflicts);
        let replies = self.client.clone().append(calls).await?.into_inner().inspect_ok(move |reply| {
            conflicts.fetch_add(usize::from(reply.payload.starts_with(b"\xa8Conflict")), Ordering::Relaxed);
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<RaftSnapshotChunk>>,
    ) -> Result<Response<RaftReply>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[tokio::test]
async fn a_new_leader_finds_the_end_of_a_followers_log_after_one_conflict() -> Result<()> {
    let root = tempfile::tempdir()?;
    let config = |node| without_heartbeats(node, Duration::ZERO);
    let mut replicas = crate::common::cluster_with(root.path(), 2, config).await?;
    let behind = TestReplica::start(config(3), &root.path().join("3"), None).await?;
    let conflicts = Arc::new(AtomicUsize::new(0));
    replicas[0].add_replica(3, &CountingProxy::start(&behind, Arc::clone(&conflicts))?).await?;
    let behind = behind.kill().await;
    for proposal in (0..500).map(|n| replicas[0].propose_later(format!("k={n}"))).collect::<Vec<_>>() {
        proposal.await??;
    }
    replicas.remove(0).stop().await;
    conflicts.store(0, Ordering::Relaxed);
    replicas.push(behind.start().await?);
    wait_for_convergence(&replicas).await?;
    kill_all(replicas).await;
    ensure!(conflicts.load(Ordering::Relaxed) == 1, "{conflicts:?} conflicts");
    Ok(())
}

fn copy_files(from: &std::path::Path, to: &std::path::Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        std::fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
