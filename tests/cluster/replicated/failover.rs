//! Replicas fail while many clients are connected. Delivery resumes as soon as a new leader is elected. With
//! no replica left, clients stay connected and published messages are held until the replicas return.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Packet, ReasonCode};
use revoq_tests::{ConnectRejection, FleetConfig, MqttTestClient, ProcessFleet, until};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant as Deadline, sleep, timeout, timeout_at};

use super::{is_long, message_log_leader, persistent_connect_packet, text};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of concurrent connection attempts.
const CONCURRENT_CONNECTS: usize = 64;
/// An idle client sends PINGREQ after this long.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const TOPIC: &str = "all";

/// Clients with persistent sessions that subscribe to [`TOPIC`].
struct SubscriberPool {
    size: usize,
    /// The payloads that the clients receive. An error means that a client was disconnected.
    received: mpsc::UnboundedReceiver<Result<String>>,
    listening: JoinSet<()>,
}

/// Connects and subscribes. Retries on Server unavailable, because a node that is busy with the other clients
/// may briefly lose its lease.
async fn connect_subscriber(address: SocketAddr, n: usize) -> Result<MqttTestClient<TcpStream>> {
    let connect = persistent_connect_packet(&format!("client-{n}"))?;
    let mut client = until("the client is accepted", TIMEOUT, || async {
        match MqttTestClient::connect_over(TcpStream::connect(address), connect.clone()).await? {
            Ok(client) => Ok(Some(client)),
            Err(ConnectRejection::ConnAck(ReasonCode::ServerUnavailable)) => Ok(None),
            Err(refused) => bail!("{refused:?}"),
        }
    })
    .await?;
    client.subscribe(TOPIC).await?;
    Ok(client)
}

/// Forwards every payload to the channel until the session ends.
async fn listen(
    mut client: MqttTestClient<TcpStream>,
    sender: &mpsc::UnboundedSender<Result<String>>,
) -> Result<()> {
    loop {
        match timeout(PING_INTERVAL, client.next_message()).await {
            Ok(message) => sender.send(Ok(text(&message?)))?,
            Err(_) => client.send(&Packet::PingReq).await?,
        }
    }
}

impl SubscriberPool {
    async fn connect(fleet: &ProcessFleet, size: usize) -> Result<SubscriberPool> {
        let (sender, received) = mpsc::unbounded_channel();
        let permits = Arc::new(Semaphore::new(CONCURRENT_CONNECTS));
        let mut arriving = JoinSet::new();
        for n in 0..size {
            let permits = permits.clone();
            let address = fleet.broker_tcp(n % fleet.brokers());
            arriving.spawn(async move {
                let _permit = permits.acquire_owned().await?;
                connect_subscriber(address, n).await
            });
        }
        let mut listening = JoinSet::new();
        while let Some(client) = arriving.join_next().await {
            let client = client??;
            let sender = sender.clone();
            listening.spawn(async move {
                if let Err(end) = listen(client, &sender).await {
                    let _ = sender.send(Err(end));
                }
            });
        }
        Ok(SubscriberPool { size, received, listening })
    }

    /// Expects every client to receive this payload next, before `deadline`.
    async fn expect_message(&mut self, expected: &str, deadline: Deadline) -> Result<()> {
        for n in 0..self.size {
            let received = timeout_at(deadline, self.received.recv()).await;
            let received = received.with_context(|| format!("{n} of {} received {expected:?}", self.size))?;
            let received = received.context("no client is left")?.context("a client was cut")?;
            ensure!(received == expected, "expected {expected:?}, received {received:?}");
        }
        Ok(())
    }

    /// Checks that every client is still connected and has received nothing.
    fn expect_quiet(&mut self) -> Result<()> {
        match self.received.try_recv() {
            Err(_) => ensure!(self.listening.len() == self.size, "a client is missing"),
            Ok(received) => bail!("unexpected message {:?}", received.context("a client was cut")?),
        }
        Ok(())
    }
}

/// Starts three replicas and two broker nodes that accept anonymous clients, and connects the subscribers.
async fn start() -> Result<(ProcessFleet, SubscriberPool)> {
    revoq_resources::open_files::raise_limit();
    let settings = vec![("sessions", "replicated"), ("client_certificate", "optional")];
    let fleet = ProcessFleet::start(FleetConfig {
        settings,
        other_listeners: vec![ListenerKind::Tcp],
        ..FleetConfig::default()
    })
    .await?;
    let begun = Instant::now();
    let subscribers = SubscriberPool::connect(&fleet, if is_long() { 10_000 } else { 60 }).await?;
    eprintln!("{} clients connected in {:.1?}", subscribers.size, begun.elapsed());
    Ok((fleet, subscribers))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_resumes_after_the_leader_is_killed() -> Result<()> {
    let (fleet, mut subscribers) = start().await?;
    let mut publisher = fleet.connect(0, &fleet.issue("publisher").await?, "publisher").await?;
    for round in 0..if is_long() { 5 } else { 1 } {
        let before = format!("before {round}");
        let after = format!("after {round}");
        publisher.publish_acknowledged(TOPIC, &before).await?;
        subscribers.expect_message(&before, Deadline::now() + TIMEOUT).await?;
        let leader = message_log_leader(&fleet).await?;
        let killed = Deadline::now();
        fleet.replica_process(leader).kill().await?;
        publisher.publish_acknowledged(TOPIC, &after).await?;
        let acknowledged = killed.elapsed();
        subscribers.expect_message(&after, killed + TIMEOUT).await?;
        eprintln!(
            "acknowledged {acknowledged:.2?} after the kill, received by all after {:.2?}",
            killed.elapsed()
        );
        fleet.start_replica(leader).await?;
        fleet.wait_ready().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_replicas_no_client_is_cut_and_messages_are_held() -> Result<()> {
    let (fleet, mut subscribers) = start().await?;
    let mut publisher = fleet.connect(0, &fleet.issue("publisher").await?, "publisher").await?;
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
    }
    let published = publisher.publish(TOPIC, "meanwhile").await?;
    for n in 0..fleet.brokers() {
        until("the lease expires", TIMEOUT, || async {
            Ok((fleet.metric(n, "revoq_broker_lease_left_milliseconds", "").await? <= 0.0).then_some(()))
        })
        .await?;
    }
    if is_long() {
        // Prolong the outage beyond the timeouts of the broker nodes' requests.
        sleep(Duration::from_secs(60)).await;
    }
    subscribers.expect_quiet()?;
    for n in 0..fleet.replicas() {
        fleet.start_replica(n).await?;
    }
    let begun = Deadline::now();
    match timeout(TIMEOUT, publisher.receive()).await.context("no PUBACK arrived")?? {
        Packet::PubAck(ack) => ensure!(ack.packet_id == published && !ack.reason.is_error(), "{ack:?}"),
        other => bail!("expected PUBACK, received {other:?}"),
    }
    subscribers.expect_message("meanwhile", begun + TIMEOUT).await?;
    eprintln!("all clients received the message {:.1?} after the replicas were started", begun.elapsed());
    subscribers.expect_quiet()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_nodes_resume_their_streams_after_an_election() -> Result<()> {
    const TRANSFERS: &str = "revoq_control_messages_full_transfers_total";
    const APPLIED: &str = "revoq_control_messages_applied";
    const TERM: &str = "revoq_control_messages_term";
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(3, 2) }).await?;
    fleet.wait_feature("incremental-maintenance").await?;
    let device = fleet.issue("device").await?;
    let (mut subscriber, _) = super::connect_persistent(&fleet, 0, &device, "subscriber").await?;
    let mut publisher = fleet.connect(1, &device, "publisher").await?;
    let mut before = Vec::new();
    for n in 0..3 {
        let has_log = || async { Ok((fleet.replica_metric(n, APPLIED).await? > 0.0).then_some(())) };
        until("the replica has the log", TIMEOUT, has_log).await?;
        before.push(fleet.replica_metric(n, TRANSFERS).await?);
    }
    subscriber.subscribe(TOPIC).await?;
    publisher.publish_acknowledged(TOPIC, "before").await?;
    ensure!(super::next(&mut subscriber).await? == "before");
    let deposed = message_log_leader(&fleet).await?;
    let term = fleet.replica_metric(deposed, TERM).await?;
    fleet.replica_process(deposed).kill().await?;
    publisher.publish_acknowledged(TOPIC, "after").await?;
    ensure!(super::next(&mut subscriber).await? == "after");
    let leader = message_log_leader(&fleet).await?;
    ensure!(term > 0.0 && fleet.replica_metric(leader, TERM).await? > term, "the term is still {term}");
    ensure!(fleet.replica_metric(leader, TRANSFERS).await? == before[leader], "a node was sent all filters");
    Ok(())
}
