//! Suspends certificates during a storm, and measures the time until the live nodes have cut their sessions.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::client::MqttClient;
use crate::devices::{Credential, Network};
use crate::load::CONNECTS_IN_FLIGHT;
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{IssuedCertificate, transition};
use crate::system::clock::{now_ns, within};

const CUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The certificates to suspend, each with one session on every live node.
pub(super) struct SuspensionTargets(Vec<(Selector, Vec<MqttClient>)>);

/// Durations from the call, for the slowest live node.
#[derive(Debug, Serialize)]
pub(super) struct SuspensionResults {
    /// An upper bound on the time until no further packet can pass.
    pub(super) cut: LatencySummary,
    /// Until the client sees its socket close.
    pub(super) closed: LatencySummary,
    pub(super) failures: Vec<String>,
    /// Whether the certificates ran out before the end of the storm.
    ended_early: bool,
}

impl SuspensionTargets {
    pub(super) async fn connect(issued: Vec<IssuedCertificate>, live: &Network) -> Result<SuspensionTargets> {
        let targets = issued.into_iter().enumerate().map(async |(n, issued)| {
            let connector = live.connector(n, Credential::Certificate(issued.leaf))?;
            let sessions =
                try_join_all((0..connector.nodes()).map(|node| connector.open_clean(node))).await?;
            anyhow::Ok((issued.selector, sessions))
        });
        stream::iter(targets).buffer_unordered(CONNECTS_IN_FLIGHT).try_collect().await.map(SuspensionTargets)
    }

    /// Starts one suspension per interval until `storm` completes. A slow suspension does not delay the next,
    /// so that a stall has its full weight in the percentiles.
    pub(super) async fn suspend_during<T>(
        mut self,
        storm: impl Future<Output = T>,
        channel: &Channel,
        every: Duration,
    ) -> (T, SuspensionResults) {
        let mut storm = pin!(storm);
        let mut running = JoinSet::new();
        let mut ended_early = false;
        let mut ticks = tokio::time::interval(every);
        ticks.reset();
        let outcome = loop {
            if let Some((selector, sessions)) = self.0.pop() {
                let cut = suspend(channel.clone(), selector, sessions);
                running.spawn(within(CUT_TIMEOUT, "suspending", cut));
            } else {
                ended_early = true;
            }
            tokio::select! {
                _ = ticks.tick() => {}
                outcome = &mut storm => break outcome,
            }
        };
        let results = running.join_all().await;
        let errors = results.iter().filter_map(|result| result.as_ref().err());
        let results = SuspensionResults {
            cut: LatencySummary::of(results.iter().flatten().map(|(cut, _)| *cut)),
            closed: LatencySummary::of(results.iter().flatten().map(|(_, closed)| *closed)),
            failures: errors.map(|error| format!("{error:#}")).collect(),
            ended_early,
        };
        (outcome, results)
    }
}

/// Returns the nanoseconds until the sessions are cut, and until their sockets are closed.
async fn suspend(channel: Channel, selector: Selector, sessions: Vec<MqttClient>) -> Result<(u64, u64)> {
    let nodes = sessions.len();
    let called = now_ns();
    let closed = async {
        let reasons = join_all(sessions.into_iter().map(MqttClient::wait_for_disconnect)).await;
        // A busy node may reset the socket without a DISCONNECT.
        let expected = [ReasonCode::AdministrativeAction as u8, 0];
        ensure!(
            reasons.iter().all(|reason| expected.contains(reason)),
            "unexpected reason codes {reasons:02x?}"
        );
        Ok(now_ns())
    };
    let (confirmed, closed) = tokio::try_join!(until_confirmed(channel, selector, nodes), closed)?;
    Ok((confirmed.min(closed) - called, closed - called))
}

/// Suspends a certificate, and returns a time by which `nodes` nodes had confirmed the suspension. The
/// fence itself does not complete, because it waits for the node that was killed.
async fn until_confirmed(channel: Channel, selector: Selector, nodes: usize) -> Result<u64> {
    let revision = transition(&channel, v1::Transition::Suspend, selector).await?.revision;
    let committed = now_ns();
    let mut client = v1::credentials_client::CredentialsClient::new(channel);
    let mut updates = client.fence(v1::FenceRequest { revision }).await?.into_inner();
    while let Some(update) = updates.message().await? {
        let cut = update.nodes.iter().filter(|node| node.state() == v1::FenceState::Confirmed);
        // Updates are rate limited, so prefer the leader's own timing. It is 0 if unknown.
        let times: Vec<u64> = cut
            .map(|node| match node.confirmed_micros {
                0 => now_ns(),
                micros => now_ns().min(committed + micros * 1_000),
            })
            .collect();
        if times.len() == nodes {
            return Ok(times.into_iter().fold(committed, u64::max));
        }
    }
    bail!("the fence of revision {revision} completed without confirmation from every live node")
}

impl std::fmt::Display for SuspensionResults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} suspensions, and {} that failed", self.cut.count, self.failures.len())?;
        for (label, times) in [("cut on all live nodes", self.cut), ("sockets closed", self.closed)] {
            let [p50, p99, max] = [times.p50_us, times.p99_us, times.max_us].map(|us| us / 1e3);
            write!(f, "; {label}, ms: p50 {p50:.1}, p99 {p99:.1}, max {max:.1}")?;
        }
        if self.ended_early {
            f.write_str("; they ended before the storm, so raise --suspensions or --suspend-every-ms")?;
        }
        Ok(())
    }
}
