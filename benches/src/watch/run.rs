//! The phases of one run.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;

use super::Arguments;
use super::crowd::Crowd;
use super::events::{Reach, burst, reach, steady};
use super::memory::Alone;
use super::scene::Scene;
use crate::clock::now_ns;
use crate::replica::Kept;
use crate::usage::Usage;
use crate::watchers::Standing;

/// Certificates whose state is changed. There are more of them than calls in flight.
const CERTIFICATES: usize = 200;
/// Divides `--events` to give the number of commits that measure the cost of an event without watchers.
const ALONE_PART: usize = 4;
/// Long enough for a replica's keep-alive pings to time out, so that it closes the connection.
const STOPPED: Duration = Duration::from_secs(13);
const GATHERED_WITHIN: Duration = Duration::from_secs(120);

/// The results of one run.
#[derive(Debug, Serialize)]
pub(crate) struct Run {
    /// Seconds until all brokers had joined, each with its own certificate.
    pub(crate) join_s: f64,
    /// All brokers connect at once, with empty views.
    pub(crate) connect: Gathering,
    pub(crate) memory: Memory,
    pub(crate) cpu: Cpu,
    pub(crate) steady: Reach,
    /// Delivery to the other brokers while the slow brokers are stalled.
    pub(crate) beside_slow: Option<Reach>,
    /// Seconds from resuming the slow brokers until they had acknowledged every event.
    pub(crate) slow_caught_up_s: f64,
    /// Stalled brokers reconnect after they were disconnected and their revision is no longer retained.
    pub(crate) returned: Option<Gathering>,
    /// All brokers lose their connections at once.
    pub(crate) reconnect: Gathering,
    /// The leader is killed.
    pub(crate) failover: Gathering,
}

/// The results of a phase in which many brokers connect at once.
#[derive(Debug, Serialize)]
pub(crate) struct Gathering {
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
pub(crate) struct Memory {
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
pub(crate) struct Cpu {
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

pub(crate) async fn run(arguments: &Arguments) -> Result<Run> {
    let kept = Kept { changes: arguments.changes_kept, in_memory: arguments.changes_in_memory };
    let mut scene = Box::pin(Scene::start(kept, CERTIFICATES)).await?;
    let settle = Duration::from_millis(arguments.settle_ms);
    let mut cpu = Cpu { alone_us: idle(&scene, settle).await?, ..Cpu::default() };
    let (before, begun) = (scene.cluster.cpu_us()?, Instant::now());
    let lonely = steady(&mut scene, arguments.events / ALONE_PART, arguments.rate, true).await?;
    cpu.event_alone_us = share(scene.cluster.cpu_us()? - before, begun, cpu.alone_us, lonely.revisions.len());
    let alone = Alone::measure(&mut scene, arguments.changes_in_memory).await?;
    let begun = Instant::now();
    let mut crowd = Crowd::join(&mut scene, arguments).await?;
    let join_s = begun.elapsed().as_secs_f64();
    let mut memory = Memory { alone_mib: mib(&scene)?, ..Memory::default() };

    let asked = now_ns();
    crowd.watch().await?;
    let connect = gathering(&mut crowd, asked, None).await?;
    tokio::time::sleep(settle).await;
    memory.connected_kib = alone.per_watcher(&scene, &mut crowd).await?;
    cpu.watchers_us = idle(&scene, settle).await? - cpu.alone_us;

    let steady = steadily(&mut scene, &mut crowd, arguments, &mut cpu).await?;
    memory.steady_kib = alone.per_watcher(&scene, &mut crowd).await?;
    let (mut beside_slow, mut returned, mut slow_caught_up_s) = (None, None, 0.0);
    if arguments.slow > 0 {
        let (reach, usage, caught_up) = slowly(&mut scene, &mut crowd, arguments).await?;
        memory.beside_slow_kib = alone.of(&usage, scene.changes(), &mut crowd).await?;
        (beside_slow, slow_caught_up_s) = (Some(reach), caught_up);
        if arguments.burst > 0 {
            returned = Some(stopped(&mut scene, &mut crowd, arguments).await?);
        }
    }
    crowd.tally().await?;
    let asked = now_ns();
    crowd.drop_connections().await?;
    let reconnect = gathering(&mut crowd, asked, None).await?;
    tokio::time::sleep(settle).await;
    memory.end_kib = alone.per_watcher(&scene, &mut crowd).await?;
    memory.end_mib = mib(&scene)?;
    let leader = scene.cluster.leader().await?;
    let asked = now_ns();
    scene.cluster.kill(leader).await?;
    let failover = gathering(&mut crowd, asked, Some(leader)).await?;
    drop(crowd);
    scene.cluster.stop().await?;
    Ok(Run {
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

async fn steadily(
    scene: &mut Scene,
    crowd: &mut Crowd,
    arguments: &Arguments,
    cpu: &mut Cpu,
) -> Result<Reach> {
    crowd.tally().await?;
    let (used, brokers_used, begun) = (scene.cluster.cpu_us()?, crowd.cpu_us()?, Instant::now());
    let called = steady(scene, arguments.events, arguments.rate, true).await?;
    let took = begun.elapsed().as_secs_f64();
    let events = called.revisions.len();
    let (used, brokers_used) = (scene.cluster.cpu_us()? - used, crowd.cpu_us()? - brokers_used);
    cpu.event_us = share(used, begun, cpu.alone_us + cpu.watchers_us, events);
    cpu.event_watcher_us = (cpu.event_us - cpu.event_alone_us) / arguments.watchers as f64;
    let reach = reach(scene, crowd, called).await?;
    cpu.replicas_cores = used as f64 / took / 1e6;
    cpu.brokers_cores = brokers_used as f64 / took / 1e6;
    Ok(reach)
}

/// Stalls the slow brokers, then resumes them. Returns the other brokers' delivery statistics, the replicas'
/// usage during the stall, and the seconds that the slow brokers took to catch up.
async fn slowly(
    scene: &mut Scene,
    crowd: &mut Crowd,
    arguments: &Arguments,
) -> Result<(Reach, Vec<Usage>, f64)> {
    crowd.tally().await?;
    crowd.slow().context("there are no slow brokers")?.pause()?;
    let events = usize::try_from(arguments.slow_s * u64::from(arguments.rate))?;
    let called = steady(scene, events, arguments.rate, false).await;
    let usage = scene.cluster.usage();
    crowd.slow().context("there are no slow brokers")?.go_on()?;
    let begun = Instant::now();
    let called = called?;
    let last = called.revisions.iter().copied().max().context("no event was committed")?;
    crowd.slow_until(last, GATHERED_WITHIN).await?;
    let caught_up = begun.elapsed().as_secs_f64();
    Ok((reach(scene, crowd, called).await?, usage?, caught_up))
}

/// Stalls the slow brokers until they are disconnected, while committing more changes than are retained.
async fn stopped(scene: &mut Scene, crowd: &mut Crowd, arguments: &Arguments) -> Result<Gathering> {
    crowd.tally().await?;
    let begun = Instant::now();
    crowd.slow().context("there are no slow brokers")?.pause()?;
    let bursting = burst(scene, arguments.burst).await;
    tokio::time::sleep(STOPPED.saturating_sub(begun.elapsed())).await;
    let asked = now_ns();
    crowd.slow().context("there are no slow brokers")?.go_on()?;
    bursting?;
    crowd.slow_again(asked, GATHERED_WITHIN).await?;
    gathering_of(crowd, asked, scene.cluster.addresses.len()).await
}

/// Waits until every broker that had to reconnect since `asked` has a lease grant. If `gone` is set, only the
/// brokers of that replica had to reconnect.
async fn gathering(crowd: &mut Crowd, asked: u64, gone: Option<usize>) -> Result<Gathering> {
    crowd
        .until("connected", GATHERED_WITHIN, |standing| {
            let anew = standing.asked_ns >= asked || gone.is_some_and(|gone| standing.replica != gone);
            anew && standing.granted_ns > 0
        })
        .await?;
    gathering_of(crowd, asked, 3).await
}

async fn gathering_of(crowd: &mut Crowd, asked: u64, replicas: usize) -> Result<Gathering> {
    let standings = crowd.standings().await?;
    let came: Vec<_> = standings.into_iter().filter(|standing| standing.asked_ns >= asked).collect();
    let last = came.iter().map(|standing| standing.granted_ns).max().context("no broker connected")?;
    let by_snapshot = came.iter().filter(|standing| standing.snapshot).count();
    let tally = crowd.tally().await?;
    Ok(Gathering {
        seconds: last.saturating_sub(asked) as f64 / 1e9,
        by_revision: came.len() - by_snapshot,
        by_snapshot,
        spread: served(&came, replicas),
        streams: tally.streams,
        lapsed: tally.lapsed,
    })
}

/// How many brokers each replica serves.
pub(super) fn served(standings: &[Standing], replicas: usize) -> Vec<usize> {
    (0..replicas).map(|n| standings.iter().filter(|standing| standing.replica == n).count()).collect()
}

fn mib(scene: &Scene) -> Result<Vec<f64>> {
    Ok(scene.cluster.usage()?.iter().map(|usage| usage.memory as f64 / 1_048_576.0).collect())
}

/// Returns the total CPU time of the idle replicas, in microseconds per second.
async fn idle(scene: &Scene, settle: Duration) -> Result<f64> {
    let (before, begun) = (scene.cluster.cpu_us()?, Instant::now());
    tokio::time::sleep(settle).await;
    Ok((scene.cluster.cpu_us()? - before) as f64 / begun.elapsed().as_secs_f64())
}

/// Returns the CPU time per event in microseconds, after subtracting the idle usage since `begun`.
fn share(used: u64, begun: Instant, idle_us: f64, events: usize) -> f64 {
    (used as f64 - idle_us * begun.elapsed().as_secs_f64()) / events.max(1) as f64
}
