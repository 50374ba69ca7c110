//! A device is denied while it floods every node. Messages sent before the fence completes may still arrive
//! on other nodes; later messages must not.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::mqtt::message;
use revoq_tests::{Client, until};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{NODES, PATIENCE, Site};

const ROUNDS: usize = 5;
/// The number of messages in each write.
const BATCH: usize = 100;
const LATE: &str = "sent after the fence";

/// The numbers of messages that one subscriber has received.
#[derive(Default)]
struct Heard {
    /// Messages sent before the fence, by the node that they were published to.
    early: [AtomicUsize; NODES],
    late: AtomicUsize,
}

impl Heard {
    /// Subscribes on `node`, and counts messages until the test ends.
    async fn listen(site: &Site, node: usize) -> Result<Arc<Heard>> {
        let mut client = site.client(node, &format!("listener-{node}")).await?;
        // QoS 0, because this subscriber sends no acknowledgements and would otherwise be disconnected.
        client.subscribe_at("flood/+", QoS::AtMostOnce).await?;
        let heard = Arc::<Heard>::default();
        let noted = heard.clone();
        tokio::spawn(client.listen(move |publish| {
            let from =
                publish.topic.as_str().strip_prefix("flood/").and_then(|node| node.parse::<usize>().ok());
            match from.and_then(|node| noted.early.get(node)) {
                Some(early) if publish.payload != LATE.as_bytes() => early.fetch_add(1, Ordering::SeqCst),
                _ => noted.late.fetch_add(1, Ordering::SeqCst),
            };
        }));
        Ok(heard)
    }

    fn early(&self) -> [usize; NODES] {
        std::array::from_fn(|node| self.early[node].load(Ordering::SeqCst))
    }
}

/// Publishes until the broker cuts the session. After the fence, publishes once more on the same connection.
async fn flood(mut client: Client, node: usize, mut is_fenced: watch::Receiver<bool>) -> Result<()> {
    let topic = format!("flood/{node}");
    let batch = |text| Ok::<_, anyhow::Error>(vec![message(&topic, text, None)?; BATCH]);
    let early = batch("sent before the fence")?;
    while client.send_all(&early).await.is_ok() && client.ping().await.is_ok() {}
    is_fenced.wait_for(|is_fenced| *is_fenced).await?;
    client.send_all(&batch(LATE)?).await.context("the broker keeps reading until the client closes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_a_device_sends_after_its_fence_reaches_another_node() -> Result<()> {
    let site = Site::start().await?;
    // A broker node waits this long for a cut client to close its connection.
    site.lab.set("cut_deadline", "20s").await?;
    let denied = site.lab.issue("denied").await?;
    let mut listeners = Vec::new();
    for node in 0..NODES {
        listeners.push(Heard::listen(&site, node).await?);
    }
    for _ in 0..ROUNDS {
        let before: Vec<_> = listeners.iter().map(|heard| heard.early()).collect();
        let (fence, is_fenced) = watch::channel(false);
        let mut floods = JoinSet::new();
        for node in 0..NODES {
            let client = site.lab.connect(node, &denied, &format!("denied-{node}")).await?;
            floods.spawn(flood(client, node, is_fenced.clone()));
        }
        until("every node receives every flood", PATIENCE, || async {
            let mut pairs = listeners.iter().zip(&before);
            let hears = |(heard, before): (&Arc<Heard>, &[usize; NODES])| {
                heard.early().iter().zip(before).all(|(now, before)| now > before)
            };
            Ok(pairs.all(hears).then_some(()))
        })
        .await?;
        site.lab.revoqctl_ok(&["certificate", "suspend", "--device", "denied", "--wait"]).await?;
        fence.send_replace(true);
        while let Some(flood) = floods.join_next().await {
            flood??;
        }
        site.lab.revoqctl_ok(&["certificate", "reactivate", "--device", "denied", "--wait"]).await?;
    }
    let late: Vec<_> = listeners.iter().map(|heard| heard.late.load(Ordering::SeqCst)).collect();
    ensure!(late == [0; NODES], "messages sent after the fence were delivered: {late:?}");
    site.lab.cluster.shutdown().await;
    Ok(())
}
