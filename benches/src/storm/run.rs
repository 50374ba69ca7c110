//! One storm, from issuing the certificates to the last will.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rustls::ClientConfig;
use serde::Serialize;
use tokio::time::Instant;

use super::StormArguments;
use super::devices::{DeviceFleet, FleetPlan};
use super::suspensions::{SuspensionResults, SuspensionTargets};
use crate::clock::{now_ns, within};
use crate::load::{ClientTlsCredentials, tls};
use crate::replica::AUTHORITY;
use crate::servers::{ByRole, ReleaseCluster, TcpOrTls, issue_certificate};
use crate::statistics::LatencySummary;
use crate::usage::{ResourceUsage, UsageMeter};

const ISSUES_IN_FLIGHT: usize = 64;
/// How long wills may take to arrive after the last session is served.
const WILLS_TIMEOUT: Duration = Duration::from_secs(30);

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
    let (mut fleet, targets) = prepare(arguments, &cluster).await?;
    let (victim, sessions) = (cluster.nodes.pop().context("no broker node")?, arguments.sessions);
    let roles = cluster.roles().await?;
    // A `UsageMeter` of this process would include its children, the servers.
    let own_cpu_us = || ResourceUsage::of(std::process::id()).map(|usage| usage.cpu_us as f64);
    let (servers, clients) = (UsageMeter::start(&cluster.processes())?, own_cpu_us()?);
    let killed_ns = now_ns();
    // Sends SIGKILL without waiting, because the storm begins while the kernel is still closing the sockets.
    drop(victim);
    let storm = async {
        fleet.wait_for(sessions, "served", arguments.timeout(), |progress| progress.served_ns.len()).await?;
        anyhow::Ok((servers.read()?, own_cpu_us()? - clients))
    };
    let every = Duration::from_millis(arguments.suspend_every_ms.into());
    let (usage, suspensions) = targets.suspend_during(storm, &cluster.channel, every).await;
    println!("  {suspensions}");
    let (servers, clients) = usage?;
    let served = LatencySummary::of(fleet.progress.served_ns.iter().map(|at| at.saturating_sub(killed_ns)));
    let (is_complete, resumed) = (served.count == sessions as u64, fleet.progress.resumed);
    let [p50, p99, last] = [served.p50_us, served.p99_us, served.max_us].map(|us| us / 1e6);
    println!(
        "  {} served, {resumed} resumed: p50 {p50:.2} s, p99 {p99:.2} s, last {last:.2} s",
        served.count
    );
    fleet.progress.retries.iter().for_each(|(cause, count)| println!("  {count} retries after: {cause}"));
    let (cpu_us, memory_mib) =
        (roles.sum(&servers, |process| process.cpu_us / sessions as f64), roles.memory_mib(&servers));
    let clients_cpu_us = clients / sessions as f64;
    println!("  CPU µs per session: {cpu_us:.0}, clients {clients_cpu_us:.0}; memory MiB: {memory_mib:.0}");
    if is_complete {
        fleet.wait_for(sessions, "wills", WILLS_TIMEOUT, |progress| progress.wills.len()).await?;
    }
    let wills = fleet.progress.wills.len();
    println!("  {wills} wills received within {:.2} s", (now_ns() - killed_ns) as f64 / 1e9);
    cluster.stop().await?;
    Ok(StormRun {
        all_served_s: is_complete.then_some(last),
        kill_to_served: served,
        resumed,
        retries: fleet.progress.retries,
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
) -> Result<(DeviceFleet, SuspensionTargets)> {
    let (started, timeout, sessions) = (Instant::now(), arguments.timeout(), arguments.sessions);
    let mut live: Vec<_> = cluster.targets(TcpOrTls::Tls).iter().map(|target| target.address).collect();
    let victim = live.pop().context("no broker node")?;
    let count = arguments.certificates() + arguments.suspensions;
    let mut issued = within(timeout, "issuing certificates", issue(cluster, count)).await?;
    println!("  setup: {count} certificates after {:.1?}", started.elapsed());
    let targets = SuspensionTargets::connect(issued.split_off(arguments.certificates()), &live);
    let targets = within(timeout, "connecting the sessions to be suspended", targets).await?;
    let tls = issued.into_iter().map(|(_, tls)| tls).collect();
    let mut fleet = DeviceFleet::start(FleetPlan { sessions, tls, victim, live })?;
    fleet.wait_for(sessions, "connected", timeout, |progress| progress.connected).await?;
    let connected = fleet.progress.connected;
    ensure!(
        connected == sessions,
        "only {connected} sessions connected within {timeout:?}; raise --timeout-s"
    );
    println!("  setup: {sessions} sessions after {:.1?}", started.elapsed());
    Ok((fleet, targets))
}

/// Issues certificates, and returns the fingerprint and a client configuration for each.
async fn issue(cluster: &ReleaseCluster, count: usize) -> Result<Vec<(Vec<u8>, Arc<ClientConfig>)>> {
    let one = |n| async move {
        let issued = issue_certificate(cluster.channel.clone(), AUTHORITY, format!("storm-{n}")).await?;
        let credentials = ClientTlsCredentials { root: cluster.root.clone(), leaf: issued.leaf };
        Ok((issued.fingerprint, tls(&credentials, false)?))
    };
    stream::iter(0..count).map(one).buffer_unordered(ISSUES_IN_FLIGHT).try_collect().await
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
