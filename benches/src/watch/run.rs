//! The phases of one run.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;

use super::WatchArguments;
use super::events::{EventDeliveryStats, burst, measure_delivery, steady};
use super::fixture::WatchFixture;
use super::memory::MemoryBaseline;
use super::pool::WatcherPool;
use crate::system::clock::now_ns;
use crate::system::usage::ResourceUsage;
use crate::watch::watchers::{WatcherStatus, WatchersRequest};

/// Certificates whose state is changed. There are more of them than calls in flight.
const CERTIFICATES: usize = 200;
/// Divides `--events` to give the number of commits that measure the cost of an event without watchers.
const BASELINE_EVENTS_DIVISOR: usize = 4;
/// Long enough for a replica's keep-alive pings to time out, so that it closes the connection.
const STALL_TIME: Duration = Duration::from_secs(13);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// The results of one run.
#[derive(Debug, Serialize)]
pub(crate) struct WatchRun {
    /// Seconds until all brokers had joined, each with its own certificate.
    pub(crate) join_s: f64,
    /// All brokers connect at once, with empty views.
    pub(crate) connect: MassConnectResults,
    pub(crate) memory: WatcherMemory,
    pub(crate) cpu: ReplicaCpuTime,
    pub(crate) steady: EventDeliveryStats,
    /// Delivery to the other brokers while the slow brokers are stalled.
    pub(crate) beside_slow: Option<EventDeliveryStats>,
    /// Seconds from resuming the slow brokers until they had acknowledged every event.
    pub(crate) slow_caught_up_s: f64,
    /// The stalled brokers reconnect. They were disconnected, and the replicas no longer retain their
    /// revision.
    pub(crate) returned: Option<MassConnectResults>,
    /// All brokers lose their connections at once.
    pub(crate) reconnect: MassConnectResults,
    /// The leader is killed.
    pub(crate) failover: MassConnectResults,
}

/// The results of a phase in which many brokers connect at once.
#[derive(Debug, Serialize)]
pub(crate) struct MassConnectResults {
    /// Seconds until the last broker had a lease grant.
    pub(crate) seconds: f64,
    pub(crate) by_revision: usize,
    pub(crate) by_snapshot: usize,
    /// How many of the connecting brokers each replica serves.
    pub(crate) spread: Vec<usize>,
    /// Attempts to open a stream.
    pub(crate) streams: u64,
    /// Leases that expired during the phase.
    pub(crate) lapsed: u64,
}

/// Memory per watcher in KiB, on the replica where it is highest.
///
/// This is a replica's increase over its baseline, divided by the number of watchers that it serves.
#[derive(Debug, Default, Serialize)]
pub(crate) struct WatcherMemory {
    /// Once all brokers are connected.
    pub(crate) connected_kib: f64,
    /// After the steady events.
    pub(crate) steady_kib: f64,
    /// While the slow brokers are stalled.
    pub(crate) beside_slow_kib: f64,
    /// At the end, before the leader is killed.
    pub(crate) end_kib: f64,
    /// Each replica's memory without watchers, in MiB.
    pub(crate) alone_mib: Vec<f64>,
    pub(crate) end_mib: Vec<f64>,
}

/// Total CPU time of all replicas, in microseconds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ReplicaCpuTime {
    /// Per second, without watchers or events.
    pub(crate) alone_us: f64,
    /// Per event without watchers: the cost of a commit on three replicas.
    pub(crate) event_alone_us: f64,
    /// Per second for all watchers, without events: the cost of their leases and connections.
    pub(crate) watchers_us: f64,
    /// Per event with all watchers, including its fence.
    pub(crate) event_us: f64,
    /// Per event and watcher, in excess of the cost without watchers.
    pub(crate) event_watcher_us: f64,
    /// Cores that the replicas use during the steady events.
    pub(crate) replicas_cores: f64,
    pub(crate) brokers_cores: f64,
}

pub(crate) async fn run(arguments: &WatchArguments) -> Result<WatchRun> {
    let mut fixture = Box::pin(WatchFixture::start(arguments, CERTIFICATES)).await?;
    let settle = Duration::from_millis(arguments.settle_ms);
    let mut cpu = ReplicaCpuTime { alone_us: idle(&fixture, settle).await?, ..ReplicaCpuTime::default() };
    let before = fixture.cpu_us()?;
    let begun = Instant::now();
    let lonely =
        steady(&mut fixture, arguments.events / BASELINE_EVENTS_DIVISOR, arguments.rate, true).await?;
    cpu.event_alone_us =
        cpu_per_event(fixture.cpu_us()? - before, begun, cpu.alone_us, lonely.revisions.len());
    let baseline = MemoryBaseline::measure(&mut fixture, arguments.changes_in_memory).await?;
    let begun = Instant::now();
    let mut pool = WatcherPool::join(&fixture, arguments).await?;
    let join_s = begun.elapsed().as_secs_f64();
    let mut memory = WatcherMemory { alone_mib: mib(&fixture)?, ..WatcherMemory::default() };

    let requested_ns = now_ns();
    pool.request::<()>(WatchersRequest::Watch).await?;
    let connect = await_connections(&mut pool, requested_ns, None).await?;
    tokio::time::sleep(settle).await;
    memory.connected_kib = baseline.per_watcher(&fixture, &mut pool).await?;
    cpu.watchers_us = idle(&fixture, settle).await? - cpu.alone_us;

    let steady = steady_phase(&mut fixture, &mut pool, arguments, &mut cpu).await?;
    memory.steady_kib = baseline.per_watcher(&fixture, &mut pool).await?;
    let mut beside_slow = None;
    let mut returned = None;
    let mut slow_caught_up_s = 0.0;
    if arguments.slow > 0 {
        let (reach, usage, caught_up) = slow_brokers_phase(&mut fixture, &mut pool, arguments).await?;
        memory.beside_slow_kib = baseline.of(&usage, fixture.changes(), &mut pool).await?;
        beside_slow = Some(reach);
        slow_caught_up_s = caught_up;
        if arguments.burst > 0 {
            returned = Some(disconnected_brokers_phase(&mut fixture, &mut pool, arguments).await?);
        }
    }
    pool.take_counters().await?;
    let requested_ns = now_ns();
    pool.request::<()>(WatchersRequest::Drop).await?;
    let reconnect = await_connections(&mut pool, requested_ns, None).await?;
    tokio::time::sleep(settle).await;
    memory.end_kib = baseline.per_watcher(&fixture, &mut pool).await?;
    memory.end_mib = mib(&fixture)?;
    let leader = fixture.cluster.credentials_leader().await?;
    let requested_ns = now_ns();
    fixture.cluster.kill_replica(leader).await?;
    let failover = await_connections(&mut pool, requested_ns, Some(leader)).await?;
    drop(pool);
    fixture.cluster.stop().await?;
    Ok(WatchRun {
        join_s,
        connect,
        memory,
        cpu,
        steady,
        beside_slow,
        slow_caught_up_s,
        returned,
        reconnect,
        failover,
    })
}

async fn steady_phase(
    fixture: &mut WatchFixture,
    pool: &mut WatcherPool,
    arguments: &WatchArguments,
    cpu: &mut ReplicaCpuTime,
) -> Result<EventDeliveryStats> {
    pool.take_counters().await?;
    let used = fixture.cpu_us()?;
    let brokers_used = pool.cpu_us()?;
    let begun = Instant::now();
    let called = steady(fixture, arguments.events, arguments.rate, true).await?;
    let took = begun.elapsed().as_secs_f64();
    let events = called.revisions.len();
    let used = fixture.cpu_us()? - used;
    let brokers_used = pool.cpu_us()? - brokers_used;
    cpu.event_us = cpu_per_event(used, begun, cpu.alone_us + cpu.watchers_us, events);
    cpu.event_watcher_us = (cpu.event_us - cpu.event_alone_us) / arguments.watchers as f64;
    let reach = measure_delivery(pool, called).await?;
    cpu.replicas_cores = used as f64 / took / 1e6;
    cpu.brokers_cores = brokers_used as f64 / took / 1e6;
    Ok(reach)
}

/// Stalls the slow brokers, then resumes them. Returns the other brokers' delivery statistics, the replicas'
/// usage during the stall, and the seconds that the slow brokers took to catch up.
async fn slow_brokers_phase(
    fixture: &mut WatchFixture,
    pool: &mut WatcherPool,
    arguments: &WatchArguments,
) -> Result<(EventDeliveryStats, Vec<ResourceUsage>, f64)> {
    pool.take_counters().await?;
    pool.slow()?.pause()?;
    let events = usize::try_from(arguments.slow_s * u64::from(arguments.rate))?;
    let called = steady(fixture, events, arguments.rate, false).await;
    let usage = fixture.cluster.replica_usage();
    pool.slow()?.resume()?;
    let begun = Instant::now();
    let called = called?;
    let last = called.revisions.keys().copied().max().context("no event was committed")?;
    pool.wait_for_slow_acks(last, RECONNECT_TIMEOUT).await?;
    let caught_up = begun.elapsed().as_secs_f64();
    Ok((measure_delivery(pool, called).await?, usage?, caught_up))
}

/// Stalls the slow brokers until they are disconnected, while committing more changes than are retained.
async fn disconnected_brokers_phase(
    fixture: &mut WatchFixture,
    pool: &mut WatcherPool,
    arguments: &WatchArguments,
) -> Result<MassConnectResults> {
    pool.take_counters().await?;
    let begun = Instant::now();
    pool.slow()?.pause()?;
    let bursting = burst(fixture, arguments.burst).await;
    tokio::time::sleep(STALL_TIME.saturating_sub(begun.elapsed())).await;
    let requested_ns = now_ns();
    pool.slow()?.resume()?;
    bursting?;
    pool.wait_for_slow_reconnects(requested_ns, RECONNECT_TIMEOUT).await?;
    summarize_connections(pool, requested_ns, fixture.cluster.replicas.len()).await
}

/// Waits until every broker that had to reconnect since `asked` has a lease grant. If `gone` is set, only the
/// brokers of that replica had to reconnect.
async fn await_connections(
    pool: &mut WatcherPool,
    requested_ns: u64,
    gone: Option<usize>,
) -> Result<MassConnectResults> {
    pool.until("connected", RECONNECT_TIMEOUT, |status| {
        let is_current = status.asked_ns >= requested_ns || gone.is_some_and(|gone| status.replica != gone);
        is_current && status.granted_ns > 0
    })
    .await?;
    summarize_connections(pool, requested_ns, 3).await
}

async fn summarize_connections(
    pool: &mut WatcherPool,
    requested_ns: u64,
    replicas: usize,
) -> Result<MassConnectResults> {
    let statuses = pool.statuses().await?;
    let came: Vec<_> = statuses.into_iter().filter(|status| status.asked_ns >= requested_ns).collect();
    let last = came.iter().map(|status| status.granted_ns).max().context("no broker connected")?;
    let by_snapshot = came.iter().filter(|status| status.snapshot).count();
    let tally = pool.take_counters().await?;
    Ok(MassConnectResults {
        seconds: last.saturating_sub(requested_ns) as f64 / 1e9,
        by_revision: came.len() - by_snapshot,
        by_snapshot,
        spread: brokers_per_replica(&came, replicas),
        streams: tally.streams,
        lapsed: tally.lapsed,
    })
}

/// How many brokers each replica serves.
pub(super) fn brokers_per_replica(statuses: &[WatcherStatus], replicas: usize) -> Vec<usize> {
    (0..replicas).map(|n| statuses.iter().filter(|status| status.replica == n).count()).collect()
}

fn mib(fixture: &WatchFixture) -> Result<Vec<f64>> {
    Ok(fixture.cluster.replica_usage()?.iter().map(|usage| usage.memory as f64 / 1_048_576.0).collect())
}

/// Returns the total CPU time of the idle replicas, in microseconds per second.
async fn idle(fixture: &WatchFixture, settle: Duration) -> Result<f64> {
    let before = fixture.cpu_us()?;
    let begun = Instant::now();
    tokio::time::sleep(settle).await;
    Ok((fixture.cpu_us()? - before) as f64 / begun.elapsed().as_secs_f64())
}

/// Returns the CPU time per event in microseconds, after subtracting the idle usage since `begun`.
fn cpu_per_event(used: u64, begun: Instant, idle_us: f64, events: usize) -> f64 {
    (used as f64 - idle_us * begun.elapsed().as_secs_f64()) / events.max(1) as f64
}
