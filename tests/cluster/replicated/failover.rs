//! Replicas fail while many clients are connected. Delivery resumes as soon as a new leader is elected. With
//! no replica left, clients stay connected and published messages are held until the replicas return.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Packet, ReasonCode};
use revoq_tests::{Client, Fleet, Plan, Refused, until};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant as Deadline, sleep, timeout, timeout_at};

use super::{lasting, long, messages_leader, text};

/// The maximum time from the leader's death until every client receives messages again.
const GOES_ON_WITHIN: Duration = Duration::from_secs(3);
/// The timeout for steps without a bound of their own.
const PATIENCE: Duration = Duration::from_secs(120);
/// The maximum number of concurrent connection attempts.
const ON_THE_WAY: usize = 64;
/// An idle client sends PINGREQ after this long.
const ASKS_AFTER: Duration = Duration::from_secs(5);
const TOPIC: &str = "all";

/// Clients with persistent sessions that subscribe to [`TOPIC`].
struct Crowd {
    size: usize,
    /// The payloads that the clients receive. An error means that a client was disconnected.
    heard: mpsc::UnboundedReceiver<Result<String>>,
    listening: JoinSet<()>,
}

/// Connects and subscribes. Retries on Server unavailable, because a node that is busy with the other clients
/// may briefly lose its lease.
async fn attach(address: SocketAddr, n: usize) -> Result<Client<TcpStream>> {
    let connect = lasting(&format!("client-{n}"))?;
    let mut client = until("the client is accepted", PATIENCE, || async {
        match Client::connect_over(TcpStream::connect(address), connect.clone()).await? {
            Ok(client) => Ok(Some(client)),
            Err(Refused::ConnAck(ReasonCode::ServerUnavailable)) => Ok(None),
            Err(refused) => bail!("{refused:?}"),
        }
    })
    .await?;
    client.subscribe(TOPIC).await?;
    Ok(client)
}

/// Forwards every payload to the channel until the session ends.
async fn listen(mut client: Client<TcpStream>, tell: &mpsc::UnboundedSender<Result<String>>) -> Result<()> {
    loop {
        match timeout(ASKS_AFTER, client.next_message()).await {
            Ok(message) => tell.send(Ok(text(&message?)))?,
            Err(_) => client.send(&Packet::PingReq).await?,
        }
    }
}

impl Crowd {
    async fn gather(fleet: &Fleet, size: usize) -> Result<Crowd> {
        let (tell, heard) = mpsc::unbounded_channel();
        let (places, mut arriving) = (Arc::new(Semaphore::new(ON_THE_WAY)), JoinSet::new());
        for n in 0..size {
            let (places, address) = (places.clone(), fleet.broker_tcp(n % fleet.brokers()));
            arriving.spawn(async move {
                let _place = places.acquire_owned().await?;
                attach(address, n).await
            });
        }
        let mut listening = JoinSet::new();
        while let Some(client) = arriving.join_next().await {
            let (client, tell) = (client??, tell.clone());
            listening.spawn(async move {
                if let Err(end) = listen(client, &tell).await {
                    let _ = tell.send(Err(end));
                }
            });
        }
        Ok(Crowd { size, heard, listening })
    }

    /// Expects every client to receive this payload next, before `deadline`.
    async fn hears(&mut self, expected: &str, deadline: Deadline) -> Result<()> {
        for n in 0..self.size {
            let heard = timeout_at(deadline, self.heard.recv()).await;
            let heard = heard.with_context(|| format!("{n} of {} received {expected:?}", self.size))?;
            let heard = heard.context("no client is left")?.context("a client was cut")?;
            ensure!(heard == expected, "expected {expected:?}, received {heard:?}");
        }
        Ok(())
    }

    /// Checks that every client is still connected and has received nothing.
    fn is_quiet(&mut self) -> Result<()> {
        match self.heard.try_recv() {
            Err(_) => ensure!(self.listening.len() == self.size, "a client is missing"),
            Ok(heard) => bail!("unexpected message {:?}", heard.context("a client was cut")?),
        }
        Ok(())
    }
}

/// Starts three replicas and two broker nodes that accept anonymous clients, and connects the subscribers.
async fn scene() -> Result<(Fleet, Crowd)> {
    revoq_proto::open_files::raise_limit();
    let settings = vec![("sessions", "replicated"), ("client_certificate", "optional")];
    let fleet = Fleet::start(Plan { settings, also: vec![ListenerKind::Tcp], ..Plan::default() }).await?;
    let begun = Instant::now();
    let crowd = Crowd::gather(&fleet, if long() { 10_000 } else { 300 }).await?;
    eprintln!("{} clients connected in {:.1?}", crowd.size, begun.elapsed());
    Ok((fleet, crowd))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_resumes_soon_after_the_leader_is_killed() -> Result<()> {
    let (fleet, mut crowd) = scene().await?;
    let mut publisher = fleet.connect(0, &fleet.issue("publisher").await?, "publisher").await?;
    for round in 0..if long() { 5 } else { 1 } {
        let (before, after) = (format!("before {round}"), format!("after {round}"));
        publisher.publish_acknowledged(TOPIC, &before).await?;
        crowd.hears(&before, Deadline::now() + PATIENCE).await?;
        let leader = messages_leader(&fleet).await?;
        let killed = Deadline::now();
        fleet.replica_process(leader).kill().await?;
        publisher.publish_acknowledged(TOPIC, &after).await?;
        let acknowledged = killed.elapsed();
        crowd.hears(&after, killed + GOES_ON_WITHIN).await?;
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
    let (fleet, mut crowd) = scene().await?;
    let mut publisher = fleet.connect(0, &fleet.issue("publisher").await?, "publisher").await?;
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
    }
    let published = publisher.publish(TOPIC, "meanwhile").await?;
    // Longer than the lease.
    sleep(Duration::from_secs(if long() { 60 } else { 6 })).await;
    crowd.is_quiet()?;
    for n in 0..fleet.replicas() {
        fleet.start_replica(n).await?;
    }
    let begun = Deadline::now();
    match timeout(PATIENCE, publisher.receive()).await.context("no PUBACK arrived")?? {
        Packet::PubAck(ack) => ensure!(ack.packet_id == published && !ack.reason.is_error(), "{ack:?}"),
        other => bail!("expected PUBACK, received {other:?}"),
    }
    crowd.hears("meanwhile", begun + PATIENCE).await?;
    eprintln!("all clients received the message {:.1?} after the replicas were started", begun.elapsed());
    crowd.is_quiet()
}
