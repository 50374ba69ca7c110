//! One device connects with the same client identifier on both sides of a network partition. The older
//! connection is served only for as long as its node may serve clients without reaching the control plane.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, TestClusterHost,
    until,
};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{connect_persistent, is_long, message_log_leader, persistent_connect_packet};

/// Long enough for a busy machine to renew the lease in time.
const LEASE: Duration = Duration::from_secs(3);
/// Together with the lease, long enough for the majority to elect a leader without losing its clients.
const GRACE: Duration = Duration::from_secs(7);
/// Allowance for the interval at which a node checks its lease.
const SLACK: Duration = Duration::from_secs(1);
/// The time allowed for an election and a new stream to the leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between PINGREQ packets.
const PING_INTERVAL: Duration = Duration::from_millis(20);

/// A client that pings continuously, to find out how long it is served.
struct PingingClient {
    /// Returns when the last answered PINGREQ was sent, and the error that ended the session. The node served
    /// the client at or after that time, however late the response was read.
    task: JoinHandle<(Instant, anyhow::Error)>,
}

impl PingingClient {
    fn start(mut client: MqttTestClient) -> PingingClient {
        let task = tokio::spawn(async move {
            let mut answered = Instant::now();
            loop {
                let sent = Instant::now();
                if let Err(end) = client.ping().await {
                    return (answered, end);
                }
                answered = sent;
                sleep(PING_INTERVAL).await;
            }
        });
        PingingClient { task }
    }

    /// Waits for the session to end, and returns when the last answered PINGREQ was sent.
    async fn wait_for_end(self) -> Result<Instant> {
        let (last, _) = timeout(RECOVERY_TIMEOUT, self.task).await.context("the session did not end")??;
        Ok(last)
    }

    /// Checks that the session has not ended.
    async fn expect_connected(self) -> Result<()> {
        ensure!(!self.task.is_finished(), "the session was cut: {:#}", self.task.await?.1);
        self.task.abort();
        Ok(())
    }
}

async fn fleet() -> Result<(ProcessFleet, DeviceWithCertificate, DeviceWithCertificate)> {
    let settings = vec![("sessions", "replicated"), ("lease", "3s"), ("stale_grace", "7s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let device = fleet.issue("device").await?;
    let other = fleet.issue("other").await?;
    Ok((fleet, device, other))
}

/// Partitions broker node 0 and the given replicas from the rest of the cluster.
async fn partition_node(fleet: &ProcessFleet, together_with: &[usize]) -> Result<()> {
    let replicas = (0..fleet.replicas()).map(|n| (together_with.contains(&n), TestClusterHost::Replica(n)));
    let brokers = (0..fleet.brokers()).map(|n| (n == 0, TestClusterHost::Broker(n)));
    let (small, large): (Vec<_>, Vec<_>) = replicas.chain(brokers).partition(|(is_with, _)| *is_with);
    let hosts =
        |side: Vec<(bool, TestClusterHost)>| side.into_iter().map(|(_, host)| host).collect::<Vec<_>>();
    fleet.hosts().partition(&hosts(small), &hosts(large)).await
}

/// Retries until the node accepts the connection.
async fn connect_with_retry(
    fleet: &ProcessFleet,
    n: usize,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<MqttTestClient> {
    until("the node accepts the client", RECOVERY_TIMEOUT, || async {
        Ok(connect_persistent(fleet, n, device, client_id).await.ok().map(|(client, _)| client))
    })
    .await
}

async fn expect_one_served(
    fleet: &ProcessFleet,
    together_with: &[usize],
    devices: [&DeviceWithCertificate; 2],
) -> Result<()> {
    let [device, other] = devices;
    let first = PingingClient::start(connect_with_retry(fleet, 0, device, "same").await?);
    let undisturbed = PingingClient::start(connect_with_retry(fleet, 1, other, "same").await?);
    partition_node(fleet, together_with).await?;
    let cut = Instant::now();
    let second = connect_with_retry(fleet, 1, device, "same").await?;
    eprintln!("the second connection is served {:?} after the partition", cut.elapsed());
    let second = PingingClient::start(second);
    let bound = LEASE.mul_f64(1.01) + GRACE.mul_f64(1.01);
    let last = first.wait_for_end().await?;
    eprintln!("the first connection was served for {:?}; the bound is {bound:?}", last - cut);
    ensure!(last <= cut + bound + SLACK, "both are served {:?} after the partition", last - cut);
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, RECOVERY_TIMEOUT).await?;
    ensure!(!second.task.is_finished(), "healing the partition cut the remaining connection");
    let third = connect_with_retry(fleet, 0, device, "same").await?;
    second.wait_for_end().await?;
    PingingClient::start(third).expect_connected().await?;
    undisturbed.expect_connected().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_connection_per_client_id_is_served_after_the_grace_period() -> Result<()> {
    let (fleet, device, other) = fleet().await?;
    if is_long() {
        let leader = message_log_leader(&fleet).await?;
        let follower = (leader + 1) % fleet.replicas();
        for together_with in [&[][..], &[follower]] {
            expect_one_served(&fleet, together_with, [&device, &other]).await.with_context(|| {
                format!("with the replicas {together_with:?}, while {leader} leads the message log")
            })?;
        }
    }
    // The leader may have changed.
    let leader = message_log_leader(&fleet).await?;
    expect_one_served(&fleet, &[leader], [&device, &other]).await.context("with the message log's leader")
}

/// While `device` is connected to one node, `visitor` requests a persistent session with the same client
/// identifier on a partitioned node.
async fn expect_no_takeover(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    visitor: &DeviceWithCertificate,
) -> Result<()> {
    let holder = PingingClient::start(connect_with_retry(fleet, 1, device, "same").await?);
    let leader = message_log_leader(fleet).await?;
    partition_node(fleet, &[(leader + 1) % fleet.replicas()]).await?;
    // The first attempt may use a stream to the leader whose failure has not been detected yet.
    for _ in 0..2 {
        let tls = fleet.tls(Some(&visitor.leaf))?;
        let refused = MqttTestClient::connect_with(fleet.broker(0), tls, persistent_connect_packet("same")?)
            .await?
            .err();
        ensure!(
            matches!(refused, Some(ConnectRejection::ConnAck(ReasonCode::ServerUnavailable))),
            "{refused:?}"
        );
    }
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, RECOVERY_TIMEOUT).await?;
    // Once this connection succeeds, the node has sent all its earlier commands to the message log.
    drop(connect_with_retry(fleet, 0, visitor, "another").await?);
    holder.expect_connected().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_connection_does_not_claim_its_client_id_later() -> Result<()> {
    let (fleet, device, other) = fleet().await?;
    expect_no_takeover(&fleet, &device, &other).await.context("another device")?;
    expect_no_takeover(&fleet, &device, &device).await.context("the same device")
}
