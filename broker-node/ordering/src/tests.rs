//! Tests of the merger and the progress of its snapshots. The simulation covers them under failures.

use std::cell::Cell;
use std::sync::Arc;

use revoq_message_log::Position;
use revoq_mqtt::{PacketId, Publish, PublishProperties, QoS, SubscribeOptions, TopicFilter};
use revoq_session::{Config, Delivery, DeliveryProgress, Message, MonotonicMillis, SubscriptionParameters};

use super::*;

thread_local! {
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn count_steps(steps: usize) {
    STEPS.set(STEPS.get() + steps);
}

/// A merger with one client, whose subscriptions all have the filter `#`.
#[derive(Default)]
struct TestClient {
    merger: SnapshotMerger,
    subscriptions: SubscriptionList,
    config: Config,
    session: TestSession,
}

#[derive(Default)]
struct TestSession {
    is_full: bool,
    received: Vec<Delivery>,
}

impl DeliverySink for TestSession {
    fn has_received_queue(&mut self, _until: Position) -> bool {
        true
    }

    fn has_room(&mut self, _delivery: &Delivery, _may_queue: bool) -> bool {
        !self.is_full
    }

    fn deliver(&mut self, delivery: Delivery) {
        self.received.push(delivery);
    }
}

fn filter() -> TopicFilter {
    "#".parse().expect("a filter")
}

fn terms() -> SubscriptionParameters {
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    SubscriptionParameters { options, ..SubscriptionParameters::default() }
}

fn message(topic: &str, payload: Vec<u8>) -> Arc<Message> {
    let topic = topic.parse().expect("a topic");
    let payload = payload.into();
    let properties = PublishProperties::default();
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: true,
        topic,
        packet_id: None,
        properties,
        payload,
    };
    Arc::new(Message::new(publish, MonotonicMillis(0)))
}

/// A retained message whose payload is its position.
fn stored(topic: &str, position: u64) -> (Position, Arc<Message>) {
    (Position(position), message(topic, position.to_string().into_bytes()))
}

impl TestClient {
    fn subscribe(&mut self) -> RequestId {
        let request = self.merger.begin_request();
        self.merger.restart([&filter()]);
        self.merger.add(RetainedSource::Log, filter(), terms());
        if self.subscriptions.is_empty() {
            self.subscriptions.push(Subscription::new(filter(), terms(), Some(request)));
        }
        self.merger.begin_reading(request);
        request
    }

    /// Answers the next read with a page as of position 10.
    fn page(&mut self, messages: Vec<(Position, Arc<Message>)>, next: Option<&str>) {
        let read = self.merger.next_read().expect("a page is needed");
        let next = next.map(|next| next.parse().expect("a topic"));
        let page =
            SnapshotPage { at: Position(10), filters: vec![FilterPage { filter: filter(), messages, next }] };
        self.merger.handle_page(&read, page, &mut self.subscriptions);
    }

    fn live(&mut self, topic: &str, position: u64) {
        let (position, message) = stored(topic, position);
        let delivery = Delivery::new(&message, &terms(), false).expect("the subscription matches");
        let delivery = delivery.with_guard(retained_position_guard(position));
        self.session.received.extend(self.merger.handle_live(delivery, &self.subscriptions, &self.config));
        if self.merger.is_full(&self.config) {
            self.session.received.extend(self.merger.overtake(&mut self.subscriptions));
        }
    }

    /// Returns everything that was delivered so far, as `topic=position`.
    fn received(&mut self) -> String {
        self.merger.deliver(&mut self.session);
        let describe = |delivery: &Delivery| {
            let message = delivery.message();
            format!("{}={}", message.topic().as_str(), String::from_utf8_lossy(message.payload()))
        };
        self.session.received.iter().map(describe).collect::<Vec<_>>().join(" ")
    }

    fn finish(&mut self, index: usize) -> Vec<u64> {
        let finished = self.session.received[index].position().into_iter().collect();
        let mut progress = DeliveryProgress { finished, completed: Vec::new() };
        self.merger.progress.handle_progress(&mut progress);
        progress.finished
    }

    fn checkpoints(&mut self) -> Vec<Option<String>> {
        let checkpoints = self.merger.progress.take_checkpoints().into_iter();
        checkpoints.map(|checkpoint| checkpoint.next.map(|next| next.as_str().to_owned())).collect()
    }
}

#[test]
fn live_messages_follow_every_page_and_are_not_repeated() {
    let mut client = TestClient::default();
    let request = client.subscribe();
    client.live("a", 9);
    client.live("b", 11);
    assert!(!client.merger.acknowledge(request), "SUBACK waits for the first page");
    client.page(vec![stored("a", 9)], Some("a"));
    assert!(client.merger.acknowledge(request));
    assert_eq!(client.received(), "a=9");
    client.live("a", 8);
    client.page(vec![stored("b", 5)], None);
    assert_eq!(client.received(), "a=9 b=5 b=11");
    assert!(client.merger.is_empty());
    assert_eq!(client.merger.held_memory(), 0);
}

#[test]
fn at_the_limit_live_messages_overtake_and_their_topics_are_omitted() {
    let mut client = TestClient::default();
    client.config.queue_max = 4;
    let request = client.subscribe();
    [11, 12].into_iter().for_each(|position| client.live("a", position));
    assert_eq!(client.received(), "");
    client.live("a", 13);
    assert_eq!((client.received().as_str(), client.merger.held_memory()), ("a=11 a=12 a=13", 0));
    assert!(client.merger.acknowledge(request));
    client.page(vec![stored("a", 1), stored("b", 2)], None);
    assert_eq!(client.received(), "a=11 a=12 a=13 b=2");
}

#[test]
fn beyond_the_remembered_topics_the_snapshot_is_read_from_the_current_state() {
    let mut client = TestClient::default();
    client.config.queue_max = 4;
    let request = client.subscribe();
    client.page(vec![stored("t/0", 1), stored("u", 2)], None);
    assert!(client.merger.acknowledge(request));
    (0..=10_000).for_each(|n| client.live(&format!("t/{n}"), 11 + n));
    let read = client.merger.next_read().expect("the loaded page is outdated");
    assert_eq!((read.at, &read.after), (None, &None));
    let page = |messages| SnapshotPage {
        at: Position(50_000),
        filters: vec![FilterPage { filter: filter(), messages, next: None }],
    };
    (1..=10_000).for_each(|n| client.live(&format!("v/{n}"), 20_000 + n));
    client.merger.handle_page(&read, page(vec![stored("v/1", 3)]), &mut client.subscriptions);
    let read = client.merger.next_read().expect("the page that was being read is outdated too");
    client.merger.handle_page(
        &read,
        page(vec![stored("t/0", 11), stored("u", 2)]),
        &mut client.subscriptions,
    );
    assert!(client.received().ends_with(" v/10000=30000 u=2"));
}

#[test]
fn a_repeated_subscription_receives_its_retained_messages_again() {
    let mut client = TestClient::default();
    for _ in 0..2 {
        let request = client.subscribe();
        client.page(vec![stored("a", 1)], None);
        assert!(client.merger.acknowledge(request));
    }
    assert_eq!(client.received(), "a=1 a=1");
}

#[test]
fn a_client_that_subscribes_without_reading_holds_a_bounded_number_of_pages() {
    let mut client = TestClient::default();
    let large = message("a", vec![0; 300 * 1024]);
    client.session.is_full = true;
    for _ in 0..100 {
        let request = client.subscribe();
        client.page(vec![(Position(1), large.clone())], None);
        assert!(client.merger.acknowledge(request));
    }
    assert_eq!(Arc::strong_count(&large) - 1, 4, "pages are kept until they exceed 1 MiB");
}

#[test]
fn a_checkpoint_passes_only_messages_that_are_acknowledged_or_copied() {
    let mut client = TestClient::default();
    let request = client.subscribe();
    client.merger.set_queue_start(request, &filter(), Position(10));
    client.page(vec![stored("a", 1), stored("b", 2), stored("c", 3)], None);
    assert!(client.merger.acknowledge(request));
    assert_eq!(client.received(), "a=1 b=2 c=3");
    assert!(client.finish(1).is_empty(), "the log does not know the message");
    assert!(client.checkpoints().is_empty());
    client.finish(0);
    assert_eq!(client.checkpoints(), [Some("b".to_owned())]);
    assert!(client.merger.progress.checkpoints_with_copies().is_empty());
    let last = client.session.received[2].position().expect("the message is tracked");
    client.merger.progress.mark_copied(PacketId::FIRST, last);
    assert_eq!(
        client.merger.progress.checkpoints_with_copies(),
        [&Checkpoint { filter: filter(), next: None }]
    );
    assert_eq!(client.finish(2), [last], "the log must delete the copy");
    assert_eq!(client.checkpoints(), [None]);
}

#[test]
fn a_page_behind_the_queue_holds_no_memory_and_keeps_its_place() {
    let mut client = TestClient::default();
    let request = client.subscribe();
    client.merger.set_queue_start(request, &filter(), Position(10));
    client.page(vec![stored("a", 9)], None);
    client.merger.defer_blocked(|_| false);
    client.merger.charge_pages(&client.config);
    assert_eq!(client.config.backlog.bytes(), 0);
    assert!(client.merger.acknowledge(request));
    client.live("b", 11);
    assert_eq!(client.received(), "");
    assert!(client.merger.next_read().is_none() && client.merger.next_deferred(|_| false).is_none());
    let (deferred, _) = client.merger.next_deferred(|_| true).expect("the queue has been received");
    client.merger.admit(deferred);
    client.page(vec![stored("a", 9)], None);
    assert_eq!(client.received(), "a=9 b=11");
}

impl TestClient {
    /// Handles a SUBSCRIBE that no retained message matches, in requests of 100 filters.
    fn subscribe_to_all(&mut self, filters: &[TopicFilter]) {
        let mut requests = Vec::new();
        for part in filters.chunks(100) {
            let request = self.merger.begin_request();
            self.merger.restart(part);
            for filter in part {
                self.merger.add(RetainedSource::Log, filter.clone(), terms());
                if self.subscriptions.replace_terms(filter, terms()).is_none() {
                    self.subscriptions.push(Subscription::new(filter.clone(), terms(), Some(request)));
                }
            }
            requests.push(request);
        }
        for request in &requests {
            self.merger.begin_reading(*request);
            assert!(!self.merger.settle(*request));
            let read = self.merger.next_read().expect("a page is needed");
            let empty = |filter: &TopicFilter| FilterPage {
                filter: filter.clone(),
                messages: Vec::new(),
                next: None,
            };
            let page = SnapshotPage { at: Position(10), filters: read.filters.iter().map(empty).collect() };
            self.merger.handle_page(&read, page, &mut self.subscriptions);
            assert!(self.merger.settle(*request));
        }
        assert!(requests.into_iter().all(|request| self.merger.acknowledge(request)));
        assert!(self.merger.is_empty());
    }
}

#[test]
fn subscribing_and_unsubscribing_take_steps_in_proportion_to_the_filters() {
    let steps = |count: usize, distinct: usize| {
        let filters: Vec<TopicFilter> =
            (0..count).map(|n| (n % distinct).to_string().parse().expect("a filter")).collect();
        let mut client = TestClient::default();
        STEPS.set(0);
        client.subscribe_to_all(&filters);
        client.subscribe_to_all(&filters);
        assert_eq!(client.subscriptions.len(), distinct);
        for part in filters.chunks(100) {
            for filter in part {
                assert!(client.subscriptions.remove(filter).is_none_or(|removed| removed.filter == *filter));
            }
            client.merger.remove(part);
        }
        assert!(client.subscriptions.is_empty());
        STEPS.get()
    };
    assert!(steps(10_000, 1) <= 11 * steps(1_000, 1), "one filter, repeated");
    assert!(steps(10_000, 10_000) <= 11 * steps(1_000, 1_000), "distinct filters");
}

#[test]
fn the_messages_of_a_settled_request_wait_for_its_acknowledgement() {
    let mut client = TestClient::default();
    let request = client.subscribe();
    client.page(vec![stored("a", 1)], None);
    assert!(client.merger.settle(request));
    client.live("a", 11);
    assert_eq!(client.received(), "");
    assert!(client.merger.acknowledge(request));
    assert_eq!(client.received(), "a=1 a=11");
}
