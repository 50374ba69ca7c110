//! Messages survive broker node failures.
//!
//! Randomized clients with persistent sessions connect to any of three nodes, while nodes, replicas, a disk
//! and the network fail at random. The cluster must behave like a single node that never fails.
//!
//! With `REVOQ_LONG`, the test runs for ten minutes. `REVOQ_ORACLE_SEED` reproduces the faults and clients,
//! but not thread scheduling.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use revoq_broker::ListenerKind;
use revoq_credentials::Keeping;
use revoq_tests::oracle::{Fault, Faults, Length, Oracle, rounds};
use revoq_tests::{Device, Fleet, Plan, until};
use tokio_util::sync::CancellationToken;

use crate::nemesis::{self, BROKER_NODES_OF_MESSAGES, CONTROL_PLANE, Nemesis, Tempo};
use crate::support::long;

/// The fixed seed of the short run, which makes failures reproducible. It kills brokers, including all at
/// once.
const SEED: u64 = 5;
/// How long new faults are injected.
const SHORT: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(40);
/// Long enough for a busy machine to renew the lease in time.
const LEASE: &str = "3s";
/// Time limit for every node to accept clients after the last fault, even under heavy load.
const RECOVERS_WITHIN: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_message_is_lost_under_random_faults() -> Result<()> {
    let settings = vec![("lease", LEASE), ("client_certificate", "optional"), ("sessions", "replicated")];
    let fleet = Fleet::start(Plan {
        brokers: 3,
        settings: [Plan::default().settings, settings].concat(),
        also: vec![ListenerKind::Tcp],
        small_disk: Some(2),
        ..Plan::default()
    })
    .await?;
    let device = fleet.issue("oracle").await?;
    if long() || std::env::var_os("REVOQ_ORACLE_SEED").is_some() {
        return rounds(async |seed| play(&fleet, &device, seed).await).await;
    }
    play(&fleet, &device, SEED).await
}

async fn play(fleet: &Fleet, device: &Device, seed: u64) -> Result<()> {
    lets_clients_in(fleet, device).await?;
    let mut oracle = Oracle::begin(fleet, device, Keeping::Replicated, seed).await?;
    let (faults, over) = (oracle.faults(), CancellationToken::new());
    let storm = async {
        let done = storm(fleet, device, &faults, seed).await?;
        over.cancel();
        anyhow::Ok(done)
    };
    let ((), done) = tokio::try_join!(oracle.play(Length::Until(over.clone())), storm)?;
    let calm = Instant::now();
    println!("faults: {done}; {}", oracle.finish().await?);
    println!("all messages arrived {:?} after the last fault", calm.elapsed());
    Ok(())
}

/// Injects random faults, and returns once the cluster has recovered.
async fn storm(fleet: &Fleet, device: &Device, faults: &Faults, seed: u64) -> Result<nemesis::Faults> {
    let (tempo, time) = if long() { (Tempo::Steady, LONG) } else { (Tempo::Fast, SHORT) };
    let end = Instant::now() + time;
    let nemesis = |repertoire, number: u64| {
        let random = SmallRng::seed_from_u64(seed.wrapping_mul(2) + number);
        Nemesis::new(fleet, repertoire, tempo, random).run(end)
    };
    faults.begin(Fault::Storm);
    let (control_plane, broker_nodes) =
        tokio::try_join!(nemesis(CONTROL_PLANE, 0), nemesis(BROKER_NODES_OF_MESSAGES, 1))?;
    fleet.hosts().heal().await?;
    lets_clients_in(fleet, device).await?;
    faults.end();
    Ok(control_plane.and(broker_nodes))
}

async fn lets_clients_in(fleet: &Fleet, device: &Device) -> Result<()> {
    fleet.wait_ready().await?;
    ensure!(fleet.running_replicas().await?.len() == fleet.replicas(), "a replica exited unexpectedly");
    for n in 0..fleet.brokers() {
        ensure!(fleet.broker_process(n).is_running().await?, "broker {n} exited unexpectedly");
        until("clients are accepted", RECOVERS_WITHIN, || async {
            Ok(fleet.try_connect(n, device, "first").await?.ok())
        })
        .await?;
    }
    Ok(())
}
