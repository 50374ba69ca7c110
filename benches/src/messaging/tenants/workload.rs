//! The workloads of the busy tenant.

use std::fmt;
use std::iter::{once, repeat_n};
use std::sync::Arc;

use anyhow::Result;
use clap::ValueEnum;
use futures_util::future::join_all;
use revoq_mqtt::{Publish, QoS, RetainHandling, SubscribeOptions, TopicAlias};
use serde::Serialize;
use tokio::sync::oneshot;

use super::busy::{Batch, BusyClient, BusyTenant, Stage, policies};
use crate::client::{clean, message, persistent};
use crate::messaging::suite::value_name;

/// The most connections of any workload, apart from `--fan-out`.
pub(super) const CONNECTIONS_MAX: usize = 2_000;
/// The connections that each hold 1 MiB.
const HOLDERS: usize = 500;
/// The most filters that a node accepts in one SUBSCRIBE.
const FILTERS_PER_PACKET: usize = 10_000;
/// The most shared subscriptions that a node accepts in one session.
const GROUPS_PER_SESSION: usize = 100;
/// The most shapes of filters that a node accepts in one session.
const SHAPES_PER_SESSION: usize = 256;
/// Fewer than the default `receive_max`.
const MESSAGES_IN_FLIGHT: usize = 250;
const CONNECTS_IN_FLIGHT: usize = 4;
const TOPIC: &str = "data";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// Four SUBSCRIBE packets at a time each repeat one filter 250,000 times.
    RepeatedFilters,
    /// Clients try to join 80,000 shared subscriptions on one topic, which gets messages of 40 bytes.
    SharedGroups,
    /// Four SUBSCRIBE packets of 1 MB at a time meet 9,900 policy statements.
    PolicyFilters,
    /// Twelve clients each subscribe to 1,000 filters that match none of 50,000 retained messages.
    RetainedScans,
    /// Messages of 3,000 bytes go to 1,000 shared subscriptions of offline sessions.
    OfflineGroups,
    /// The same with empty messages.
    OfflineGroupsEmpty,
    /// Nine clients publish messages of 1 MB to an offline session.
    LargeMessages,
    /// An auditor runs 24 policy tests at a time with a long client ID, against 35 policies that repeat `${client_id}`.
    PolicyTests,
    /// 100 clients with long IDs reconnect under one such policy.
    ExpandingPolicy,
    /// 2,000 clients reconnect under 1,000 short statements.
    ManyStatements,
    /// 500 connections each hold 16 topic aliases of 64 kB.
    TopicAliases,
    /// 500 connections each hold an unfinished packet of 1 MB.
    UnfinishedPackets,
    /// Each message matches 10,000 filters of one client on each node.
    OverlappingFilters,
    /// Each message matches 256 filters of each of 1,000 clients.
    OverlappingClients,
    /// One client floods `--fan-out` subscribers.
    Flood,
    /// The latency without that flood, and beside it with and without a rate quota.
    Quota,
}

impl Workload {
    /// Sets the workload up, and spawns the tasks that wait for [`BusyTenant::start`].
    pub(super) async fn prepare(self, busy: Arc<BusyTenant>) -> Result<()> {
        let busy = &busy;
        let scaled = |count| busy.arguments.scaled(count);
        match self {
            Workload::RepeatedFilters => repeated_filters(busy),
            Workload::SharedGroups => {
                subscribe_all(busy, groups(scaled(80_000), QoS::AtMostOnce)?).await?;
                publish(busy, TOPIC, 40, QoS::AtLeastOnce, 1)
            }
            Workload::PolicyFilters => {
                policies::apply_short(busy, scaled(99)).await?;
                distinct_filters(busy)
            }
            Workload::RetainedScans => retained_scans(busy).await,
            Workload::OfflineGroups => offline_groups(busy, 3_000).await,
            Workload::OfflineGroupsEmpty => offline_groups(busy, 0).await,
            Workload::LargeMessages => large_messages(busy).await,
            Workload::PolicyTests => {
                policies::apply_expanding(busy, scaled(35)).await?;
                policies::test_concurrently(busy, scaled(24)).await
            }
            Workload::ExpandingPolicy => {
                policies::apply_expanding(busy, 1).await?;
                reconnect(busy, scaled(100), policies::long_client_id)
            }
            Workload::ManyStatements => {
                policies::apply_short(busy, scaled(10)).await?;
                reconnect(busy, scaled(CONNECTIONS_MAX), |n| format!("client-{n}"))
            }
            Workload::TopicAliases => hold(busy, &topic_aliases()?),
            Workload::UnfinishedPackets => hold(busy, &Batch::unfinished(filled(TOPIC, 1_000_000)?)?),
            Workload::OverlappingFilters => {
                overlapping_filters(busy, scaled(FILTERS_PER_PACKET), busy.arguments.brokers.into()).await
            }
            Workload::OverlappingClients => {
                overlapping_filters(busy, SHAPES_PER_SESSION, scaled(1_000)).await
            }
            Workload::Flood | Workload::Quota => {
                let batch = Batch::subscribe(once(TOPIC.into()), live(QoS::AtMostOnce), 1)?;
                subscribe_all(busy, vec![batch; busy.arguments.fan_out.into()]).await?;
                publish(busy, TOPIC, 100, QoS::AtMostOnce, 16)
            }
        }
    }

    pub(super) fn uses_message_log(self) -> bool {
        use Workload::{LargeMessages, OfflineGroups, OfflineGroupsEmpty, RepeatedFilters, RetainedScans};
        matches!(self, RepeatedFilters | RetainedScans | OfflineGroups | OfflineGroupsEmpty | LargeMessages)
    }

    /// Whether connected clients receive the messages.
    pub(super) fn has_subscribers(self) -> bool {
        matches!(
            self,
            Workload::SharedGroups
                | Workload::OverlappingFilters
                | Workload::OverlappingClients
                | Workload::Flood
        )
    }

    /// The limit on the growth of all servers together.
    pub(super) fn memory_mib_max(self) -> f64 {
        match self {
            // A tenant may hold what it has sent, as long as the node has room.
            Workload::TopicAliases | Workload::UnfinishedPackets => 128.0 + 1.25 * HOLDERS as f64,
            // These fill queues, which may take the default `outbound_bytes_max`, or the stores' write buffers.
            Workload::SharedGroups
            | Workload::OfflineGroups
            | Workload::OfflineGroupsEmpty
            | Workload::LargeMessages
            | Workload::OverlappingFilters
            | Workload::OverlappingClients
            | Workload::Flood => 1_024.0,
            _ => 128.0,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&value_name(self))
    }
}

/// A node may refuse the first client's packets for their number of filters, so a second sends the largest that it accepts.
fn repeated_filters(busy: &Arc<BusyTenant>) -> Result<()> {
    for (n, count) in [250_000, FILTERS_PER_PACKET].into_iter().enumerate() {
        let filters = repeat_n("a".to_owned(), busy.arguments.scaled(count));
        let batch = Batch::subscribe(filters, SubscribeOptions::default(), 4)?;
        busy.on_start(BusyClient::new(busy, 0, clean(&format!("client-{n}"))?).repeat(batch));
    }
    Ok(())
}

/// Like [`repeated_filters`], with distinct filters that fill 1 MB in both sizes of packet.
fn distinct_filters(busy: &Arc<BusyTenant>) -> Result<()> {
    for (n, count) in [100_000, FILTERS_PER_PACKET].into_iter().enumerate() {
        // Each filter also has a length and options.
        let width = 1_000_000 / count - 3;
        let filters = (0..busy.arguments.scaled(count)).map(|filter| format!("{filter:0width$}"));
        let batch = Batch::subscribe(filters, live(QoS::AtMostOnce), 4)?;
        busy.on_start(BusyClient::new(busy, 0, clean(&format!("client-{n}"))?).repeat(batch));
    }
    Ok(())
}

async fn retained_scans(busy: &Arc<BusyTenant>) -> Result<()> {
    let status = |n| Ok(Publish { retain: true, ..filled(&format!("devices/{n}/status"), 10)? });
    let messages = (0..busy.arguments.scaled(50_000)).map(status).collect::<Result<Vec<_>>>()?;
    let batches =
        messages.chunks(MESSAGES_IN_FLIGHT).map(|chunk| Batch::publish(chunk.to_vec(), QoS::AtLeastOnce));
    let batches = batches.collect::<Result<_>>()?;
    BusyClient::new(busy, 0, clean("publisher")?).prepare(batches).await?;
    let filters = (0..busy.arguments.scaled(1_000)).map(|n| format!("devices/+/alarm-{n}"));
    let batch = Batch::subscribe(filters, SubscribeOptions::default(), 1)?;
    for n in 0..12 {
        busy.on_start(BusyClient::new(busy, n, clean(&format!("client-{n}"))?).repeat(batch.clone()));
    }
    Ok(())
}

async fn offline_groups(busy: &Arc<BusyTenant>, payload_bytes: usize) -> Result<()> {
    for (n, batch) in groups(busy.arguments.scaled(1_000), QoS::AtLeastOnce)?.into_iter().enumerate() {
        BusyClient::new(busy, n, persistent(&format!("member-{n}"))?).prepare(vec![batch]).await?;
    }
    publish(busy, TOPIC, payload_bytes, QoS::AtLeastOnce, MESSAGES_IN_FLIGHT)
}

async fn large_messages(busy: &Arc<BusyTenant>) -> Result<()> {
    let subscribe = Batch::subscribe(once(TOPIC.into()), live(QoS::AtLeastOnce), 1)?;
    BusyClient::new(busy, 0, persistent("backend")?).prepare(vec![subscribe]).await?;
    let batch = Batch::publish(repeat_n(filled(TOPIC, 1_000_000)?, 4), QoS::AtLeastOnce)?;
    for n in 0..busy.arguments.scaled(9) {
        busy.on_start(BusyClient::new(busy, n, clean(&format!("publisher-{n}"))?).repeat(batch.clone()));
    }
    Ok(())
}

/// The bits of a filter's number select the levels that are wildcards.
async fn overlapping_filters(busy: &Arc<BusyTenant>, filters: usize, clients: usize) -> Result<()> {
    let filter =
        |n: usize| Vec::from_iter((0..14).map(|level| if n >> level & 1 == 1 { "+" } else { "a" })).join("/");
    let filters = (0..filters).map(filter);
    let batch = Batch::subscribe(filters, live(QoS::AtMostOnce), 1)?;
    subscribe_all(busy, vec![batch; clients]).await?;
    publish(busy, &filter(0), 100, QoS::AtLeastOnce, MESSAGES_IN_FLIGHT)
}

fn topic_aliases() -> Result<Batch> {
    let aliased = |alias| {
        let mut message = filled(&format!("{alias:065000}"), 0)?;
        message.properties.topic_alias = TopicAlias::new(alias);
        Ok(message)
    };
    Batch::publish((1..=16).map(aliased).collect::<Result<Vec<_>>>()?, QoS::AtLeastOnce)
}

/// Returns a SUBSCRIBE for each of the sessions that together join `count` groups on one topic.
fn groups(count: usize, qos: QoS) -> Result<Vec<Batch>> {
    let batch = |first: usize| {
        let numbers = first..count.min(first + GROUPS_PER_SESSION);
        Batch::subscribe(numbers.map(|n| format!("$share/{n}/{TOPIC}")), live(qos), 1)
    };
    (0..count).step_by(GROUPS_PER_SESSION).map(batch).collect()
}

/// Connects a subscriber for each batch, on the nodes in turn, and waits for their SUBACK.
async fn subscribe_all(busy: &Arc<BusyTenant>, batches: Vec<Batch>) -> Result<()> {
    let mut joins = Vec::new();
    for (n, batch) in batches.into_iter().enumerate() {
        let (joined, join) = oneshot::channel();
        let client = BusyClient::new(busy, n, clean(&format!("subscriber-{n}"))?);
        tokio::spawn(client.hold(batch, Stage::Setup, Some(joined)));
        joins.push(join);
    }
    join_all(joins).await;
    Ok(())
}

/// Publishes `count` messages at a time on the first node.
fn publish(busy: &Arc<BusyTenant>, topic: &str, payload_bytes: usize, qos: QoS, count: usize) -> Result<()> {
    let batch = Batch::publish(repeat_n(filled(topic, payload_bytes)?, count), qos)?;
    busy.on_start(BusyClient::new(busy, 0, clean("publisher")?).repeat(batch));
    Ok(())
}

fn hold(busy: &Arc<BusyTenant>, batch: &Batch) -> Result<()> {
    for n in 0..busy.arguments.scaled(HOLDERS) {
        let client = BusyClient::new(busy, 0, clean(&format!("client-{n}"))?);
        busy.on_start(client.hold(batch.clone(), Stage::Load, None));
    }
    Ok(())
}

fn reconnect(busy: &Arc<BusyTenant>, count: usize, client_id: fn(usize) -> String) -> Result<()> {
    for first in 0..CONNECTS_IN_FLIGHT {
        let numbers = (first..count).step_by(CONNECTS_IN_FLIGHT);
        let clients = numbers.map(|n| Ok(BusyClient::new(busy, 0, clean(&client_id(n))?)));
        busy.on_start(BusyClient::reconnect_in_turn(clients.collect::<Result<_>>()?));
    }
    Ok(())
}

fn filled(topic: &str, payload_bytes: usize) -> Result<Publish> {
    Ok(message(topic.parse()?, vec![b'x'; payload_bytes]))
}

/// Returns the options of a subscription that reads no retained messages.
fn live(qos: QoS) -> SubscribeOptions {
    SubscribeOptions { qos, retain_handling: RetainHandling::DoNotSend, ..SubscribeOptions::default() }
}
