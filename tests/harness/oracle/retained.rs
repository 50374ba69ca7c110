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
use tokio::time::{Instant, timeout, timeout_at};

use super::book::{Book, Key, Sent};
use crate::mqtt::{Client, message};
use crate::{Access, Device};

/// Time limit for the expected retained messages to arrive.
const COMES_WITHIN: Duration = Duration::from_secs(10);
/// How long to wait for unexpected extra messages.
const QUIET: Duration = Duration::from_millis(200);
/// Matches whatever the clients publish.
const EVERYTHING: &str = "o/#";

/// An endpoint for a new subscriber.
pub(super) type Door = (SocketAddr, Arc<ClientConfig>);

/// Returns one endpoint per node.
pub(super) fn doors(access: &Access, device: &Device) -> Result<Vec<Door>> {
    (0..access.brokers()).map(|node| Ok((access.broker(node), access.tls(Some(&device.leaf))?))).collect()
}

/// Records the retained messages that each node delivers, and deletes them for the next round.
pub(super) async fn look(doors: &[Door], book: &Mutex<Book>) -> Result<()> {
    let expected = last(&book.lock()).values().filter(|of_topic| of_topic.is_owed()).count();
    for (node, (address, config)) in doors.iter().enumerate() {
        let client =
            Client::connect(*address, config.clone(), Version::V5, &format!("new at {node}")).await?;
        let mut client = client.map_err(|refused| anyhow::anyhow!("node {node}: {refused:?}"))?;
        client.subscribe(EVERYTHING).await?;
        let found = find(&mut client, expected).await?;
        if node + 1 == doors.len() {
            for topic in found.keys() {
                remove(&mut client, topic).await?;
            }
        }
        let mut book = book.lock();
        let known =
            found.iter().filter_map(|(topic, payload)| Some((topic.clone(), book.find(topic, payload)?)));
        let known: BTreeMap<Topic, Key> = known.collect();
        if known.len() < found.len() {
            book.faults.push(format!("node {node}: a retained message was never published"));
        }
        book.retained.push(known);
    }
    Ok(())
}

async fn find(client: &mut Client, expected: usize) -> Result<BTreeMap<Topic, bytes::Bytes>> {
    let mut found = BTreeMap::new();
    let deadline = Instant::now() + COMES_WITHIN;
    while found.len() < expected
        && let Ok(publish) = timeout_at(deadline, client.next_message()).await
    {
        let publish = publish?;
        found.insert(publish.topic, publish.payload);
    }
    while let Ok(publish) = timeout(QUIET, client.next_message()).await {
        let publish = publish?;
        found.insert(publish.topic, publish.payload);
    }
    Ok(found)
}

async fn remove(client: &mut Client, topic: &Topic) -> Result<()> {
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
struct OfTopic<'a>(Vec<(Key, &'a Sent)>);

impl OfTopic<'_> {
    /// Whether any message was acknowledged, so that the topic must have a retained message.
    fn is_owed(&self) -> bool {
        self.0.iter().any(|(_, sent)| sent.acknowledged.is_some())
    }

    /// Finds an acknowledged message that the broker certainly received after the last transmission of `key`.
    fn later(&self, key: Key) -> Option<Key> {
        let (_, found) = self.0.iter().find(|(other, _)| *other == key)?;
        let is_later = |sent: &Sent| {
            // A resent QoS 2 message may have been accepted the first time.
            let since = if sent.routed() > 1 { sent.last } else { sent.first };
            sent.acknowledged.is_some() && since > found.last
        };
        self.0.iter().find(|(_, sent)| is_later(sent)).map(|(later, _)| *later)
    }
}

fn last(book: &Book) -> BTreeMap<&Topic, OfTopic<'_>> {
    let mut topics: BTreeMap<&Topic, OfTopic<'_>> = BTreeMap::new();
    for (key, sent) in book.sent.iter().enumerate().filter(|(_, sent)| sent.retain) {
        topics.entry(&sent.topic).or_default().0.push((key, sent));
    }
    topics
}

/// Returns the violations among the retained messages that new subscribers received.
pub(super) fn judge(book: &Book) -> Vec<String> {
    let topics = last(book);
    let mut wrong = Vec::new();
    for (node, found) in book.retained.iter().enumerate() {
        for (topic, of_topic) in &topics {
            match found.get(topic) {
                None if of_topic.is_owed() => {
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
    fn book() -> (Book, Topic) {
        let (mut book, topic) = (Book::default(), "o/1/2".parse::<Topic>().expect("a topic"));
        for n in 0..4 {
            let key = book.publishes(1, &topic, QoS::AtLeastOnce, 10);
            book.sent[key].retain = true;
            if n < 3 {
                book.acknowledged(key);
            }
        }
        (book, topic)
    }

    fn verdict(found: Option<Key>, change: impl Fn(&mut Book)) -> Vec<String> {
        let (mut book, topic) = book();
        book.retained.push(found.map(|key| (topic, key)).into_iter().collect());
        change(&mut book);
        judge(&book)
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
        assert_eq!(verdict(Some(1), |book| book.publishes_again(1)), Vec::<String>::new());
        assert!(!verdict(Some(2), |book| book.publishes_again(1)).is_empty(), "1 was resent after 2");
    }
}
