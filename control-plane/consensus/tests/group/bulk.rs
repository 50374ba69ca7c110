//! An urgent command waits for at most one batch of a bulk change, on every replica.
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::FutureExt as _;
use revoq_consensus::Config;
use tokio::time::timeout;

use crate::common::links::Links;
use crate::common::{
    TIMEOUT, cluster, cluster_with, eventually, kill_all, leader, lock, propose, wait_for_convergence,
    without_timeouts,
};

#[tokio::test]
async fn an_event_is_published_before_a_later_batch_is_applied() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let at = leader(&replicas).await?;
    let behind = replicas.remove((at + 1) % 3).kill().await;
    let batch = format!("batch={}", "x".repeat(4_000));
    propose(&replicas[0], &batch).await?;
    let urgent = propose(&replicas[0], "urgent=1").await?.index;
    let next = propose(&replicas[0], &batch).await?.index;
    replicas.push(behind.start().await?);
    wait_for_convergence(&replicas).await?;
    let published = lock(&replicas[2].machine.published_at).clone();
    kill_all(replicas).await;
    ensure!(published.iter().any(|at| (urgent..next).contains(at)), "{urgent} is not in {published:?}");
    Ok(())
}

#[tokio::test]
async fn the_next_batch_waits_until_every_replica_has_applied_the_last() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster_with(root.path(), 3, without_timeouts).await?;
    let proposer = &replicas[1].group;
    for slow in &replicas[1..] {
        slow.machine.paused.store(true, Ordering::Relaxed);
        let turn = proposer.bulk_turn().await;
        let batch = propose(&replicas[0], &format!("batch={}", "x".repeat(4_000))).await?.index;
        turn.end(batch);
        // An urgent command needs no turn.
        for round in 0..20 {
            let urgent = propose(&replicas[0], &format!("urgent={round}")).await?.index;
            eventually("the entry is replicated", async || Ok(slow.group.status().last_log >= urgent))
                .await?;
        }
        let is_early = proposer.bulk_turn().now_or_never().is_some();
        slow.machine.paused.store(false, Ordering::Relaxed);
        ensure!(!is_early, "the next turn began before replica {} had applied the batch", slow.node);
        timeout(TIMEOUT, proposer.bulk_turn()).await?;
        ensure!(replicas.iter().all(|replica| replica.group.status().applied >= batch));
        wait_for_convergence(&replicas).await?;
    }
    kill_all(replicas).await;
    Ok(())
}

#[tokio::test]
async fn a_frozen_replica_delays_only_one_batch() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let config = |node| Config { heartbeat: Duration::from_secs(2), ..without_timeouts(node) };
    let replicas = links.cluster(root.path(), 3, config).await?;
    let index = propose(&replicas[0], "k=1").await?.index;
    links.freeze(3);
    // If each turn waited, these would take ten times the timeout.
    let turns = async {
        for _ in 0..600 {
            replicas[0].group.bulk_turn().await.end(index);
        }
    };
    timeout(TIMEOUT, turns).await?;
    replicas[0].group.bulk_turn().await;
    kill_all(replicas).await;
    Ok(())
}
