//! Policy changes race with publishing clients. After the fence, no denied message passes in either
//! direction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, bail, ensure};
use revoq_mqtt::Packet;
use revoq_proto::v1::policy_clients::Clients;
use revoq_tests::{InProcessTestCluster, MqttTestClient, is_long};
use tokio::task::JoinSet;

use super::{OPEN, open_to_all};

const WORKERS: u64 = 4;
const BROKERS: usize = 2;
const DENY: &str = "deny publish from/#\ndeny subscribe to/#\nallow connect\nallow publish,subscribe #";

fn rounds() -> u64 {
    if is_long() { 10_000 } else { 100 }
}

/// Runs the race for one device, whose policy alternates between deny and allow.
struct PolicyRaceWorker {
    lab: Arc<InProcessTestCluster>,
    number: u64,
    device: MqttTestClient,
    /// Another client on the same broker node, which publishes to the device.
    writer: MqttTestClient,
    /// The number of messages sent before a fence, which may or may not be delivered.
    early: u64,
}

impl PolicyRaceWorker {
    async fn round(&mut self) -> Result<()> {
        let PolicyRaceWorker { lab, number, device, writer, early } = self;
        let from = format!("from/{number}");
        let to = format!("to/{number}");
        let policy = format!("lane-{number}");
        let clients = Clients::Device(format!("talker-{number}"));
        device.subscribe(&to).await?;
        let fenced = AtomicBool::new(false);
        let deny = async {
            lab.apply_policy(&policy, DENY, clients.clone()).await?;
            writer.publish_acknowledged(&to, "late").await?;
            fenced.store(true, Ordering::SeqCst);
            anyhow::Ok(())
        };
        let publishing = async {
            while !fenced.load(Ordering::SeqCst) {
                publish_and_wait(device, &from, "early").await?;
                *early += 1;
            }
            publish_and_wait(device, &from, "late").await
        };
        tokio::try_join!(deny, publishing)?;
        lab.apply_policy(&policy, OPEN, clients).await?;
        Ok(())
    }
}

/// Publishes and waits for PUBACK. Fails if the device receives a message in the meantime.
async fn publish_and_wait(device: &mut MqttTestClient, topic: &str, payload: &str) -> Result<()> {
    device.publish(topic, payload).await?;
    loop {
        match device.receive().await? {
            Packet::PubAck(_) => return Ok(()),
            Packet::Publish(publish) => bail!("{:?} was delivered despite the policy", publish.payload),
            _ => {}
        }
    }
}

/// Counts the devices' messages until the stop message arrives.
async fn observe(mut observer: MqttTestClient) -> Result<u64> {
    let mut early = 0;
    loop {
        match &*observer.next_message().await?.payload {
            b"early" => early += 1,
            b"stop" => return Ok(early),
            _ => bail!("a denied message was delivered after the fence"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_denied_message_passes_after_the_fence() -> Result<()> {
    let lab = Arc::new(InProcessTestCluster::start(1, BROKERS).await?);
    lab.wait_linked().await?;
    open_to_all(&lab).await?;
    let witness = lab.issue("witness").await?;
    let mut observer = lab.connect(0, &witness, "observer").await?;
    observer.subscribe("from/+").await?;
    let observer = tokio::spawn(observe(observer));
    let mut workers = JoinSet::new();
    for number in 0..WORKERS {
        let broker = usize::try_from(number)? % BROKERS;
        let device = lab.issue(&format!("talker-{number}")).await?;
        let device = lab.connect(broker, &device, &format!("talker-{number}")).await?;
        let writer = lab.connect(broker, &witness, &format!("writer-{number}")).await?;
        let mut worker = PolicyRaceWorker { lab: lab.clone(), number, device, writer, early: 0 };
        workers.spawn(async move {
            for _ in (number..rounds()).step_by(usize::try_from(WORKERS)?) {
                worker.round().await?;
            }
            anyhow::Ok(worker.early)
        });
    }
    let mut sent = 0;
    while let Some(worker) = workers.join_next().await {
        sent += worker??;
    }
    lab.connect(0, &witness, "stopper").await?.publish_acknowledged("from/x", "stop").await?;
    let delivered = observer.await??;
    println!("{} rounds: {sent} messages before the fences, of which {delivered} were delivered", rounds());
    ensure!(delivered > 0 && delivered < sent, "the changes did not race with the messages");
    Arc::into_inner(lab).expect("all workers have finished").cluster.shutdown().await;
    Ok(())
}
