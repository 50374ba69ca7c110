//! Routine operations under mixed load.
//!
//! Three feeds publish payloads from 100 B to 2 MB to a fast, a slow and an offline consumer, while replicas
//! are replaced and all processes are restarted in turn. With `REVOQ_LONG`, this lasts 30 minutes and the
//! offline consumer's backlog grows to 10 GB, which needs about 45 GB of disk for the three replicas.

mod feed;
mod footprint;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::mqtt::RESPONSE_TIMEOUT;
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, is_long, until};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::support::{TimedFence, fence};
use feed::MessageFeed;

const REPLICAS: usize = 3;
const BROKERS: usize = 2;
/// The time limit for any one step, such as a replica catching up with the whole backlog.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The size of a run.
struct SoakScale {
    /// How long messages are published, at least. The backlog is drained afterwards.
    duration: Duration,
    backlog_bytes: u64,
    /// The pause between two operations.
    pause: Duration,
}

impl SoakScale {
    fn of_this_run() -> SoakScale {
        let (seconds, backlog_bytes, pause) =
            if is_long() { (1_800, 10_000_000_000, 20) } else { (5, 10_000_000, 0) };
        SoakScale { duration: Duration::from_secs(seconds), backlog_bytes, pause: Duration::from_secs(pause) }
    }

    fn feeds(&self) -> [MessageFeed; 3] {
        // The backlog reaches its full size halfway through the run, so that the remaining operations run
        // against the full backlog.
        let rate = 2 * self.backlog_bytes / self.duration.as_secs();
        [
            MessageFeed::new("meter", &[100], 5_000, u64::MAX).consumed_every(Duration::ZERO),
            MessageFeed::new("log", &[100, 4_000, 64_000], 500_000, u64::MAX)
                .consumed_every(Duration::from_millis(60)),
            MessageFeed::new("camera", &[100, 10_000, 500_000, 2_000_000], rate, self.backlog_bytes),
        ]
    }
}

/// Restarts a replica, with an empty disk if `is_replaced`, and waits for `/readyz` as the manual says.
async fn restart_replica(fleet: &ProcessFleet, n: usize, is_replaced: bool) -> Result<()> {
    fleet.replica_process(n).terminate(STEP_TIMEOUT).await?;
    if is_replaced {
        std::fs::remove_dir_all(fleet.data(n))?;
    }
    let begun = Instant::now();
    fleet.start_replica(n).await?;
    let is_ready = || async {
        sleep(PROBE_INTERVAL).await;
        Ok(fleet.replica_ready(n).await.then_some(()))
    };
    until(&format!("replica {n} is ready"), STEP_TIMEOUT, is_ready).await?;
    eprintln!(
        "replica {n} ({}) was ready after {:.1?}",
        if is_replaced { "empty" } else { "intact" },
        begun.elapsed()
    );
    Ok(())
}

/// Like [`fence`], but retries during an election, as `revoqctl` does.
async fn change(
    fleet: &ProcessFleet,
    transition: Transition,
    device: &DeviceWithCertificate,
) -> Result<TimedFence> {
    let is_unavailable = |error: &anyhow::Error| {
        error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::Unavailable)
    };
    until("the change is committed", RESPONSE_TIMEOUT, || async {
        match fence(fleet, fleet.leader().await?, transition, device).await {
            Err(error) if is_unavailable(&error) => Ok(None),
            fenced => fenced.map(Some),
        }
    })
    .await
}

/// Suspends a connected device. Every broker node must confirm, and the session must end.
async fn revoke(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<Duration> {
    fleet.wait_ready().await?;
    let connect = || async { Ok(fleet.connect(0, device, "revoked").await.ok()) };
    let client = until("the device connects", STEP_TIMEOUT, connect).await?;
    let fenced = change(fleet, Transition::Suspend, device).await?;
    (0..BROKERS).try_for_each(|n| fenced.expect(n, FenceState::Confirmed))?;
    client.ended().await.context("the suspended device is still connected")?;
    change(fleet, Transition::Reactivate, device).await?;
    Ok(fenced.took)
}

/// Replaces and restarts processes in turn, with a revocation after each step. Every kind of step is taken at
/// least once, and steps continue until the time is over and the backlog is complete.
async fn operate(fleet: &ProcessFleet, scale: &SoakScale, camera: &MessageFeed) -> Result<()> {
    let device = fleet.issue("revoked").await?;
    let begun = Instant::now();
    let steps = 2 * REPLICAS + BROKERS;
    let mut fences = Vec::new();
    while fences.len() < steps || begun.elapsed() < scale.duration || !camera.is_complete() {
        sleep(scale.pause).await;
        match fences.len() % steps {
            step if step < 2 * REPLICAS => restart_replica(fleet, step % REPLICAS, step < REPLICAS).await?,
            step => {
                fleet.broker_process(step % BROKERS).terminate(STEP_TIMEOUT).await?;
                fleet.start_broker(step % BROKERS).await?;
            }
        }
        fences.push(revoke(fleet, &device).await.with_context(|| format!("after step {}", fences.len()))?);
    }
    eprintln!("fences: {}", crate::support::format_spread(&fences));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_and_replicas_stay_small_while_they_are_replaced_under_load() -> Result<()> {
    // The short run shares the machine with other tests, which must not cause elections.
    let slow_elections =
        [("REVOQ_CONTROL_TIMINGS_ELECTION_MIN", "1500ms"), ("REVOQ_CONTROL_TIMINGS_ELECTION_MAX", "3s")];
    let mut replica_environment = if is_long() { Vec::new() } else { slow_elections.into() };
    replica_environment.push(("REVOQ_CONTROL_LIMITS_MEMORY", footprint::MEMORY_LIMIT));
    let config = FleetConfig {
        replica_environment,
        replicas: REPLICAS,
        brokers: BROKERS,
        has_static_peers: true,
        settings: Vec::new(),
        broker_environment: vec![("REVOQ_BROKER_PACKET_SIZE_MAX", "4194304")],
        ..FleetConfig::default()
    };
    let fleet = ProcessFleet::start(config).await?;
    let scale = SoakScale::of_this_run();
    let device = fleet.issue("device").await?;
    let feeds = scale.feeds();
    try_join_all(feeds.iter().map(|feed| feed.subscribe(&fleet, &device))).await?;
    // The default quotas assume that each replica has a disk of its own.
    for key in ["quota_total_bytes", "quota_queue_bytes"] {
        let is_set = || async { Ok(fleet.set(key, "16GiB").await.ok()) };
        until("quotas are enabled", STEP_TIMEOUT, is_set).await?;
    }
    let operated = CancellationToken::new();
    let drained = CancellationToken::new();
    let operations = async {
        operate(&fleet, &scale, &feeds[2]).await?;
        operated.cancel();
        Ok(())
    };
    let traffic = async {
        try_join_all(feeds.iter().map(|feed| feed.run(&fleet, &device, &operated))).await?;
        drained.cancel();
        Ok(())
    };
    tokio::try_join!(operations, traffic, footprint::watch(&fleet, &feeds, &drained))?;
    for feed in &feeds {
        ensure!(feed.delivered() > 0, "{} delivered nothing", feed.topic);
        eprintln!("{}: all {} acknowledged messages were delivered", feed.topic, feed.delivered());
    }
    Ok(())
}
