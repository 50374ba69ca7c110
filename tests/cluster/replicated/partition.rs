//! One device connects with the same client identifier on both sides of a network partition. The older
//! connection is served no longer than its node may serve without the control plane.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_tests::{Client, Device, Fleet, Host, Plan, Refused, until};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{come, lasting, messages_leader};

/// Long enough for a busy machine to renew the lease in time.
const LEASE: Duration = Duration::from_secs(3);
const GRACE: Duration = Duration::from_secs(3);
/// Allowance for scheduling delay on a busy machine.
const SLACK: Duration = Duration::from_secs(1);
/// The time allowed for an election and a new stream to the leader.
const RECOVERS_WITHIN: Duration = Duration::from_secs(30);
/// The interval between PINGREQ packets.
const PAUSE: Duration = Duration::from_millis(20);

/// A client that pings continuously, to find out how long it is served.
struct Served {
    /// Returns the time of the last PINGRESP, and the error that ended the session.
    asking: JoinHandle<(Instant, anyhow::Error)>,
}

impl Served {
    fn start(mut client: Client) -> Served {
        let asking = tokio::spawn(async move {
            let mut answered = Instant::now();
            loop {
                if let Err(end) = client.ping().await {
                    return (answered, end);
                }
                answered = Instant::now();
                sleep(PAUSE).await;
            }
        });
        Served { asking }
    }

    /// Waits up to `limit` for the session to end, and returns the time of the last PINGRESP.
    async fn until(self, limit: Duration) -> Result<Instant> {
        let (last, _) = timeout(limit, self.asking).await.context("the session did not end")??;
        Ok(last)
    }

    /// Checks that the session has not ended.
    async fn goes_on(self) -> Result<()> {
        ensure!(!self.asking.is_finished(), "the session was cut: {:#}", self.asking.await?.1);
        self.asking.abort();
        Ok(())
    }
}

async fn fleet() -> Result<(Fleet, Device, Device)> {
    let settings = vec![("sessions", "replicated"), ("lease", "3s"), ("stale_grace", "3s")];
    let fleet = Fleet::start(Plan { settings, ..Plan::default() }).await?;
    let (device, other) = (fleet.issue("device").await?, fleet.issue("other").await?);
    Ok((fleet, device, other))
}

/// Partitions broker node 0 and the given replicas from the rest of the cluster.
async fn cut_off(fleet: &Fleet, together_with: &[usize]) -> Result<()> {
    let replicas = (0..fleet.replicas()).map(|n| (together_with.contains(&n), Host::Replica(n)));
    let brokers = (0..fleet.brokers()).map(|n| (n == 0, Host::Broker(n)));
    let (small, large): (Vec<_>, Vec<_>) = replicas.chain(brokers).partition(|(is_with, _)| *is_with);
    let hosts = |side: Vec<(bool, Host)>| side.into_iter().map(|(_, host)| host).collect::<Vec<_>>();
    fleet.hosts().split(&hosts(small), &hosts(large)).await
}

/// Retries until the node accepts the connection.
async fn come_soon(fleet: &Fleet, n: usize, device: &Device, client_id: &str) -> Result<Client> {
    until("the node accepts the client", RECOVERS_WITHIN, || async {
        Ok(come(fleet, n, device, client_id).await.ok().map(|(client, _)| client))
    })
    .await
}

async fn one_is_served(fleet: &Fleet, together_with: &[usize], devices: [&Device; 2]) -> Result<()> {
    let [device, other] = devices;
    let first = Served::start(come_soon(fleet, 0, device, "same").await?);
    let undisturbed = Served::start(come_soon(fleet, 1, other, "same").await?);
    cut_off(fleet, together_with).await?;
    let cut = Instant::now();
    let second = come_soon(fleet, 1, device, "same").await?;
    eprintln!("the second connection is served {:?} after the partition", cut.elapsed());
    let second = Served::start(second);
    let bound = LEASE.mul_f64(1.01) + GRACE.mul_f64(1.01);
    let last = first.until(bound + SLACK + RECOVERS_WITHIN).await?;
    eprintln!("the first connection was served for {:?}; the bound is {bound:?}", last - cut);
    ensure!(last <= cut + bound + SLACK, "both are served {:?} after the partition", last - cut);
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, RECOVERS_WITHIN).await?;
    ensure!(!second.asking.is_finished(), "healing the partition cut the remaining connection");
    let third = come_soon(fleet, 0, device, "same").await?;
    second.until(SLACK).await?;
    Served::start(third).goes_on().await?;
    undisturbed.goes_on().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_connection_per_client_id_is_served_after_the_grace_period() -> Result<()> {
    let (fleet, device, other) = fleet().await?;
    let leader = messages_leader(&fleet).await?;
    let follower = (leader + 1) % fleet.replicas();
    for together_with in [&[][..], &[follower]] {
        one_is_served(&fleet, together_with, [&device, &other]).await.with_context(|| {
            format!("with the replicas {together_with:?}, while {leader} leads the message log")
        })?;
    }
    // The leader may have changed.
    let leader = messages_leader(&fleet).await?;
    one_is_served(&fleet, &[leader], [&device, &other]).await.context("with the message log's leader")
}

/// While `device` is connected to one node, `visitor` requests a persistent session with the same client
/// identifier on a partitioned node.
async fn is_not_disturbed(fleet: &Fleet, device: &Device, visitor: &Device) -> Result<()> {
    let holder = Served::start(come_soon(fleet, 1, device, "same").await?);
    let leader = messages_leader(fleet).await?;
    cut_off(fleet, &[(leader + 1) % fleet.replicas()]).await?;
    // The first attempt may use a stream to the leader whose failure has not been detected yet.
    for _ in 0..2 {
        let tls = fleet.tls(Some(&visitor.leaf))?;
        let refused = Client::connect_with(fleet.broker(0), tls, lasting("same")?).await?.err();
        ensure!(matches!(refused, Some(Refused::ConnAck(ReasonCode::ServerUnavailable))), "{refused:?}");
    }
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, RECOVERS_WITHIN).await?;
    // Once this connection succeeds, the node has sent all its earlier commands to the message log.
    drop(come_soon(fleet, 0, visitor, "another").await?);
    holder.goes_on().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_connection_does_not_claim_its_client_id_later() -> Result<()> {
    let (fleet, device, other) = fleet().await?;
    is_not_disturbed(&fleet, &device, &other).await.context("another device")?;
    is_not_disturbed(&fleet, &device, &device).await.context("the same device")
}
