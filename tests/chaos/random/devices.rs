//! Simulated devices that connect to any broker and publish, and an observer on each broker that records
//! deliveries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_mqtt::{Packet, PacketId, QoS, Version};
use revoq_tests::history::{OperationOutcome, OperationRequest};
use revoq_tests::{ConnectRejection, DeviceWithCertificate, MqttTestClient};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::workload::{BROKERS, ChaosWorkload, WorkloadCredential};

/// The timeout for CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// A device abandons its session after receiving nothing for this long. It exceeds the lease plus grace
/// period.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The interval between publishes, in milliseconds. A device keeps publishing even if the broker is paused.
const PUBLISH_INTERVAL_MS: std::ops::Range<u64> = 30..400;
/// The intended duration of a session, in milliseconds.
const SESSION_DURATION_MS: std::ops::Range<u64> = 50..6_000;
/// The pause between two sessions, in milliseconds.
const OFFLINE_TIME_MS: std::ops::Range<u64> = 20..400;
/// The pause before an observer reconnects.
const OBSERVER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connects, publishes and disconnects repeatedly, until the workload ends.
pub(super) async fn run_device(workload: Arc<ChaosWorkload>, process: u32, mut random: SmallRng) {
    while workload.is_running() {
        let strict = random.random_bool(0.8);
        let credential = workload.pick_like(&mut random, |credential| credential.is_allowed() || !strict);
        let broker = random.random_range(0..BROKERS);
        if let Some(client) = connect(&workload, process, &credential, broker).await {
            let identity = SessionIdentity { process, credential: credential.number, broker: number(broker) };
            credential.sessions.fetch_add(1, Ordering::Relaxed);
            DeviceSession { workload: &workload, identity, client, waiting: VecDeque::new() }
                .run(&credential.fenced, &mut random)
                .await;
            credential.sessions.fetch_sub(1, Ordering::Relaxed);
        }
        workload.pause(Duration::from_millis(random.random_range(OFFLINE_TIME_MS))).await;
    }
}

/// Converts a broker's index to its number in the history.
fn number(broker: usize) -> u16 {
    u16::try_from(broker).expect("a few brokers")
}

/// Records a connection attempt, and returns the client if it was accepted.
pub(super) async fn connect(
    workload: &ChaosWorkload,
    process: u32,
    credential: &WorkloadCredential,
    broker: usize,
) -> Option<MqttTestClient> {
    let address = workload.fleet.broker(broker);
    let operation = workload.recorder.invoke(
        process,
        credential.number,
        OperationRequest::Connect { broker: number(broker) },
    );
    let client_id = format!("device-{process}");
    let attempt = MqttTestClient::connect(address, Arc::clone(&credential.tls), Version::V5, &client_id);
    let (outcome, client) = match timeout(CONNECT_TIMEOUT, attempt).await {
        Ok(Ok(Ok(client))) => (OperationOutcome::Served, Some(client)),
        Ok(Ok(Err(refused))) => (classify_rejection(&refused), None),
        Ok(Err(_)) | Err(_) => (OperationOutcome::Unknown, None),
    };
    workload.recorder.respond(operation, outcome);
    client
}

/// Classifies a rejection. A connection that breaks without an alert may have been accepted first.
fn classify_rejection(refused: &ConnectRejection) -> OperationOutcome {
    match refused {
        ConnectRejection::ConnAck(_) => OperationOutcome::Denied,
        ConnectRejection::Tls(text) if text.contains("fatal alert") => OperationOutcome::Denied,
        ConnectRejection::Tls(_) => OperationOutcome::Unknown,
    }
}

/// Identifies a session in the history.
#[derive(Clone, Copy)]
struct SessionIdentity {
    process: u32,
    credential: u32,
    broker: u16,
}

struct DeviceSession<'a> {
    workload: &'a ChaosWorkload,
    identity: SessionIdentity,
    client: MqttTestClient,
    /// The operations that await a response, each with its packet identifier, or `None` for a ping.
    waiting: VecDeque<(Option<PacketId>, usize)>,
}

impl DeviceSession<'_> {
    /// Publishes until the session's time is up or the broker ends it. Sends immediately when a fence
    /// completes.
    async fn run(mut self, fenced: &Notify, random: &mut SmallRng) {
        let leaves = Instant::now() + Duration::from_millis(random.random_range(SESSION_DURATION_MS));
        let mut last_received = Instant::now();
        while self.workload.is_running() && last_received.elapsed() < SILENCE_MAX {
            let leaving = Instant::now() >= leaves;
            if leaving && self.waiting.is_empty() {
                return;
            }
            if !leaving && self.send(random.random_bool(0.2)).await.is_err() {
                return self.end();
            }
            let end = Instant::now() + Duration::from_millis(random.random_range(PUBLISH_INTERVAL_MS));
            while let Some(rest) = end.checked_duration_since(Instant::now()) {
                let received = tokio::select! {
                    received = timeout(rest, self.client.receive()) => received,
                    () = fenced.notified() => break,
                };
                match received {
                    Ok(Ok(packet)) => {
                        last_received = Instant::now();
                        self.handle_packet(&packet);
                    }
                    Ok(Err(_)) => return self.end(),
                    Err(_) => break,
                }
            }
        }
    }

    /// Sends PINGREQ, or publishes a message that holds its own operation number.
    async fn send(&mut self, is_ping: bool) -> Result<()> {
        let SessionIdentity { process, credential, broker } = self.identity;
        let recorder = &self.workload.recorder;
        if is_ping {
            let operation = recorder.invoke(process, credential, OperationRequest::Ping { broker });
            self.waiting.push_back((None, operation));
            self.client.send(&Packet::PingReq).await?;
        } else {
            let operation = recorder.invoke(process, credential, OperationRequest::Publish { broker });
            self.waiting.push_back((None, operation));
            let id = self.client.publish(&format!("devices/{process}"), &operation.to_string()).await?;
            self.waiting.back_mut().expect("just pushed").0 = Some(id);
        }
        Ok(())
    }

    /// Matches a response to the oldest operation that awaits it.
    fn handle_packet(&mut self, packet: &Packet) {
        let id = match packet {
            Packet::PubAck(ack) if (ack.reason as u8) < 0x80 => Some(ack.packet_id),
            Packet::PingResp => None,
            _ => return,
        };
        if let Some(place) = self.waiting.iter().position(|(waits_for, _)| *waits_for == id)
            && let Some((_, number)) = self.waiting.remove(place)
        {
            self.workload.recorder.respond(number, OperationOutcome::Served);
        }
    }

    /// Records all pending operations as denied, because the broker has ended the session.
    fn end(self) {
        for (_, number) in self.waiting {
            self.workload.recorder.respond(number, OperationOutcome::Denied);
        }
    }
}

/// Records every device message that one broker delivers, until the workload ends.
pub(super) async fn observe(workload: Arc<ChaosWorkload>, broker: usize, device: DeviceWithCertificate) {
    while workload.is_running() {
        tokio::select! {
            () = workload.stop.cancelled() => return,
            () = listen(&workload, broker, &device) => {}
        }
        workload.pause(OBSERVER_RETRY_DELAY).await;
    }
}

async fn listen(workload: &ChaosWorkload, broker: usize, device: &DeviceWithCertificate) {
    let Ok(tls) = workload.fleet.tls(Some(&device.leaf)) else { return };
    let address = workload.fleet.broker(broker);
    let client_id = format!("observer-{broker}");
    let attempt = MqttTestClient::connect(address, tls, Version::V5, &client_id);
    let Ok(Ok(Ok(mut client))) = timeout(CONNECT_TIMEOUT, attempt).await else { return };
    let subscribed = timeout(CONNECT_TIMEOUT, client.subscribe_at("devices/#", QoS::AtMostOnce)).await;
    if matches!(subscribed, Ok(Ok(()))) {
        client.listen(|publish| _ = workload.recorder.deliver(&publish.payload)).await;
    }
}
