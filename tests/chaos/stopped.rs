//! A broker that is paused for longer than its lease and grace period, and then resumes. No traffic may pass
//! for a device that was denied during the pause.
//!
//! The broker is paused at a random moment during a flood, so that its input is partly processed and the
//! kernel's buffers are full. The suspension and its fence complete during the pause.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::RngExt as _;
use revoq_mqtt::{PacketId, QoS, ReasonCode};
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::mqtt::message;
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, SessionEnd,
    TestClusterHost, until,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::{TIMEOUT, fence, rounds};

/// The number of messages in one write of a flood. Together they exceed the size of one read by the broker.
const FLOOD_BATCH: usize = 400;
/// The number of messages that each client sends after the fence, half of them at QoS 1.
const LATE_MESSAGES: u16 = 100;
const LATE_PAYLOAD: &str = "sent after the fence";

/// The messages that a subscriber received.
#[derive(Default)]
struct ReceivedCounts {
    /// Messages sent after the fence.
    late: AtomicUsize,
    /// Messages sent before the pause, and received before (`early`) or after (`after_resume`) the broker
    /// resumed.
    early: AtomicUsize,
    after_resume: AtomicUsize,
    is_resumed: AtomicBool,
}

/// A subscriber that counts messages until its session ends.
struct CountingSubscriber {
    received: Arc<ReceivedCounts>,
    end: JoinHandle<SessionEnd>,
}

impl CountingSubscriber {
    async fn start(
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        client_id: &str,
        filter: &str,
    ) -> Result<CountingSubscriber> {
        let mut client = fleet.connect(0, device, client_id).await?;
        // Use QoS 0, because the broker would disconnect a client that never acknowledges.
        client.subscribe_at(filter, QoS::AtMostOnce).await?;
        let received = Arc::<ReceivedCounts>::default();
        let noted = Arc::clone(&received);
        let end = tokio::spawn(client.listen(move |publish| {
            let count = if publish.payload == LATE_PAYLOAD.as_bytes() {
                &noted.late
            } else if noted.is_resumed.load(Ordering::SeqCst) {
                &noted.after_resume
            } else {
                &noted.early
            };
            count.fetch_add(1, Ordering::SeqCst);
        }));
        Ok(CountingSubscriber { received, end })
    }

    /// Waits for the first message.
    async fn wait_for_message(&self, who: &str) -> Result<()> {
        until(&format!("{who} receives a message"), TIMEOUT, || async {
            Ok((self.received.early.load(Ordering::SeqCst) > 0).then_some(()))
        })
        .await
    }

    /// Records that the broker is about to resume.
    fn mark_resumed(&self) {
        self.received.is_resumed.store(true, Ordering::SeqCst);
    }

    /// Waits for the expired lease to end the session, and checks that no late message arrived.
    async fn finish(self, who: &str) -> Result<()> {
        let end = timeout(TIMEOUT, self.end).await??;
        ensure!(
            matches!(end, SessionEnd::Disconnect(ReasonCode::UseAnotherServer) | SessionEnd::Silent),
            "{who}: {end:?}"
        );
        let count = |of: &AtomicUsize| of.load(Ordering::SeqCst);
        let early = count(&self.received.early);
        let woken = count(&self.received.after_resume);
        let late = count(&self.received.late);
        ensure!(late == 0, "{who} received {late} messages that were sent after the fence");
        eprintln!("{who}: {early} early messages arrived before the broker resumed, {woken} afterwards");
        Ok(())
    }
}

/// The current phase of the flooding clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FloodPhase {
    Flood,
    /// The broker is paused.
    Wait,
    /// The fence is complete.
    Late,
}

/// Publishes at QoS 0 as fast as possible, and sends late messages once the fence is complete.
async fn flood(
    mut client: MqttTestClient,
    topic: &'static str,
    mut phase: watch::Receiver<FloodPhase>,
) -> Result<()> {
    let batch = vec![message(topic, "sent before the fence", None)?; FLOOD_BATCH];
    while *phase.borrow_and_update() == FloodPhase::Flood {
        client.send_all(&batch).await?;
    }
    phase.wait_for(|phase| *phase == FloodPhase::Late).await?;
    send_late(&mut client, topic).await?;
    client.ended().await?;
    Ok(())
}

/// Publishes after the fence, in one write that fits in the kernel's buffers.
async fn send_late(client: &mut MqttTestClient, topic: &str) -> Result<()> {
    let mut packets = Vec::new();
    let mut packet_id = PacketId::FIRST;
    for n in 0..LATE_MESSAGES {
        packets.push(message(topic, LATE_PAYLOAD, (n % 2 == 1).then_some(packet_id))?);
        packet_id = packet_id.next();
    }
    client.send_all(&packets).await?;
    Ok(())
}

/// Pauses the broker at a random moment, suspends a device, and resumes the broker.
async fn pause_once(
    fleet: &ProcessFleet,
    denied: &DeviceWithCertificate,
    bystander: &DeviceWithCertificate,
) -> Result<()> {
    // The topic `up` goes from the denied device to the bystander, and `down` in the opposite direction.
    let bystander_subscriber = CountingSubscriber::start(fleet, bystander, "bystander listens", "up").await?;
    let denied_subscriber = CountingSubscriber::start(fleet, denied, "denied listens", "down").await?;
    let mut late_up = fleet.connect(0, denied, "denied sends later").await?;
    let mut late_down = fleet.connect(0, bystander, "bystander sends later").await?;
    let phase = watch::Sender::new(FloodPhase::Flood);
    let floods = [
        tokio::spawn(flood(fleet.connect(0, denied, "denied floods").await?, "up", phase.subscribe())),
        tokio::spawn(flood(
            fleet.connect(0, bystander, "bystander floods").await?,
            "down",
            phase.subscribe(),
        )),
    ];
    bystander_subscriber.wait_for_message("the bystander").await?;
    denied_subscriber.wait_for_message("the denied device").await?;
    let moment = Duration::from_micros(rand::rng().random_range(0..200_000));
    sleep(moment).await;
    fleet.broker_process(0).pause().await?;
    phase.send_replace(FloodPhase::Wait);

    let fenced = fence(fleet, 0, Transition::Suspend, denied).await?;
    fenced.expect(0, FenceState::Fenced)?;
    eprintln!("paused after {moment:?}");
    fenced.expect_bounded(0, Duration::ZERO)?;
    phase.send_replace(FloodPhase::Late);
    send_late(&mut late_up, "up").await?;
    send_late(&mut late_down, "down").await?;
    bystander_subscriber.mark_resumed();
    denied_subscriber.mark_resumed();
    fleet.broker_process(0).resume().await?;

    bystander_subscriber.finish("the bystander").await?;
    denied_subscriber.finish("the denied device").await?;
    for flood in floods {
        // A flood may fail because its connection was closed during a write. That is acceptable.
        let _ = timeout(TIMEOUT, flood).await??;
    }
    fleet.broker_ready(0, TIMEOUT).await?;
    let refused = fleet.try_connect(0, denied, "denied").await?.err();
    ensure!(matches!(refused, Some(ConnectRejection::ConnAck(_))), "{refused:?}");
    fleet.connect(0, bystander, "bystander").await?.ping().await?;
    fence(fleet, 0, Transition::Reactivate, denied).await?.expect(0, FenceState::Confirmed)?;
    fleet.connect(0, denied, "denied").await?.ping().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_broker_passes_no_traffic_for_a_denied_device() -> Result<()> {
    let settings = vec![("lease", "3s"), ("stale_grace", "0s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 1) }).await?;
    let denied = fleet.issue("denied").await?;
    let bystander = fleet.issue("bystander").await?;
    for round in 0..rounds(3, 60) {
        eprintln!("round {round}");
        pause_once(&fleet, &denied, &bystander).await?;
    }
    let log = fleet.broker_process(0).log();
    ensure!(!log.contains("panicked"), "{} panicked:\n{log}", TestClusterHost::Broker(0));
    Ok(())
}
