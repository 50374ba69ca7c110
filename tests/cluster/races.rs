//! A connection attempt races with a suspension, for each kind of credential. In either order, no session
//! outlives the fence, and no message published after the fence is delivered from or to the client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Connect, Packet, QoS, Version};
use revoq_proto::v1::Transition;
use revoq_tests::credential::{CredentialKind, TestCredential};
use revoq_tests::mqtt::RESPONSE_TIMEOUT;
use revoq_tests::{InProcessTestCluster, MqttTestClient, is_long, packets};
use rustls::ClientConfig;

/// Two for each kind of credential.
const WORKERS: u64 = 6;
const BROKERS: usize = 2;
/// The suspension's head start grows by this much after a connection is accepted, and shrinks after a
/// connection is refused. The step doubles while the outcome repeats, so the race soon becomes close on a
/// machine of any speed.
const STEP_MICROS: i64 = 700;
const STEP_MICROS_MAX: i64 = 100_000;
/// The maximum per-round variation of the head start.
const JITTER_MICROS: i64 = 1_500;

fn rounds() -> u64 {
    if is_long() { 10_000 } else { 180 }
}

/// The outcomes of the connection attempts of all workers.
#[derive(Default)]
struct RaceOutcomes {
    refused: AtomicU64,
    cut: AtomicU64,
}

/// Runs the race for one device, which is repeatedly suspended and reactivated.
struct SuspensionRaceWorker {
    lab: Arc<InProcessTestCluster>,
    number: u64,
    credential: TestCredential,
    /// One configuration per TLS version. Each caches session tickets, so most handshakes are resumed.
    tls: Vec<Arc<ClientConfig>>,
    /// Another client on each broker node, which publishes to the device.
    senders: Vec<MqttTestClient>,
    outcomes: Arc<RaceOutcomes>,
    /// How long before the connection attempt the suspension starts. Negative if it starts afterwards.
    head_start_micros: i64,
    /// The latest change of the head start.
    step_micros: i64,
}

impl SuspensionRaceWorker {
    async fn new(
        lab: Arc<InProcessTestCluster>,
        number: u64,
        outcomes: Arc<RaceOutcomes>,
    ) -> Result<SuspensionRaceWorker> {
        let kind = CredentialKind::ALL[usize::try_from(number)? % CredentialKind::ALL.len()];
        let credential = TestCredential::new(&lab, kind, &format!("racer-{number}")).await?;
        let other = lab.issue(&format!("sender-{number}")).await?;
        let mut senders = Vec::new();
        for broker in 0..BROKERS {
            senders.push(lab.connect(broker, &other, &format!("sender-{number}-{broker}")).await?);
        }
        let tls = rustls::ALL_VERSIONS
            .iter()
            .map(|version| credential.tls(&lab, &[version]))
            .collect::<Result<_>>()?;
        Ok(SuspensionRaceWorker {
            lab,
            number,
            credential,
            tls,
            senders,
            outcomes,
            head_start_micros: 0,
            step_micros: 0,
        })
    }

    async fn race(&mut self, round: u64) -> Result<()> {
        let replica = usize::try_from(round % 3)?;
        let broker = usize::try_from(round / 3 % BROKERS as u64)?;
        let tls = self.tls[usize::try_from(round / 6)? % self.tls.len()].clone();
        let fenced = Arc::new(AtomicBool::new(false));
        let address = self.lab.broker(broker);
        let head_start = self.head_start_micros + i64::try_from(round)? * 37 % JITTER_MICROS;
        let number = self.number;
        let flag = Arc::clone(&fenced);
        let connect = self.credential.connect(Version::V5, &format!("racer-{number}"))?;
        let racer = tokio::spawn(async move {
            tokio::time::sleep(micros(head_start)).await;
            connect_and_publish(address, tls, connect, number, flag).await
        });
        tokio::time::sleep(micros(-head_start)).await;
        self.lab.change(replica, Transition::Suspend, self.credential.selector.clone()).await?;
        // The fence is complete. Publish to the racing client first, and only then tell it that the fence is
        // complete.
        self.senders[broker].publish_acknowledged(&format!("to/{}", self.number), "late").await?;
        fenced.store(true, Ordering::SeqCst);
        let is_accepted = racer.await?.with_context(|| format!("worker {} round {round}", self.number))?;
        let (counter, step) = if is_accepted {
            (&self.outcomes.cut, STEP_MICROS)
        } else {
            (&self.outcomes.refused, -STEP_MICROS)
        };
        counter.fetch_add(1, Ordering::Relaxed);
        let is_repeated = step.signum() == self.step_micros.signum();
        self.step_micros =
            if is_repeated { (2 * self.step_micros).clamp(-STEP_MICROS_MAX, STEP_MICROS_MAX) } else { step };
        self.head_start_micros += self.step_micros;
        self.lab.change(replica, Transition::Reactivate, self.credential.selector.clone()).await?;
        Ok(())
    }
}

/// Clamps a negative `count` to zero.
fn micros(count: i64) -> Duration {
    Duration::from_micros(u64::try_from(count).unwrap_or(0))
}

/// Returns whether the client was accepted. An accepted client has been cut by the time this returns.
async fn connect_and_publish(
    address: std::net::SocketAddr,
    tls: Arc<ClientConfig>,
    connect: Connect,
    worker: u64,
    fenced: Arc<AtomicBool>,
) -> Result<bool> {
    let Ok(mut client) = MqttTestClient::connect_with(address, tls, connect).await? else { return Ok(false) };
    // Any failure from here on means that the session was cut.
    let mut open = fenced.load(Ordering::SeqCst) || client.send(&publish(worker, "early")).await.is_ok();
    open &= client.subscribe(&format!("to/{worker}")).await.is_ok();
    while open && !fenced.load(Ordering::SeqCst) {
        open = client.send(&publish(worker, "early")).await.is_ok();
        tokio::task::yield_now().await;
    }
    while !fenced.load(Ordering::SeqCst) {
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
    for packet in [publish(worker, "late"), Packet::PingReq] {
        // An error means that the socket is already closed.
        let _ = client.send(&packet).await;
    }
    expect_silent_close(client).await?;
    Ok(true)
}

fn publish(worker: u64, payload: &'static str) -> Packet {
    let publish = packets::publish(&format!("from/{worker}"), payload, QoS::AtMostOnce);
    Packet::Publish(publish.expect("the topic is valid"))
}

/// Expects the session to end without a response to a packet sent after the fence, and without a message
/// published after it.
async fn expect_silent_close(mut client: MqttTestClient) -> Result<()> {
    loop {
        match client.receive_or_end().await? {
            None => return Ok(()),
            Some(Packet::PingResp) => bail!("a PINGREQ sent after the fence was answered"),
            Some(Packet::Publish(publish)) if publish.payload == "late" => {
                bail!("a message published after the fence was delivered")
            }
            Some(_) => {}
        }
    }
}

/// Counts the racing clients' messages until the stop message arrives.
async fn observe(mut observer: MqttTestClient) -> Result<u64> {
    let mut early = 0;
    loop {
        // There may be long pauses, because only a client that wins its race publishes.
        match observer.read().await?.context("the observer was disconnected")? {
            Packet::Publish(publish) if publish.payload == "early" => early += 1,
            Packet::Publish(publish) if publish.payload == "stop" => return Ok(early),
            Packet::Publish(publish) => bail!("delivered after the fence: {:?}", publish.topic),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connect_outlives_the_fence_of_a_suspension_that_it_races() -> Result<()> {
    let lab = Arc::new(InProcessTestCluster::start(3, BROKERS).await?);
    lab.set("client_certificate", "optional").await?;
    let witness = lab.issue("witness").await?;
    let mut observers = Vec::new();
    for broker in 0..BROKERS {
        // The observer never sends, so disable the keep-alive.
        let connect =
            Connect { keepalive_s: 0, ..Connect::new(Version::V5, format!("observer-{broker}").parse()?) };
        let mut observer = lab.connect_with(broker, &witness, connect).await?;
        observer.subscribe("from/+").await?;
        observers.push(tokio::spawn(observe(observer)));
    }
    let outcomes = Arc::<RaceOutcomes>::default();
    let mut workers = tokio::task::JoinSet::new();
    for number in 0..WORKERS {
        let mut worker = SuspensionRaceWorker::new(Arc::clone(&lab), number, Arc::clone(&outcomes)).await?;
        workers.spawn(async move {
            for round in (number..rounds()).step_by(usize::try_from(WORKERS)?) {
                worker.race(round).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    let mut early = 0;
    for (broker, observer) in observers.into_iter().enumerate() {
        lab.connect(broker, &witness, "stopper").await?.publish_acknowledged("from/x", "stop").await?;
        early += tokio::time::timeout(RESPONSE_TIMEOUT, observer).await.context("no stop message")???;
    }
    let refused = outcomes.refused.load(Ordering::Relaxed);
    let cut = outcomes.cut.load(Ordering::Relaxed);
    println!("{} rounds: {refused} refused, {cut} accepted and cut; {early} early messages", rounds());
    // Both outcomes must be common, or there was no race.
    ensure!(refused + cut == rounds() && refused > rounds() / 20 && cut > rounds() / 20, "{refused}, {cut}");
    ensure!(early > 0, "nothing was published before the fences");
    Arc::into_inner(lab).expect("all workers have finished").cluster.shutdown().await;
    Ok(())
}
