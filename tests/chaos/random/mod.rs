//! Injects random faults into a cluster under load, and checks the history of all responses. No acknowledged
//! change may be lost, and every guarantee that `--wait` reports must hold.
//!
//! The test runs for 12 seconds. `REVOQ_CHAOS_SECONDS` overrides the
//! duration. `REVOQ_CHAOS_SEED` reproduces the faults and the workload, but not thread scheduling.

mod administrators;
mod command_line;
mod devices;
mod report;
mod workload;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::nemesis::{BROKER_NODES, CONTROL_PLANE, FaultInjector, FaultRate};
use administrators::AdministratorWorker;
use report::LeaderChangeCounts;
use workload::{BROKERS, ChaosWorkload};

const CHANGERS: u32 = 24;
const FENCERS: u32 = 8;
const READERS: u32 = 4;
const COMMAND_LINES: u32 = 2;
const DEVICES: u32 = 20;
/// How long the workload continues after the cluster has recovered.
const COOLDOWN: Duration = Duration::from_secs(1);
/// Time limit for the operations in flight to finish afterwards. Each has its own timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

fn from_environment(name: &str, otherwise: u64) -> Result<u64> {
    match std::env::var(name) {
        Ok(text) => text.parse().with_context(|| format!("{name} is {text:?}: expected a whole number")),
        Err(_) => Ok(otherwise),
    }
}

/// Returns the random number generator of one worker.
fn random(seed: u64, worker: u32) -> SmallRng {
    SmallRng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(u64::from(worker)))
}

/// Spawns all workers, numbered from 1.
async fn spawn_workers(workload: &Arc<ChaosWorkload>, seed: u64) -> Result<JoinSet<()>> {
    let mut workers = JoinSet::new();
    // Before the load starts, because these requests are not retried.
    for broker in 0..BROKERS {
        let device = workload.fleet.issue(&format!("observer-{broker}")).await?;
        workers.spawn(devices::observe(Arc::clone(workload), broker, device));
    }
    let mut process = 0;
    let mut next = || {
        process += 1;
        (process, random(seed, process))
    };
    for n in 0..CHANGERS + FENCERS + READERS {
        let (process, random) = next();
        let administrator = AdministratorWorker::new(workload, process, random)?;
        match n {
            ..CHANGERS => workers.spawn(administrator.change_states()),
            _ if n < CHANGERS + FENCERS => workers.spawn(administrator.change_and_fence()),
            _ => workers.spawn(administrator.read_states()),
        };
    }
    for _ in 0..COMMAND_LINES {
        let (process, random) = next();
        workers.spawn(command_line::change_states(Arc::clone(workload), process, random));
    }
    for _ in 0..DEVICES {
        let (process, random) = next();
        workers.spawn(devices::run_device(Arc::clone(workload), process, random));
    }
    Ok(workers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_response_is_truthful_under_random_faults() -> Result<()> {
    let seconds = from_environment("REVOQ_CHAOS_SECONDS", 12)?;
    let seed = from_environment("REVOQ_CHAOS_SEED", 1)?;
    eprintln!("seed {seed}, {seconds} s");
    let workload = Arc::new(ChaosWorkload::start().await?);
    let mut workers = spawn_workers(&workload, seed).await?;
    let leaders = LeaderChangeCounts::count(&workload);
    let end = Instant::now() + Duration::from_secs(seconds);
    let nemesis = |weights, worker| {
        FaultInjector::new(&workload.fleet, weights, FaultRate::Steady, random(seed, worker)).run(end)
    };
    let (control_plane, broker_nodes) =
        tokio::try_join!(nemesis(CONTROL_PLANE, 0), nemesis(BROKER_NODES, u32::MAX))?;
    workload.fleet.hosts().heal().await?;
    workload.fleet.wait_ready().await?;
    tokio::time::sleep(COOLDOWN).await;
    workload.stop.cancel();
    let ended = async {
        while workers.join_next().await.transpose()?.is_some() {}
        anyhow::Ok(())
    };
    tokio::time::timeout(STOP_TIMEOUT, ended).await.context("the workload did not stop")??;
    let leaders = leaders.await?;
    let report = report::check_run(&workload).await?;
    println!(
        "{seconds} s of random faults, seed {seed}: {report}; faults: {}; {leaders}",
        control_plane.and(broker_nodes)
    );
    report.ensure_no_violations()
}
