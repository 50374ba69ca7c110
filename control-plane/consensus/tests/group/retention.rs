//! Log retention when a replica is down or slow.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::script::Script;
use crate::common::{
    TestReplica, cluster_with, config, eventually, leader, wait_for_convergence, write_rows,
};
use anyhow::{Context as _, Result, ensure};
use revoq_consensus::{Budget, Config};
use revoq_rows::Write;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

const LOG_BYTES_MAX: u64 = 1_000_000;

/// Returns a configuration with almost no change rows. They would make the state grow with every command, and
/// the leader retains up to half the size of the state for a lagging replica.
fn by_bytes(node: u64) -> Config {
    Config { changes_kept: 1, log_bytes_max: Some(LOG_BYTES_MAX), ..config(node) }
}

/// Submits `bytes` of commands through the leader, and returns the peak size of its log.
async fn flood(leader: &TestReplica, bytes: usize) -> Result<u64> {
    const COMMAND_BYTES: usize = 50_000;
    let peak = leader.run(move |group| async move {
        let mut peak = 0;
        for n in 0..bytes / COMMAND_BYTES / 4 {
            let mut outcomes = Vec::new();
            for part in 0..4 {
                let command = format!("k{part}={n}{}", "x".repeat(COMMAND_BYTES));
                outcomes.push(group.submit(command.into()).await?);
            }
            for outcome in outcomes {
                outcome.await?;
            }
            peak = peak.max(group.status().log_bytes);
            // At most 20 MB/s. The log grows for a fixed time before it is purged, so a faster machine would
            // otherwise reach a higher peak.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, revoq_consensus::Error>(peak)
    });
    let peak = peak.await?;
    println!("the log peaked at {peak} of {bytes} bytes");
    Ok(peak)
}

#[tokio::test]
async fn a_stopped_replica_gets_a_snapshot_and_does_not_block_purging() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster_with(root.path(), 3, by_bytes).await?;
    let at = leader(&replicas).await?;
    let stopped = replicas.remove((at + 1) % 3).kill().await;
    let is_leader = replicas.iter().find(|replica| replica.is_leader()).context("no leader")?;
    let peak = flood(is_leader, 20_000_000).await?;
    // The bound allows for entries appended before the leader detects the failure.
    ensure!(peak < 10_000_000, "the log grew to {peak} bytes");
    replicas.push(stopped.start().await?);
    wait_for_convergence(&replicas).await?;
    eventually("all logs are short", async || {
        Ok(replicas.iter().all(|replica| replica.group.status().log_bytes < 3 * LOG_BYTES_MAX))
    })
    .await?;
    // The size of an existing log is also counted after a restart.
    let bytes = replicas[2].group.status().log_bytes;
    let replica = replicas.remove(2).stop().await.start().await?;
    let found = replica.group.status().log_bytes;
    ensure!(found.abs_diff(bytes) < LOG_BYTES_MAX / 2, "{found} bytes after a restart, {bytes} before");
    Ok(())
}

#[tokio::test]
async fn the_log_of_a_small_buffered_state_is_purged_before_its_write_buffer_fills() -> Result<()> {
    /// The log's write buffer with the default budget.
    const BUFFER_BYTES: u64 = 16 << 20;
    let root = tempfile::tempdir()?;
    let budget = Budget { write_back: true, ..Budget::default() };
    let replica = TestReplica::start_with(config(1), root.path(), None, budget).await?;
    let address = replica.address.clone();
    replica.run(|group| async move { group.bootstrap(&address).await }).await?;
    eventually("the replica leads", async || Ok(replica.is_leader())).await?;
    let command = Script::default().with_writes(vec![Write::Put(b"key".to_vec(), vec![7; 1 << 19])]).encode();
    for _ in 0..3 * BUFFER_BYTES / (1 << 19) {
        let command = command.clone();
        replica.run(|group| async move { group.propose(command).await }).await?;
        eventually("the log is purged", async || Ok(replica.group.status().log_bytes < BUFFER_BYTES)).await?;
    }
    Ok(())
}

/// Copies bytes from `from` to `to`, throttled while `slow` is set.
async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, slow: Arc<AtomicBool>) {
    let mut part = vec![0; 16 * 1024];
    while let Ok(bytes @ 1..) = from.read(&mut part).await {
        if to.write_all(&part[..bytes]).await.is_err() {
            return;
        }
        if slow.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(4)).await;
        }
    }
}

/// Starts a TCP proxy to `address` that can be throttled, and returns the proxy's address.
async fn proxy(address: String, slow: Arc<AtomicBool>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let proxy = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&address).await else { continue };
            let (from, back) = near.into_split();
            let (responses, to) = far.into_split();
            tokio::spawn(relay(from, to, Arc::clone(&slow)));
            tokio::spawn(relay(responses, back, Arc::default()));
        }
    });
    Ok(proxy)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_replica_gets_a_snapshot_and_does_not_block_purging() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster_with(root.path(), 2, by_bytes).await?;
    let replica = TestReplica::start(by_bytes(3), &root.path().join("3"), None).await?;
    let slow = Arc::new(AtomicBool::new(false));
    let address = proxy(replica.address.clone(), Arc::clone(&slow)).await?;
    replicas[0].add_replica(3, &address).await?;
    replicas.push(replica);
    ensure!(leader(&replicas).await? == 0);
    slow.store(true, Ordering::Relaxed);
    let peak = flood(&replicas[0], 40_000_000).await?;
    slow.store(false, Ordering::Relaxed);
    // The bound allows for entries appended while the last request to the slow replica is in flight.
    ensure!(peak < 20_000_000, "the log grew to {peak} bytes");
    wait_for_convergence(&replicas).await
}

/// Returns a configuration with election timeouts long enough for a busy machine.
fn steady(node: u64) -> Config {
    let election_min = Duration::from_secs(10);
    let election_max = Duration::from_secs(15);
    Config { election_min, election_max, ..by_bytes(node) }
}

/// Starts a single replica whose state is sixteen times as large as its log limit.
async fn with_a_large_state(root: &std::path::Path) -> Result<Vec<TestReplica>> {
    let replicas = cluster_with(root, 1, steady).await?;
    // The machine scans the first three rows for every command, so keep those small.
    for key in ["a", "b", "c"] {
        replicas[0].propose(&format!("{key}=1")).await?;
    }
    write_rows(&replicas[0], 160, LOG_BYTES_MAX / 10).await?;
    Ok(replicas)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_during_a_slow_snapshot_do_not_cause_another() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = with_a_large_state(root.path()).await?;
    let replica = TestReplica::start(steady(2), &root.path().join("2"), None).await?;
    let address = proxy(replica.address.clone(), Arc::new(AtomicBool::new(true))).await?;
    let added = replicas[0].add_replica(2, &address);
    let written = async {
        eventually("the transfer starts", async || Ok(replica.group.transfer_counts().received_bytes > 0))
            .await?;
        flood(&replicas[0], 4_000_000).await
    };
    let (added, written) = tokio::join!(added, written);
    added?;
    written?;
    replicas.push(replica);
    wait_for_convergence(&replicas).await?;
    let sent = replicas[0].group.transfer_counts();
    let received = replicas[1].group.transfer_counts();
    ensure!((sent.sent, received.received) == (1, 1), "{sent:?}, {received:?}");
    ensure!(received.received_bytes > 16_000_000 && sent.sent_bytes >= received.received_bytes);
    eventually("the retained entries are purged", async || {
        Ok(replicas[0].group.status().log_bytes < 3 * LOG_BYTES_MAX)
    })
    .await
}

#[tokio::test]
async fn the_log_is_retained_for_a_stopped_replica_up_to_half_the_state() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = with_a_large_state(root.path()).await?;
    for node in [2, 3] {
        let replica = TestReplica::start(steady(node), &root.path().join(node.to_string()), None).await?;
        replicas[0].add_replica(node, &replica.address).await?;
        replicas.push(replica);
        wait_for_convergence(&replicas).await?;
    }
    for (missed, snapshots) in [(4_000_000, 0), (14_000_000, 1)] {
        let stopped = replicas.remove(2).kill().await;
        flood(&replicas[0], missed).await?;
        eventually("the log is within its limit", async || {
            Ok(replicas[0].group.status().log_bytes < 12_000_000)
        })
        .await?;
        replicas.push(stopped.start().await?);
        wait_for_convergence(&replicas).await?;
        ensure!(replicas[2].group.transfer_counts().received == snapshots, "after missing {missed} bytes");
    }
    Ok(())
}

#[tokio::test]
async fn a_replica_that_applies_slowly_stops_appending() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster_with(root.path(), 3, steady).await?;
    let at = leader(&replicas).await?;
    let slow = &replicas[(at + 1) % 3];
    slow.machine.paused.store(true, Ordering::Relaxed);
    let flooded = flood(&replicas[at], 12_000_000).await;
    let bytes = slow.group.status().log_bytes;
    slow.machine.paused.store(false, Ordering::Relaxed);
    flooded?;
    ensure!(bytes < 4 * LOG_BYTES_MAX, "the slow replica's log grew to {bytes} bytes");
    wait_for_convergence(&replicas).await
}
