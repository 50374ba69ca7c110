//! Fences on real replicas, with fake brokers that only hold a watch stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use crate::support::{TestCluster, expect_error, hello};
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use revoq_control::Replica;
use revoq_proto::v1::broker_message::{Ack, Cut, Farewell, Message, Renew, SessionsReply};
use revoq_proto::v1::control_message::Message as Sent;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::sessions_client::SessionsClient;
use revoq_proto::v1::{self, BrokerMessage, FenceState, FenceUpdate};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::{Code, Streaming};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// A fake broker that acknowledges every event and reports one cut session for each.
struct FakeBroker {
    name: String,
    /// While set, the broker sends nothing.
    mute: Arc<AtomicBool>,
    /// The number of lease grants received.
    grants: watch::Receiver<u64>,
    to_replica: mpsc::Sender<BrokerMessage>,
    task: JoinHandle<()>,
}

impl Drop for FakeBroker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn broker_message(message: Message) -> BrokerMessage {
    BrokerMessage { message: Some(message) }
}

impl FakeBroker {
    /// Joins, opens a watch stream to replica `n`, and waits for a lease.
    async fn start(replicas: &TestCluster, n: usize, name: &str) -> Result<FakeBroker> {
        let identity = replicas.join_broker(name).await?;
        let (to_replica, stream) = replicas.watch(n, &identity, &hello()).await?;
        let mute = Arc::<AtomicBool>::default();
        let (granted, grants) = watch::channel(0);
        let task = tokio::spawn(serve(stream, to_replica.clone(), Arc::clone(&mute), granted));
        let mut broker = FakeBroker { name: name.to_owned(), mute, grants, to_replica, task };
        broker.granted().await?;
        Ok(broker)
    }

    /// Waits for the next grant.
    async fn granted(&mut self) -> Result<()> {
        self.grants.mark_unchanged();
        tokio::time::timeout(Duration::from_secs(60), self.grants.changed())
            .await?
            .context("the stream ended")
    }
}

async fn serve(
    mut stream: Streaming<v1::ControlMessage>,
    to_replica: mpsc::Sender<BrokerMessage>,
    mute: Arc<AtomicBool>,
    granted: watch::Sender<u64>,
) {
    let mut revision = 0;
    let mut sequence = 0;
    let mut renewal = tokio::time::interval(RENEWAL_INTERVAL);
    loop {
        let reply = tokio::select! {
            _ = renewal.tick() => {
                sequence += 1;
                Some(Message::Renew(Renew { sequence, revision, sessions: 1, ..Renew::default() }))
            }
            sent = stream.next() => match sent {
                Some(Ok(sent)) => handle_message(sent, &mut revision, &granted),
                Some(Err(_)) | None => return,
            },
        };
        let Some(reply) = reply.filter(|_| !mute.load(Ordering::SeqCst)) else { continue };
        if to_replica.send(broker_message(reply)).await.is_err() {
            return;
        }
    }
}

fn handle_message(
    sent: v1::ControlMessage,
    revision: &mut u64,
    granted: &watch::Sender<u64>,
) -> Option<Message> {
    let mut cuts = Vec::new();
    match sent.message? {
        Sent::Snapshot(chunk) if chunk.last => *revision = chunk.revision,
        Sent::Snapshot(_) => return None,
        Sent::Events(events) => {
            for event in events.events {
                *revision = v1::Event::decode(event).expect("an event").revision;
                cuts.push(Cut { revision: *revision, sessions: 1, gate_micros: 1 });
            }
        }
        Sent::Progress(progress) => *revision = progress.revision,
        Sent::Grant(_) => {
            granted.send_modify(|grants| *grants += 1);
            return None;
        }
        Sent::Sessions(query) => {
            let sessions = vec![v1::Session { client_id: "one".to_owned(), ..Default::default() }];
            let reply = SessionsReply { query: query.query, count: 1, sessions, ..Default::default() };
            return Some(Message::Sessions(reply));
        }
        Sent::Tap(_) => return None,
    }
    Some(Message::Ack(Ack { revision: *revision, cuts }))
}

async fn fence(replicas: &TestCluster, n: usize, revision: u64) -> Result<Streaming<FenceUpdate>> {
    let mut client = CredentialsClient::new(replicas.channel(n)?);
    Ok(client.fence(v1::FenceRequest { revision }).await?.into_inner())
}

async fn completed(mut fence: Streaming<FenceUpdate>) -> Result<FenceUpdate> {
    while let Some(update) = fence.next().await.transpose()? {
        if update.complete {
            return Ok(update);
        }
    }
    anyhow::bail!("the fence ended before it was complete")
}

fn state(update: &FenceUpdate, broker: &FakeBroker) -> Result<FenceState> {
    let node = update.nodes.iter().find(|node| node.name == broker.name).context("a known node")?;
    Ok(node.state())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fence_on_any_replica_lists_every_broker() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    replicas.follower().await?;
    let mut brokers = Vec::new();
    for n in 0..3 {
        brokers.push(FakeBroker::start(&replicas, n, &format!("broker-{n}")).await?);
    }
    for round in 0..9 {
        let n = round % 3;
        let revision = replicas.set(n, "cut_deadline", &format!("{}ms", 1_000 + round)).await?;
        let update = completed(fence(&replicas, n, revision).await?).await?;
        ensure!(update.revision == revision && update.nodes.len() == 3, "{update:?}");
        for node in &update.nodes {
            ensure!(node.state() == FenceState::Confirmed && node.sessions_cut == 1, "{node:?}");
        }
    }

    let request = v1::ListSessionsRequest::default();
    let listed = SessionsClient::new(replicas.channel(1)?).list(request).await?.into_inner();
    ensure!(listed.total == 3 && listed.missing.is_empty(), "{listed:?}");
    let committed = replicas.set(0, "cut_deadline", "2s").await?;
    for n in 0..3 {
        let mut client = CredentialsClient::new(replicas.channel(n)?);
        let request = v1::FenceRequest { revision: committed + 1_000 };
        expect_error(client.fence(request).await.map(|_| ()), Code::OutOfRange, &["not committed"])?;
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn departing_broker_is_fenced_without_a_timeout() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let follower = replicas.follower().await?;
    // This grace period outlasts the test, so only the farewell can complete the fence.
    replicas.set(0, "stale_grace", "1h").await?;
    let leaving = FakeBroker::start(&replicas, follower, "leaving").await?;
    leaving.mute.store(true, Ordering::SeqCst);
    leaving.to_replica.send(broker_message(Message::Farewell(Farewell {}))).await?;
    let revision = replicas.set(0, "cut_deadline", "1s").await?;
    let update = completed(fence(&replicas, follower, revision).await?).await?;
    ensure!(state(&update, &leaving)? == FenceState::Fenced, "{update:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_broker_is_fenced_by_timeout() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let follower = replicas.follower().await?;
    replicas.set(0, "stale_grace", "400ms").await?;
    let revision = replicas.set(0, "lease", "3s").await?;
    let silent = FakeBroker::start(&replicas, follower, "silent").await?;
    let lively = FakeBroker::start(&replicas, (follower + 1) % 3, "lively").await?;
    completed(fence(&replicas, 0, revision).await?).await?;

    silent.mute.store(true, Ordering::SeqCst);
    let revision = replicas.set(0, "cut_deadline", "1s").await?;
    let update = completed(fence(&replicas, follower, revision).await?).await?;
    ensure!(state(&update, &silent)? == FenceState::Fenced, "{update:?}");
    ensure!(state(&update, &lively)? == FenceState::Confirmed, "{update:?}");

    replicas.set(0, "stale_grace", "never").await?;
    let unbounded = FakeBroker::start(&replicas, follower, "unbounded").await?;
    unbounded.mute.store(true, Ordering::SeqCst);
    let revision = replicas.set(0, "cut_deadline", "2s").await?;
    let update = completed(fence(&replicas, follower, revision).await?).await?;
    ensure!(state(&update, &unbounded)? == FenceState::Unconfirmed, "{update:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_grace_period_outlasts_its_event_and_a_restart() -> Result<()> {
    fence_after_a_restart("never", FenceState::Unconfirmed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_bring_back_the_default_grace_period() -> Result<()> {
    fence_after_a_restart("1s", FenceState::Fenced).await
}

/// A node falls silent under `stale_grace`, which is then lowered. The replica restarts without that event.
async fn fence_after_a_restart(stale_grace: &str, expected: FenceState) -> Result<()> {
    let mut replicas = TestCluster::start_with(1, |config| {
        config.limits.changes_kept = 20;
        config.limits.changes_in_memory = 10;
    })
    .await?;
    replicas.set(0, "stale_grace", stale_grace).await?;
    let silent = FakeBroker::start(&replicas, 0, "silent").await?;
    silent.mute.store(true, Ordering::SeqCst);
    let mut revision = replicas.set(0, "stale_grace", "400ms").await?;
    for value in ["1s", "2s"].repeat(25) {
        revision = replicas.set(0, "cut_deadline", value).await?;
    }
    replicas.stop().await;
    replicas.restart().await?;
    let first = fence(&replicas, 0, revision).await?.next().await.context("no initial update")??;
    let far = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)? + Duration::from_secs(60);
    ensure!(first.nodes.iter().all(|line| Duration::from_millis(line.until_ms) < far), "{first:?}");
    let update = completed(fence(&replicas, 0, revision).await?).await?;
    ensure!(state(&update, &silent)? == expected, "{update:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fence_continues_after_a_leader_change() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let follower = replicas.follower().await?;
    replicas.set(0, "stale_grace", "1s").await?;
    let revision = replicas.set(0, "lease", "30s").await?;
    let mut broker = FakeBroker::start(&replicas, follower, "broker").await?;
    completed(fence(&replicas, follower, revision).await?).await?;
    broker.granted().await?;

    broker.mute.store(true, Ordering::SeqCst);
    let revision = replicas.set(0, "cut_deadline", "1s").await?;
    let mut fence = fence(&replicas, follower, revision).await?;
    let update = fence.next().await.context("no initial update")??;
    ensure!(!update.complete && state(&update, &broker)? == FenceState::Waiting, "{update:?}");
    let leader = (0..3).find(|n| Replica::is_leader(replicas.get(*n))).context("a leader")?;
    replicas.stop_one(leader).await;
    broker.mute.store(false, Ordering::SeqCst);
    let update = tokio::time::timeout(Duration::from_secs(60), completed(fence)).await??;
    ensure!(state(&update, &broker)? == FenceState::Confirmed, "{update:?}");
    broker.granted().await?;
    replicas.stop().await;
    Ok(())
}
