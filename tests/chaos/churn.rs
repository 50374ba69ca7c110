//! A healthy cluster keeps the message invariants while every kind of subscriber joins and leaves under load.
//!
//! The delivery oracle checks persistent sessions, wills and retained messages. Beside it, *visitors* subscribe
//! for a moment on every node, with clean and persistent sessions, and leave in every way. Each shared
//! subscription also has one member that never leaves, so each must receive every acknowledged message.
//!
//! One subscriber never reads, and must not stop the others. Once the visitors have left, no node may remember their
//! filters, and revoking the device must leave none of its rows. The replicas compare their digests once a second, and
//! one that differs stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use revoq_broker::ListenerKind;
use revoq_credentials::SessionStorageMode;
use revoq_mqtt::{
    Ack, Connect, Disconnect, Packet, PacketId, Publish, QoS, ReasonCode, Unsubscribe, Version,
};
use revoq_tests::mqtt::RESPONSE_TIMEOUT;
use revoq_tests::oracle::{DeliveryOracle, InjectedFault, RunLength, seeded_round};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

const NODES: usize = 3;
const VISITS: usize = 15;
const STAY: Duration = Duration::from_millis(10);
/// The number of messages that a publisher has in flight.
const WINDOW: u16 = 10;

/// Its permanent member has a persistent session.
const PERSISTENT: &str = "$share/persistent/jobs/+";
/// Its permanent member has a persistent session, and is offline until the visitors have left.
const OFFLINE: &str = "$share/offline/jobs/+";
/// Its permanent member has a clean session.
const CLEAN: &str = "$share/clean/jobs/+";
const NOT_SHARED: &str = "jobs/+";
/// The visitors of each node: their filter, and whether their session is persistent.
const VISITORS: [(&str, bool); 5] =
    [(PERSISTENT, false), (PERSISTENT, true), (OFFLINE, false), (CLEAN, false), (NOT_SHARED, false)];

/// A publisher's node, and its count of messages before this one.
type Job = (usize, u64);

struct Round<'a> {
    fleet: &'a ProcessFleet,
    device: &'a DeviceWithCertificate,
    seed: u64,
    /// Cancelled when all visits are over.
    over: CancellationToken,
    /// For each filter, the messages that any subscriber has acknowledged.
    received: Mutex<BTreeMap<&'static str, BTreeSet<Job>>>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_message_is_lost_while_subscribers_join_and_leave() -> Result<()> {
    let settings = vec![("client_certificate", "optional"), ("sessions", "replicated")];
    let other_listeners = vec![ListenerKind::Tcp];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, other_listeners, ..FleetConfig::sized(3, NODES) })
            .await?;
    fleet.wait_message_log().await?;
    fleet.wait_linked().await?;
    let device = fleet.issue("device").await?;
    fleet.create_open_tenant("acme").await?;
    fleet.revoqctl_ok(&["authority", "create", "acme-ca", "--tenant", "acme"]).await?;
    let stranger = fleet.issue_in("acme", "acme-ca", "device").await?;
    let connect = connect("stranger", Version::V5, true)?;
    let mut stranger = fleet.connect_retrying(0, &stranger.leaf, connect, RESPONSE_TIMEOUT).await?;
    stranger.subscribe(PERSISTENT).await?;
    stranger.subscribe("#").await?;

    seeded_round(async |seed| {
        let over = CancellationToken::new();
        let received = Mutex::default();
        Round { fleet: &fleet, device: &device, seed, over, received }.run().await
    })
    .await?;

    stranger.publish("marker", "").await?;
    let first = stranger.next_message().await?;
    ensure!(first.topic.as_str() == "marker", "another tenant received {first:?}");
    expect_purge(&fleet, &device).await?;
    ensure!(fleet.running_replicas().await?.len() == fleet.replicas(), "a replica has stopped");
    fleet.wait_for_agreement(RESPONSE_TIMEOUT).await.map(drop)
}

/// Revokes the device while it has a queued message.
async fn expect_purge(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    let connect = connect("purged", Version::V5, true)?;
    let mut client = fleet.connect_retrying(0, &device.leaf, connect, RESPONSE_TIMEOUT).await?;
    client.subscribe("purged").await?;
    client.publish_acknowledged("purged", "never acknowledged").await?;
    fleet.revoqctl_ok(&["device", "revoke", "device", "--yes", "--wait"]).await?;
    until("the sessions are purged", RESPONSE_TIMEOUT, || async {
        Ok((fleet.revoqctl(&["session", "show", "purged"]).await?.code == 3).then_some(()))
    })
    .await?;
    wait_for_empty_queues(fleet).await
}

async fn wait_for_empty_queues(fleet: &ProcessFleet) -> Result<()> {
    until("the queues are empty", RESPONSE_TIMEOUT, || async {
        let listed = fleet.revoqctl_json(&["session", "queues", "--tenant", "default"]).await?;
        let tenants = listed["tenants"].as_array().context("no tenants are listed")?;
        Ok(tenants.iter().all(|tenant| tenant["queued_bytes"] == 0).then_some(()))
    })
    .await
}

impl Round<'_> {
    async fn run(&self) -> Result<()> {
        let mut oracle =
            DeliveryOracle::begin(self.fleet, self.device, SessionStorageMode::Replicated, self.seed).await?;
        // On a busy machine, nodes may reject connections. This excuses nothing else.
        let faults = oracle.faults();
        faults.begin(InjectedFault::Storm);
        drop(self.join(OFFLINE, 0, true).await?);
        let mut persistent = self.join(PERSISTENT, 1, true).await?;
        let mut clean = self.join(CLEAN, 2, false).await?;
        let stalled = self.join(NOT_SHARED, 0, false).await?;
        let visits = async {
            let visitors = (0..NODES).flat_map(|node| (0..VISITORS.len()).map(move |kind| (node, kind)));
            let visits = try_join_all(visitors.map(|(node, kind)| self.visit_repeatedly(node, kind)));
            tokio::try_join!(visits, self.subscribe_repeatedly())?;
            self.over.cancel();
            anyhow::Ok(())
        };
        let (acknowledged, ..) = tokio::try_join!(
            try_join_all((0..NODES).map(|node| self.publish(node))),
            visits,
            oracle.run(RunLength::Until(self.over.clone())),
            self.receive_until_over(&mut persistent, PERSISTENT),
            self.receive_until_over(&mut clean, CLEAN),
        )?;
        faults.end();
        drop(stalled);
        let offline = self.connect(2, connect(OFFLINE, Version::V5, true)?).await?;
        let (summary, ..) = tokio::try_join!(
            oracle.finish(),
            self.receive_rest(persistent, PERSISTENT, &acknowledged),
            self.receive_rest(clean, CLEAN, &acknowledged),
            self.receive_rest(offline, OFFLINE, &acknowledged),
        )?;
        eprintln!("jobs of each node: {acknowledged:?}; oracle: {summary}");
        // The next round counts from zero.
        let mut publisher = self.connect(0, connect("publisher", Version::V5, false)?).await?;
        publisher
            .send(&Packet::Publish(Publish {
                retain: true,
                ..packets::publish("jobs/1", "", QoS::AtLeastOnce)?
            }))
            .await?;
        publisher.expect_puback().await?;
        tokio::select! {
            drained = async { tokio::try_join!(self.drain(OFFLINE), self.drain(PERSISTENT)) } => drained.map(drop)?,
            emptied = wait_for_empty_queues(self.fleet) => emptied?,
        }
        self.end_session(OFFLINE).await?;
        self.end_session(PERSISTENT).await?;
        self.expect_no_filters().await
    }

    /// Receives the duplicates that remain in a persistent session. Returns only if that fails.
    async fn drain(&self, filter: &str) -> Result<()> {
        let mut member = self.connect(0, connect(filter, Version::V5, true)?).await?;
        loop {
            member.next_message().await.with_context(|| format!("the queues of {filter} are not empty"))?;
        }
    }

    /// Waits until every node says that nobody subscribes to the jobs.
    async fn expect_no_filters(&self) -> Result<()> {
        for node in 0..NODES {
            until(&format!("node {node} knows no subscriber"), RESPONSE_TIMEOUT, || async {
                let mut publisher = self.connect(node, connect("publisher", Version::V5, false)?).await?;
                publisher.publish("jobs/0", "0").await?;
                let Packet::PubAck(ack) = publisher.receive().await? else { bail!("PUBACK expected") };
                Ok((ack.reason == ReasonCode::NoMatchingSubscribers).then_some(()))
            })
            .await?;
        }
        Ok(())
    }

    /// Checks that a node stores a message for a persistent filter as soon as another node has acknowledged the filter.
    async fn subscribe_repeatedly(&self) -> Result<()> {
        for visit in 0..VISITS {
            let topic = format!("fresh/{visit}");
            let publisher = connect("fresh", Version::V5, false)?;
            let mut publisher = self.connect((visit + 1) % NODES, publisher).await?;
            drop(self.join(&topic, visit % NODES, true).await?);
            publisher.publish_acknowledged(&topic, "stored").await?;
            let mut resumed = self.connect((visit + 2) % NODES, connect(&topic, Version::V5, true)?).await?;
            resumed.next_message().await.with_context(|| format!("{topic} was not stored"))?;
            self.end_session(&topic).await?;
        }
        Ok(())
    }

    async fn connect(&self, node: usize, connect: Connect) -> Result<MqttTestClient> {
        self.fleet.connect_retrying(node, &self.device.leaf, connect, RESPONSE_TIMEOUT).await
    }

    async fn join(&self, filter: &str, node: usize, is_persistent: bool) -> Result<MqttTestClient> {
        let connect = connect(filter, Version::V5, is_persistent)?;
        let mut member = self.connect(node, connect).await?;
        member.subscribe(filter).await?;
        Ok(member)
    }

    async fn end_session(&self, client_id: &str) -> Result<()> {
        self.connect(0, connect(client_id, Version::V5, false)?).await.map(drop)
    }

    /// Returns the number of acknowledged messages. Each node's messages take another path: routed at once,
    /// retained, and at QoS 2 from a persistent session.
    async fn publish(&self, node: usize) -> Result<u64> {
        let qos = if node == 2 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
        let retain = node == 1;
        let topic = format!("jobs/{node}");
        let connect = connect(&topic, Version::V5, node == 2)?;
        let mut publisher = self.connect(node, connect).await?;
        let mut count = 0;
        while !self.over.is_cancelled() {
            for id in 1..=WINDOW {
                let publish = packets::publish(&topic, count.to_string(), qos)?;
                publisher
                    .send(&Packet::Publish(Publish { retain, packet_id: PacketId::new(id), ..publish }))
                    .await?;
                count += 1;
            }
            let mut pending = WINDOW;
            while pending > 0 {
                match publisher.receive().await? {
                    Packet::PubRec(ack) if !ack.reason.is_error() => {
                        publisher.send(&Packet::PubRel(Ack::new(ack.packet_id, ReasonCode::Success))).await?;
                    }
                    Packet::PubAck(ack) | Packet::PubComp(ack) if !ack.reason.is_error() => pending -= 1,
                    other => bail!("the publisher on node {node} received {other:?}"),
                }
            }
            sleep(STAY).await;
        }
        Ok(count)
    }

    async fn visit_repeatedly(&self, node: usize, kind: usize) -> Result<()> {
        let (filter, is_persistent) = VISITORS[kind];
        let name = format!("visitor-{node}-{kind}");
        // A connection that is left open is taken over by the next one.
        let mut open: Option<MqttTestClient> = None;
        for visit in 0..VISITS {
            let version = if visit.is_multiple_of(2) { Version::V5 } else { Version::V311 };
            let mut connect = connect(&name, version, is_persistent)?;
            connect.clean_start |= version == Version::V5 && visit.is_multiple_of(3);
            let node = (node + visit / 2) % NODES;
            let mut client = self.connect(node, connect).await?;
            if let Some(previous) = open.take() {
                previous.ended().await.with_context(|| format!("{name} has two connections"))?;
            }
            self.stay(&mut client, filter)
                .await
                .with_context(|| format!("{name}, subscribed to {filter}"))?;
            match visit % 5 {
                0 => client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?,
                1 => {
                    let packet_id = PacketId::FIRST;
                    let filters = vec![filter.parse()?];
                    let unsubscribe = Unsubscribe { packet_id, user_properties: Default::default(), filters };
                    client.send(&Packet::Unsubscribe(unsubscribe)).await?;
                }
                2 => {}
                _ => open = Some(client),
            }
        }
        self.end_session(&name).await
    }

    /// Subscribes, and receives until `STAY` after the SUBACK. Later messages are not acknowledged.
    async fn stay(&self, client: &mut MqttTestClient, filter: &'static str) -> Result<()> {
        client.send(&packets::subscribe(PacketId::FIRST, [filter], QoS::AtLeastOnce)?).await?;
        let mut end = Instant::now() + RESPONSE_TIMEOUT;
        let mut is_subscribed = false;
        let mut last = BTreeMap::new();
        while let Ok(packet) = timeout_at(end, client.receive()).await {
            match packet? {
                Packet::SubAck(_) => {
                    end = Instant::now() + STAY;
                    is_subscribed = true;
                }
                Packet::Publish(publish) => {
                    let (node, number) = self.acknowledge(client, filter, &publish).await?;
                    let before = last.insert(node, number).filter(|_| filter == NOT_SHARED);
                    ensure!(before.is_none_or(|before| before <= number), "{number} follows {before:?}");
                }
                other => bail!("unexpected {other:?}"),
            }
            if Instant::now() >= end {
                break;
            }
        }
        ensure!(is_subscribed, "no SUBACK");
        Ok(())
    }

    async fn receive_until_over(&self, member: &mut MqttTestClient, filter: &'static str) -> Result<()> {
        while let Some(packet) = self.over.run_until_cancelled(member.read()).await {
            let Some(Packet::Publish(publish)) = packet? else {
                bail!("the member of {filter} was disconnected")
            };
            self.acknowledge(member, filter, &publish).await?;
        }
        Ok(())
    }

    /// Receives until the group has all messages. `acknowledged` has the number of each node's messages.
    async fn receive_rest(
        &self,
        mut member: MqttTestClient,
        filter: &'static str,
        acknowledged: &[u64],
    ) -> Result<()> {
        let total: u64 = acknowledged.iter().sum();
        loop {
            let missing = total - self.received.lock().get(filter).map_or(0, BTreeSet::len) as u64;
            if missing == 0 {
                return Ok(());
            }
            let context = || format!("{filter} lacks {missing} of {total} acknowledged messages");
            let Packet::Publish(publish) = member.receive().await.with_context(context)? else {
                bail!(context())
            };
            self.acknowledge(&mut member, filter, &publish).await?;
        }
    }

    async fn acknowledge(
        &self,
        client: &mut MqttTestClient,
        filter: &'static str,
        publish: &Publish,
    ) -> Result<Job> {
        let node = publish.topic.as_str().trim_start_matches("jobs/").parse()?;
        let job = (node, std::str::from_utf8(&publish.payload)?.parse()?);
        self.received.lock().entry(filter).or_default().insert(job);
        let packet_id = publish.packet_id.context("QoS 1 expected")?;
        client.send(&Packet::PubAck(Ack::new(packet_id, ReasonCode::Success))).await?;
        Ok(job)
    }
}

fn connect(client_id: &str, version: Version, is_persistent: bool) -> Result<Connect> {
    let mut connect = Connect { keepalive_s: 3_600, ..Connect::new(version, client_id.parse()?) };
    connect.clean_start = !is_persistent;
    connect.properties.session_expiry_s = (is_persistent && version == Version::V5).then_some(3_600);
    Ok(connect)
}
