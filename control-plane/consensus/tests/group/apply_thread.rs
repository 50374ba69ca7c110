//! Which thread applies an entry.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_rows::Write;

use crate::common::script::Script;
use crate::common::{KvMachine, TestReplica, config, eventually, leader, propose, wait_for_convergence};

/// Longer than any election timeout.
const BLOCKED: Duration = Duration::from_secs(3);

fn counts(replicas: &[TestReplica], count: impl Fn(&KvMachine) -> &AtomicUsize) -> Vec<usize> {
    replicas.iter().map(|replica| count(&replica.machine).load(Ordering::Relaxed)).collect()
}

#[tokio::test]
async fn a_large_entry_delays_no_append_and_a_small_one_wakes_no_thread() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut replicas = Vec::<TestReplica>::new();
    for node in 1..=3 {
        let replica =
            TestReplica::start_on_one_thread(config(node), &root.path().join(node.to_string())).await?;
        let address = replica.address.clone();
        match replicas.first() {
            Some(first) => first.add_replica(node, &address).await?,
            None => replica.run(|group| async move { group.bootstrap(&address).await }).await?,
        }
        replicas.push(replica);
    }
    let leader = &replicas[leader(&replicas).await?];
    propose(leader, &format!("small={}", "x".repeat(2_000))).await?;
    wait_for_convergence(&replicas).await?;
    ensure!(counts(&replicas, |machine| &machine.handed_off) == [0; 3]);

    let term = leader.group.status().term;
    replicas.iter().for_each(|replica| replica.machine.busy.store(true, Ordering::Relaxed));
    leader.propose_later(format!("large={}", "x".repeat(2_100)));
    eventually("every replica is applying the large entry", async || {
        Ok(counts(&replicas, |machine| &machine.applied) == [2; 3])
    })
    .await?;
    let end = Instant::now() + BLOCKED;
    while Instant::now() < end {
        let index = leader.group.status().last_log + 1;
        leader.propose_later(format!("small={index}"));
        eventually("every replica acknowledges the next entry", async || {
            Ok(leader.group.status().members.iter().all(|member| member.matched >= Some(index)))
        })
        .await?;
        tokio::time::sleep(BLOCKED / 10).await;
    }
    ensure!(counts(&replicas, |machine| &machine.applied) == [2; 3]);
    replicas.iter().for_each(|replica| replica.machine.busy.store(false, Ordering::Relaxed));
    wait_for_convergence(&replicas).await?;
    ensure!(replicas.iter().all(|replica| replica.group.status().term == term));
    ensure!(counts(&replicas, |machine| &machine.handed_off) == [1; 3]);

    // Only the first entry after a short one with many writes is handed off.
    let script = Script::default().with_writes((0..100).map(|n| Write::Delete(vec![n])).collect()).encode();
    leader.run(|group| async move { group.propose(script).await }).await?;
    propose(leader, "small=1").await?;
    propose(leader, "small=2").await?;
    wait_for_convergence(&replicas).await?;
    ensure!(counts(&replicas, |machine| &machine.handed_off) == [2; 3]);
    for replica in replicas {
        replica.kill().await;
    }
    Ok(())
}
