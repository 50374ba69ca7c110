//! The operations of the quiet tenant, which are repeated and timed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{Disconnect, Packet, Publish, ReasonCode};
use revoq_proto::v1::Transition;
use revoq_proto::v1::selector::Selector;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::transport::Channel;

use super::tenant::Tenant;
use crate::client::tls::to_localhost;
use crate::client::{BufferedStream, MqttClient, Socket, message, persistent};
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, fenced, issue_certificate_in};
use crate::system::clock::within;

const PAYLOAD: [u8; 100] = [b'x'; 100];

/// Runs `work` on a runtime that has this thread to itself, so that no other task delays a probe.
pub(super) fn on_probe_thread<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::task::block_in_place(|| {
        Builder::new_current_thread().enable_all().build()?.block_on(Box::pin(work))
    })
}

/// One kind of operation, and the clients that perform it.
pub(super) enum Probe {
    /// From a PUBLISH on the first node until a clean session on the last receives it.
    Message(Box<ClientPair>),
    /// From a PUBLISH for a persistent session until its PUBACK.
    PubAck(Box<ClientPair>),
    /// From opening a socket until CONNACK, on each node in turn.
    Connect { nodes: Vec<SocketAddr>, tls: Arc<ClientConfig> },
    /// From the CONNECT of a persistent session until CONNACK.
    Resume { node: SocketAddr, tls: Arc<ClientConfig> },
    /// From a SUBSCRIBE until its retained message arrives.
    Retained(Box<MqttClient>),
    /// From the call that suspends a certificate until its fence.
    Suspension { channel: Channel, certificate: Selector },
}

pub(super) struct ClientPair {
    publisher: MqttClient,
    subscriber: MqttClient,
    message: Publish,
}

/// The times of one probe.
pub(super) struct Samples {
    durations: Vec<Duration>,
    interval: Duration,
    /// The error that ended the probe early. The failed operation has a duration too.
    pub(super) failure: Option<anyhow::Error>,
}

impl Probe {
    pub(super) async fn message(tenant: &Tenant, nodes: &[SocketAddr]) -> Result<Probe> {
        let subscriber = MqttClient::connect(nodes[nodes.len() - 1], tenant.tls.clone(), "clean").await?;
        Ok(Probe::Message(ClientPair::connect(tenant, nodes[0], subscriber, "clean").await?))
    }

    /// Returns the probes that every workload has.
    pub(super) async fn basic(tenant: &Tenant, nodes: &[SocketAddr]) -> Result<Vec<Probe>> {
        let channel = tenant.channel.clone();
        let spare = issue_certificate_in(channel.clone(), &tenant.name, AUTHORITY, "spare".into()).await?;
        Ok(vec![
            Probe::message(tenant, nodes).await?,
            Probe::Connect { nodes: nodes.to_vec(), tls: tenant.tls.clone() },
            Probe::Suspension { channel, certificate: spare.selector },
        ])
    }

    /// Returns the probes that depend on the message log.
    pub(super) async fn of_message_log(tenant: &Tenant, nodes: &[SocketAddr]) -> Result<Vec<Probe>> {
        let node = nodes[nodes.len() - 1];
        let tls = &tenant.tls;
        let subscriber = MqttClient::open(node, Some(tls.clone()), persistent("persistent")?).await?;
        let pair = ClientPair::connect(tenant, nodes[0], subscriber, "persistent").await?;
        let mut resuming = MqttClient::open(node, Some(tls.clone()), persistent("resuming")?).await?;
        resuming.subscribe("resuming").await?;
        disconnect(resuming).await?;
        let mut reader = MqttClient::connect(node, tls.clone(), "reader").await?;
        reader.publish(Publish { retain: true, ..message("retained".parse()?, &PAYLOAD[..]) }).await?;
        let resume = Probe::Resume { node, tls: tls.clone() };
        Ok(vec![Probe::PubAck(pair), resume, Probe::Retained(Box::new(reader))])
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Probe::Message(_) => "message",
            Probe::PubAck(_) => "puback",
            Probe::Connect { .. } => "connect",
            Probe::Resume { .. } => "resume",
            Probe::Retained(_) => "retained",
            Probe::Suspension { .. } => "suspension",
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(match self {
            Probe::Message(_) => 10,
            Probe::PubAck(_) | Probe::Retained(_) => 20,
            Probe::Resume { .. } => 40,
            Probe::Connect { .. } => 100,
            Probe::Suspension { .. } => 250,
        })
    }

    /// Performs one operation after another, at least one, until `duration` has passed or one fails.
    pub(super) async fn repeat(&mut self, duration: Duration, stall_timeout: Duration) -> Samples {
        let mut samples = Samples { durations: Vec::new(), interval: self.interval(), failure: None };
        let mut ticks = interval(samples.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let end = Instant::now() + duration;
        while samples.failure.is_none() && (samples.durations.is_empty() || Instant::now() < end) {
            ticks.tick().await;
            let started = Instant::now();
            let timed = within(stall_timeout, self.name(), self.perform()).await;
            samples.durations.push(*timed.as_ref().unwrap_or(&started.elapsed()));
            samples.failure = timed.err();
        }
        samples
    }

    /// Returns the duration of the timed part.
    async fn perform(&mut self) -> Result<Duration> {
        let started = Instant::now();
        let elapsed;
        match self {
            Probe::Message(pair) => {
                pair.publisher.send(&Packet::Publish(pair.message.clone())).await?;
                pair.subscriber.receive().await?;
                elapsed = started.elapsed();
                let response = pair.publisher.read().await?;
                ensure!(matches!(response, Some(Packet::PubAck(_))), "expected PUBACK, got {response:?}");
            }
            Probe::PubAck(pair) => {
                pair.publisher.publish(pair.message.clone()).await?;
                elapsed = started.elapsed();
                pair.subscriber.receive().await?;
            }
            Probe::Connect { nodes, tls } => {
                let client = MqttClient::connect(nodes[0], tls.clone(), "newcomer").await?;
                elapsed = started.elapsed();
                nodes.rotate_left(1);
                disconnect(client).await?;
            }
            Probe::Resume { node, tls } => elapsed = resume(*node, tls.clone()).await?,
            Probe::Retained(reader) => {
                reader.subscribe("retained").await?;
                reader.receive().await?;
                elapsed = started.elapsed();
            }
            Probe::Suspension { channel, certificate } => {
                fenced(channel, Transition::Suspend, certificate.clone()).await?;
                elapsed = started.elapsed();
                fenced(channel, Transition::Reactivate, certificate.clone()).await?;
            }
        }
        Ok(elapsed)
    }
}

impl ClientPair {
    async fn connect(
        tenant: &Tenant,
        node: SocketAddr,
        mut subscriber: MqttClient,
        topic: &str,
    ) -> Result<Box<ClientPair>> {
        subscriber.subscribe(topic).await?;
        let publisher = MqttClient::connect(node, tenant.tls.clone(), &format!("{topic}-publisher")).await?;
        Ok(Box::new(ClientPair { publisher, subscriber, message: message(topic.parse()?, &PAYLOAD[..]) }))
    }
}

impl Samples {
    /// Summarizes the operations that were performed.
    pub(super) fn performed(&self) -> LatencySummary {
        summarize(self.durations.iter().copied())
    }

    /// Also counts each operation that was due during a slow one, with the time that it would have waited.
    /// Otherwise a long stall would be a single sample, which a percentile hides.
    pub(super) fn due(&self) -> LatencySummary {
        let next = |wait: &Duration| wait.checked_sub(self.interval).filter(|rest| !rest.is_zero());
        summarize(self.durations.iter().flat_map(|duration| std::iter::successors(Some(*duration), next)))
    }
}

fn summarize(durations: impl Iterator<Item = Duration>) -> LatencySummary {
    LatencySummary::of(durations.map(|duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
}

/// Returns the time from CONNECT to CONNACK.
async fn resume(node: SocketAddr, tls: Arc<ClientConfig>) -> Result<Duration> {
    let tcp = TcpStream::connect(node).await?;
    tcp.set_nodelay(true)?;
    let stream = BufferedStream::open(Socket::Tokio(tcp), Some(to_localhost(tls)?)).await?;
    let started = Instant::now();
    let (client, ack) = MqttClient::over(stream, persistent("resuming")?).await?;
    let elapsed = started.elapsed();
    ensure!(ack.session_present, "the session was lost");
    disconnect(client).await?;
    Ok(elapsed)
}

/// Waits until the node closes the connection, so that the next one is no takeover.
async fn disconnect(mut client: MqttClient) -> Result<()> {
    client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?;
    client.wait_for_disconnect().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_stall_reaches_the_percentile() {
        let mut durations = vec![Duration::from_millis(1); 400];
        durations.push(Duration::from_secs(1));
        let samples = Samples { durations, interval: Duration::from_millis(10), failure: None };
        assert!(samples.performed().p99_us < 2_000.0);
        assert_eq!(samples.due().count, 500);
        assert!(samples.due().p99_us > 900_000.0);
    }
}
