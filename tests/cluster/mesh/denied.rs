//! A device is denied while it floods every node. Messages sent before the fence completes may still arrive
//! on other nodes; later messages must not.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::mqtt::message;
use revoq_tests::{MqttTestClient, until};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{MeshFixture, NODES, TIMEOUT};

const ROUNDS: usize = 5;
/// The number of messages in each write.
const BATCH: usize = 100;
const LATE: &str = "sent after the fence";

/// The numbers of messages that one subscriber has received.
#[derive(Default)]
struct ReceivedCounts {
    /// Messages sent before the fence, by the node that they were published to.
    early: [AtomicUsize; NODES],
    late: AtomicUsize,
}

impl ReceivedCounts {
    /// Subscribes on `node`, and counts messages until the test ends.
    async fn listen(fixture: &MeshFixture, node: usize) -> Result<Arc<ReceivedCounts>> {
        let mut client = fixture.client(node, &format!("listener-{node}")).await?;
        // QoS 0, because this subscriber sends no acknowledgements and would otherwise be disconnected.
        client.subscribe_at("flood/+", QoS::AtMostOnce).await?;
        let received = Arc::<ReceivedCounts>::default();
        let noted = received.clone();
        tokio::spawn(client.listen(move |publish| {
            let from =
                publish.topic.as_str().strip_prefix("flood/").and_then(|node| node.parse::<usize>().ok());
            match from.and_then(|node| noted.early.get(node)) {
                Some(early) if publish.payload != LATE.as_bytes() => early.fetch_add(1, Ordering::SeqCst),
                _ => noted.late.fetch_add(1, Ordering::SeqCst),
            };
        }));
        Ok(received)
    }

    fn early(&self) -> [usize; NODES] {
        std::array::from_fn(|node| self.early[node].load(Ordering::SeqCst))
    }
}

/// Publishes until the broker cuts the session. After the fence, publishes once more on the same connection.
async fn flood(mut client: MqttTestClient, node: usize, mut is_fenced: watch::Receiver<bool>) -> Result<()> {
    let topic = format!("flood/{node}");
    let batch = |text| Ok::<_, anyhow::Error>(vec![message(&topic, text, None)?; BATCH]);
    let early = batch("sent before the fence")?;
    while client.send_all(&early).await.is_ok() && client.ping().await.is_ok() {}
    is_fenced.wait_for(|is_fenced| *is_fenced).await?;
    client.send_all(&batch(LATE)?).await.context("the broker keeps reading until the client closes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_a_device_sends_after_its_fence_reaches_another_node() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    // A broker node waits this long for a cut client to close its connection.
    fixture.lab.set("cut_deadline", "20s").await?;
    let denied = fixture.lab.issue("denied").await?;
    let mut listeners = Vec::new();
    for node in 0..NODES {
        listeners.push(ReceivedCounts::listen(&fixture, node).await?);
    }
    for _ in 0..ROUNDS {
        let before: Vec<_> = listeners.iter().map(|received| received.early()).collect();
        let (fence, is_fenced) = watch::channel(false);
        let mut floods = JoinSet::new();
        for node in 0..NODES {
            let client = fixture.lab.connect(node, &denied, &format!("denied-{node}")).await?;
            floods.spawn(flood(client, node, is_fenced.clone()));
        }
        until("every node receives every flood", TIMEOUT, || async {
            let mut pairs = listeners.iter().zip(&before);
            let has_progressed = |(received, before): (&Arc<ReceivedCounts>, &[usize; NODES])| {
                received.early().iter().zip(before).all(|(now, before)| now > before)
            };
            Ok(pairs.all(has_progressed).then_some(()))
        })
        .await?;
        fixture.lab.revoqctl_ok(&["certificate", "suspend", "--device", "denied", "--wait"]).await?;
        fence.send_replace(true);
        while let Some(flood) = floods.join_next().await {
            flood??;
        }
        fixture.lab.revoqctl_ok(&["certificate", "reactivate", "--device", "denied", "--wait"]).await?;
    }
    let late: Vec<_> = listeners.iter().map(|received| received.late.load(Ordering::SeqCst)).collect();
    ensure!(late == [0; NODES], "messages sent after the fence were delivered: {late:?}");
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
