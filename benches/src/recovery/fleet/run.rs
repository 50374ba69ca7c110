//! The events of one cluster, and the verification after each.

use std::mem::take;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use tokio::time::sleep;

use super::arguments::{CredentialKind, Event, FleetArguments, seconds};
use super::ceiling::Ceiling;
use super::credentials::FleetTenant;
use super::fences::FenceProbe;
use super::monitor::{BrokerMonitor, CpuMeter};
use super::results::EventResults;
use super::{diagnostics, failover};
use crate::devices::{
    Backend, Behavior, Connector, DevicePool, DeviceReport, Network, Pace, TELEMETRY_FILTER,
    count_online_statuses,
};
use crate::report::progress::note;
use crate::servers::{ReleaseCluster, WorkCounts};
use crate::system::clock::now_ns;

const BYSTANDERS: usize = 10;
/// Devices that never connect, for timing fences.
const SPARES: usize = 20;
const PROGRESS_INTERVAL_S: f64 = 5.0;

/// The clients of a run. They are numbered in this order: devices, revoked devices, bystanders, the backend,
/// spare devices.
pub(super) struct FleetRun<'a> {
    arguments: &'a FleetArguments,
    tenant: FleetTenant,
    /// `None` for an existing cluster.
    cluster: Option<&'a mut ReleaseCluster>,
    devices: DevicePool,
    revoked: DevicePool,
    /// Devices that connect before a storm, and publish every second. They have their own process, so they
    /// keep that pace.
    bystanders: DevicePool,
    backend: Backend,
    status_reader: Connector,
    fences: FenceProbe,
    monitor: BrokerMonitor,
    first_unused_number: usize,
    /// The message log commands per device in the latest storm, apart from telemetry.
    commands: f64,
}

impl<'a> FleetRun<'a> {
    /// Creates the credentials and the client processes. The devices use `network`, and other clients `tls`.
    pub(super) async fn prepare(
        arguments: &'a FleetArguments,
        tenant: FleetTenant,
        [network, tls]: [&Network; 2],
        cluster: Option<&'a mut ReleaseCluster>,
    ) -> Result<FleetRun<'a>> {
        let started = Instant::now();
        let behavior = arguments.behavior();
        let credentials = tenant.provision(arguments).await.context("creating the credentials")?;
        if arguments.presence {
            tenant.control.set("events", "on").await?;
        }
        let (devices, revoked) = credentials.split_at(arguments.devices);
        let backend_number = credentials.len() + BYSTANDERS;
        let spares = backend_number + 1..backend_number + 1 + SPARES;
        let others = tenant.issue(credentials.len()..spares.end).await?;
        let status_reader = tls.connector(backend_number, others[BYSTANDERS].clone())?;
        let frequent = Behavior::Fleet { period_s: 1, backoff_ms: arguments.backoff_ms };
        let run = FleetRun {
            devices: DevicePool::start(network, behavior, 0, devices).await?,
            revoked: DevicePool::start(tls, behavior, devices.len(), revoked).await?,
            bystanders: DevicePool::start(tls, frequent, credentials.len(), &others[..BYSTANDERS]).await?,
            backend: Backend::start(status_reader.clone(), TELEMETRY_FILTER).await?,
            monitor: BrokerMonitor::new(cluster.as_deref())?,
            first_unused_number: spares.end,
            commands: 0.0,
            fences: FenceProbe::new(tenant.clone(), spares),
            arguments,
            tenant,
            cluster,
            status_reader,
        };
        let processes = run.devices.processes().len();
        note(format_args!(
            "  setup: {} devices in {processes} process(es), {:.1?}",
            devices.len(),
            started.elapsed()
        ));
        Ok(run)
    }

    /// Runs and prints the events, up to the first that leaves devices offline.
    pub(super) async fn run(&mut self, finished: &mut Vec<EventResults>) -> Result<()> {
        self.revoked.connect(Pace::WithinMs(self.arguments.backoff_ms)).await?;
        for event in self.arguments.events() {
            note(format_args!("  {event}"));
            let mut results = EventResults::new(event);
            let outcome = Box::pin(self.run_event(&mut results)).await;
            results.print();
            finished.push(results);
            if !outcome.with_context(|| event.to_string())? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the time limit passed before all devices were online.
    async fn run_event(&mut self, results: &mut EventResults) -> Result<bool> {
        let mut is_complete = true;
        let elections = self.count_elections(results.event).await?;
        match results.event {
            Event::Rest => self.rest(results).await?,
            Event::Failover => {
                let arguments = self.arguments;
                let first = self.first_unused_number;
                failover::measure(arguments, self.local()?, first, results).await?;
            }
            Event::Ceiling => {
                let cluster = self.cluster.as_deref().context("this event needs a local cluster")?;
                let mut ceiling = Ceiling::start(self.arguments, cluster, &self.tenant.control).await?;
                ceiling.measure(&mut self.fences, self.commands, results).await?;
            }
            _ => is_complete = self.bring_online(results).await?,
        }
        if let Some((before, after)) = elections.zip(self.count_elections(results.event).await?) {
            results.set("elections", after - before);
        }
        let verified = if is_complete { self.verify(results).await } else { Ok(()) };
        self.record_connections(results).await?;
        self.monitor.record(results).await?;
        verified.map(|()| is_complete)
    }

    async fn rest(&mut self, results: &mut EventResults) -> Result<()> {
        let meter = self.cpu_meter()?;
        sleep(seconds(self.arguments.rest_s)).await;
        let (elapsed_s, roles) = meter.read()?;
        for (role, cpu_s) in roles {
            results.set(&format!("cores_{role}"), cpu_s / elapsed_s);
        }
        self.devices.update().await?;
        self.record_lags(elapsed_s, results);
        results.set("messages_per_s", self.devices.report.activity.puback_ns.len() as f64 / elapsed_s);
        results.set_latency("puback", pubacks_ns(&self.devices.report));
        diagnostics::measure(self.arguments, &self.tenant, results).await
    }

    async fn bring_online(&mut self, results: &mut EventResults) -> Result<bool> {
        let arguments = self.arguments;
        self.bystanders.connect(Pace::InFlight(BYSTANDERS)).await?;
        let are_online =
            self.bystanders.until(arguments.timeout(), |report| report.online == BYSTANDERS).await?;
        ensure!(
            are_online,
            "the bystanders cannot connect: {:?}",
            self.bystanders.report.activity.failed_attempts.0
        );
        match results.event {
            Event::Suspension => self.suspend().await?,
            Event::Restart => self.restart().await?,
            _ => {}
        }
        let commands = self.count_commands().await?;
        let meter = self.cpu_meter()?;
        let started_ns = now_ns();
        self.devices.report.activity.lags_ns.clear();
        let is_complete = self.follow(&meter, started_ns, results).await?;
        self.record_lags((now_ns() - started_ns) as f64 / 1e9, results);
        let report = &self.devices.report;
        if is_complete {
            let last_ns = report.activity.arrivals_ns.iter().copied().fold(started_ns, u64::max);
            results.set("all_online_s", (last_ns - started_ns) as f64 / 1e9);
            for (role, cpu_s) in meter.read()?.1 {
                results.set(&format!("cpu_{role}_us"), cpu_s * 1e6 / arguments.devices as f64);
            }
        }
        results.require_none("devices_offline", arguments.devices - report.online);
        let stall_s = results.timeline.longest_stall_s();
        results.set("longest_stall_s", stall_s);
        if stall_s > arguments.stall_s.into() {
            results.violations.push(format!("no progress for {stall_s:.1} s"));
        }
        results.set("sessions_resumed", report.activity.resumed as f64);
        results.set_latency("puback", pubacks_ns(report));
        self.bystanders.update().await?;
        results.set_latency("puback_bystanders", pubacks_ns(&self.bystanders.report));
        if let Some((before, after)) = commands.zip(self.count_commands().await?) {
            self.commands = (after - before) / arguments.devices as f64;
        }
        self.bystanders.disconnect().await?;
        self.fences.record(results).await;
        Ok(is_complete)
    }

    /// Lets the devices connect, and observes the cluster until all are online or the time limit has passed.
    async fn follow(
        &mut self,
        meter: &CpuMeter,
        started_ns: u64,
        results: &mut EventResults,
    ) -> Result<bool> {
        let arguments = self.arguments;
        let event = results.event;
        let mut next_line_s = PROGRESS_INTERVAL_S;
        let observe = |report: &DeviceReport| {
            let elapsed_s = ((now_ns() - started_ns) / 1_000_000) as f64 / 1e3;
            results.timeline.0.push((elapsed_s, report.online as f64));
            if elapsed_s >= next_line_s {
                next_line_s += PROGRESS_INTERVAL_S;
                print_progress(elapsed_s, report, meter);
            }
            report.online == arguments.devices
        };
        let devices = async {
            match event {
                Event::First => self.devices.connect(Pace::WithinMs(0)).await?,
                Event::Outage => self.devices.connect(Pace::WithinMs(arguments.backoff_ms)).await?,
                Event::Steady => self.devices.connect(Pace::InFlight(arguments.in_flight)).await?,
                Event::Suspension => {
                    self.tenant.transition_all(arguments.credentials, Transition::Reactivate).await?;
                }
                Event::Restart | Event::Rest | Event::Failover | Event::Ceiling => {}
            }
            self.devices.until(arguments.timeout(), observe).await
        };
        let fences = async {
            // Until a node has started, fences wait for its predecessor.
            if let (Event::Restart, Some(cluster)) = (event, &self.cluster) {
                cluster.until_nodes_are_ready().await?;
            }
            self.fences.run(Duration::from_millis(arguments.fence_every_ms.into())).await
        };
        tokio::select! {
            is_complete = devices => is_complete,
            failed = fences => failed,
            never = self.monitor.run() => never,
        }
    }

    async fn suspend(&mut self) -> Result<()> {
        let kind = self.arguments.credentials;
        let started = Instant::now();
        let revision = self.tenant.transition_all(kind, Transition::Suspend).await?;
        self.tenant.control.fence(revision).await?;
        note(format_args!("    the fleet's suspension was confirmed after {:.1?}", started.elapsed()));
        // The bystanders and the backend have issued certificates, in the same tenant.
        self.until_offline(matches!(kind, CredentialKind::Issued | CredentialKind::Password)).await
    }

    async fn restart(&mut self) -> Result<()> {
        self.local()?.kill().await?;
        self.until_offline(true).await?;
        let started = Instant::now();
        self.local()?.restart().await?;
        note(format_args!(
            "    the replicas were ready after {:.1?}; the broker nodes start now",
            started.elapsed()
        ));
        self.devices.take_activity().await?;
        self.monitor = BrokerMonitor::new(self.cluster.as_deref())?;
        Ok(())
    }

    /// Waits for the disconnects that the event intends, and excludes them from its results.
    async fn until_offline(&mut self, affects_all_clients: bool) -> Result<()> {
        let limit = self.arguments.timeout();
        let bystanders = affects_all_clients.then_some(&mut self.bystanders);
        for pool in std::iter::once(&mut self.devices).chain(bystanders) {
            let is_offline = pool.until(limit, |report| report.online == 0).await?;
            ensure!(is_offline, "{} devices are still connected after {limit:?}", pool.report.online);
            pool.take_activity().await?;
        }
        if affects_all_clients {
            let started = Instant::now();
            while self.backend.take_dropped().total() == 0 {
                ensure!(started.elapsed() < limit, "the backend is still connected after {limit:?}");
                sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    async fn verify(&mut self, results: &mut EventResults) -> Result<()> {
        sleep(seconds(self.arguments.settle_s)).await;
        let devices = self.arguments.devices;
        let online =
            count_online_statuses(&self.status_reader, devices).await.context("reading the statuses")?;
        results.require_none("statuses_not_online", devices - online);
        self.devices.update().await?;
        let ids = [&mut self.devices, &mut self.bystanders]
            .map(|pool| take(&mut pool.report.acknowledged))
            .concat();
        results.set("messages_acknowledged", ids.len() as f64);
        results.require_none("messages_lost", self.backend.count_missing(ids).await);
        Ok(())
    }

    fn record_lags(&self, elapsed_s: f64, results: &mut EventResults) {
        results.set_lags(
            &self.devices.report.activity.lags_ns,
            elapsed_s * self.devices.processes().len() as f64,
        );
    }

    async fn record_connections(&mut self, results: &mut EventResults) -> Result<()> {
        let activity = self.devices.take_activity().await?;
        results.set("failed_attempts", activity.failed_attempts.total() as f64);
        results.failed_attempts = activity.failed_attempts;
        results.dropped = activity.dropped;
        results.dropped.merge(self.bystanders.take_activity().await?.dropped);
        results.dropped.merge(self.backend.take_dropped());
        results.require_none("clients_dropped", results.dropped.total());
        if self.arguments.revoked > 0 {
            let revoked = self.revoked.take_activity().await?;
            results.set("revoked_attempts", revoked.failed_attempts.total() as f64);
            results.require_none("revoked_accepted", revoked.arrivals_ns.len().max(revoked.dropped.total()));
        }
        Ok(())
    }

    /// Returns the commands of a local cluster's message log, minus two for each telemetry message: its publish,
    /// and the backend's acknowledgement. Acknowledgements can share a command, so a long --period-s is more exact.
    async fn count_commands(&self) -> Result<Option<f64>> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let messages = self.devices.report.acknowledged.len() + self.bystanders.report.acknowledged.len();
        Ok(Some(WorkCounts::read(cluster).await?.message_log_commands - 2.0 * messages as f64))
    }

    /// Returns `None` for an existing cluster, and for an event that kills replicas.
    async fn count_elections(&self, event: Event) -> Result<Option<f64>> {
        match &self.cluster {
            Some(cluster) if !matches!(event, Event::Restart | Event::Failover) => {
                cluster.count_elections().await.map(Some)
            }
            _ => Ok(None),
        }
    }

    fn cpu_meter(&self) -> Result<CpuMeter> {
        let clients = [&self.devices, &self.revoked, &self.bystanders].map(DevicePool::processes).concat();
        CpuMeter::start(&clients, self.cluster.as_deref())
    }

    fn local(&mut self) -> Result<&mut ReleaseCluster> {
        self.cluster.as_deref_mut().context("this event needs a local cluster")
    }
}

/// A message that still waits for its PUBACK counts with its age.
fn pubacks_ns(report: &DeviceReport) -> Vec<u64> {
    report.activity.puback_ns.iter().chain(&report.unacknowledged_ns).copied().collect()
}

fn print_progress(elapsed_s: f64, report: &DeviceReport, meter: &CpuMeter) {
    let cpu = match meter.read() {
        Ok((_, roles)) => {
            roles.iter().map(|(role, s)| format!("{role} {s:.1}")).collect::<Vec<_>>().join(", ")
        }
        Err(error) => error.to_string(),
    };
    let failed = &report.activity.failed_attempts;
    let commonest = failed.0.iter().max_by_key(|(_, count)| **count);
    note(format_args!(
        "    {elapsed_s:>4.0} s: {} online, {} dropped, {} failed attempts{}; CPU s: {cpu}",
        report.online,
        report.activity.dropped.total(),
        failed.total(),
        commonest.map_or_default(|(cause, count)| format!(" ({count}: {cause})")),
    ));
}
