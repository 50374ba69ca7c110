//! Messages survive broker node failures.
//!
//! Randomized clients with persistent sessions connect to any of three nodes, while nodes, replicas, a disk
//! and the network fail at random. The cluster must behave like a single node that never fails.
//!
//! With `REVOQ_LONG`, faults are injected for 40 seconds. `REVOQ_ORACLE_SEED` reproduces the faults and clients,
//! but not thread scheduling.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use revoq_broker::ListenerKind;
use revoq_credentials::SessionStorageMode;
use revoq_tests::oracle::{DeliveryOracle, FaultReporter, InjectedFault, RunLength, seeded_round};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, is_long, until};
use tokio_util::sync::CancellationToken;

use crate::nemesis::{self, CONTROL_PLANE, FaultInjector, FaultRate, REPLICATED_BROKER_NODES};

/// The fixed seed of the short run, which makes failures reproducible. It kills brokers, including all at
/// once.
const SEED: u64 = 5;
/// How long new faults are injected.
const SHORT_DURATION: Duration = Duration::from_secs(5);
const LONG_DURATION: Duration = Duration::from_secs(40);
/// Time limit for every node to accept clients after the last fault, even under heavy load.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_message_is_lost_under_random_faults() -> Result<()> {
    run(None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_message_is_lost_when_a_disk_also_fills_with_mounts() -> Result<()> {
    run(Some(2)).await
}

async fn run(small_disk: Option<usize>) -> Result<()> {
    let settings = vec![("client_certificate", "optional"), ("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig {
        settings: [FleetConfig::default().settings, settings].concat(),
        other_listeners: vec![ListenerKind::Tcp],
        small_disk,
        ..FleetConfig::sized(3, 3)
    })
    .await?;
    let device = fleet.issue("oracle").await?;
    if std::env::var_os("REVOQ_ORACLE_SEED").is_some() {
        return seeded_round(async |seed| run_round(&fleet, &device, seed).await).await;
    }
    run_round(&fleet, &device, SEED).await
}

async fn run_round(fleet: &ProcessFleet, device: &DeviceWithCertificate, seed: u64) -> Result<()> {
    wait_until_serving(fleet, device).await?;
    let mut oracle = DeliveryOracle::begin(fleet, device, SessionStorageMode::Replicated, seed).await?;
    let faults = oracle.faults();
    let over = CancellationToken::new();
    let storm = async {
        let done = storm(fleet, device, &faults, seed).await?;
        over.cancel();
        anyhow::Ok(done)
    };
    let ((), done) = tokio::try_join!(oracle.run(RunLength::Until(over.clone())), storm)?;
    let calm = Instant::now();
    println!("faults: {done}; {}", oracle.finish().await?);
    println!("all messages arrived {:?} after the last fault", calm.elapsed());
    Ok(())
}

/// Injects random faults, and returns once the cluster has recovered.
async fn storm(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    faults: &FaultReporter,
    seed: u64,
) -> Result<nemesis::FaultCounts> {
    let (rate, time) =
        if is_long() { (FaultRate::Steady, LONG_DURATION) } else { (FaultRate::Fast, SHORT_DURATION) };
    let end = Instant::now() + time;
    let nemesis = |weights, number: u64| {
        let random = SmallRng::seed_from_u64(seed.wrapping_mul(2) + number);
        FaultInjector::new(fleet, weights, rate, random).run(end)
    };
    faults.begin(InjectedFault::Storm);
    let (control_plane, broker_nodes) =
        tokio::try_join!(nemesis(CONTROL_PLANE, 0), nemesis(REPLICATED_BROKER_NODES, 1))?;
    fleet.hosts().heal().await?;
    wait_until_serving(fleet, device).await?;
    faults.end();
    Ok(control_plane.and(broker_nodes))
}

async fn wait_until_serving(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    fleet.wait_ready().await?;
    ensure!(fleet.running_replicas().await?.len() == fleet.replicas(), "a replica exited unexpectedly");
    for n in 0..fleet.brokers() {
        ensure!(fleet.broker_process(n).is_running().await?, "broker {n} exited unexpectedly");
        until("clients are accepted", RECOVERY_TIMEOUT, || async {
            Ok(fleet.try_connect(n, device, "first").await?.ok())
        })
        .await?;
    }
    Ok(())
}
