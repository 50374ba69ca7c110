//! The ledger against which brokers are checked: publishes, subscriptions, receipts and node failures.

use std::collections::BTreeMap;

use revoq_mqtt::{Publish, QoS, Topic, TopicFilter};

use super::faults::{FaultOutagePeriod, NodeHealth};

/// A logical clock that every entry advances. Events of different clients are ordered only to the extent that
/// they are causally related through the broker.
pub(super) type LogicalTime = u64;

/// A message's index in [`DeliveryLedger::sent`]. One client's keys ascend in the order of its PUBLISH
/// packets.
pub(super) type MessageKey = usize;

#[derive(Default)]
pub(super) struct DeliveryLedger {
    pub(super) now: LogicalTime,
    pub(super) sent: Vec<PublishedMessage>,
    pub(super) records: Vec<ClientHistory>,
    /// Whether sessions are replicated, so that any node can resume them. All nodes then count as node 0.
    pub(super) is_replicated: bool,
    pub(super) nodes: Vec<NodeHealth>,
    /// In chronological order, without overlap.
    pub(super) outages: Vec<FaultOutagePeriod>,
    /// The retained messages that a new subscriber received from each node after traffic had stopped.
    pub(super) retained: Vec<BTreeMap<Topic, MessageKey>>,
    /// Protocol violations that clients observed.
    pub(super) faults: Vec<String>,
}

pub(super) struct PublishedMessage {
    pub(super) by: usize,
    pub(super) topic: Topic,
    pub(super) qos: QoS,
    pub(super) size: usize,
    pub(super) retain: bool,
    /// Whether the broker publishes this as a will.
    pub(super) is_will: bool,
    /// Just before the first transmission.
    pub(super) first: LogicalTime,
    /// Just before the last transmission.
    pub(super) last: LogicalTime,
    /// When PUBACK or PUBREC arrived. For a will, when its connection ended without DISCONNECT.
    pub(super) acknowledged: Option<LogicalTime>,
    /// The number of transmissions.
    pub(super) times: usize,
}

impl PublishedMessage {
    /// How many times the broker may have routed the message. A QoS 2 retransmission is not routed again.
    pub(super) fn routed(&self) -> usize {
        if self.qos == QoS::AtLeastOnce { self.times } else { 1 }
    }
}

/// The history of one client.
#[derive(Default)]
pub(super) struct ClientHistory {
    /// The node that the client connects to.
    pub(super) node: usize,
    /// Whether the client belongs to the shared subscription group, which is checked as a whole.
    pub(super) shares: bool,
    /// Incremented for each new session.
    pub(super) epoch: u32,
    pub(super) connections: Vec<ConnectionSpan>,
    pub(super) spans: Vec<SubscriptionSpan>,
    pub(super) receipts: Vec<ReceivedMessage>,
    /// The will of the current connection.
    pub(super) will: Option<MessageKey>,
}

/// The lifetime of a connection. Other nodes forward messages for a client only while it is connected.
pub(super) struct ConnectionSpan {
    /// When CONNACK arrived.
    pub(super) since: LogicalTime,
    /// The time just before the connection began to close, or could have begun to close.
    pub(super) until: Option<LogicalTime>,
}

/// A subscription, from SUBSCRIBE to UNSUBACK or the end of the session.
#[derive(Clone)]
pub(super) struct SubscriptionSpan {
    pub(super) filter: TopicFilter,
    pub(super) qos: QoS,
    pub(super) epoch: u32,
    /// Just before SUBSCRIBE was sent.
    pub(super) requested: LogicalTime,
    /// When SUBACK arrived.
    pub(super) granted: Option<LogicalTime>,
    /// Just before UNSUBSCRIBE, or the packet that ends the session, was sent.
    pub(super) left: Option<LogicalTime>,
    /// When UNSUBACK, or the next session's CONNACK, arrived.
    pub(super) gone: Option<LogicalTime>,
}

impl SubscriptionSpan {
    /// Whether the subscription was granted before the message was first sent.
    pub(super) fn precedes(&self, sent: &PublishedMessage) -> bool {
        self.granted.is_some_and(|granted| granted < sent.first)
    }
}

/// A received message. Retransmissions that the client recognizes at QoS 2 are not recorded.
pub(super) struct ReceivedMessage {
    pub(super) key: MessageKey,
    pub(super) at: LogicalTime,
    pub(super) qos: QoS,
    pub(super) dup: bool,
    pub(super) packet_id: Option<u16>,
    pub(super) epoch: u32,
    /// Whether the client completed its side of the exchange, so that no redelivery is due.
    pub(super) is_complete: bool,
}

impl DeliveryLedger {
    pub(super) fn tick(&mut self) -> LogicalTime {
        self.now += 1;
        self.now
    }

    /// Records a message that is about to be published for the first time.
    pub(super) fn publishes(&mut self, by: usize, topic: &Topic, qos: QoS, size: usize) -> MessageKey {
        let first = self.tick();
        self.sent.push(PublishedMessage {
            by,
            topic: topic.clone(),
            qos,
            size,
            retain: false,
            is_will: false,
            first,
            last: first,
            acknowledged: None,
            times: 1,
        });
        self.sent.len() - 1
    }

    /// Records a retransmission.
    pub(super) fn publishes_again(&mut self, key: MessageKey) {
        let now = self.tick();
        let sent = &mut self.sent[key];
        sent.last = now;
        sent.times += 1;
    }

    pub(super) fn acknowledged(&mut self, key: MessageKey) {
        let now = self.tick();
        self.sent[key].acknowledged.get_or_insert(now);
    }

    pub(super) fn fault(&mut self, client: usize, what: impl std::fmt::Display) {
        self.faults.push(format!("client {client}: {what}"));
    }

    /// Records a received message, and returns its index among the client's receipts.
    pub(super) fn receives(&mut self, client: usize, key: MessageKey, publish: &Publish) -> usize {
        let at = self.tick();
        let record = &mut self.records[client];
        let is_complete = publish.qos == QoS::AtMostOnce;
        let qos = publish.qos;
        let dup = publish.dup;
        let epoch = record.epoch;
        let packet_id = publish.packet_id.map(revoq_mqtt::PacketId::get);
        record.receipts.push(ReceivedMessage { key, at, qos, dup, packet_id, epoch, is_complete });
        record.receipts.len() - 1
    }

    /// Identifies a message, or records a fault if no such message was published.
    pub(super) fn identify(&mut self, client: usize, topic: &Topic, payload: &[u8]) -> Option<MessageKey> {
        let key = self.find(topic, payload);
        if key.is_none() {
            self.fault(client, format_args!("unpublished message: {topic}, {} bytes", payload.len()));
        }
        key
    }

    /// The message with this topic and payload.
    pub(super) fn find(&self, topic: &Topic, payload: &[u8]) -> Option<MessageKey> {
        let number = payload.split(|byte| *byte == b';').next()?;
        let key = std::str::from_utf8(number).ok()?.parse::<MessageKey>().ok()?;
        let sent = self.sent.get(key)?;
        (sent.topic == *topic && payload == self::payload(key, sent.size)).then_some(key)
    }

    /// Records a CONNACK.
    pub(super) fn connects(&mut self, client: usize) {
        let since = self.tick();
        self.records[client].connections.push(ConnectionSpan { since, until: None });
    }

    /// Records that either side is about to close the connection.
    pub(super) fn leaves(&mut self, client: usize) {
        let now = self.tick();
        let record = &mut self.records[client];
        if let Some(last) = record.connections.last_mut() {
            last.until.get_or_insert(now);
        }
        if let Some(will) = record.will.take() {
            self.sent[will].acknowledged = Some(now);
        }
    }

    /// Records that the client is about to send DISCONNECT. If that packet is lost, the will may be
    /// published.
    pub(super) fn sends_disconnect(&mut self, client: usize) {
        self.records[client].will = None;
        self.leaves(client);
    }

    /// Records the end of the session. Its undelivered messages are no longer due.
    pub(super) fn session_ends(&mut self, client: usize) {
        let now = self.tick();
        for span in &mut self.records[client].spans {
            span.left.get_or_insert(now);
        }
    }

    /// Records a new session, which confirms that the previous session is gone.
    pub(super) fn session_begins(&mut self, client: usize) {
        let now = self.tick();
        let record = &mut self.records[client];
        record.epoch += 1;
        for span in &mut record.spans {
            span.left.get_or_insert(now);
            span.gone.get_or_insert(now);
        }
    }
}

impl ClientHistory {
    /// Groups the receipts by message.
    pub(super) fn by_key(&self) -> BTreeMap<MessageKey, Vec<&ReceivedMessage>> {
        let mut found: BTreeMap<MessageKey, Vec<&ReceivedMessage>> = BTreeMap::new();
        for receipt in &self.receipts {
            found.entry(receipt.key).or_default().push(receipt);
        }
        found
    }
}

/// Builds a payload that holds `key`, padded to `size`.
pub(super) fn payload(key: MessageKey, size: usize) -> Vec<u8> {
    let mut text = format!("{key};").into_bytes();
    text.resize(text.len().max(size), b'x');
    text
}
