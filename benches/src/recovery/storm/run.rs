//! One storm, from issuing the certificates to the last will.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::time::Instant;

use super::StormArguments;
use super::suspensions::{SuspensionResults, SuspensionTargets};
use crate::devices::{Backend, Behavior, Credential, DevicePool, Network, Pace, WILL_FILTER};
use crate::report::progress::Progress;
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, issue_many};
use crate::servers::{ByRole, ReleaseCluster, Transport};
use crate::system::clock::{now_ns, within};
use crate::system::usage::UsageMeter;

/// Applies only to the setup. The storm has no limit.
const CONNECTS_IN_FLIGHT: usize = 256;

/// The results of one storm.
#[derive(Debug, Serialize)]
pub(super) struct StormRun {
    /// From the kill until the last SUBACK, or `None` after a timeout.
    pub(super) all_served_s: Option<f64>,
    /// From the kill until each client's SUBACK.
    pub(super) kill_to_served: LatencySummary,
    /// Clients whose CONNACK had Session Present.
    resumed: usize,
    /// Failed attempts to reconnect, by cause.
    retries: BTreeMap<String, usize>,
    /// Clients whose will reached the backend.
    wills: usize,
    pub(super) suspensions: SuspensionResults,
    /// CPU time during the storm, per session.
    cpu_us: ByRole,
    clients_cpu_us: f64,
    memory_mib: ByRole,
}

/// Runs a storm, prints its results and stops the cluster.
pub(super) async fn measure(arguments: &StormArguments, mut cluster: ReleaseCluster) -> Result<StormRun> {
    let (mut fleet, backend, targets) = prepare(arguments, &cluster).await?;
    let victim = cluster.nodes.pop().context("no broker node")?;
    let sessions = arguments.sessions;
    let roles = cluster.roles().await?;
    let servers = UsageMeter::start(&cluster.processes())?;
    let clients = UsageMeter::start(&fleet.processes())?;
    let killed_ns = now_ns();
    // Sends SIGKILL without waiting, because the storm begins while the kernel is still closing the sockets.
    drop(victim);
    let storm = async {
        until_all_arrive(arguments, &mut fleet, "    served").await?;
        anyhow::Ok((servers.read()?, clients.read()?.cpu_us()))
    };
    let every = Duration::from_millis(arguments.suspend_every_ms.into());
    let (usage, suspensions) = targets.suspend_during(storm, &cluster.channel, every).await;
    println!("  {suspensions}");
    let (servers, clients) = usage?;
    let activity = fleet.take_activity().await?;
    ensure!(activity.dropped.total() <= sessions, "a live node closed connections: {:?}", activity.dropped.0);
    let served = LatencySummary::of(activity.arrivals_ns.iter().map(|at| at.saturating_sub(killed_ns)));
    let is_complete = served.count == sessions as u64;
    let resumed = activity.resumed;
    let [p50, p99, last] = [served.p50_us, served.p99_us, served.max_us].map(|us| us / 1e6);
    println!(
        "  {} served, {resumed} resumed: p50 {p50:.2} s, p99 {p99:.2} s, last {last:.2} s",
        served.count
    );
    activity.failed_attempts.0.iter().for_each(|(cause, count)| println!("  {count} retries after: {cause}"));
    let cpu_us = roles.sum(&servers, |process| process.cpu_us / sessions as f64);
    let memory_mib = roles.memory_mib(&servers);
    let clients_cpu_us = clients / sessions as f64;
    println!("  CPU µs per session: {cpu_us:.0}, clients {clients_cpu_us:.0}; memory MiB: {memory_mib:.0}");
    let wills = sessions - backend.count_missing((0..sessions as u64).collect()).await;
    println!("  {wills} wills received within {:.2} s", (now_ns() - killed_ns) as f64 / 1e9);
    cluster.stop().await?;
    Ok(StormRun {
        all_served_s: is_complete.then_some(last),
        kill_to_served: served,
        resumed,
        retries: activity.failed_attempts.0,
        wills,
        suspensions,
        cpu_us,
        clients_cpu_us,
        memory_mib,
    })
}

/// Connects the devices to the last node, and the sessions to be suspended to the others.
async fn prepare(
    arguments: &StormArguments,
    cluster: &ReleaseCluster,
) -> Result<(DevicePool, Backend, SuspensionTargets)> {
    let started = Instant::now();
    let timeout = arguments.timeout();
    let sessions = arguments.sessions;
    let nodes = cluster.addresses(Transport::Tls);
    let (_victim, live) = nodes.split_last().context("no broker node")?;
    let count = arguments.certificates() + arguments.suspensions;
    let mut issued =
        within(timeout, "issuing certificates", issue_many(&cluster.channel, AUTHORITY, count)).await?;
    println!("  setup: {count} certificates after {:.1?}", started.elapsed());
    let live = Network::local(live.iter().copied());
    let targets = SuspensionTargets::connect(issued.split_off(arguments.certificates()), &live);
    let targets = within(timeout, "connecting the sessions to be suspended", targets).await?;
    let credentials = issued.iter().map(|issued| Credential::Certificate(issued.leaf.clone()));
    let credentials: Vec<_> = credentials.cycle().take(sessions).collect();
    let backend = live.connector(sessions, credentials[0].clone())?;
    let backend = Backend::start(backend, WILL_FILTER).await?;
    let mut fleet = DevicePool::start(&Network::local(nodes), Behavior::Storm, 0, &credentials).await?;
    fleet.connect(Pace::InFlight(CONNECTS_IN_FLIGHT)).await?;
    until_all_arrive(arguments, &mut fleet, "    connected").await?;
    let connected = fleet.take_activity().await?.arrivals_ns.len();
    ensure!(
        connected == sessions,
        "only {connected} sessions connected within {timeout:?}; raise --timeout-s"
    );
    println!("  setup: {sessions} sessions after {:.1?}", started.elapsed());
    Ok((fleet, backend, targets))
}

/// Prints the progress until every device has subscribed, or the time limit has passed.
async fn until_all_arrive(
    arguments: &StormArguments,
    fleet: &mut DevicePool,
    label: &'static str,
) -> Result<()> {
    let mut progress = Progress::new(label, arguments.sessions);
    let mut counted = 0;
    let waiting = fleet.until(arguments.timeout(), |report| {
        progress.advance(report.activity.arrivals_ns.len() - counted);
        counted = report.activity.arrivals_ns.len();
        counted >= arguments.sessions
    });
    waiting.await.map(drop)
}

impl StormRun {
    /// Fails unless every session, will and suspension is accounted for.
    pub(super) fn check(&self, sessions: usize) -> Result<()> {
        let served = self.kill_to_served.count;
        ensure!(
            self.all_served_s.is_some(),
            "only {served} of {sessions} sessions were served within --timeout-s"
        );
        ensure!(self.resumed == sessions, "only {} of {sessions} sessions were resumed", self.resumed);
        ensure!(self.wills == sessions, "only {} of {sessions} wills arrived", self.wills);
        let failures = &self.suspensions.failures;
        ensure!(
            failures.is_empty(),
            "{} suspensions failed, the first with: {}",
            failures.len(),
            failures[0]
        );
        Ok(())
    }
}
