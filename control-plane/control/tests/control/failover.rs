//! Failover, and leader stability under CPU load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::TestCluster;
use crate::support::process::{ProcessCluster, change};
use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

fn long() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}

/// Kills the leader and returns the time until a change succeeds through another replica.
async fn failover(processes: &mut ProcessCluster) -> Result<Duration> {
    let leader = processes.wait_for_leader().await?;
    let others: Vec<_> = (0..3).filter(|n| *n != leader).map(|n| processes.channel(n)).collect();
    processes.kill(leader)?;
    let since = Instant::now();
    let mut trying = JoinSet::new();
    for channel in others {
        trying.spawn(async move {
            while change(channel.clone()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
    tokio::time::timeout(Duration::from_secs(30), trying.join_next())
        .await?
        .context("no task was started")??;
    let took = since.elapsed();
    processes.restart(leader)?;
    Ok(took)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced() -> Result<()> {
    let mut processes = ProcessCluster::start().await?;
    let mut times = Vec::new();
    for _ in 0..if long() { 40 } else { 2 } {
        times.push(failover(&mut processes).await?);
    }
    times.sort_unstable();
    let median = times[times.len() / 2];
    let max = times[times.len() - 1];
    println!(
        "{} kills: first new commit after {median:?} (median), {max:?} (max); all: {times:?}",
        times.len()
    );
    Ok(())
}

/// Runs two spinning threads per core until dropped.
struct CpuLoad(Arc<AtomicBool>);

impl CpuLoad {
    fn start() -> Result<CpuLoad> {
        let on = Arc::new(AtomicBool::new(true));
        for _ in 0..2 * std::thread::available_parallelism()?.get() {
            let on = Arc::clone(&on);
            std::thread::spawn(move || while on.load(Ordering::Relaxed) {});
        }
        Ok(CpuLoad(on))
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_stable_under_cpu_load() -> Result<()> {
    let mut replicas =
        TestCluster::start_with(3, |config| config.timings = revoq_control::Timings::default()).await?;
    replicas.follower().await?;
    let terms = |replicas: &TestCluster| [0, 1, 2].map(|n| replicas.get(n).status().term);
    let before = terms(&replicas);
    ensure!(before == [before[0]; 3], "{before:?}");
    let busy = CpuLoad::start()?;
    let end = Instant::now() + Duration::from_secs(60);
    let mut commits = 0;
    while Instant::now() < end {
        replicas.get(commits % 3).commit_empty().await?;
        commits += 1;
        ensure!(terms(&replicas) == before, "an election after {commits} commits: {:?}", terms(&replicas));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop(busy);
    println!("{commits} commits on a busy machine, all in term {}", before[0]);
    replicas.stop().await;
    Ok(())
}
