//! Watch streams that end on one replica and resume on another.

use std::time::Duration;

use crate::support::{TestCluster, hello};
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use revoq_control::{Config, Limits};
use revoq_proto::client::Tls;
use revoq_proto::v1::broker_message::{Ack, Hello, Message};
use revoq_proto::v1::control_message::Message as Sent;
use revoq_proto::v1::settings_client::SettingsClient;
use revoq_proto::v1::{self, BrokerMessage};
use tokio::time::timeout;
use tokio_stream::StreamExt;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The snapshots and events that a broker has received.
#[derive(Debug, Default, PartialEq)]
struct ReceivedUpdates {
    /// Revisions of snapshots.
    snapshots: Vec<u64>,
    /// Revisions of events.
    events: Vec<u64>,
}

/// A broker that only watches.
struct FakeWatcher {
    identity: Tls,
    /// The revision of the broker's view.
    revision: u64,
}

impl FakeWatcher {
    async fn join(replicas: &TestCluster) -> Result<FakeWatcher> {
        Ok(FakeWatcher { identity: replicas.join_broker("broker").await?, revision: 0 })
    }

    /// Watches replica `n` until the view reaches `revision`, then closes the stream.
    async fn watch(&mut self, replicas: &TestCluster, n: usize, revision: u64) -> Result<ReceivedUpdates> {
        let hello = Hello { revision: self.revision, ..hello() };
        let (to_replica, mut stream) = replicas.watch(n, &self.identity, &hello).await?;
        let mut received = ReceivedUpdates::default();
        while self.revision < revision {
            let sent = timeout(RECEIVE_TIMEOUT, stream.next())
                .await
                .with_context(|| format!("after {received:?}"))?;
            self.handle_message(sent.context("the stream ended")??, &mut received)?;
            let ack = Message::Ack(Ack { revision: self.revision, cuts: Vec::new() });
            to_replica.send(BrokerMessage { message: Some(ack) }).await?;
        }
        Ok(received)
    }

    fn handle_message(&mut self, sent: v1::ControlMessage, received: &mut ReceivedUpdates) -> Result<()> {
        match sent.message {
            Some(Sent::Snapshot(chunk)) if chunk.last => {
                received.snapshots.push(chunk.revision);
                self.revision = chunk.revision;
            }
            Some(Sent::Events(events)) => {
                for event in events.events {
                    let revision = v1::Event::decode(event)?.revision;
                    ensure!(revision > self.revision, "{revision} after {}", self.revision);
                    received.events.push(revision);
                    self.revision = revision;
                }
            }
            Some(Sent::Progress(progress)) => self.revision = progress.revision,
            _ => {}
        }
        Ok(())
    }
}

/// Makes `times` changes through replica `n`, and returns their revisions.
async fn change(replicas: &TestCluster, n: usize, times: u64) -> Result<Vec<u64>> {
    let mut client = SettingsClient::new(replicas.channel(n)?);
    let mut revisions = Vec::new();
    for time in 0..times {
        let last = revisions.last().copied().unwrap_or_default();
        let value = format!("{}ms", 1_000 + (last * 7 + time) % 1_000);
        let request = v1::SetSettingRequest { key: "cut_deadline".to_owned(), value, before: None };
        revisions.push(client.set(request).await?.into_inner().revision);
    }
    Ok(revisions)
}

fn events(revisions: &[u64]) -> ReceivedUpdates {
    ReceivedUpdates { snapshots: Vec::new(), events: revisions.to_vec() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_resumes_by_revision_at_any_replica() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let follower = replicas.follower().await?;
    let mut broker = FakeWatcher::join(&replicas).await?;
    let received = broker.watch(&replicas, 0, 1).await?;
    ensure!(
        received.snapshots.len() == 1 && received.events.is_empty(),
        "a new broker needs a snapshot: {received:?}"
    );
    for (round, n) in [1, 2, 0, 1].into_iter().enumerate() {
        let changed = change(&replicas, (n + 1) % 3, 5).await?;
        let received = broker.watch(&replicas, n, changed[4]).await?;
        ensure!(received == events(&changed), "round {round}: expected {changed:?}, got {received:?}");
    }

    // If a replica stops partway through the events, another one sends the rest.
    let changed = change(&replicas, follower, 5).await?;
    let received = broker.watch(&replicas, follower, changed[2]).await?;
    replicas.stop_one(follower).await;
    let other = (follower + 1) % 3;
    let more = change(&replicas, other, 3).await?;
    let rest = broker.watch(&replicas, other, more[2]).await?;
    let both = [received.events, rest.events].concat();
    ensure!(both == [changed, more].concat() && rest.snapshots.is_empty(), "{both:?}");

    // After a restart, replicas have no changes in memory and must read them from disk.
    replicas.stop().await;
    replicas.restart().await?;
    let changed = change(&replicas, 0, 3).await?;
    let received = broker.watch(&replicas, 2, changed[2]).await?;
    ensure!(received == events(&changed), "expected {changed:?}, got {received:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_replaces_changes_that_are_no_longer_retained() -> Result<()> {
    let short = |config: &mut Config| {
        config.limits = Limits { changes_kept: 20, changes_in_memory: 10, ..Limits::default() };
    };
    let mut replicas = TestCluster::start_with(1, short).await?;
    let mut broker = FakeWatcher::join(&replicas).await?;
    broker.watch(&replicas, 0, 1).await?;
    let changed = change(&replicas, 0, 15).await?;
    let received = broker.watch(&replicas, 0, changed[14]).await?;
    ensure!(
        received == events(&changed),
        "from disk, then from memory: expected {changed:?}, got {received:?}"
    );
    let changed = change(&replicas, 0, 40).await?;
    let received = broker.watch(&replicas, 0, changed[39]).await?;
    ensure!(received.events.is_empty() && received.snapshots == [changed[39]], "{received:?}");
    let changed = change(&replicas, 0, 5).await?;
    let received = broker.watch(&replicas, 0, changed[4]).await?;
    ensure!(received == events(&changed), "expected {changed:?}, got {received:?}");
    replicas.stop().await;
    Ok(())
}
