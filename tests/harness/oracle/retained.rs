//! Checks that, once traffic has stopped, every node gives a new subscriber each topic's last retained
//! message.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use revoq_mqtt::{Packet, PacketId, Publish, Topic, Version};
use rustls::ClientConfig;
use tokio::time::{Instant, timeout_at};

use super::ledger::{DeliveryLedger, MessageKey, PublishedMessage};
use crate::mqtt::{MqttTestClient, message};
use crate::{ClusterAccess, DeviceWithCertificate};

/// Time limit for the expected retained messages to arrive.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The topic of a live message, which follows the retained messages of a subscription.
const MARKER: &str = "o/marker";
/// Matches whatever the clients publish.
const ALL_TOPICS: &str = "o/#";

/// An endpoint for a new subscriber.
pub(super) type BrokerEndpoint = (SocketAddr, Arc<ClientConfig>);

/// Returns one endpoint per node.
pub(super) fn endpoints(
    access: &ClusterAccess,
    device: &DeviceWithCertificate,
) -> Result<Vec<BrokerEndpoint>> {
    (0..access.brokers()).map(|node| Ok((access.broker(node), access.tls(Some(&device.leaf))?))).collect()
}

/// Records the retained messages that each node delivers, and deletes them for the next round.
pub(super) async fn collect_retained(
    endpoints: &[BrokerEndpoint],
    ledger: &Mutex<DeliveryLedger>,
) -> Result<()> {
    let due: Vec<Topic> = retained_by_topic(&ledger.lock())
        .into_iter()
        .filter(|(_, of_topic)| of_topic.is_due())
        .map(|(topic, _)| topic.clone())
        .collect();
    for (node, (address, config)) in endpoints.iter().enumerate() {
        let client =
            MqttTestClient::connect(*address, config.clone(), Version::V5, &format!("new at {node}")).await?;
        let mut client = client.map_err(|refused| anyhow::anyhow!("node {node}: {refused:?}"))?;
        client.subscribe(ALL_TOPICS).await?;
        let found = find(&mut client, &due).await?;
        if node + 1 == endpoints.len() {
            for topic in found.keys() {
                remove(&mut client, topic).await?;
            }
        }
        let mut ledger = ledger.lock();
        let known =
            found.iter().filter_map(|(topic, payload)| Some((topic.clone(), ledger.find(topic, payload)?)));
        let known: BTreeMap<Topic, MessageKey> = known.collect();
        if known.len() < found.len() {
            ledger.faults.push(format!("node {node}: a retained message was never published"));
        }
        ledger.retained.push(known);
    }
    Ok(())
}

async fn find(client: &mut MqttTestClient, due: &[Topic]) -> Result<BTreeMap<Topic, bytes::Bytes>> {
    let mut found = BTreeMap::new();
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    let marker: Topic = MARKER.parse()?;
    client.send(&message(MARKER, "", None)?).await?;
    while !due.iter().chain([&marker]).all(|topic| found.contains_key(topic))
        && let Ok(publish) = timeout_at(deadline, client.next_message()).await
    {
        let publish = publish?;
        found.insert(publish.topic, publish.payload);
    }
    found.remove(&marker);
    Ok(found)
}

async fn remove(client: &mut MqttTestClient, topic: &Topic) -> Result<()> {
    let Packet::Publish(publish) = message(topic.as_str(), "", Some(PacketId::FIRST))? else { return Ok(()) };
    client.send(&Packet::Publish(Publish { retain: true, ..publish })).await?;
    loop {
        match client.receive().await? {
            Packet::PubAck(ack) => {
                ensure!(!ack.reason.is_error(), "{ack:?}");
                return Ok(());
            }
            // The echo of the client's own message.
            Packet::Publish(_) => {}
            other => anyhow::bail!("PUBACK expected, not {other:?}"),
        }
    }
}

/// The retained messages of one topic.
#[derive(Default)]
struct TopicRetainedHistory<'a>(Vec<(MessageKey, &'a PublishedMessage)>);

impl TopicRetainedHistory<'_> {
    /// Whether any message was acknowledged, so that the topic must have a retained message.
    fn is_due(&self) -> bool {
        self.0.iter().any(|(_, sent)| sent.acknowledged.is_some())
    }

    /// Finds an acknowledged message that the broker certainly received after the last transmission of `key`.
    fn later(&self, key: MessageKey) -> Option<MessageKey> {
        let (_, found) = self.0.iter().find(|(other, _)| *other == key)?;
        let is_later = |sent: &PublishedMessage| {
            // A resent QoS 2 message may have been accepted the first time.
            let since = if sent.routed() > 1 { sent.last } else { sent.first };
            sent.acknowledged.is_some() && since > found.last
        };
        self.0.iter().find(|(_, sent)| is_later(sent)).map(|(later, _)| *later)
    }
}

fn retained_by_topic(ledger: &DeliveryLedger) -> BTreeMap<&Topic, TopicRetainedHistory<'_>> {
    let mut topics: BTreeMap<&Topic, TopicRetainedHistory<'_>> = BTreeMap::new();
    for (key, sent) in ledger.sent.iter().enumerate().filter(|(_, sent)| sent.retain) {
        topics.entry(&sent.topic).or_default().0.push((key, sent));
    }
    topics
}

/// Returns the violations among the retained messages that new subscribers received.
pub(super) fn find_violations(ledger: &DeliveryLedger) -> Vec<String> {
    let topics = retained_by_topic(ledger);
    let mut wrong = Vec::new();
    for (node, found) in ledger.retained.iter().enumerate() {
        for (topic, of_topic) in &topics {
            match found.get(topic) {
                None if of_topic.is_due() => {
                    wrong.push(format!("node {node}: no retained message on {topic}"));
                }
                None => {}
                Some(key) => wrong.extend(of_topic.later(*key).map(|later| {
                    format!("node {node}: {topic} retains message {key}, but {later} was acknowledged later")
                })),
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use revoq_mqtt::QoS;

    use super::*;

    /// Four retained messages to one topic, the last of which is not acknowledged.
    fn ledger() -> (DeliveryLedger, Topic) {
        let mut ledger = DeliveryLedger::default();
        let topic = "o/1/2".parse::<Topic>().expect("a topic");
        for n in 0..4 {
            let key = ledger.publishes(1, &topic, QoS::AtLeastOnce, 10);
            ledger.sent[key].retain = true;
            if n < 3 {
                ledger.acknowledged(key);
            }
        }
        (ledger, topic)
    }

    fn verdict(found: Option<MessageKey>, change: impl Fn(&mut DeliveryLedger)) -> Vec<String> {
        let (mut ledger, topic) = ledger();
        ledger.retained.push(found.map(|key| (topic, key)).into_iter().collect());
        change(&mut ledger);
        find_violations(&ledger)
    }

    #[test]
    fn the_last_acknowledged_message_or_a_later_one_is_accepted() {
        assert_eq!(verdict(Some(2), |_| ()), Vec::<String>::new());
        assert_eq!(verdict(Some(3), |_| ()), Vec::<String>::new());
        assert!(verdict(Some(1), |_| ())[0].contains("2 was acknowledged later"));
        assert!(verdict(None, |_| ())[0].contains("no retained message"));
    }

    #[test]
    fn a_resent_message_is_ordered_by_its_last_transmission() {
        assert_eq!(verdict(Some(1), |ledger| ledger.publishes_again(1)), Vec::<String>::new());
        assert!(!verdict(Some(2), |ledger| ledger.publishes_again(1)).is_empty(), "1 was resent after 2");
    }
}
