//! A replica whose state has diverged stops and reports it.
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::{
    TIMEOUT, TestReplica, cluster, cluster_with, config, eventually, leader, propose, wait_for_convergence,
};
use anyhow::{Context as _, Result, ensure};
use revoq_consensus::{Config, Error};

/// Makes `replica` write incorrect values, and waits until it stops with a divergence error.
async fn diverge(replica: &TestReplica, through: &TestReplica) -> Result<Error> {
    replica.machine.wrong.store(true, Ordering::Relaxed);
    // The outcome may be unknown if the leader is the replica that stops.
    let _ = through.propose("parted=1").await;
    let reason = tokio::time::timeout(TIMEOUT, replica.group.stopped()).await.context("it did not stop")?;
    ensure!(matches!(reason, Error::Diverged { .. }), "{reason:?}");
    ensure!(replica.group.running() == Err(reason.clone()));
    ensure!(replica.group.fault() == Some(reason.clone()));
    eventually("the replica reports no leader", async || {
        Ok(replica.group.leadership().borrow().leader.is_none() && !replica.is_leader())
    })
    .await?;
    let text = reason.to_string();
    ensure!(text.contains("differs from the majority's at index"), "{text}");
    ensure!(text.contains("revoqctl cluster remove NODE"), "{text}");
    Ok(reason)
}

#[tokio::test]
async fn a_diverged_follower_stops_permanently() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    propose(&replicas[0], "k=1").await?;
    wait_for_convergence(&replicas).await?;
    let at = leader(&replicas).await?;
    let follower = (at + 1) % 3;
    let term = replicas[at].group.status().term;
    let reason = diverge(&replicas[follower], &replicas[at]).await?;
    let refused = replicas[follower].propose("k=2").await;
    ensure!(refused == Err(reason.clone()), "{refused:?}");
    // The others continue under the same leader.
    for n in 0..20 {
        propose(&replicas[at], &format!("k={n}")).await?;
    }
    ensure!(replicas[at].is_leader() && replicas[at].group.status().term == term);

    let wrong = replicas.remove(follower).kill().await;
    let again = wrong.start().await.err().context("a diverged replica must not restart")?;
    ensure!(again.to_string() == reason.to_string(), "{again}");
    wait_for_convergence(&replicas).await
}

#[tokio::test]
async fn a_diverged_leader_is_replaced() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    diverge(&replicas[at], &replicas[at]).await?;
    let wrong = replicas.remove(at);
    propose(&replicas[0], "k=2").await?;
    let successor = leader(&replicas).await?;
    ensure!(replicas[successor].node != wrong.node);
    // A new replica replaces the diverged one.
    let node = wrong.node;
    replicas[0].remove_replica(node).await?;
    let _gone = wrong.kill().await;
    let replacement = TestReplica::start(config(4), &root.path().join("4"), None).await?;
    replicas[0].add_replica(4, &replacement.address).await?;
    replicas.push(replacement);
    propose(&replicas[2], "k=3").await?;
    wait_for_convergence(&replicas).await?;
    ensure!(replicas.iter().all(|replica| replica.group.running().is_ok()));
    Ok(())
}

#[tokio::test]
async fn two_diverged_replicas_report_it_and_keep_running() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster(root.path(), 2).await?;
    let at = leader(&replicas).await?;
    replicas[1 - at].machine.wrong.store(true, Ordering::Relaxed);
    propose(&replicas[at], "k=1").await?;
    for (one, other) in [(0, 1), (1, 0)] {
        let node = replicas[other].node;
        eventually("the divergence is reported", async || {
            Ok(replicas[one].group.status().differing == [node])
        })
        .await?;
    }
    propose(&replicas[at], "k=2").await?;
    ensure!(replicas.iter().all(|replica| replica.group.running().is_ok()), "both keep running");
    Ok(())
}

#[tokio::test]
async fn snapshots_and_restarts_are_not_divergence() -> Result<()> {
    let root = tempfile::tempdir()?;
    let compacting = |node| Config { snapshot_logs: 40, compare: Duration::from_millis(10), ..config(node) };
    let mut replicas = cluster_with(root.path(), 3, compacting).await?;
    for round in 0..3 {
        // One replica is down for longer than the log is retained. It receives a snapshot, and comparisons
        // resume from there.
        let stopped = replicas.remove(0).kill().await;
        for n in 0..120 {
            propose(&replicas[0], &format!("k{n}={round}")).await?;
        }
        replicas.push(stopped.start().await?);
        leader(&replicas).await?;
        wait_for_convergence(&replicas).await?;
        eventually("no divergence is reported", async || {
            Ok(replicas.iter().all(|replica| replica.group.status().differing.is_empty()))
        })
        .await?;
        ensure!(replicas.iter().all(|replica| replica.group.running().is_ok()), "in round {round}");
    }
    // Divergence is still detected on a replica that was restored from a snapshot.
    let at = leader(&replicas).await?;
    let last = if at == 2 { 1 } else { 2 };
    diverge(&replicas[last], &replicas[at]).await?;
    Ok(())
}
