//! The journal of row changes, across restarts and snapshots.

use anyhow::Result;
use revoq_consensus::{Config, Error};

use crate::common::{cluster, cluster_with, config, eventually, leader, propose, wait_for_convergence};

#[tokio::test]
async fn every_replica_has_the_same_journal_after_a_restart() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    let first = propose(&replicas[0], "a=1").await?.index;
    let killed = replicas.remove(leader(&replicas).await?).kill().await;
    replicas.push(killed.start().await?);
    let last = propose(&replicas[leader(&replicas).await?], "a").await?.index;
    wait_for_convergence(&replicas).await?;
    for index in first..=last {
        let page = replicas[0].group.journal(index - 1, 0)?;
        assert_eq!(page.after, replicas[1].group.journal(index, 0)?.before);
        assert_eq!(page, replicas[2].group.journal(index - 1, 0)?);
    }
    assert_eq!(replicas[2].group.journal(last - 1, 0)?.entries[0].change, Some(b"a".to_vec()));
    assert!(matches!(replicas[0].group.journal(u64::MAX, 0), Err(Error::Late { .. })));
    Ok(())
}

#[tokio::test]
async fn the_journal_restarts_after_a_snapshot() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas =
        cluster_with(root.path(), 3, |node| Config { snapshot_logs: 5, ..config(node) }).await?;
    let mut before = 0;
    eventually("a replica has missed so much that it needs a snapshot", async || {
        let stopped = replicas.remove((leader(&replicas).await? + 1) % 3).stop().await;
        before = propose(&replicas[0], "missed=1").await?.index - 1;
        for n in 0..40 {
            propose(&replicas[0], &format!("a={n}")).await?;
        }
        replicas.push(stopped.start().await?);
        wait_for_convergence(&replicas).await?;
        Ok(matches!(replicas[2].group.journal(before, 0), Err(Error::Compacted { .. })))
    })
    .await?;
    let last = propose(&replicas[0], "b=1").await?.index;
    wait_for_convergence(&replicas).await?;
    assert_eq!(replicas[2].group.journal(last - 1, 0)?, replicas[0].group.journal(last - 1, 0)?);
    assert!(matches!(replicas[2].group.journal(before, 0), Err(Error::Compacted { .. })));
    // The journal outlasts the Raft log.
    assert!(replicas[0].group.journal(before, usize::MAX)?.entries.len() > 40);
    Ok(())
}
