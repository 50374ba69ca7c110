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
use revoq_tests::history::{Action, Outcome};
use revoq_tests::{Client, Device, Refused};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::scene::{BROKERS, Credential, Scene};

/// The timeout for CONNACK.
const CONNECTS_WITHIN: Duration = Duration::from_secs(4);
/// A device abandons its session after receiving nothing for this long. It exceeds the lease plus grace
/// period.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The interval between publishes, in milliseconds. A device keeps publishing even if the broker is paused.
const PUBLISHES: std::ops::Range<u64> = 30..400;
/// The intended duration of a session, in milliseconds.
const STAYS: std::ops::Range<u64> = 50..6_000;
/// The pause between two sessions, in milliseconds.
const LEAVES: std::ops::Range<u64> = 20..400;
/// The pause before an observer reconnects.
const OBSERVES_AGAIN: Duration = Duration::from_millis(100);

/// Connects, publishes and disconnects repeatedly, until the workload ends.
pub(super) async fn roam(scene: Arc<Scene>, process: u32, mut random: SmallRng) {
    while scene.goes_on() {
        let strict = random.random_bool(0.8);
        let credential = scene.pick_like(&mut random, |credential| credential.is_welcome() || !strict);
        let broker = random.random_range(0..BROKERS);
        if let Some(client) = connect(&scene, process, &credential, broker).await {
            let place = Place { process, credential: credential.number, broker: number(broker) };
            credential.sessions.fetch_add(1, Ordering::Relaxed);
            Session { scene: &scene, place, client, waiting: VecDeque::new() }
                .live(&credential.fenced, &mut random)
                .await;
            credential.sessions.fetch_sub(1, Ordering::Relaxed);
        }
        scene.pause(Duration::from_millis(random.random_range(LEAVES))).await;
    }
}

/// Converts a broker's index to its number in the history.
fn number(broker: usize) -> u16 {
    u16::try_from(broker).expect("a few brokers")
}

/// Records a connection attempt, and returns the client if it was accepted.
pub(super) async fn connect(
    scene: &Scene,
    process: u32,
    credential: &Credential,
    broker: usize,
) -> Option<Client> {
    let address = scene.fleet.broker(broker);
    let asked = scene.recorder.ask(process, credential.number, Action::Connect { broker: number(broker) });
    let client_id = format!("device-{process}");
    let attempt = Client::connect(address, Arc::clone(&credential.tls), Version::V5, &client_id);
    let (outcome, client) = match timeout(CONNECTS_WITHIN, attempt).await {
        Ok(Ok(Ok(client))) => (Outcome::Served, Some(client)),
        Ok(Ok(Err(refused))) => (kept_out(&refused), None),
        Ok(Err(_)) | Err(_) => (Outcome::Unknown, None),
    };
    scene.recorder.answer(asked, outcome);
    client
}

/// Classifies a rejection. A connection that breaks without an alert may have been accepted first.
fn kept_out(refused: &Refused) -> Outcome {
    match refused {
        Refused::ConnAck(_) => Outcome::Denied,
        Refused::Tls(text) if text.contains("fatal alert") => Outcome::Denied,
        Refused::Tls(_) => Outcome::Unknown,
    }
}

/// Identifies a session in the history.
#[derive(Clone, Copy)]
struct Place {
    process: u32,
    credential: u32,
    broker: u16,
}

struct Session<'a> {
    scene: &'a Scene,
    place: Place,
    client: Client,
    /// The operations that await a response, each with its packet identifier, or `None` for a ping.
    waiting: VecDeque<(Option<PacketId>, usize)>,
}

impl Session<'_> {
    /// Publishes until the session's time is up or the broker ends it. Sends immediately when a fence
    /// completes.
    async fn live(mut self, fenced: &Notify, random: &mut SmallRng) {
        let leaves = Instant::now() + Duration::from_millis(random.random_range(STAYS));
        let mut heard = Instant::now();
        while self.scene.goes_on() && heard.elapsed() < SILENCE_MAX {
            let leaving = Instant::now() >= leaves;
            if leaving && self.waiting.is_empty() {
                return;
            }
            if !leaving && self.send(random.random_bool(0.2)).await.is_err() {
                return self.end();
            }
            let end = Instant::now() + Duration::from_millis(random.random_range(PUBLISHES));
            while let Some(rest) = end.checked_duration_since(Instant::now()) {
                let received = tokio::select! {
                    received = timeout(rest, self.client.receive()) => received,
                    () = fenced.notified() => break,
                };
                match received {
                    Ok(Ok(packet)) => {
                        heard = Instant::now();
                        self.hear(&packet);
                    }
                    Ok(Err(_)) => return self.end(),
                    Err(_) => break,
                }
            }
        }
    }

    /// Sends PINGREQ, or publishes a message that holds its own operation number.
    async fn send(&mut self, sign_of_life: bool) -> Result<()> {
        let Place { process, credential, broker } = self.place;
        let recorder = &self.scene.recorder;
        if sign_of_life {
            let asked = recorder.ask(process, credential, Action::Ping { broker });
            self.waiting.push_back((None, asked));
            self.client.send(&Packet::PingReq).await?;
        } else {
            let asked = recorder.ask(process, credential, Action::Publish { broker });
            self.waiting.push_back((None, asked));
            let id = self.client.publish(&format!("devices/{process}"), &asked.to_string()).await?;
            self.waiting.back_mut().expect("just pushed").0 = Some(id);
        }
        Ok(())
    }

    /// Matches a response to the oldest operation that awaits it.
    fn hear(&mut self, packet: &Packet) {
        let id = match packet {
            Packet::PubAck(ack) if (ack.reason as u8) < 0x80 => Some(ack.packet_id),
            Packet::PingResp => None,
            _ => return,
        };
        if let Some(place) = self.waiting.iter().position(|(waits_for, _)| *waits_for == id)
            && let Some((_, number)) = self.waiting.remove(place)
        {
            self.scene.recorder.answer(number, Outcome::Served);
        }
    }

    /// Records all pending operations as denied, because the broker has ended the session.
    fn end(self) {
        for (_, number) in self.waiting {
            self.scene.recorder.answer(number, Outcome::Denied);
        }
    }
}

/// Records every device message that one broker delivers, until the workload ends.
pub(super) async fn observe(scene: Arc<Scene>, broker: usize, device: Device) {
    while scene.goes_on() {
        tokio::select! {
            () = scene.stop.cancelled() => return,
            () = listen(&scene, broker, &device) => {}
        }
        scene.pause(OBSERVES_AGAIN).await;
    }
}

async fn listen(scene: &Scene, broker: usize, device: &Device) {
    let Ok(tls) = scene.fleet.tls(Some(&device.leaf)) else { return };
    let address = scene.fleet.broker(broker);
    let client_id = format!("observer-{broker}");
    let attempt = Client::connect(address, tls, Version::V5, &client_id);
    let Ok(Ok(Ok(mut client))) = timeout(CONNECTS_WITHIN, attempt).await else { return };
    let subscribed = timeout(CONNECTS_WITHIN, client.subscribe_at("devices/#", QoS::AtMostOnce)).await;
    if matches!(subscribed, Ok(Ok(()))) {
        client.listen(|publish| _ = scene.recorder.deliver(&publish.payload)).await;
    }
}
