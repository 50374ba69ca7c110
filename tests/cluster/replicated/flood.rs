//! A flood of messages to persistent sessions does not block a suspension on the replicas that store them.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use revoq_control::Replica;
use revoq_mqtt::{Packet, PacketId};
use revoq_proto::v1::Transition;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, mqtt};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{connect_persistent, is_long, lab};

const PUBLISHERS: usize = 4;
const SUBSCRIBERS: usize = 2;
/// The number of messages that a publisher sends in one write.
const BATCH: u16 = 32;
/// How long the saturation rate is measured.
const SATURATION_PERIOD: Duration = Duration::from_secs(2);

/// Publishers and subscribers on a dedicated thread, so that the suspensions do not slow them down.
struct MessageFlood {
    end: watch::Sender<bool>,
    /// Returns the number of acknowledged messages.
    running: JoinHandle<Result<u64>>,
    begun: Instant,
}

impl MessageFlood {
    /// Each publisher sends one batch per `period`, but never before the previous batch is acknowledged.
    async fn start(
        lab: &InProcessTestCluster,
        devices: &[DeviceWithCertificate],
        period: Duration,
    ) -> Result<MessageFlood> {
        let (mut publishers, mut subscribers) = (Vec::new(), Vec::new());
        for (n, device) in devices.iter().enumerate() {
            let (mut client, _) = connect_persistent(lab, n % 2, device, "flood").await?;
            if n < SUBSCRIBERS {
                if !client.is_session_present() {
                    client.subscribe("flood").await?;
                }
                subscribers.push(client);
            } else {
                publishers.push(client);
            }
        }
        let (end, ended) = watch::channel(false);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let running = std::thread::spawn(move || {
            runtime.block_on(async {
                let mut receiving = JoinSet::new();
                subscribers.into_iter().for_each(|client| drop(receiving.spawn(receive(client))));
                let publishing = publishers.into_iter().map(|client| publish(client, period, ended.clone()));
                let published = publishing.collect::<JoinSet<_>>().join_all().await;
                ensure!(receiving.try_join_next().is_none(), "a subscriber was cut");
                published.into_iter().sum()
            })
        });
        Ok(MessageFlood { end, running, begun: Instant::now() })
    }

    /// Stops the flood, and returns its rate in messages per second.
    fn stop(self) -> Result<f64> {
        self.end.send_replace(true);
        let published = self.running.join().map_err(|_| anyhow!("the flood panicked"))??;
        Ok(published as f64 / self.begun.elapsed().as_secs_f64())
    }
}

async fn receive(mut client: MqttTestClient) -> Result<()> {
    loop {
        client.next_message().await?;
    }
}

async fn publish(mut client: MqttTestClient, period: Duration, end: watch::Receiver<bool>) -> Result<u64> {
    let ids = (1..=BATCH).filter_map(PacketId::new);
    let batch =
        ids.map(|id| mqtt::message("flood", &"x".repeat(100), Some(id))).collect::<Result<Vec<_>>>()?;
    let (mut ticks, mut published) = (interval(period), 0);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !*end.borrow() {
        ticks.tick().await;
        client.send_all(&batch).await?;
        for _ in &batch {
            match client.receive().await? {
                Packet::PubAck(ack) if !ack.reason.is_error() => published += 1,
                other => bail!("expected PUBACK, received {other:?}"),
            }
        }
    }
    Ok(published)
}

/// Suspends a device with a session on each node. Returns the time from the commit until the last gate shuts.
async fn suspend(
    lab: &InProcessTestCluster,
    leader: &Replica,
    device: &DeviceWithCertificate,
) -> Result<Duration> {
    let sessions = (lab.connect(0, device, "first").await?, lab.connect(1, device, "second").await?);
    let sweeps = (0..lab.brokers()).map(|n| Ok(lab.cluster.broker(n)?.sweeps()));
    let sweeps = sweeps.collect::<Result<Vec<_>>>()?;
    let revision = lab.transition(0, Transition::Suspend, device.selector(), false).await?.revision;
    let mut last = Duration::ZERO;
    for mut sweeps in sweeps {
        let shut = loop {
            let sweep = sweeps.recv().await?;
            if sweep.revision >= revision {
                break sweep.at;
            }
        };
        last = last.max(shut);
    }
    let (first, second) = sessions;
    tokio::try_join!(first.ended(), second.ended())?;
    let committed = leader.applied_at(revision).context("the leader has not applied the revision")?;
    Ok(last.saturating_sub(committed))
}

/// Measures the saturation rate, and returns the period between batches that yields half of it.
async fn half_load_period(lab: &InProcessTestCluster, devices: &[DeviceWithCertificate]) -> Result<Duration> {
    let flood = MessageFlood::start(lab, devices, Duration::from_micros(1)).await?;
    sleep(SATURATION_PERIOD).await;
    let batches = flood.stop()? / 2.0 / f64::from(BATCH) / PUBLISHERS as f64;
    Ok(Duration::try_from_secs_f64(1.0 / batches)?)
}

/// The flood continues until the last suspension has cut its sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_flood_does_not_block_a_suspension() -> Result<()> {
    let suspensions = if is_long() { 500 } else { 10 };
    let lab = lab(3, 2).await?;
    let (mut flooding, mut suspended) = (Vec::new(), Vec::new());
    for n in 0..SUBSCRIBERS + PUBLISHERS {
        flooding.push(lab.issue(&format!("flood-{n}")).await?);
    }
    for n in 0..suspensions {
        suspended.push(lab.issue(&format!("suspended-{n}")).await?);
    }
    let period = if is_long() { half_load_period(&lab, &flooding).await? } else { Duration::from_millis(20) };
    let flood = MessageFlood::start(&lab, &flooding, period).await?;
    let leader = (0..lab.replicas()).filter_map(|n| lab.cluster.replica(n).ok()).find(|one| one.is_leader());
    let leader = leader.context("no replica is the leader")?;
    let mut took = Vec::new();
    for device in &suspended {
        took.push(suspend(&lab, leader, device).await?);
    }
    let rate = flood.stop()?;
    took.sort_unstable();
    let (p50, p99) = (took[took.len() / 2], took[took.len() * 99 / 100]);
    eprintln!("at {rate:.0} messages/s: commit to gate p50 {p50:.1?}, p99 {p99:.1?}");
    ensure!(rate > 0.0, "no message was published");
    lab.cluster.shutdown().await;
    Ok(())
}
