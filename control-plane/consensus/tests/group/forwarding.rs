//! A request that was forwarded to a leader that hangs ends with the election, and takes effect at most once.
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_consensus::{Config, Error};

use crate::common::links::Links;
use crate::common::{TestReplica, config, eventually, kill_all, leader, lock, wait_for_convergence};

/// A busy machine causes no further election.
fn steady(node: u64) -> Config {
    Config {
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(800),
        ..config(node)
    }
}

/// Waits until the replicas agree, and checks that each has applied `command` once.
async fn expect_once(replicas: Vec<TestReplica>, command: &str) -> Result<()> {
    wait_for_convergence(&replicas).await?;
    let count = |replica: &TestReplica| {
        lock(&replica.machine.published).iter().filter(|(_, event)| event == command.as_bytes()).count()
    };
    let counts: Vec<usize> = replicas.iter().map(count).collect();
    kill_all(replicas).await;
    ensure!(counts == [1, 1, 1], "{command} was applied {counts:?} times");
    Ok(())
}

#[tokio::test]
async fn a_command_that_a_frozen_leader_did_not_commit_goes_to_its_successor() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let mut replicas = links.cluster(root.path(), 3, steady).await?;
    let old = replicas.remove(leader(&replicas).await?);
    // This opens the connection, so that the next command waits in it.
    replicas[0].propose("k=1").await?;
    links.freeze(old.node);
    let proposed = replicas[0].propose("k=2").await?;
    ensure!(proposed.response == b"=1", "{proposed:?}");
    links.thaw();
    replicas.push(old);
    expect_once(replicas, "k=2").await
}

#[tokio::test]
async fn a_command_that_a_frozen_leader_committed_is_not_repeated() -> Result<()> {
    let root = tempfile::tempdir()?;
    let links = Links::default();
    let mut replicas = links.cluster(root.path(), 3, steady).await?;
    let old = replicas.remove(leader(&replicas).await?);
    // The leader commits the command, but does not respond.
    old.machine.paused.store(true, Ordering::Relaxed);
    let proposal = replicas[0].propose_later("k=1".to_owned());
    eventually("the command is committed", async || Ok(replicas[0].value("k")?.is_some())).await?;
    links.freeze(old.node);
    let result = proposal.await?;
    old.machine.paused.store(false, Ordering::Relaxed);
    links.thaw();
    replicas.push(old);
    expect_once(replicas, "k=1").await?;
    ensure!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    Ok(())
}
