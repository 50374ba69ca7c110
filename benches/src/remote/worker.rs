//! The phases of a run: provision, connect, wait for the start time, and publish.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use revoq_admin::parse::clock;
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::arguments::ClusterArguments;
use super::brokers::Brokers;
use super::pair::Pair;
use super::results::{Second, WorkerResult};
use super::revocation::RevocationProbe;
use super::state::RunState;
use super::tenant::{BenchTenant, Device};
use crate::client::MqttClient;
use crate::report::progress::{self, Progress, note};
use crate::system::machine::MachineInfo;
use crate::system::usage::ResourceUsage;

/// How much longer than the run its certificates last. Broker nodes keep the denial of a deleted certificate
/// until it expires.
const LIFETIME_MARGIN: Duration = Duration::from_secs(3 * 3_600);

/// The running pairs and probes. Each returns the connections that stay open until all have finished.
type Tasks = JoinSet<Vec<MqttClient>>;

/// Measures the cluster. Dropping the future closes all connections.
pub(super) async fn run(
    arguments: &ClusterArguments,
    tenant: &BenchTenant,
    brokers: Brokers,
    nodes: Vec<String>,
) -> Result<WorkerResult> {
    let workload = arguments.workload;
    let lifetime = arguments.until_start() + workload.length() + LIFETIME_MARGIN;
    let devices = tenant.provision(workload.clients(), lifetime).await?;

    let state =
        Arc::new(RunState { workload, brokers, start: SetOnce::new(), measurements: Mutex::default() });
    let connecting = Instant::now();
    let tasks = connect(&state, tenant, devices).await?;
    let connects_per_second = f64::from(workload.clients()) / connecting.elapsed().as_secs_f64();

    let (start, started_ms) = choose_start(arguments);
    state.start.set(start).expect("a run starts once");
    sleep_until(start).await;
    let cpu_us = || ResourceUsage::of(std::process::id()).map(|usage| usage.cpu_us as f64);
    let cpu_us_before = cpu_us()?;
    finish(tasks, &state, start).await?;
    let cpu_cores = (cpu_us()? - cpu_us_before) / 1e6 / start.elapsed().as_secs_f64();

    let mut measurements = std::mem::take(&mut *state.measurements.lock());
    // Seconds without any traffic must count towards the throughput.
    measurements.second(workload.length() - Duration::from_secs(1));
    Ok(WorkerResult {
        tenant: tenant.name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: MachineInfo::read().to_string(),
        cluster: tenant.control().bundle().cluster.clone(),
        nodes,
        brokers: arguments.brokers.clone(),
        workload,
        started_ms,
        connects_per_second,
        cpu_cores,
        measurements,
    })
}

/// Connects all clients. Their tasks start at once, to keep the connections alive until the run starts.
async fn connect(state: &Arc<RunState>, tenant: &BenchTenant, devices: Vec<Device>) -> Result<Tasks> {
    let workload = state.workload;
    let mut progress = Progress::new("clients connected", devices.len());
    let mut devices = devices.into_iter();
    let mut device = || devices.next().expect("each client has a device");
    let mut tasks = Tasks::new();
    let pairs = (0..workload.pairs).map(|n| Pair::connect(state.clone(), n, [device(), device()]));
    in_parallel(pairs, workload.concurrent_connects, |pair| {
        tasks.spawn(pair.run());
        progress.advance(2);
    })
    .await?;
    let probes = (0..workload.revocations).map(|n| RevocationProbe::connect(state.clone(), n, device()));
    in_parallel(probes, workload.concurrent_connects, |probe| {
        tasks.spawn(probe.run(tenant.clone()).map(|()| Vec::new()));
        progress.advance(1);
    })
    .await?;
    Ok(tasks)
}

/// Runs up to `limit` jobs at a time on all cores, and stops at the first error.
async fn in_parallel<T: Send + 'static>(
    jobs: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'static>,
    limit: u32,
    mut done: impl FnMut(T),
) -> Result<()> {
    let spawned = jobs.map(|job| AbortOnDropHandle::new(tokio::spawn(job)));
    let mut results = stream::iter(spawned).buffer_unordered(limit as usize);
    while let Some(result) = results.next().await {
        done(result??);
    }
    Ok(())
}

/// Returns the start of the run, also in Unix milliseconds.
fn choose_start(arguments: &ClusterArguments) -> (Instant, u64) {
    let now = clock();
    let wanted = arguments.start_at.unwrap_or(now);
    let difference = Duration::from_millis(wanted.0.abs_diff(now.0));
    if wanted > now {
        note(format_args!("waiting {difference:.1?} for the start at {wanted}"));
        return (Instant::now() + difference, wanted.0);
    }
    if wanted < now {
        note(format_args!("warning: starting {difference:.1?} late; choose a later --start-at next time"));
    }
    (Instant::now(), now.0)
}

/// Shows progress until all tasks have finished.
async fn finish(mut tasks: Tasks, state: &RunState, start: Instant) -> Result<()> {
    let mut ticks = interval_at(start, progress::INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut open = Vec::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => note(status(state, start.elapsed())),
            finished = tasks.join_next() => match finished {
                Some(clients) => open.extend(clients?),
                None => return Ok(()),
            },
        }
    }
}

fn status(state: &RunState, elapsed: Duration) -> String {
    let Some(previous) = elapsed.checked_sub(Duration::from_secs(1)) else {
        return format!("starting: {}", state.workload);
    };
    let length = state.workload.length();
    let phase = if previous < state.workload.warm_up() {
        "warming up"
    } else if previous < length {
        "measuring"
    } else {
        "draining"
    };
    let mut measurements = state.measurements.lock();
    let Second { sent, delivered, latency_us_max, .. } = *measurements.second(previous);
    format!(
        "{phase}, {} of {} s: {sent} sent/s, {delivered} delivered/s, slowest {:.1} ms, {} errors",
        elapsed.as_secs(),
        length.as_secs(),
        latency_us_max as f64 / 1e3,
        measurements.errors.values().sum::<u64>()
    )
}
