//! The operations whose waits the scenario `roles` measures. Each kind uses every broker node all the time.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::{join_all, try_join_all};
use revoq_mqtt::Publish;
use revoq_proto::client::{ControlChannel, Options, Persistence};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::passwords_client::PasswordsClient;
use revoq_proto::v1::selector::Selector;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;
use tonic::transport::Channel;

use crate::client::{MqttClient, message, persistent, tls};
use crate::servers::admin::{AUTHORITY, TENANT, issue_many};
use crate::servers::{ReleaseCluster, Transport};
use crate::system::clock::within;

/// A suspension begins at this interval, whether or not the earlier ones have ended.
pub(super) const SUSPENSION_INTERVAL: Duration = Duration::from_millis(100);
/// Per broker node, with one operation at a time.
pub(super) const CONNECT_INTERVAL: Duration = SUSPENSION_INTERVAL;
pub(super) const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long one command tries the replicas.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one operation may take, with all its attempts.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "pencil";
/// The fewest SCRAM iterations that a cluster permits.
const ITERATIONS: u32 = 4_096;

/// The clients of one cluster, ready to begin.
pub(super) struct Probes {
    bundle: Bundle,
    duration: Duration,
    /// The TCP listeners of the broker nodes.
    nodes: Vec<SocketAddr>,
    suspects: Vec<Suspect>,
    /// Usernames that no broker node has cached, so that each connect needs a lookup as well as the message log.
    newcomers: Vec<String>,
}

/// A certificate to suspend, with a session on each broker node.
struct Suspect {
    selector: Selector,
    sessions: Vec<MqttClient>,
}

/// The time from the first attempt of an operation to its success.
#[derive(Clone, Copy)]
struct Wait {
    begun: Instant,
    ended: Instant,
}

struct Suspension {
    /// Until the client of the slowest broker node sees its connection close.
    cut: Wait,
    fence: Wait,
    /// Whether `revoqctl` would have reported an error.
    has_failed: bool,
}

/// All operations of a run.
pub(super) struct Samples {
    suspensions: Vec<Suspension>,
    pubacks: Vec<Wait>,
    connacks: Vec<Wait>,
}

#[derive(Serialize)]
pub(super) struct LongestWaits {
    pub(super) cut_s: f64,
    pub(super) fence_s: f64,
    pub(super) puback_s: f64,
    pub(super) connack_s: f64,
    pub(super) commands: usize,
    /// The suspensions that had to be repeated, or whose fence had to be requested again.
    pub(super) failed_commands: usize,
}

impl Probes {
    /// Creates the credentials and opens the sessions for a run of `duration`.
    pub(super) async fn connect(cluster: &ReleaseCluster, duration: Duration) -> Result<Probes> {
        let count = usize::try_from(duration.as_millis().div_ceil(SUSPENSION_INTERVAL.as_millis()))?;
        let issued = issue_many(&cluster.channel, AUTHORITY, count).await?;
        let newcomers: Vec<_> = (0..count).map(|n| format!("newcomer-{n}")).collect();
        set_passwords(&cluster.channel, &newcomers).await?;
        let shared = tls::config(std::slice::from_ref(&cluster.root))?;
        let addresses = cluster.addresses(Transport::Tls);
        let mut suspects = Vec::new();
        for (n, certificate) in issued.into_iter().enumerate() {
            let config = tls::with_certificate(&shared, certificate.leaf)?;
            let connect = async |address: &SocketAddr| {
                MqttClient::connect(*address, config.clone(), &format!("suspect-{n}-{}", address.port()))
                    .await
            };
            let sessions = try_join_all(addresses.iter().map(connect)).await?;
            suspects.push(Suspect { selector: certificate.selector, sessions });
        }
        let nodes = cluster.addresses(Transport::Tcp);
        Ok(Probes { bundle: cluster.bundle.clone(), duration, nodes, suspects, newcomers })
    }

    /// Begins operations from `start` until the run's duration is over, and waits until all have succeeded. The
    /// commands list each replica first in turn, beginning with `first_replica`.
    pub(super) async fn run(mut self, start: Instant, first_replica: usize) -> Result<Samples> {
        let suspects = std::mem::take(&mut self.suspects);
        let end = start + self.duration;
        let probes = &self;
        let suspensions = (0_u32..).zip(suspects).map(|(n, suspect)| async move {
            sleep_until(start + SUSPENSION_INTERVAL * n).await;
            let channel = probes.control_channel(first_replica + n as usize)?;
            within(OPERATION_TIMEOUT, "suspending a certificate", suspect.suspend(&channel)).await
        });
        // `join_all` gives each of many futures its own waker. A failure is reported when all have ended.
        let suspensions = async { join_all(suspensions).await.into_iter().collect::<Result<Vec<_>>>() };
        let pubacks = try_join_all(self.nodes.iter().map(|node| publishes(*node, end)));
        let connacks = try_join_all(self.nodes.iter().map(|node| self.connects(*node, end)));
        let (suspensions, pubacks, connacks) = tokio::try_join!(suspensions, pubacks, connacks)?;
        Ok(Samples { suspensions, pubacks: pubacks.concat(), connacks: connacks.concat() })
    }

    /// Like each run of `revoqctl`, a command has new connections, and knows nothing about failed replicas.
    fn control_channel(&self, first_replica: usize) -> Result<ControlChannel> {
        let mut endpoints = self.bundle.endpoints.clone();
        endpoints.rotate_left(first_replica % self.bundle.endpoints.len());
        Ok(ControlChannel::new(&endpoints, &self.bundle.identity().into(), Options::default())?)
    }

    /// Connects new devices with persistent sessions.
    async fn connects(&self, node: SocketAddr, end: Instant) -> Result<Vec<Wait>> {
        let connect = async |n: usize| {
            let mut connect = persistent(&format!("newcomer-{n}-{}", node.port()))?;
            connect.username = Some(self.newcomers[n % self.newcomers.len()].parse()?);
            connect.password = Some(PASSWORD.into());
            MqttClient::open(node, None, connect).await.map(drop)
        };
        repeat(CONNECT_INTERVAL, end, connect).await.context("connecting with a persistent session")
    }
}

/// Creates a device with [`PASSWORD`] for each username.
async fn set_passwords(channel: &Channel, usernames: &[String]) -> Result<()> {
    let verifier = revoq_admin::scram::verifier(PASSWORD, ITERATIONS)?;
    let set = async |username: &String| {
        let request = v1::SetPasswordRequest {
            tenant: TENANT.into(),
            username: username.clone(),
            device: username.clone(),
            verifier: Some((&verifier).into()),
            client_id: String::new(),
            ..Default::default()
        };
        PasswordsClient::new(channel.clone()).set(request).await
    };
    try_join_all(usernames.iter().map(set)).await?;
    Ok(())
}

/// Publishes retained messages, whose PUBACKs wait for the message log.
async fn publishes(node: SocketAddr, end: Instant) -> Result<Vec<Wait>> {
    let name = format!("publisher-{}", node.port());
    let mut connected = None;
    let publish = async |_| {
        let mut client = match connected.take() {
            Some(client) => client,
            None => MqttClient::open(node, None, persistent(&name)?).await?,
        };
        client.publish(Publish { retain: true, ..message(name.parse()?, "probe") }).await?;
        connected = Some(client);
        Ok(())
    };
    repeat(PUBLISH_INTERVAL, end, publish).await.context("publishing")
}

/// Runs numbered operations one after another until `end`, and repeats each until it succeeds.
async fn repeat(
    interval: Duration,
    end: Instant,
    mut operation: impl AsyncFnMut(usize) -> Result<()>,
) -> Result<Vec<Wait>> {
    let mut waits = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        while let Err(error) =
            within(OPERATION_TIMEOUT, "waiting for a response", operation(waits.len())).await
        {
            if begun.elapsed() >= OPERATION_TIMEOUT {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
        waits.push(Wait::since(begun));
        sleep_until(begun + interval).await;
    }
    Ok(waits)
}

impl Suspect {
    /// Does what `revoqctl certificate suspend --wait` does, and repeats each step that fails.
    async fn suspend(self, channel: &ControlChannel) -> Result<Suspension> {
        let begun = Instant::now();
        let has_failed = Cell::new(false);
        let request = v1::TransitionRequest {
            transition: v1::Transition::Suspend.into(),
            selector: Some(v1::Selector { selector: Some(self.selector) }),
            ..Default::default()
        };
        let transition = |channel: Channel| {
            let request = request.clone();
            async move {
                match CredentialsClient::new(channel).transition(revoq_proto::without_wait(request)).await {
                    Ok(response) => Ok(response.into_inner().revision),
                    // An earlier attempt whose response was lost may have suspended the certificate.
                    Err(status) => revoq_proto::repeat::unchanged(&status)
                        .map(|response| response.revision)
                        .ok_or(status),
                }
            }
        };
        let fence = async {
            let change =
                Persistence::CHANGE.with_patience(COMMAND_TIMEOUT).with_answer_timeout(COMMAND_TIMEOUT);
            let revision = until_success(&has_failed, || channel.call(change, transition)).await;
            let read = Persistence::READ.with_patience(COMMAND_TIMEOUT);
            until_success(&has_failed, || channel.call(read, move |channel| follow_fence(channel, revision)))
                .await;
            Wait::since(begun)
        };
        let cut = async {
            join_all(self.sessions.into_iter().map(MqttClient::wait_for_disconnect)).await;
            Wait::since(begun)
        };
        let (cut, fence) = tokio::join!(cut, fence);
        Ok(Suspension { cut, fence, has_failed: has_failed.get() })
    }
}

async fn until_success<T, F>(has_failed: &Cell<bool>, call: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, Status>>,
{
    loop {
        match call().await {
            Ok(response) => return response,
            Err(_) => has_failed.set(true),
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn follow_fence(channel: Channel, revision: u64) -> Result<(), Status> {
    let mut updates =
        CredentialsClient::new(channel).fence(v1::FenceRequest { revision }).await?.into_inner();
    while let Some(update) = updates.message().await? {
        if update.complete {
            return Ok(());
        }
    }
    Err(Status::unavailable("the fence stream ended early"))
}

impl Wait {
    fn since(begun: Instant) -> Wait {
        Wait { begun, ended: Instant::now() }
    }
}

impl Samples {
    /// Returns the longest waits, counting only their parts after `origin`.
    pub(super) fn longest_after(&self, origin: Instant) -> LongestWaits {
        LongestWaits {
            cut_s: longest_s(self.suspensions.iter().map(|suspension| &suspension.cut), origin),
            fence_s: longest_s(self.suspensions.iter().map(|suspension| &suspension.fence), origin),
            puback_s: longest_s(&self.pubacks, origin),
            connack_s: longest_s(&self.connacks, origin),
            commands: self.suspensions.len(),
            failed_commands: self.suspensions.iter().filter(|suspension| suspension.has_failed).count(),
        }
    }
}

fn longest_s<'a>(waits: impl IntoIterator<Item = &'a Wait>, origin: Instant) -> f64 {
    let after_origin = |wait: &Wait| wait.ended.saturating_duration_since(wait.begun.max(origin));
    waits.into_iter().map(after_origin).max().unwrap_or_default().as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_of_a_wait_after_the_origin_counts() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let waits = [Wait { begun: at(0), ended: at(5) }, Wait { begun: at(6), ended: at(8) }];
        for (origin, expected) in [(0, 5.0), (2, 3.0), (4, 2.0), (9, 0.0)] {
            assert!((longest_s(&waits, at(origin)) - expected).abs() < f64::EPSILON, "from {origin} s");
        }
    }
}
