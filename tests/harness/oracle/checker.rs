//! Checks a ledger against the delivery guarantees (MQTT 5.0 sections 4.3 and 4.6).
//!
//! QoS 1 is delivered at least once, QoS 2 exactly once and QoS 0 at most once. Each publisher's messages are
//! ordered per topic and QoS, and only subscribers receive them.
//!
//! A message from another node is due only if the client was connected throughout, because nodes forward
//! messages only for connected clients. [`FaultOutagePeriod`]s excuse some losses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use revoq_mqtt::{QoS, matches};

use super::faults::{FaultOutagePeriod, InjectedFault};
use super::ledger::{
    ClientHistory, ConnectionSpan, DeliveryLedger, LogicalTime, MessageKey, PublishedMessage,
    ReceivedMessage, SubscriptionSpan,
};
use super::retained;

/// The maximum number of connections shown, counted from when a message was sent.
const CONNECTIONS_SHOWN: usize = 5;

/// The expected delivery of one message, given a client's subscriptions.
struct ExpectedDelivery {
    /// The highest QoS among the subscriptions that may have matched.
    may: Option<QoS>,
    /// The highest QoS among the subscriptions that certainly matched and whose session still exists.
    must: Option<QoS>,
    due: DeliveryObligation,
}

/// Whether a message must be delivered to a client at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DeliveryObligation {
    No,
    /// Due, but a fault excuses its loss.
    Excused,
    Yes,
}

/// Returns all violations.
pub(super) fn find_violations(ledger: &DeliveryLedger) -> Vec<String> {
    let checker = DeliveryChecker { ledger, arrivals: ArrivalTimes::new(ledger) };
    let mut violations = ledger.faults.clone();
    let mut excused = BTreeSet::new();
    for (client, record) in ledger.records.iter().enumerate() {
        let by_key = record.by_key();
        for (key, sent) in ledger.sent.iter().enumerate() {
            let mut receipts = by_key.get(&key).cloned().unwrap_or_default();
            receipts.retain(|receipt| !checker.is_extra(record, receipt));
            let expected = checker.expected(record, sent);
            let mut report = |what: &str| {
                let story = MessageTimeline { record, key, sent };
                violations.push(format!("client {client}: {}: {what}; {story}", name(key, sent)));
            };
            if !receipts.is_empty() {
                check_qos(&expected, sent, &receipts, &mut report);
                let offers = if record.shares { checker.offers(sent) } else { 1 };
                // After a node is killed, no other node may know that a QoS 1 message was already sent.
                let offers = if ledger.is_replicated { record.connections.len() } else { offers };
                check_duplicates(record, sent, sent.routed() * offers, &receipts, &mut report);
            }
            let is_lost = !record.shares && !receipts.iter().any(|receipt| receipt.is_complete);
            match expected.due {
                DeliveryObligation::Yes if is_lost => report("lost"),
                DeliveryObligation::Excused if is_lost => _ = excused.insert((record.node, key)),
                DeliveryObligation::Yes | DeliveryObligation::Excused | DeliveryObligation::No => {}
            }
        }
        checker.check_order(client, record, &mut violations);
        if ledger.is_replicated {
            checker.check_once_per_connection(client, record, &mut violations);
        }
    }
    violations.extend(retained::find_violations(ledger));
    checker.check_shared_group(&mut violations);
    checker.check_lost_counters(&excused, &mut violations);
    violations
}

/// Counts the messages that are due but have not arrived yet.
pub(super) fn missing(ledger: &DeliveryLedger) -> usize {
    find_violations(ledger).iter().filter(|line| line.contains(": lost")).count()
}

fn name(key: MessageKey, sent: &PublishedMessage) -> String {
    format!("message {key} of client {}, {}, QoS {}", sent.by, sent.topic, sent.qos as u8)
}

/// The timeline of a message as one client saw it, in [`LogicalTime`].
struct MessageTimeline<'a> {
    record: &'a ClientHistory,
    key: MessageKey,
    sent: &'a PublishedMessage,
}

impl fmt::Display for MessageTimeline<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MessageTimeline { record, key, sent } = self;
        let PublishedMessage { first, last, times, acknowledged, .. } = sent;
        write!(f, "sent {times} times from {first} to {last}, acknowledged {acknowledged:?}; received")?;
        for receipt in record.receipts.iter().filter(|receipt| receipt.key == *key) {
            let again = if receipt.dup { " DUP" } else { "" };
            let open = if receipt.is_complete { "" } else { " incomplete" };
            write!(f, " at {} QoS {}{again}{open},", receipt.at, receipt.qos as u8)?;
        }
        for span in record.spans.iter().filter(|span| matches(&filter_without_group(span), &sent.topic)) {
            let SubscriptionSpan { filter, qos, requested: asked, granted, left, .. } = span;
            write!(f, " {filter} QoS {} from {asked}/{granted:?} to {left:?},", *qos as u8)?;
        }
        f.write_str(" connected")?;
        let is_near = |of: &&ConnectionSpan| of.until.is_none_or(|until| until >= *first);
        for ConnectionSpan { since, until } in
            record.connections.iter().filter(is_near).take(CONNECTIONS_SHOWN)
        {
            write!(f, " {since}..{}", until.map_or_else(String::new, |until| until.to_string()))?;
        }
        Ok(())
    }
}

/// The filter of a shared subscription without its group.
fn filter_without_group(span: &SubscriptionSpan) -> revoq_mqtt::TopicFilter {
    span.filter.inner().unwrap_or_else(|| span.filter.clone())
}

/// For each pair of nodes and each message, the time at which that message or a later message first reached a
/// client on the destination node. Links preserve order, so by then every earlier message has arrived or
/// never will.
struct ArrivalTimes(BTreeMap<(usize, usize), Vec<LogicalTime>>);

impl ArrivalTimes {
    fn new(ledger: &DeliveryLedger) -> ArrivalTimes {
        let mut ways: BTreeMap<(usize, usize), Vec<LogicalTime>> = BTreeMap::new();
        for record in &ledger.records {
            for receipt in &record.receipts {
                let way = (ledger.records[ledger.sent[receipt.key].by].node, record.node);
                let came = ways.entry(way).or_insert_with(|| vec![LogicalTime::MAX; ledger.sent.len()]);
                came[receipt.key] = came[receipt.key].min(receipt.at);
            }
        }
        for came in ways.values_mut() {
            let mut least = LogicalTime::MAX;
            for at in came.iter_mut().rev() {
                least = least.min(*at);
                *at = least;
            }
        }
        ArrivalTimes(ways)
    }
}

struct DeliveryChecker<'a> {
    ledger: &'a DeliveryLedger,
    arrivals: ArrivalTimes,
}

impl DeliveryChecker<'_> {
    fn expected(&self, record: &ClientHistory, sent: &PublishedMessage) -> ExpectedDelivery {
        let of_topic =
            || record.spans.iter().filter(|span| matches(&filter_without_group(span), &sent.topic));
        let arrived = self.arrived(sent, record.node);
        let is_late = record.shares && self.diversions(sent) > 0;
        let may = |span: &&SubscriptionSpan| {
            let begun = is_late || arrived.is_none_or(|arrived| span.requested <= arrived);
            begun && span.gone.is_none_or(|gone| sent.first <= gone)
        };
        let must = |span: &&SubscriptionSpan| {
            span.precedes(sent) && span.left.is_none() && span.epoch == record.epoch
        };
        let is_sure = |span: &&SubscriptionSpan| {
            span.qos.min(sent.qos) > QoS::AtMostOnce && sent.acknowledged.is_some()
        };
        ExpectedDelivery {
            may: of_topic().filter(may).map(|span| span.qos).max(),
            must: of_topic().filter(must).map(|span| span.qos).max(),
            due: of_topic()
                .filter(must)
                .filter(is_sure)
                .map(|span| self.due(record, span, sent))
                .max()
                .unwrap_or(DeliveryObligation::No),
        }
    }

    /// The source and destination nodes of a message.
    fn way(&self, sent: &PublishedMessage, to: usize) -> (usize, usize) {
        (self.ledger.records[sent.by].node, to)
    }

    /// The time by which a message had reached `node` or never would, or `None` if unknown.
    fn arrived(&self, sent: &PublishedMessage, node: usize) -> Option<LogicalTime> {
        let way = self.way(sent, node);
        // A will is published only once the log learns that its client is gone.
        let acknowledged = sent.acknowledged.filter(|_| !sent.is_will)?;
        if way.0 == way.1 {
            return sent.acknowledged;
        }
        let next = self.ledger.sent.partition_point(|other| other.first <= acknowledged);
        self.arrivals.0.get(&way)?.get(next).copied().filter(|at| *at < LogicalTime::MAX)
    }

    /// Whether a message that matches a subscription must have reached the client's node.
    fn due(
        &self,
        record: &ClientHistory,
        span: &SubscriptionSpan,
        sent: &PublishedMessage,
    ) -> DeliveryObligation {
        let (from, to) = self.way(sent, record.node);
        if from == to {
            return DeliveryObligation::Yes;
        }
        let is_there = |until| sent.acknowledged.is_some_and(|acknowledged| acknowledged < until);
        let mut connections = record.connections.iter();
        let connection =
            connections.find(|presence| presence.since < sent.first && presence.until.is_none_or(is_there));
        let Some((connection, granted)) = connection.zip(span.granted) else { return DeliveryObligation::No };
        let known = granted.max(connection.since);
        let arrived = self.arrived(sent, record.node);
        let outages = &self.ledger.outages;
        if outages.iter().any(|outage| outage.may_hide_subscription(from, to, known, sent)) {
            DeliveryObligation::No
        } else if outages.iter().any(|outage| outage.may_lose(from, to, sent, arrived)) {
            DeliveryObligation::Excused
        } else {
            DeliveryObligation::Yes
        }
    }

    /// How many times a message for the group may have been offered to a node that was then lost.
    fn diversions(&self, sent: &PublishedMessage) -> usize {
        self.ledger.outages.iter().filter(|outage| outage.may_divert(sent)).count()
    }

    /// How many nodes may have received a message for the group.
    ///
    /// Only a QoS 1 message moves to another node when its node is lost. The message log reassigns a message
    /// to another member whenever a connection ends before the client has acknowledged it.
    fn offers(&self, sent: &PublishedMessage) -> usize {
        if self.ledger.is_replicated && sent.qos == QoS::AtLeastOnce {
            return usize::MAX;
        }
        if sent.qos == QoS::AtLeastOnce { 1 + self.diversions(sent) } else { 1 }
    }

    /// Checks that first receipts are in order per session, publisher, topic and QoS, except for messages
    /// that were routed again.
    fn check_order(&self, client: usize, record: &ClientHistory, violations: &mut Vec<String>) {
        let mut last: BTreeMap<(u32, usize, &[u8], u8, u8), MessageKey> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for receipt in &record.receipts {
            if !seen.insert((receipt.epoch, receipt.key)) {
                continue;
            }
            let sent = &self.ledger.sent[receipt.key];
            if self.is_without_order(sent, receipt)
                || self.may_be_reassigned(record, sent)
                || self.may_come_late(record, sent, receipt)
            {
                continue;
            }
            let line = (receipt.epoch, sent.by, sent.topic.as_bytes(), sent.qos as u8, receipt.qos as u8);
            if let Some(before) = last.insert(line, receipt.key)
                && before > receipt.key
            {
                let story = MessageTimeline { record, key: receipt.key, sent };
                let name = name(receipt.key, sent);
                violations.push(format!("client {client}: {name}: arrived after message {before}; {story}"));
            }
        }
    }

    /// When a connection ends, the message log reassigns its message to another group member, which may
    /// already have received later messages.
    fn may_be_reassigned(&self, record: &ClientHistory, sent: &PublishedMessage) -> bool {
        let is_shared = |span: &SubscriptionSpan| {
            span.filter.is_shared() && matches(&filter_without_group(span), &sent.topic)
        };
        self.ledger.is_replicated && record.spans.iter().any(is_shared)
    }

    /// A QoS 0 subscription gets its own copy over the mesh, bypassing the log ([MQTT-3.3.4-2] permits this).
    fn is_extra(&self, record: &ClientHistory, receipt: &ReceivedMessage) -> bool {
        let sent = &self.ledger.sent[receipt.key];
        let is_its =
            |span: &SubscriptionSpan| span.qos == QoS::AtMostOnce && matches(&span.filter, &sent.topic);
        self.ledger.is_replicated
            && sent.qos > receipt.qos
            && receipt.qos == QoS::AtMostOnce
            && record.spans.iter().any(is_its)
    }

    /// A will is published once the disconnect is detected, regardless of what the client has sent since.
    /// Messages that bypass the log use the mesh, and take a different path if the publisher changes nodes.
    fn is_without_order(&self, sent: &PublishedMessage, receipt: &ReceivedMessage) -> bool {
        sent.is_will || (self.ledger.is_replicated && receipt.qos == QoS::AtMostOnce)
    }

    /// Checks that one connection receives a message no more often than it was routed, regardless of faults.
    ///
    /// A takeover that does not wait for a silent node redelivers QoS 1 messages under new packet identifiers. If
    /// that node reports the old ones later, both must be resent ([MQTT-4.4.0-1]), and count as one receipt.
    fn check_once_per_connection(&self, client: usize, record: &ClientHistory, violations: &mut Vec<String>) {
        let connection =
            |receipt: &ReceivedMessage| record.connections.partition_point(|of| of.since <= receipt.at);
        let mut came: BTreeMap<(usize, MessageKey), usize> = BTreeMap::new();
        let mut resent: BTreeMap<(usize, MessageKey), BTreeSet<Option<u16>>> = BTreeMap::new();
        for receipt in record.receipts.iter().filter(|receipt| !self.is_extra(record, receipt)) {
            if receipt.dup && receipt.qos == QoS::AtLeastOnce {
                let packet_ids = resent.entry((connection(receipt), receipt.key)).or_default();
                if packet_ids.insert(receipt.packet_id) && packet_ids.len() > 1 {
                    continue;
                }
            }
            let sent = &self.ledger.sent[receipt.key];
            let times = came.entry((connection(receipt), receipt.key)).or_default();
            *times += 1;
            if *times == sent.routed() + 1 {
                let name = name(receipt.key, sent);
                let story = MessageTimeline { record, key: receipt.key, sent };
                violations.push(format!(
                    "client {client}: {name}: arrived {times} times over one connection; {story}"
                ));
            }
        }
    }

    /// A message that was routed more than once may be delivered only by its second routing, and so arrive
    /// after messages that were published later. This can happen in three cases: in a shared group, at QoS 0,
    /// or if the subscription was not active at the first routing.
    fn may_come_late(
        &self,
        record: &ClientHistory,
        sent: &PublishedMessage,
        receipt: &ReceivedMessage,
    ) -> bool {
        let held = |span: &SubscriptionSpan| {
            let still = |left| sent.acknowledged.is_some_and(|acknowledged| acknowledged < left);
            let suits = span.epoch == receipt.epoch && span.qos >= receipt.qos;
            suits
                && matches(&span.filter, &sent.topic)
                && span.precedes(sent)
                && span.left.is_none_or(still)
                && self.due(record, span, sent) == DeliveryObligation::Yes
        };
        let is_sure = receipt.qos > QoS::AtMostOnce && !record.shares;
        let is_again = sent.routed() > 1 || (record.shares && self.diversions(sent) > 0);
        is_again && !(is_sure && record.spans.iter().any(held))
    }

    /// Checks that exactly one member of the shared group gets each message.
    fn check_shared_group(&self, violations: &mut Vec<String>) {
        let members: Vec<&ClientHistory> =
            self.ledger.records.iter().filter(|record| record.shares).collect();
        let by_key: Vec<_> = members.iter().map(|record| record.by_key()).collect();
        for (key, sent) in self.ledger.sent.iter().enumerate() {
            let receipts: Vec<&ReceivedMessage> =
                by_key.iter().flat_map(|keys| keys.get(&key).into_iter().flatten().copied()).collect();
            let most = sent.routed().saturating_mul(self.offers(sent));
            let first = receipts.iter().filter(|receipt| !receipt.dup).count();
            if first > most {
                violations.push(format!("the group: {}: arrived {first} times without DUP", name(key, sent)));
            }
            let reached = by_key.iter().filter(|keys| keys.contains_key(&key)).count();
            if reached > most {
                violations.push(format!("the group: {}: reached {reached} members", name(key, sent)));
            }
            if self.is_due_to_group(&members, sent) && !receipts.iter().any(|receipt| receipt.is_complete) {
                violations.push(format!("the group: {}: lost", name(key, sent)));
            }
        }
    }

    /// Returns whether the group must receive the message, which requires a member that can receive it.
    /// A QoS 2 message in flight to a lost node is exempt, because MQTT forbids reassigning it.
    fn is_due_to_group(&self, members: &[&ClientHistory], sent: &PublishedMessage) -> bool {
        let publisher = self.ledger.records[sent.by].node;
        let takes_along = |outage: &FaultOutagePeriod| {
            let is_lost = sent.qos == QoS::ExactlyOnce || outage.fault == InjectedFault::Killed(publisher);
            is_lost && outage.loses_a_node() && !outage.is_over_before(sent.first)
        };
        members.iter().any(|record| self.expected(record, sent).due == DeliveryObligation::Yes)
            && !self.ledger.outages.iter().any(takes_along)
    }

    /// Checks that, when the other nodes give up on a node, their metrics count the messages queued for that
    /// node as lost.
    fn check_lost_counters(&self, excused: &BTreeSet<(usize, MessageKey)>, violations: &mut Vec<String>) {
        for outage in &self.ledger.outages {
            let (InjectedFault::Stopped(node), Some(given_up)) = (outage.fault, outage.given_up) else {
                continue;
            };
            let mut lost = [0.0; 3];
            for (_, key) in excused.iter().filter(|(of, _)| *of == node) {
                let sent = &self.ledger.sent[*key];
                let waited = sent.acknowledged.is_some_and(|acknowledged| acknowledged <= given_up.at);
                if waited && outage.from <= sent.first {
                    lost[sent.qos as usize] += 1.0;
                }
            }
            if lost.iter().zip(given_up.counted).any(|(lost, counted)| *lost > counted) {
                let counted = given_up.counted;
                violations.push(format!(
                    "{lost:?} messages per QoS were queued for node {node}, but {counted:?} count as lost"
                ));
            }
        }
    }
}

fn check_qos(
    expected: &ExpectedDelivery,
    sent: &PublishedMessage,
    receipts: &[&ReceivedMessage],
    report: &mut impl FnMut(&str),
) {
    let Some(may) = expected.may else { return report("delivered to a client that is not subscribed") };
    let least = expected.must.map_or(QoS::AtMostOnce, |granted| granted.min(sent.qos));
    for receipt in receipts {
        if receipt.qos > may.min(sent.qos) || receipt.qos < least {
            report(&format!("arrived with QoS {}", receipt.qos as u8));
        }
    }
}

/// Checks that a message arrives without DUP at most once per routing, and is resent only after a reconnect.
fn check_duplicates(
    record: &ClientHistory,
    sent: &PublishedMessage,
    routed: usize,
    receipts: &[&ReceivedMessage],
    report: &mut impl FnMut(&str),
) {
    let count = |of: &dyn Fn(&ReceivedMessage) -> bool| receipts.iter().filter(|receipt| of(receipt)).count();
    let first = count(&|receipt| !receipt.dup);
    let again = count(&|receipt| receipt.dup);
    let exactly = count(&|receipt| receipt.qos == QoS::ExactlyOnce);
    if first > routed {
        report(&format!("arrived {first} times without DUP, but was routed at most {routed} times"));
    }
    if again > routed * record.connections.len() {
        report(&format!("arrived {again} times with DUP over {} connections", record.connections.len()));
    }
    if exactly > 1 {
        report(&format!("arrived {exactly} times with QoS 2"));
    }
    if sent.qos == QoS::AtMostOnce && again > 0 {
        report("a QoS 0 message arrived with DUP");
    }
}

#[cfg(test)]
mod tests {
    use super::super::faults::NodeAbandonment;
    use super::*;

    const TWO: QoS = QoS::ExactlyOnce;
    const ONE: QoS = QoS::AtLeastOnce;

    /// One client subscribed to `a/#` at QoS 2 from the start, and three acknowledged messages to `a/1`.
    fn ledger(qos: QoS) -> DeliveryLedger {
        let mut ledger =
            DeliveryLedger { records: vec![ClientHistory::default()], ..DeliveryLedger::default() };
        ledger.connects(0);
        let asked = ledger.tick();
        let granted = Some(ledger.tick());
        let filter = "a/#".parse().expect("a filter");
        let span = SubscriptionSpan {
            filter,
            qos: TWO,
            epoch: 0,
            requested: asked,
            granted,
            left: None,
            gone: None,
        };
        ledger.records[0].spans.push(span);
        for _ in 0..3 {
            let key = ledger.publishes(0, &"a/1".parse().expect("a topic"), qos, 10);
            ledger.acknowledged(key);
        }
        ledger
    }

    fn receive(ledger: &mut DeliveryLedger, key: MessageKey, qos: QoS, dup: bool) {
        let at = ledger.tick();
        ledger.records[0].receipts.push(ReceivedMessage {
            key,
            at,
            qos,
            dup,
            packet_id: None,
            epoch: 0,
            is_complete: true,
        });
    }

    fn verdict(qos: QoS, receipts: &[(MessageKey, bool)]) -> Vec<String> {
        let mut ledger = ledger(qos);
        receipts.iter().for_each(|(key, dup)| receive(&mut ledger, *key, qos, *dup));
        find_violations(&ledger)
    }

    #[test]
    fn deliveries_that_the_standard_allows_pass() {
        assert_eq!(verdict(TWO, &[(0, false), (1, true), (2, false)]), Vec::<String>::new());
        assert_eq!(
            verdict(ONE, &[(0, false), (1, false), (0, true), (1, true), (2, false)]),
            Vec::<String>::new()
        );
        assert_eq!(verdict(QoS::AtMostOnce, &[(2, false)]), Vec::<String>::new());
    }

    #[test]
    fn loss_duplication_and_reordering_are_detected() {
        for (receipts, expected) in [
            (&[(0, false), (2, false)][..], "lost"),
            (&[(0, false), (0, false), (1, false), (2, false)][..], "without DUP"),
            (&[(0, false), (0, true), (1, false), (2, false)][..], "times with QoS 2"),
            (&[(0, false), (2, false), (1, false)][..], "after message 2"),
        ] {
            let wrong = verdict(TWO, receipts);
            assert!(wrong.iter().any(|line| line.contains(expected)), "{expected}: {wrong:?}");
        }
    }

    #[test]
    fn a_rerouted_message_may_arrive_late_if_its_first_routing_was_missed() {
        let disorder = |qos: QoS, change: &dyn Fn(&mut DeliveryLedger)| {
            let mut ledger = ledger(qos);
            [0, 2, 1].into_iter().for_each(|key| receive(&mut ledger, key, qos, false));
            change(&mut ledger);
            find_violations(&ledger).iter().any(|line| line.contains("after message 2"))
        };
        let again = |ledger: &mut DeliveryLedger| ledger.sent[1].times = 2;
        let in_a_group = |ledger: &mut DeliveryLedger| ledger.records[0].shares = true;
        let not_at_first =
            |ledger: &mut DeliveryLedger| ledger.records[0].spans[0].granted = Some(ledger.sent[1].first + 1);
        let not_all_the_time =
            |ledger: &mut DeliveryLedger| ledger.records[0].spans[0].left = ledger.sent[1].acknowledged;
        let with_qos_0 = |ledger: &mut DeliveryLedger| {
            ledger.records[0].receipts.iter_mut().for_each(|receipt| receipt.qos = QoS::AtMostOnce);
        };
        assert!(disorder(ONE, &again), "the subscription was active throughout");
        for missed in
            [&in_a_group as &dyn Fn(&mut DeliveryLedger), &not_at_first, &not_all_the_time, &with_qos_0]
        {
            let missed_and_again = |ledger: &mut DeliveryLedger| {
                missed(ledger);
                again(ledger);
            };
            assert!(disorder(ONE, missed), "the message was routed once");
            assert!(!disorder(ONE, &missed_and_again));
            assert!(
                disorder(TWO, &missed_and_again),
                "a QoS 2 message is routed once, however often it is sent"
            );
        }
    }

    #[test]
    fn unsubscribed_and_unpublished_messages_are_detected() {
        let mut ledger = ledger(ONE);
        let key = ledger.publishes(0, &"b/1".parse().expect("a topic"), ONE, 10);
        receive(&mut ledger, key, ONE, false);
        (0..3).for_each(|key| receive(&mut ledger, key, ONE, false));
        assert!(find_violations(&ledger)[0].contains("not subscribed"), "{:?}", find_violations(&ledger));
        assert_eq!(ledger.identify(0, &"a/1".parse().expect("a topic"), b"99;xx"), None);
        assert_eq!(ledger.faults.len(), 1);
    }

    #[test]
    fn a_received_but_unacknowledged_message_is_still_due() {
        let mut ledger = ledger(ONE);
        (0..3).for_each(|key| receive(&mut ledger, key, ONE, false));
        ledger.records[0].receipts[1].is_complete = false;
        assert_eq!(missing(&ledger), 1);
    }

    /// Like [`ledger`], but client 1 publishes three more messages on another node.
    fn two_nodes() -> DeliveryLedger {
        let mut ledger = ledger(ONE);
        ledger.records[0].receipts.extend((0..3).map(|key| ReceivedMessage {
            packet_id: None,
            key,
            at: 0,
            qos: ONE,
            dup: false,
            epoch: 0,
            is_complete: true,
        }));
        ledger.records.push(ClientHistory { node: 1, ..ClientHistory::default() });
        for _ in 0..3 {
            let key = ledger.publishes(1, &"a/1".parse().expect("a topic"), ONE, 10);
            ledger.acknowledged(key);
        }
        ledger
    }

    /// Like [`ledger`], but with replicated sessions and continuous faults. The client reconnects after the
    /// last message is sent.
    fn replicated(qos: QoS, receipts: &[(MessageKey, bool)]) -> Vec<String> {
        let mut ledger = ledger(qos);
        ledger.is_replicated = true;
        ledger.outages.push(outage(InjectedFault::Storm, 0, LogicalTime::MAX));
        ledger.leaves(0);
        ledger.connects(0);
        receipts.iter().for_each(|(key, dup)| receive(&mut ledger, *key, qos, *dup));
        find_violations(&ledger)
    }

    #[test]
    fn no_fault_excuses_a_violation_with_replicated_sessions() {
        assert_eq!(replicated(TWO, &[(0, false), (1, true), (2, false)]), Vec::<String>::new());
        assert_eq!(replicated(ONE, &[(0, false), (1, false), (2, true)]), Vec::<String>::new());
        for (qos, receipts, expected) in [
            (ONE, &[(0, false), (2, false)][..], "message 1 of client 0, a/1, QoS 1: lost"),
            (TWO, &[(0, false), (2, false)][..], "message 1 of client 0, a/1, QoS 2: lost"),
            (TWO, &[(0, false), (0, true), (1, false), (2, false)][..], "arrived 2 times with QoS 2"),
            (ONE, &[(0, false), (0, false), (1, false), (2, false)][..], "2 times over one connection"),
            (ONE, &[(0, false), (2, false), (1, false)][..], "after message 2"),
        ] {
            let wrong = replicated(qos, receipts);
            assert!(wrong.iter().any(|line| line.contains(expected)), "{expected}: {wrong:?}");
        }
    }

    #[test]
    fn a_message_is_resent_once_for_each_of_its_packet_identifiers() {
        for (packet_ids, violations) in [([7, 8], 0), ([7, 7], 1)] {
            let mut ledger = DeliveryLedger { is_replicated: true, ..ledger(ONE) };
            (0..3).for_each(|key| receive(&mut ledger, key, ONE, false));
            ledger.leaves(0);
            ledger.connects(0);
            for packet_id in packet_ids {
                receive(&mut ledger, 0, ONE, true);
                ledger.records[0].receipts.last_mut().expect("just received").packet_id = Some(packet_id);
            }
            assert_eq!(find_violations(&ledger).len(), violations, "{packet_ids:?}");
        }
    }

    #[test]
    fn a_will_arrives_once_for_each_connection_that_ends_without_disconnect() {
        let verdict = |is_goodbye: bool, times: usize| {
            let mut ledger = DeliveryLedger { is_replicated: true, ..ledger(TWO) };
            (0..3).for_each(|key| receive(&mut ledger, key, TWO, false));
            ledger.records.push(ClientHistory::default());
            let will = ledger.publishes(1, &"a/will".parse().expect("a topic"), TWO, 0);
            ledger.sent[will].is_will = true;
            ledger.records[1].will = Some(will);
            if is_goodbye {
                ledger.sends_disconnect(1);
            } else {
                ledger.leaves(1);
            }
            (0..times).for_each(|_| receive(&mut ledger, will, TWO, false));
            find_violations(&ledger)
        };
        assert_eq!(verdict(false, 1), Vec::<String>::new());
        assert_eq!(verdict(true, 0), Vec::<String>::new());
        assert!(verdict(false, 0)[0].contains("lost"));
        assert!(verdict(false, 2).iter().any(|line| line.contains("2 times with QoS 2")));
    }

    fn outage(fault: InjectedFault, from: LogicalTime, until: LogicalTime) -> FaultOutagePeriod {
        FaultOutagePeriod { fault, from, until: Some(until), given_up: None, forgotten: Some(until) }
    }

    #[test]
    fn messages_from_other_nodes_are_due_only_to_connected_clients() {
        let mut ledger = two_nodes();
        assert_eq!(missing(&ledger), 3);
        let second = ledger.sent[4].first;
        let third = ledger.sent[5].first;
        ledger.records[0].connections[0].until = Some(second);
        assert_eq!(missing(&ledger), 1, "the client left when the second message was sent");
        ledger.records[0].connections.push(ConnectionSpan { since: third - 1, until: None });
        assert_eq!(missing(&ledger), 2, "the client reconnected before the third message");
    }

    #[test]
    fn a_cut_link_excuses_only_unannounced_subscriptions() {
        let mut ledger = two_nodes();
        let first = ledger.sent[3].first;
        let third = ledger.sent[5].first;
        ledger.outages.push(outage(InjectedFault::Cut(0, 1), first, third));
        assert_eq!(missing(&ledger), 3, "the subscription was known");
        ledger.records[0].connections[0].since = first + 1;
        assert_eq!(missing(&ledger), 0, "the client reconnected while the link was cut");
        ledger.outages[0].until = Some(third - 1);
        assert_eq!(missing(&ledger), 1, "the last message was sent after the link healed");
        ledger.outages[0].fault = InjectedFault::Cut(0, 2);
        assert_eq!(missing(&ledger), 2, "another link was cut");
    }

    #[test]
    fn a_killed_node_excuses_only_its_last_messages() {
        let mut ledger = two_nodes();
        let end = ledger.tick();
        ledger.outages.push(outage(InjectedFault::Killed(1), end, end + 10));
        assert_eq!(missing(&ledger), 0);
        ledger.now += 10;
        receive(&mut ledger, 4, ONE, false);
        assert_eq!(missing(&ledger), 0, "the message arrived after the node was killed");
        ledger.records[0].receipts[3].at = end - 1;
        assert_eq!(missing(&ledger), 1, "a later message arrived before the kill");
    }

    #[test]
    fn messages_queued_for_an_abandoned_node_must_be_counted_as_lost() {
        let mut ledger = two_nodes();
        let from = ledger.sent[3].first - 1;
        let until = ledger.now + 1;
        ledger.outages.push(outage(InjectedFault::Stopped(0), from, until));
        assert_eq!(missing(&ledger), 3, "the other nodes did not give up on the node");
        let at = ledger.sent[4].acknowledged.expect("the message was acknowledged");
        ledger.outages[0].given_up = Some(NodeAbandonment { at, counted: [0.0, 2.0, 0.0] });
        assert_eq!(find_violations(&ledger), Vec::<String>::new());
        ledger.outages[0].given_up = Some(NodeAbandonment { at, counted: [0.0, 1.0, 0.0] });
        assert!(find_violations(&ledger)[0].contains("count as lost"), "{:?}", find_violations(&ledger));
    }
}
