//! Broker nodes learn each other's mesh addresses from the control plane.

use std::time::Duration;

use crate::support::{TestCluster, expect_error, hello, until};
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use revoq_credentials::{Change, Event, Revision, View};
use revoq_proto::v1::broker_message::{Ack, Hello, Message, Renew};
use revoq_proto::v1::control_message::Message as Sent;
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::{self, BrokerMessage};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};
use tokio_stream::StreamExt;
use tonic::{Code, Streaming};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// A fake broker that renews its lease and maintains a view. On drop, it vanishes without a `Farewell`.
struct FakeMeshBroker {
    view: watch::Receiver<View>,
    task: JoinHandle<Result<()>>,
}

impl Drop for FakeMeshBroker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeMeshBroker {
    /// Joins and watches replica `n`. The broker reports that it has no link to the nodes in `no_link_to`.
    async fn start(
        replicas: &TestCluster,
        n: usize,
        name: &str,
        hello: Hello,
        no_link_to: &[u64],
    ) -> Result<FakeMeshBroker> {
        let identity = replicas.join_broker(name).await?;
        let (to_replica, stream) = replicas.watch(n, &identity, &hello).await?;
        let (seen, view) = watch::channel(View::new());
        let task = tokio::spawn(serve(stream, to_replica, seen, no_link_to.to_vec()));
        Ok(FakeMeshBroker { view, task })
    }

    /// Waits until the view lists exactly these peer names and addresses, in join order.
    async fn wait_for_peers(&mut self, expected: &[(&str, &str)]) -> Result<()> {
        let peers = |view: &View| -> Vec<(String, String)> {
            view.peers().map(|peer| (peer.name.to_string(), peer.address.clone())).collect()
        };
        let expected: Vec<_> =
            expected.iter().map(|(name, address)| ((*name).to_owned(), (*address).to_owned())).collect();
        let found =
            timeout(WAIT_TIMEOUT, self.view.wait_for(|view| peers(view) == expected)).await.map(|_| ());
        found.with_context(|| format!("expected {expected:?}, got {:?}", peers(&self.view.borrow())))
    }
}

async fn serve(
    mut stream: Streaming<v1::ControlMessage>,
    to_replica: mpsc::Sender<BrokerMessage>,
    seen: watch::Sender<View>,
    no_link_to: Vec<u64>,
) -> Result<()> {
    let mut renewal = interval(RENEWAL_INTERVAL);
    let mut sequence = 0;
    loop {
        let revision = seen.borrow().revision().0;
        let message = tokio::select! {
            _ = renewal.tick() => {
                sequence += 1;
                Message::Renew(Renew { sequence, revision, no_link_to: no_link_to.clone(), ..Renew::default() })
            }
            sent = stream.next() => {
                let view = apply_message(sent.context("the stream ended")??, &seen.borrow())?;
                seen.send_replace(view);
                Message::Ack(Ack { revision: seen.borrow().revision().0, cuts: Vec::new() })
            }
        };
        to_replica.send(BrokerMessage { message: Some(message) }).await?;
    }
}

/// Returns the view that results from applying a message.
fn apply_message(sent: v1::ControlMessage, view: &View) -> Result<View> {
    let mut view = view.clone();
    match sent.message {
        Some(Sent::Snapshot(chunk)) => {
            ensure!(chunk.first && chunk.last, "a small state is one chunk");
            let changes: Result<Vec<_>, _> = chunk.changes.into_iter().map(Change::try_from).collect();
            view = View::from_snapshot(Revision(chunk.revision), changes?.into_iter());
        }
        Some(Sent::Events(events)) => {
            for event in events.events {
                view.apply(&Event::try_from(v1::Event::decode(event)?)?);
            }
        }
        Some(Sent::Progress(progress)) => view.advance(Revision(progress.revision)),
        _ => {}
    }
    Ok(view)
}

/// Returns the `Hello` of a current-release broker whose mesh address is `address`.
fn hello_with_address(address: &str) -> Hello {
    Hello { address: address.to_owned(), ..hello() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_discover_each_other() -> Result<()> {
    let mut replicas = TestCluster::start(2).await?;
    replicas.set(0, "lease", "1s").await?;
    let mut first =
        FakeMeshBroker::start(&replicas, 0, "b1", hello_with_address("b1.example:7001"), &[]).await?;
    first.wait_for_peers(&[("b1", "b1.example:7001")]).await?;
    let node = first.view.borrow().peers().next().context("no peers")?.node.0;
    let mut second =
        FakeMeshBroker::start(&replicas, 1, "b2", hello_with_address("[::1]:7002"), &[node, 999]).await?;
    for broker in [&mut first, &mut second] {
        broker.wait_for_peers(&[("b1", "b1.example:7001"), ("b2", "[::1]:7002")]).await?;
    }
    for n in 0..2 {
        until("the status shows the missing link", async || {
            let nodes = replicas.status(n).await?.nodes;
            let second = nodes.iter().find(|node| node.name == "b2").context("b2")?;
            Ok((second.no_link_to == [node] && second.address == "[::1]:7002").then_some(()))
        })
        .await?;
    }

    // The first broker crashes, and its replacement joins under the same name.
    drop(first);
    let mut again =
        FakeMeshBroker::start(&replicas, 0, "b1", hello_with_address("b1.example:7003"), &[]).await?;
    for broker in [&mut second, &mut again] {
        broker.wait_for_peers(&[("b2", "[::1]:7002"), ("b1", "b1.example:7003")]).await?;
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_lacks_a_feature_in_use_is_rejected() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut released = hello_with_address("old:7001");
    released.features.retain(|name| name != "format-5");
    let mut old = FakeMeshBroker::start(&replicas, 0, "old", released, &[]).await?;
    let ended = timeout(WAIT_TIMEOUT, &mut old.task).await??;
    ensure!(ended.is_err_and(|error| error.to_string().contains("does not know format-5")), "old broker");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mesh_address_must_be_host_and_port() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    for address in ["7001", "b1:0", &format!("{}:7001", "b".repeat(252))] {
        let identity = replicas.join_broker("b1").await?;
        let hello = BrokerMessage { message: Some(Message::Hello(hello_with_address(address))) };
        let mut node = NodeClient::new(replicas.channel_as(0, &identity)?);
        let mut stream = node.watch(tokio_stream::once(hello)).await?.into_inner();
        expect_error(stream.message().await, Code::InvalidArgument, &["hello.address", "host:port"])?;
    }
    replicas.stop().await;
    Ok(())
}
