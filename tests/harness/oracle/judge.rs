//! Checks a ledger against the delivery guarantees (MQTT 5.0 sections 4.3 and 4.6).
//!
//! QoS 1 is delivered at least once, QoS 2 exactly once and QoS 0 at most once. Each publisher's messages are
//! ordered per topic and QoS, and only subscribers receive them.
//!
//! A message from another node is due only if the client was connected throughout, because nodes forward
//! messages only for connected clients. [`Outage`]s excuse some losses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use revoq_mqtt::{QoS, matches};

use super::book::{Book, Key, Moment, Presence, Receipt, Record, Sent, Span};
use super::faults::{Fault, Outage};
use super::retained;

/// The maximum number of connections shown, counted from when a message was sent.
const CONNECTIONS_SHOWN: usize = 5;

/// The expected delivery of one message, given a client's subscriptions.
struct Claim {
    /// The highest QoS among the subscriptions that may have matched.
    may: Option<QoS>,
    /// The highest QoS among the subscriptions that certainly matched and whose session still exists.
    must: Option<QoS>,
    due: Due,
}

/// Whether a message must be delivered to a client at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    No,
    /// Due, but a fault excuses its loss.
    Excused,
    Yes,
}

/// Returns all violations.
pub(super) fn judge(book: &Book) -> Vec<String> {
    let judge = Judge { book, arrivals: Arrivals::new(book) };
    let mut wrong = book.faults.clone();
    let mut excused = BTreeSet::new();
    for (client, record) in book.records.iter().enumerate() {
        let by_key = record.by_key();
        for (key, sent) in book.sent.iter().enumerate() {
            let mut receipts = by_key.get(&key).cloned().unwrap_or_default();
            receipts.retain(|receipt| !judge.is_extra(record, receipt));
            let claim = judge.claim(record, sent);
            let mut say = |what: &str| {
                let story = Story { record, key, sent };
                wrong.push(format!("client {client}: {}: {what}; {story}", name(key, sent)));
            };
            if !receipts.is_empty() {
                granted(&claim, sent, &receipts, &mut say);
                let offers = if record.shares { judge.offers(sent) } else { 1 };
                // After a node is killed, no other node may know that a QoS 1 message was already sent.
                let offers = if book.is_replicated { record.connections.len() } else { offers };
                often(record, sent, sent.routed() * offers, &receipts, &mut say);
            }
            let is_lost = !record.shares && !receipts.iter().any(|receipt| receipt.is_complete);
            match claim.due {
                Due::Yes if is_lost => say("lost"),
                Due::Excused if is_lost => _ = excused.insert((record.node, key)),
                Due::Yes | Due::Excused | Due::No => {}
            }
        }
        judge.order(client, record, &mut wrong);
        if book.is_replicated {
            judge.once_a_connection(client, record, &mut wrong);
        }
    }
    wrong.extend(retained::judge(book));
    judge.group(&mut wrong);
    judge.uncounted(&excused, &mut wrong);
    wrong
}

/// Counts the messages that are due but have not arrived yet.
pub(super) fn missing(book: &Book) -> usize {
    judge(book).iter().filter(|line| line.contains(": lost")).count()
}

fn name(key: Key, sent: &Sent) -> String {
    format!("message {key} of client {}, {}, QoS {}", sent.by, sent.topic, sent.qos as u8)
}

/// The timeline of a message as one client saw it, in [`LogicalTime`].
struct Story<'a> {
    record: &'a Record,
    key: Key,
    sent: &'a Sent,
}

impl fmt::Display for Story<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Story { record, key, sent } = self;
        let Sent { first, last, times, acknowledged, .. } = sent;
        write!(f, "sent {times} times from {first} to {last}, acknowledged {acknowledged:?}; received")?;
        for receipt in record.receipts.iter().filter(|receipt| receipt.key == *key) {
            let again = if receipt.dup { " DUP" } else { "" };
            let open = if receipt.is_complete { "" } else { " incomplete" };
            write!(f, " at {} QoS {}{again}{open},", receipt.at, receipt.qos as u8)?;
        }
        for span in record.spans.iter().filter(|span| matches(&bare(span), &sent.topic)) {
            let Span { filter, qos, asked, granted, left, .. } = span;
            write!(f, " {filter} QoS {} from {asked}/{granted:?} to {left:?},", *qos as u8)?;
        }
        f.write_str(" connected")?;
        let is_near = |of: &&Presence| of.until.is_none_or(|until| until >= *first);
        for Presence { since, until } in record.connections.iter().filter(is_near).take(CONNECTIONS_SHOWN) {
            write!(f, " {since}..{}", until.map_or_else(String::new, |until| until.to_string()))?;
        }
        Ok(())
    }
}

/// The filter of a shared subscription without its group.
fn bare(span: &Span) -> revoq_mqtt::TopicFilter {
    span.filter.inner().unwrap_or_else(|| span.filter.clone())
}

/// For each pair of nodes and each message, when it or a later message first reached a client on the
/// destination node. Links preserve order, so by then every earlier message has arrived or never will.
struct Arrivals(BTreeMap<(usize, usize), Vec<Moment>>);

impl Arrivals {
    fn new(book: &Book) -> Arrivals {
        let mut ways: BTreeMap<(usize, usize), Vec<Moment>> = BTreeMap::new();
        for record in &book.records {
            for receipt in &record.receipts {
                let way = (book.records[book.sent[receipt.key].by].node, record.node);
                let came = ways.entry(way).or_insert_with(|| vec![Moment::MAX; book.sent.len()]);
                came[receipt.key] = came[receipt.key].min(receipt.at);
            }
        }
        for came in ways.values_mut() {
            let mut least = Moment::MAX;
            for at in came.iter_mut().rev() {
                least = least.min(*at);
                *at = least;
            }
        }
        Arrivals(ways)
    }
}

struct Judge<'a> {
    book: &'a Book,
    arrivals: Arrivals,
}

impl Judge<'_> {
    fn claim(&self, record: &Record, sent: &Sent) -> Claim {
        let of_topic = || record.spans.iter().filter(|span| matches(&bare(span), &sent.topic));
        let arrived = self.arrived(sent, record.node);
        let is_late = record.shares && self.diversions(sent) > 0;
        let may = |span: &&Span| {
            let begun = is_late || arrived.is_none_or(|arrived| span.asked <= arrived);
            begun && span.gone.is_none_or(|gone| sent.first <= gone)
        };
        let must = |span: &&Span| span.precedes(sent) && span.left.is_none() && span.epoch == record.epoch;
        let is_sure = |span: &&Span| span.qos.min(sent.qos) > QoS::AtMostOnce && sent.acknowledged.is_some();
        Claim {
            may: of_topic().filter(may).map(|span| span.qos).max(),
            must: of_topic().filter(must).map(|span| span.qos).max(),
            due: of_topic()
                .filter(must)
                .filter(is_sure)
                .map(|span| self.due(record, span, sent))
                .max()
                .unwrap_or(Due::No),
        }
    }

    /// The source and destination nodes of a message.
    fn way(&self, sent: &Sent, to: usize) -> (usize, usize) {
        (self.book.records[sent.by].node, to)
    }

    /// The time by which a message had reached `node` or never would, or `None` if unknown.
    fn arrived(&self, sent: &Sent, node: usize) -> Option<Moment> {
        let way = self.way(sent, node);
        // A will is published only once the log learns that its client is gone.
        let acknowledged = sent.acknowledged.filter(|_| !sent.is_will)?;
        if way.0 == way.1 {
            return sent.acknowledged;
        }
        let next = self.book.sent.partition_point(|other| other.first <= acknowledged);
        self.arrivals.0.get(&way)?.get(next).copied().filter(|at| *at < Moment::MAX)
    }

    /// Whether a message that matches a subscription must have reached the client's node.
    fn due(&self, record: &Record, span: &Span, sent: &Sent) -> Due {
        let way = self.way(sent, record.node);
        if way.0 == way.1 {
            return Due::Yes;
        }
        let is_there = |until| sent.acknowledged.is_some_and(|acknowledged| acknowledged < until);
        let mut connections = record.connections.iter();
        let connection =
            connections.find(|presence| presence.since < sent.first && presence.until.is_none_or(is_there));
        let Some((connection, granted)) = connection.zip(span.granted) else { return Due::No };
        let known = granted.max(connection.since);
        let arrived = self.arrived(sent, record.node);
        let outages = &self.book.outages;
        if outages.iter().any(|outage| outage.deafens(way, known, sent)) {
            Due::No
        } else if outages.iter().any(|outage| outage.swallows(way, sent, arrived)) {
            Due::Excused
        } else {
            Due::Yes
        }
    }

    /// How many times a message for the group may have been offered to a node that was then lost.
    fn diversions(&self, sent: &Sent) -> usize {
        self.book.outages.iter().filter(|outage| outage.diverts(sent)).count()
    }

    /// How many nodes may have received a message for the group.
    ///
    /// Only a QoS 1 message moves to another node when one is lost. The message log reassigns it to another
    /// member whenever a connection ends before the client has acknowledged it.
    fn offers(&self, sent: &Sent) -> usize {
        if self.book.is_replicated && sent.qos == QoS::AtLeastOnce {
            return usize::MAX;
        }
        if sent.qos == QoS::AtLeastOnce { 1 + self.diversions(sent) } else { 1 }
    }

    /// Checks that first receipts are in order per session, publisher, topic and QoS, except for messages
    /// that were routed again.
    fn order(&self, client: usize, record: &Record, wrong: &mut Vec<String>) {
        let mut last: BTreeMap<(u32, usize, &[u8], u8, u8), Key> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for receipt in &record.receipts {
            if !seen.insert((receipt.epoch, receipt.key)) {
                continue;
            }
            let sent = &self.book.sent[receipt.key];
            if self.is_without_order(sent, receipt)
                || self.may_have_changed_hands(record, sent)
                || self.may_come_late(record, sent, receipt)
            {
                continue;
            }
            let line = (receipt.epoch, sent.by, sent.topic.as_bytes(), sent.qos as u8, receipt.qos as u8);
            if let Some(before) = last.insert(line, receipt.key)
                && before > receipt.key
            {
                let story = Story { record, key: receipt.key, sent };
                let name = name(receipt.key, sent);
                wrong.push(format!("client {client}: {name}: arrived after message {before}; {story}"));
            }
        }
    }

    /// When a connection ends, the message log reassigns a message to another group member, after later ones.
    fn may_have_changed_hands(&self, record: &Record, sent: &Sent) -> bool {
        let is_shared = |span: &Span| span.filter.is_shared() && matches(&bare(span), &sent.topic);
        self.book.is_replicated && record.spans.iter().any(is_shared)
    }

    /// A QoS 0 subscription gets its own copy over the mesh, bypassing the log ([MQTT-3.3.4-2] permits this).
    fn is_extra(&self, record: &Record, receipt: &Receipt) -> bool {
        let sent = &self.book.sent[receipt.key];
        let is_its = |span: &Span| span.qos == QoS::AtMostOnce && matches(&span.filter, &sent.topic);
        self.book.is_replicated
            && sent.qos > receipt.qos
            && receipt.qos == QoS::AtMostOnce
            && record.spans.iter().any(is_its)
    }

    /// A will is published once the disconnect is detected, regardless of what the client has sent since.
    /// Messages that bypass the log use the mesh, and take a different path if the publisher changes nodes.
    fn is_without_order(&self, sent: &Sent, receipt: &Receipt) -> bool {
        sent.is_will || (self.book.is_replicated && receipt.qos == QoS::AtMostOnce)
    }

    /// Checks that one connection receives a message no more often than it was routed, regardless of faults.
    fn once_a_connection(&self, client: usize, record: &Record, wrong: &mut Vec<String>) {
        let connection = |receipt: &Receipt| record.connections.partition_point(|of| of.since <= receipt.at);
        let mut came: BTreeMap<(usize, Key), usize> = BTreeMap::new();
        for receipt in record.receipts.iter().filter(|receipt| !self.is_extra(record, receipt)) {
            let sent = &self.book.sent[receipt.key];
            let times = came.entry((connection(receipt), receipt.key)).or_default();
            *times += 1;
            if *times == sent.routed() + 1 {
                let name = name(receipt.key, sent);
                let story = Story { record, key: receipt.key, sent };
                wrong.push(format!(
                    "client {client}: {name}: arrived {times} times over one connection; {story}"
                ));
            }
        }
    }

    /// A message that was routed more than once may arrive only the second time, after later ones. This can
    /// happen in a shared group, if the subscription was not active the first time, or at QoS 0.
    fn may_come_late(&self, record: &Record, sent: &Sent, receipt: &Receipt) -> bool {
        let held = |span: &Span| {
            let still = |left| sent.acknowledged.is_some_and(|acknowledged| acknowledged < left);
            let suits = span.epoch == receipt.epoch && span.qos >= receipt.qos;
            suits
                && matches(&span.filter, &sent.topic)
                && span.precedes(sent)
                && span.left.is_none_or(still)
                && self.due(record, span, sent) == Due::Yes
        };
        let is_sure = receipt.qos > QoS::AtMostOnce && !record.shares;
        let is_again = sent.routed() > 1 || (record.shares && self.diversions(sent) > 0);
        is_again && !(is_sure && record.spans.iter().any(held))
    }

    /// Checks that exactly one member of the shared group gets each message.
    fn group(&self, wrong: &mut Vec<String>) {
        let members: Vec<&Record> = self.book.records.iter().filter(|record| record.shares).collect();
        let by_key: Vec<_> = members.iter().map(|record| record.by_key()).collect();
        for (key, sent) in self.book.sent.iter().enumerate() {
            let receipts: Vec<&Receipt> =
                by_key.iter().flat_map(|keys| keys.get(&key).into_iter().flatten().copied()).collect();
            let most = sent.routed().saturating_mul(self.offers(sent));
            let first = receipts.iter().filter(|receipt| !receipt.dup).count();
            if first > most {
                wrong.push(format!("the group: {}: arrived {first} times without DUP", name(key, sent)));
            }
            let reached = by_key.iter().filter(|keys| keys.contains_key(&key)).count();
            if reached > most {
                wrong.push(format!("the group: {}: reached {reached} members", name(key, sent)));
            }
            if self.is_owed_to_group(&members, sent) && !receipts.iter().any(|receipt| receipt.is_complete) {
                wrong.push(format!("the group: {}: lost", name(key, sent)));
            }
        }
    }

    /// Some member must be able to receive the message. A QoS 2 message in flight to a lost node must not be
    /// reassigned, so it is not due.
    fn is_owed_to_group(&self, members: &[&Record], sent: &Sent) -> bool {
        let publisher = self.book.records[sent.by].node;
        let takes_along = |outage: &Outage| {
            let is_lost = sent.qos == QoS::ExactlyOnce || outage.fault == Fault::Killed(publisher);
            is_lost && outage.loses_a_node() && !outage.is_over_before(sent.first)
        };
        members.iter().any(|record| self.claim(record, sent).due == Due::Yes)
            && !self.book.outages.iter().any(takes_along)
    }

    /// Checks that messages queued for a node when the others gave up on it are counted as lost in their
    /// metrics.
    fn uncounted(&self, excused: &BTreeSet<(usize, Key)>, wrong: &mut Vec<String>) {
        for outage in &self.book.outages {
            let (Fault::Stopped(node), Some(given_up)) = (outage.fault, outage.given_up) else { continue };
            let mut lost = [0.0; 3];
            for (_, key) in excused.iter().filter(|(of, _)| *of == node) {
                let sent = &self.book.sent[*key];
                let waited = sent.acknowledged.is_some_and(|acknowledged| acknowledged <= given_up.at);
                if waited && outage.from <= sent.first {
                    lost[sent.qos as usize] += 1.0;
                }
            }
            if lost.iter().zip(given_up.counted).any(|(lost, counted)| *lost > counted) {
                let counted = given_up.counted;
                wrong.push(format!(
                    "{lost:?} messages per QoS were queued for node {node}, but {counted:?} count as lost"
                ));
            }
        }
    }
}

fn granted(claim: &Claim, sent: &Sent, receipts: &[&Receipt], say: &mut impl FnMut(&str)) {
    let Some(may) = claim.may else { return say("delivered to a client that is not subscribed") };
    let least = claim.must.map_or(QoS::AtMostOnce, |granted| granted.min(sent.qos));
    for receipt in receipts {
        if receipt.qos > may.min(sent.qos) || receipt.qos < least {
            say(&format!("arrived with QoS {}", receipt.qos as u8));
        }
    }
}

/// Checks that a message arrives without DUP at most once per routing, and is resent only after a reconnect.
fn often(record: &Record, sent: &Sent, routed: usize, receipts: &[&Receipt], say: &mut impl FnMut(&str)) {
    let count = |of: &dyn Fn(&Receipt) -> bool| receipts.iter().filter(|receipt| of(receipt)).count();
    let first = count(&|receipt| !receipt.dup);
    let again = count(&|receipt| receipt.dup);
    let exactly = count(&|receipt| receipt.qos == QoS::ExactlyOnce);
    if first > routed {
        say(&format!("arrived {first} times without DUP, but was routed at most {routed} times"));
    }
    if again > routed * record.connections.len() {
        say(&format!("arrived {again} times with DUP over {} connections", record.connections.len()));
    }
    if exactly > 1 {
        say(&format!("arrived {exactly} times with QoS 2"));
    }
    if sent.qos == QoS::AtMostOnce && again > 0 {
        say("a QoS 0 message arrived with DUP");
    }
}

#[cfg(test)]
mod tests {
    use super::super::faults::GivenUp;
    use super::*;

    const TWO: QoS = QoS::ExactlyOnce;
    const ONE: QoS = QoS::AtLeastOnce;

    /// One client subscribed to `a/#` at QoS 2 from the start, and three acknowledged messages to `a/1`.
    fn book(qos: QoS) -> Book {
        let mut book = Book { records: vec![Record::default()], ..Book::default() };
        book.connects(0);
        let (asked, granted) = (book.tick(), Some(book.tick()));
        let filter = "a/#".parse().expect("a filter");
        let span = Span { filter, qos: TWO, epoch: 0, asked, granted, left: None, gone: None };
        book.records[0].spans.push(span);
        for _ in 0..3 {
            let key = book.publishes(0, &"a/1".parse().expect("a topic"), qos, 10);
            book.acknowledged(key);
        }
        book
    }

    fn came(book: &mut Book, key: Key, qos: QoS, dup: bool) {
        let at = book.tick();
        book.records[0].receipts.push(Receipt { key, at, qos, dup, epoch: 0, is_complete: true });
    }

    fn verdict(qos: QoS, receipts: &[(Key, bool)]) -> Vec<String> {
        let mut book = book(qos);
        receipts.iter().for_each(|(key, dup)| came(&mut book, *key, qos, *dup));
        judge(&book)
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
        let disorder = |qos: QoS, change: &dyn Fn(&mut Book)| {
            let mut book = book(qos);
            [0, 2, 1].into_iter().for_each(|key| came(&mut book, key, qos, false));
            change(&mut book);
            judge(&book).iter().any(|line| line.contains("after message 2"))
        };
        let again = |book: &mut Book| book.sent[1].times = 2;
        let in_a_group = |book: &mut Book| book.records[0].shares = true;
        let not_at_first = |book: &mut Book| book.records[0].spans[0].granted = Some(book.sent[1].first + 1);
        let not_all_the_time = |book: &mut Book| book.records[0].spans[0].left = book.sent[1].acknowledged;
        let with_qos_0 = |book: &mut Book| {
            book.records[0].receipts.iter_mut().for_each(|receipt| receipt.qos = QoS::AtMostOnce);
        };
        assert!(disorder(ONE, &again), "the subscription was active throughout");
        for missed in [&in_a_group as &dyn Fn(&mut Book), &not_at_first, &not_all_the_time, &with_qos_0] {
            let missed_and_again = |book: &mut Book| {
                missed(book);
                again(book);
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
        let mut book = book(ONE);
        let key = book.publishes(0, &"b/1".parse().expect("a topic"), ONE, 10);
        came(&mut book, key, ONE, false);
        (0..3).for_each(|key| came(&mut book, key, ONE, false));
        assert!(judge(&book)[0].contains("not subscribed"), "{:?}", judge(&book));
        assert_eq!(book.recognise(0, &"a/1".parse().expect("a topic"), b"99;xx"), None);
        assert_eq!(book.faults.len(), 1);
    }

    #[test]
    fn a_received_but_unacknowledged_message_is_still_due() {
        let mut book = book(ONE);
        (0..3).for_each(|key| came(&mut book, key, ONE, false));
        book.records[0].receipts[1].is_complete = false;
        assert_eq!(missing(&book), 1);
    }

    /// Like [`ledger`], but client 1 publishes three more messages on another node.
    fn two_nodes() -> Book {
        let mut book = book(ONE);
        book.records[0].receipts.extend((0..3).map(|key| Receipt {
            key,
            at: 0,
            qos: ONE,
            dup: false,
            epoch: 0,
            is_complete: true,
        }));
        book.records.push(Record { node: 1, ..Record::default() });
        for _ in 0..3 {
            let key = book.publishes(1, &"a/1".parse().expect("a topic"), ONE, 10);
            book.acknowledged(key);
        }
        book
    }

    /// Like [`ledger`], but with replicated sessions and continuous faults. The client reconnects after the
    /// last message is sent.
    fn replicated(qos: QoS, receipts: &[(Key, bool)]) -> Vec<String> {
        let mut book = book(qos);
        book.is_replicated = true;
        book.outages.push(outage(Fault::Storm, 0, Moment::MAX));
        book.leaves(0);
        book.connects(0);
        receipts.iter().for_each(|(key, dup)| came(&mut book, *key, qos, *dup));
        judge(&book)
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
    fn a_will_arrives_once_for_each_connection_that_ends_without_disconnect() {
        let verdict = |is_goodbye: bool, times: usize| {
            let mut book = Book { is_replicated: true, ..book(TWO) };
            (0..3).for_each(|key| came(&mut book, key, TWO, false));
            book.records.push(Record::default());
            let will = book.publishes(1, &"a/will".parse().expect("a topic"), TWO, 0);
            book.sent[will].is_will = true;
            book.records[1].will = Some(will);
            if is_goodbye {
                book.says_goodbye(1);
            } else {
                book.leaves(1);
            }
            (0..times).for_each(|_| came(&mut book, will, TWO, false));
            judge(&book)
        };
        assert_eq!(verdict(false, 1), Vec::<String>::new());
        assert_eq!(verdict(true, 0), Vec::<String>::new());
        assert!(verdict(false, 0)[0].contains("lost"));
        assert!(verdict(false, 2).iter().any(|line| line.contains("2 times with QoS 2")));
    }

    fn outage(fault: Fault, from: Moment, until: Moment) -> Outage {
        Outage { fault, from, until: Some(until), given_up: None, forgotten: Some(until) }
    }

    #[test]
    fn messages_from_other_nodes_are_due_only_to_connected_clients() {
        let mut book = two_nodes();
        assert_eq!(missing(&book), 3);
        let (second, third) = (book.sent[4].first, book.sent[5].first);
        book.records[0].connections[0].until = Some(second);
        assert_eq!(missing(&book), 1, "the client left when the second message was sent");
        book.records[0].connections.push(Presence { since: third - 1, until: None });
        assert_eq!(missing(&book), 2, "the client reconnected before the third message");
    }

    #[test]
    fn a_cut_link_excuses_only_unannounced_subscriptions() {
        let mut book = two_nodes();
        let (first, third) = (book.sent[3].first, book.sent[5].first);
        book.outages.push(outage(Fault::Cut(0, 1), first, third));
        assert_eq!(missing(&book), 3, "the subscription was known");
        book.records[0].connections[0].since = first + 1;
        assert_eq!(missing(&book), 0, "the client reconnected while the link was cut");
        book.outages[0].until = Some(third - 1);
        assert_eq!(missing(&book), 1, "the last message was sent after the link healed");
        book.outages[0].fault = Fault::Cut(0, 2);
        assert_eq!(missing(&book), 2, "another link was cut");
    }

    #[test]
    fn a_killed_node_excuses_only_its_last_messages() {
        let mut book = two_nodes();
        let end = book.tick();
        book.outages.push(outage(Fault::Killed(1), end, end + 10));
        assert_eq!(missing(&book), 0);
        book.now += 10;
        came(&mut book, 4, ONE, false);
        assert_eq!(missing(&book), 0, "the message arrived after the node was killed");
        book.records[0].receipts[3].at = end - 1;
        assert_eq!(missing(&book), 1, "a later message arrived before the kill");
    }

    #[test]
    fn messages_queued_for_an_abandoned_node_must_be_counted_as_lost() {
        let mut book = two_nodes();
        let (from, until) = (book.sent[3].first - 1, book.now + 1);
        book.outages.push(outage(Fault::Stopped(0), from, until));
        assert_eq!(missing(&book), 3, "the other nodes did not give up on the node");
        let at = book.sent[4].acknowledged.expect("the message was acknowledged");
        book.outages[0].given_up = Some(GivenUp { at, counted: [0.0, 2.0, 0.0] });
        assert_eq!(judge(&book), Vec::<String>::new());
        book.outages[0].given_up = Some(GivenUp { at, counted: [0.0, 1.0, 0.0] });
        assert!(judge(&book)[0].contains("count as lost"), "{:?}", judge(&book));
    }
}
