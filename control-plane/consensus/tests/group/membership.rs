//! Membership changes, and snapshots for replicas that are too far behind.
use std::time::Duration;

use crate::common::{
    TIMEOUT, TestReplica, cluster, cluster_with, config, eventually, leader, lock, propose,
    wait_for_convergence,
};
use anyhow::{Result, ensure};
use revoq_consensus::{Config, Error};

fn compacting(node: u64) -> Config {
    Config { snapshot_logs: 40, changes_kept: 50, ..config(node) }
}

#[tokio::test]
async fn a_replica_behind_the_purged_log_gets_a_snapshot() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster_with(root.path(), 1, compacting).await?;
    for n in 0..400 {
        propose(&replicas[0], &format!("k{n}={n}")).await?;
    }
    let compacted = replicas[0].group.changes(0, 1);
    let Err(Error::Compacted { oldest }) = compacted else { anyhow::bail!("{compacted:?}") };
    ensure!(oldest > 300, "the oldest change is {oldest}");
    let kept = replicas[0].group.changes(oldest - 1, usize::MAX)?;
    ensure!(kept.last().is_some_and(|(_, row)| row == b"k399=399"), "{} changes", kept.len());
    ensure!((40..=50).contains(&kept.len()), "{} changes", kept.len());

    for node in [2, 3] {
        let replica = TestReplica::start(compacting(node), &root.path().join(node.to_string()), None).await?;
        ensure!(!replica.group.is_initialized());
        replicas[0].add_replica(node, &replica.address).await?;
        ensure!(replica.group.is_initialized());
        replicas.push(replica);
    }
    wait_for_convergence(&replicas).await?;
    for replica in &replicas[1..] {
        ensure!(replica.value("k0")? == Some("=0".to_owned()), "the snapshot has the purged entries");
        let restored = lock(&replica.machine.restored).clone();
        ensure!(restored.len() >= 2, "restored at startup and from the snapshot: {restored:?}");
        let published = lock(&replica.machine.published).len();
        ensure!(published < 100, "{published} events were published after the snapshot");
    }
    // The state from the snapshot survives a restart, and the group continues without the first replica.
    let restarted = replicas.remove(2).kill().await.start().await?;
    replicas.push(restarted);
    let first = replicas.remove(0).kill().await;
    propose(&replicas[1], "more=1").await?;
    wait_for_convergence(&replicas).await?;
    replicas.push(first.start().await?);
    wait_for_convergence(&replicas).await?;
    Ok(())
}

#[tokio::test]
async fn a_replica_with_an_empty_disk_is_restored_under_load() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster_with(root.path(), 3, compacting).await?;
    for n in 0..200 {
        propose(&replicas[0], &format!("k{n}={n}")).await?;
    }
    let at = leader(&replicas).await?;
    let gone = replicas.remove((at + 1) % 3).kill().await;
    let node = gone.config.node;
    propose(&replicas[0], "gone=1").await?;
    replicas[0].remove_replica(node).await?;
    std::fs::remove_dir_all(&gone.dir)?;

    let back = gone.start().await?;
    let adding = replicas[1].add_replica(node, &back.address);
    let busy = async {
        for n in 0..100 {
            propose(&replicas[0], &format!("busy{n}={n}")).await?;
        }
        anyhow::Ok(())
    };
    let (added, proposed) = tokio::join!(adding, busy);
    added?;
    proposed?;
    replicas.push(back);
    wait_for_convergence(&replicas).await?;
    ensure!(replicas[2].value("k7")? == Some("=7".to_owned()));
    ensure!(replicas[2].value("busy99")? == Some("=99".to_owned()));
    Ok(())
}

#[tokio::test]
async fn a_replica_that_is_down_does_not_become_a_voter() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 1).await?;
    let down = TestReplica::start(config(2), &root.path().join("2"), None).await?.kill().await;
    let added = replicas[0].add_replica(2, &down.address).await;
    ensure!(matches!(added, Err(Error::Membership(_))), "{added:?}");
    replicas[0].propose("alone=1").await?;

    let address = down.address.clone();
    replicas.push(down.start().await?);
    replicas[0].add_replica(2, &address).await?;
    let members = replicas[0].group.status().members;
    ensure!(members.iter().filter(|member| member.voter).count() == 2, "{members:?}");
    wait_for_convergence(&replicas).await
}

#[tokio::test]
async fn a_learner_that_responded_once_and_fell_behind_is_not_promoted() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 1).await?;
    let second = TestReplica::start(config(2), &root.path().join("2"), None).await?;
    let third = TestReplica::start(config(3), &root.path().join("3"), None).await?.kill().await;
    let addresses = [second.address.clone(), third.address.clone()];
    let add = async |leader: &TestReplica, count: usize| {
        let addresses = addresses.clone();
        leader
            .run(move |group| async move {
                group.add_replicas(&[(2, addresses[0].as_str()), (3, addresses[1].as_str())][..count]).await
            })
            .await
    };
    ensure!(!add(&replicas[0], 2).await?, "one learner is down");
    eventually("the second replica has responded", async || Ok(second.group.status().applied > 0)).await?;
    let second = second.kill().await;
    propose(&replicas[0], "k=1").await?;
    ensure!(!add(&replicas[0], 1).await?, "the learner lacks an entry");
    ensure!(replicas[0].group.progress().voter_sets == [[1]]);

    replicas.extend([second.start().await?, third.start().await?]);
    eventually("both are promoted", async || Ok(add(&replicas[0], 2).await?)).await?;
    eventually("all are voters", async || Ok(replicas.iter().all(|replica| replica.group.is_voter()))).await
}

#[tokio::test]
async fn a_removed_replica_no_longer_counts() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    propose(&replicas[0], "k=1").await?;
    let at = leader(&replicas).await?;
    let gone = replicas.remove(at);
    let node = gone.node;
    // Remove the leader itself, through another replica.
    replicas[0].remove_replica(node).await?;
    let _dead = gone.kill().await;
    propose(&replicas[1], "k=2").await?;
    leader(&replicas).await?;
    eventually("two members are left", async || {
        Ok(replicas.iter().all(|r| r.group.status().members.len() == 2))
    })
    .await?;
    // Remove one more. The last replica is a quorum by itself.
    let at = leader(&replicas).await?;
    let node = replicas[1 - at].node;
    replicas[at].remove_replica(node).await?;
    let _dead = replicas.remove(1 - at).kill().await;
    propose(&replicas[0], "k=3").await?;
    let own = replicas[0].node;
    let last = replicas[0].remove_replica(own).await;
    ensure!(matches!(last, Err(Error::Membership(_))), "{last:?}");
    let again = replicas[0].remove_replica(node).await;
    ensure!(again.is_ok(), "removing a non-member succeeds: {again:?}");
    Ok(())
}

#[tokio::test]
async fn a_restart_works_after_the_log_is_purged() -> Result<()> {
    let root = tempfile::tempdir()?;
    let replicas = cluster_with(root.path(), 1, compacting).await?;
    for n in 0..300 {
        propose(&replicas[0], &format!("k{}={n}", n % 20)).await?;
    }
    let applied = replicas[0].group.status().applied;
    let mut replicas = replicas;
    let dead = replicas.remove(0).kill().await;
    let replica = dead.start().await?;
    ensure!(*lock(&replica.machine.restored) == [applied], "the applied index is unchanged");
    propose(&replica, "k=1").await?;
    ensure!(replica.value("k19")? == Some("=299".to_owned()));
    let slow = Duration::from_millis(1);
    ensure!(replica.group.wait_applied(1, slow).await.is_ok());
    Ok(())
}

#[tokio::test]
async fn a_replica_that_reuses_an_address_rejects_requests_for_its_predecessor() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    propose(&replicas[0], "before=1").await?;
    wait_for_convergence(&replicas).await?;
    let at = leader(&replicas).await?;
    let replaced = replicas.remove((at + 1) % 3).kill().await;
    let node = replaced.config.node;
    // The others still list the old replica at this address.
    let fresh = TestReplica::start(config(4), &root.path().join("4"), Some(&replaced.address)).await?;
    for n in 0..50 {
        propose(&replicas[n % 2], &format!("k{n}={n}")).await?;
    }
    ensure!(replicas.iter().all(|replica| replica.group.running().is_ok()), "a replica stopped");
    ensure!(!fresh.group.is_initialized(), "the new replica accepted its predecessor's entries");
    // Stop another member. The new replica must not complete a majority.
    let other = (0..2).find(|n| !replicas[*n].is_leader()).unwrap_or(0);
    let gone = replicas.remove(other).kill().await;
    let alone = replicas[0].propose("alone=1").await;
    ensure!(matches!(alone, Err(Error::NoLeader | Error::Unknown(_))), "{alone:?}");
    ensure!(!fresh.group.is_initialized(), "the new replica accepted its predecessor's entries");
    replicas.push(gone.start().await?);
    leader(&replicas).await?;

    replicas[0].remove_replica(node).await?;
    replicas[0].add_replica(4, &fresh.address).await?;
    replicas.push(fresh);
    wait_for_convergence(&replicas).await
}

#[tokio::test]
async fn a_replica_whose_task_panics_stops() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = cluster(root.path(), 3).await?;
    propose(&replicas[0], "before=1").await?;
    wait_for_convergence(&replicas).await?;
    let at = leader(&replicas).await?;
    let wiped = replicas.remove((at + 1) % 3).kill().await;
    let is_leader = replicas.iter().position(TestReplica::is_leader).unwrap_or(0);
    // openraft panics if a replica keeps its node id but loses its log.
    let empty = root.path().join("empty");
    let _wiped = TestReplica::start(wiped.config, &empty, Some(&wiped.address)).await?;
    let stopped = replicas[is_leader].run(|group| async move { group.stopped().await });
    let reason = tokio::time::timeout(TIMEOUT, stopped).await?;
    ensure!(matches!(reason, Error::Stopped(_)), "{reason:?}");
    ensure!(replicas[is_leader].group.running() == Err(reason), "`running` reports the same reason");
    Ok(())
}
