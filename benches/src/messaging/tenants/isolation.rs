//! Measures a quiet tenant beside one workload, and the servers until the busy tenant is suspended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::join_all;
use revoq_proto::v1::Transition;
use revoq_proto::v1::selector::Selector;
use tokio::time::sleep;

use super::TenantsArguments;
use super::busy::{BusyTenant, Load};
use super::probes::{Probe, on_probe_thread};
use super::tenant::Tenant;
use super::workload::Workload;
use crate::report::progress::note;
use crate::report::{Figures, Limit, best_run};
use crate::servers::admin::fenced;
use crate::servers::{ReleaseCluster, Transport};
use crate::system::clock::within;
use crate::system::usage::{ResourceUsage, UsageMeter};

const LATENCY_MS_MAX: f64 = 20.0;
/// The limit on a connect, on a fence, and on the time until the servers are idle.
const WAIT_MS_MAX: f64 = 1_000.0;
/// The servers are idle once they together use at most this many cores for [`IDLE_WINDOW`].
const IDLE_CORES_MAX: f64 = 0.15;
const IDLE_WINDOW: Duration = Duration::from_millis(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The servers keep freed memory, which would hide the growth in the next workload.
const REUSE_GROWTH_MIB_MAX: f64 = 16.0;
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn limits(workload: Workload, runs: &[Figures]) -> Vec<Limit> {
    let limits = [
        ("message_p99_ms", LATENCY_MS_MAX),
        ("puback_p99_ms", LATENCY_MS_MAX),
        ("resume_p99_ms", LATENCY_MS_MAX),
        ("retained_p99_ms", LATENCY_MS_MAX),
        ("connect_max_ms", WAIT_MS_MAX),
        ("suspension_max_ms", WAIT_MS_MAX),
        ("busy_fence_ms", WAIT_MS_MAX),
        ("idle_after_ms", WAIT_MS_MAX),
        ("memory_growth_mib", workload.memory_mib_max()),
    ];
    let limits = limits.into_iter().filter_map(|(figure, limit)| {
        let name = format!("{workload}.{figure}");
        best_run(&name, Figures::values(runs, &name), limit)
    });
    limits.collect()
}

/// Adds the figures of a workload, including the number of failures. Returns whether the cluster can run another.
pub(super) fn measure(
    workload: Workload,
    cluster: &ReleaseCluster,
    arguments: &TenantsArguments,
    figures: &mut Figures,
) -> bool {
    let memory = MemoryGrowth::watch(cluster.processes());
    let mut run = WorkloadRun { workload, cluster, arguments, figures, failures: 0, is_idle: false };
    let measured = on_probe_thread(run.measure());
    run.record(measured);
    let growth_mib = memory.peak_mib();
    run.add("memory_growth_mib", growth_mib);
    run.add("failures", run.failures.into());
    run.is_idle && run.failures == 0 && growth_mib <= REUSE_GROWTH_MIB_MAX
}

struct WorkloadRun<'a> {
    workload: Workload,
    cluster: &'a ReleaseCluster,
    arguments: &'a TenantsArguments,
    figures: &'a mut Figures,
    failures: u32,
    is_idle: bool,
}

impl WorkloadRun<'_> {
    async fn measure(&mut self) -> Result<()> {
        let (load, probes) = within(SETUP_TIMEOUT, "creating the tenants", self.create_tenants()).await?;
        let prepared = load.run(self.workload.prepare(load.busy.clone()));
        let prepared = within(SETUP_TIMEOUT, "preparing the workload", prepared).await;
        if prepared.is_ok() {
            load.busy.start();
            self.probe(probes).await;
            let answered = self.until_answered(&load.busy).await;
            self.record(answered);
        }
        self.record(prepared);
        self.add_counts(&load.busy);
        self.suspend(&load.busy).await
    }

    async fn create_tenants(&self) -> Result<(Load, Vec<Probe>)> {
        let nodes = self.cluster.addresses(Transport::Tls);
        let quiet = Tenant::create(self.cluster, format!("quiet-{}", self.workload)).await?;
        let busy = Tenant::create(self.cluster, format!("busy-{}", self.workload)).await?;
        let mut probes = Probe::basic(&quiet, &nodes).await?;
        if self.workload.uses_message_log() {
            probes.extend(Probe::of_message_log(&quiet, &nodes).await?);
        }
        Ok((Load::new(busy, self.cluster, self.arguments)?, probes))
    }

    async fn probe(&mut self, mut probes: Vec<Probe>) {
        let duration = self.arguments.duration();
        let timeout = self.arguments.stall_timeout();
        let all = join_all(probes.iter_mut().map(|probe| probe.repeat(duration, timeout))).await;
        for (probe, samples) in probes.iter().zip(all) {
            let name = probe.name();
            let latency = samples.due();
            self.add(&format!("{name}_samples"), samples.performed().count as f64);
            if !matches!(probe, Probe::Connect { .. } | Probe::Suspension { .. }) {
                self.add(&format!("{name}_p99_ms"), latency.p99_us / 1e3);
            }
            self.add(&format!("{name}_max_ms"), latency.max_us / 1e3);
            self.record(samples.failure.map_or(Ok(()), Err));
        }
    }

    /// Waits for evidence that the servers have handled the load, without which the other figures mean nothing.
    async fn until_answered(&self, busy: &BusyTenant) -> Result<()> {
        within(self.arguments.stall_timeout(), "waiting for a response to the busy tenant", async {
            loop {
                let counts = busy.counts();
                let is_delivered = counts.deliveries > 0 || !self.workload.has_subscribers();
                if is_delivered && counts.load.accepted + counts.load.refused > 0 {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    fn add_counts(&mut self, busy: &BusyTenant) {
        let counts = busy.counts();
        for (name, count) in [
            ("setup_accepted", counts.setup.accepted),
            ("setup_refused", counts.setup.refused),
            ("sent", counts.load.sent),
            ("accepted", counts.load.accepted),
            ("refused", counts.load.refused),
            ("deliveries", counts.deliveries),
            ("disconnects", counts.disconnects),
        ] {
            self.add(name, count as f64);
        }
        busy.refusals().iter().for_each(|reason| note(format_args!("  the busy tenant got: {reason}")));
    }

    /// The busy tenant's clients keep their connections, so only the suspension can end its work.
    async fn suspend(&mut self, busy: &BusyTenant) -> Result<()> {
        busy.stop_retrying();
        let started = Instant::now();
        let tenant = Selector::Tenant(busy.tenant.name.clone());
        let suspension = fenced(&self.cluster.channel, Transition::Suspend, tenant);
        let confirmed =
            within(self.arguments.stall_timeout(), "suspending the busy tenant", suspension).await;
        self.add("busy_fence_ms", started.elapsed().as_secs_f64() * 1e3);
        self.record(confirmed.map(drop));
        let idle_since = until_idle(&self.cluster.processes()).await?;
        self.is_idle = idle_since.is_some();
        self.add("idle_after_ms", (idle_since.unwrap_or_else(Instant::now) - started).as_secs_f64() * 1e3);
        if !self.is_idle {
            note(format_args!("  the servers were still busy after {:.1?}", started.elapsed()));
        }
        Ok(())
    }

    fn add(&mut self, name: &str, value: f64) {
        self.figures.add(&self.workload.to_string(), name, value);
    }

    fn record(&mut self, result: Result<()>) {
        if let Err(error) = result {
            note(format_args!("  FAILED: {error:#}"));
            self.failures += 1;
        }
    }
}

/// Returns the start of the first idle window, or `None` after [`IDLE_TIMEOUT`].
async fn until_idle(processes: &[u32]) -> Result<Option<Instant>> {
    let budget_us = IDLE_CORES_MAX * IDLE_WINDOW.as_secs_f64() * 1e6;
    let end = Instant::now() + IDLE_TIMEOUT;
    while Instant::now() < end {
        let since = Instant::now();
        let meter = UsageMeter::start(processes)?;
        loop {
            sleep(POLL_INTERVAL).await;
            if meter.read()?.cpu_us() > budget_us {
                break;
            }
            if since.elapsed() >= IDLE_WINDOW {
                return Ok(Some(since));
            }
        }
    }
    Ok(None)
}

/// Samples the private resident memory of all servers together, until it is dropped.
struct MemoryGrowth {
    peak_bytes: Arc<AtomicU64>,
}

impl MemoryGrowth {
    fn watch(processes: Vec<u32>) -> MemoryGrowth {
        // A server that has exited is reported by `until_idle`.
        let read = move || -> u64 {
            processes.iter().flat_map(|id| ResourceUsage::of(*id)).map(|usage| usage.memory).sum()
        };
        let before = read();
        let peak_bytes = Arc::new(AtomicU64::new(0));
        let watched = Arc::downgrade(&peak_bytes);
        tokio::spawn(async move {
            while let Some(peak) = watched.upgrade() {
                peak.fetch_max(read().saturating_sub(before), Ordering::Relaxed);
                sleep(POLL_INTERVAL).await;
            }
        });
        MemoryGrowth { peak_bytes }
    }

    fn peak_mib(&self) -> f64 {
        self.peak_bytes.load(Ordering::Relaxed) as f64 / 1_048_576.0
    }
}
