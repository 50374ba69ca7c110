//! The retained messages that a node stores for a tenant (MQTT 5.0 section 3.3.1.3): all of them with
//! `sessions = node`, and otherwise its `$SYS` statistics. They are lost when the node stops.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use revoq_message_log::Position;
use revoq_mqtt::{Topic, TopicFilter};
use revoq_ordering::{FilterPage, SnapshotPage, SnapshotRead};
use revoq_routing::RetainedTrie;
use revoq_session::{Message, MonotonicMillis};

use super::NodeMessageRouter;
use crate::clock;
use crate::config::Limits;
use crate::pool::{AtomicPool, Tenancy, TenantAccount};

/// The maximum number of topic levels that one page visits, whether or not they match. A page holds references, not copies.
const PAGE_STEPS: usize = 4096;
/// The most of a node's memory, or of its cgroup's limit, that the retained messages of several tenants may use with
/// `sessions` = `node`, in percent. They may always use twice `retained_bytes_max`.
const MEMORY_PERCENT_MAX: usize = 25; // limit: storage
/// The memory of a stored message, apart from its topic, properties and payload.
const MESSAGE_BYTES: usize = 256;
/// The memory of a node of the trie.
const LEVEL_BYTES: usize = 96;
/// The time between two searches for messages that nobody can read any more.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A store bounded by `retained_messages_max`, `retained_bytes_max` and the tenant's share of the node's memory.
pub(crate) struct RetainedStore {
    inner: RwLock<RetainedMessages>,
    messages_max: usize,
    bytes_max: usize,
    memory: TenantAccount,
}

#[derive(Default)]
struct RetainedMessages {
    messages: RetainedTrie<(u64, Arc<Message>)>,
    /// Counts the insertions. Each message is stored with the version that it created.
    version: u64,
    /// The total size of topics, properties and payloads.
    bytes: usize,
}

impl RetainedStore {
    /// Creates the pool for all stores of a node that has `memory` bytes.
    pub(super) fn pool(limits: &Limits, memory: usize, tenancy: Tenancy) -> AtomicPool {
        let capacity = (memory / 100 * MEMORY_PERCENT_MAX).max(limits.retained_bytes_max.saturating_mul(2));
        AtomicPool::new(capacity, tenancy)
    }

    /// Creates an empty store.
    pub(crate) fn new(limits: &Limits, pool: &AtomicPool) -> RetainedStore {
        RetainedStore {
            inner: RwLock::default(),
            messages_max: limits.retained_messages_max,
            bytes_max: limits.retained_bytes_max,
            memory: pool.account(),
        }
    }

    /// Removes the messages of these topics, if they are still expired.
    fn remove_expired(&self, topics: &[Topic], now: MonotonicMillis) {
        if topics.is_empty() {
            return;
        }
        let mut inner = self.inner.write();
        for topic in topics {
            if inner.messages.get(topic).is_some_and(|(_, message)| message.is_expired(now)) {
                self.take(&mut inner, topic);
            }
        }
    }

    /// Removes the expired messages, one page at a time.
    async fn sweep(&self, now: MonotonicMillis) {
        let filter = "#".parse().expect("a valid filter");
        let mut after = None;
        loop {
            let mut room = PAGE_STEPS;
            // No message has version 0, so the page stays empty.
            after = self.read_filter(&filter, after.as_ref(), 0, now, &mut room).next;
            if after.is_none() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Removes all messages.
    fn clear(&self) {
        let mut inner = self.inner.write();
        *inner = RetainedMessages { version: inner.version, ..RetainedMessages::default() };
        self.memory.resize(self.memory.held(), 0);
    }

    /// Replaces the topic's retained message, or deletes it if the payload is empty. Returns `false`, and changes
    /// nothing, if the message does not fit.
    pub(crate) fn insert(&self, message: &Message) -> bool {
        if message.payload().is_empty() {
            self.remove(message.topic());
            return true;
        }
        let copy = Arc::new(message.detached());
        let mut inner = self.inner.write();
        let replaced = inner.messages.get(message.topic()).map(|(_, replaced)| replaced.size());
        let bytes = inner.bytes - replaced.unwrap_or(0) + copy.size();
        let version = inner.version + 1;
        let before = replaced.map_or(0, |size| weight(message.topic(), size));
        let after = weight(message.topic(), copy.size());
        let has_room = (replaced.is_some() || inner.messages.len() < self.messages_max)
            && bytes <= self.bytes_max
            && (after <= before || !self.memory.is_shared() || self.memory.admits(0, after - before));
        let is_stored = has_room && inner.messages.insert(message.topic(), (version, copy)).is_ok();
        if is_stored {
            inner.bytes = bytes;
            inner.version = version;
            self.memory.resize(before, after);
        }
        is_stored
    }

    pub(crate) fn remove(&self, topic: &Topic) {
        self.take(&mut self.inner.write(), topic);
    }

    fn take(&self, inner: &mut RetainedMessages, topic: &Topic) {
        if let Some((_, message)) = inner.messages.remove(topic) {
            inner.bytes -= message.size();
            self.memory.resize(weight(topic, message.size()), 0);
        }
    }

    /// The version of the store, which increases with each message.
    pub(crate) fn version(&self) -> u64 {
        self.inner.read().version
    }

    /// Reads a page of the unexpired messages that were stored up to `version`.
    pub(crate) fn read(&self, read: &SnapshotRead, version: u64, now: MonotonicMillis) -> SnapshotPage {
        let mut filters = Vec::new();
        let mut room = PAGE_STEPS;
        for filter in &read.filters {
            let after = read.after.as_ref().filter(|_| filters.is_empty());
            filters.push(self.read_filter(filter, after, version, now, &mut room));
            if room == 0 {
                break;
            }
        }
        SnapshotPage { at: Position::START, filters }
    }

    fn read_filter(
        &self,
        filter: &TopicFilter,
        after: Option<&Topic>,
        version: u64,
        now: MonotonicMillis,
        room: &mut usize,
    ) -> FilterPage {
        let mut messages = Vec::new();
        let mut expired = Vec::new();
        let next = self.inner.read().messages.matches(filter, after, room, |topic, (stored, message)| {
            if message.is_expired(now) {
                expired.push(topic.clone());
            } else if *stored <= version {
                messages.push((Position::START, message.clone()));
            }
            true
        });
        self.remove_expired(&expired, now);
        FilterPage { filter: filter.clone(), messages, next }
    }

    /// Returns the number of messages, and the total bytes of their topics, properties and payloads.
    pub(crate) fn len(&self) -> (usize, usize) {
        let inner = self.inner.read();
        (inner.messages.len(), inner.bytes)
    }
}

/// Returns the memory of expired messages, and of deleted tenants' messages, to the pool until the node stops.
pub(crate) async fn run_sweeps(router: Arc<NodeMessageRouter>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        for tenant in router.tenants() {
            let store = &router.for_tenant(&tenant).retained;
            if router.view.load().tenant(&tenant).is_some() {
                store.sweep(clock::tick(clock::now())).await;
            } else {
                store.clear();
            }
            tokio::task::coop::consume_budget().await;
        }
    }
}

/// Estimates the memory of a stored message of `size` bytes.
fn weight(topic: &Topic, size: usize) -> usize {
    MESSAGE_BYTES + LEVEL_BYTES * topic.levels().count() + size
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_mqtt::{Publish, PublishProperties, QoS};

    use super::*;

    fn message(topic: &str, payload: &'static str, expiry_s: Option<u32>) -> Message {
        let properties = PublishProperties { expiry_s, ..PublishProperties::default() };
        let topic = topic.parse().expect("a topic");
        let payload = Bytes::from_static(payload.as_bytes());
        let qos = QoS::ExactlyOnce;
        Message::new(
            Publish { dup: false, qos, retain: true, topic, packet_id: None, properties, payload },
            MonotonicMillis(0),
        )
    }

    fn store(limits: &Limits) -> RetainedStore {
        RetainedStore::new(limits, &AtomicPool::new(0, Tenancy::default()))
    }

    fn read(store: &RetainedStore, filter: &str, version: u64, now: MonotonicMillis) -> Vec<String> {
        let filter = filter.parse().expect("a filter");
        let mut after = None;
        let mut found = Vec::new();
        loop {
            let page = store.read_filter(&filter, after.as_ref(), version, now, &mut 2);
            let messages = page.messages.iter();
            found.extend(messages.map(|(_, message)| format!("{} {:?}", message.topic(), message.payload())));
            after = page.next;
            if after.is_none() {
                return found;
            }
        }
    }

    fn all(store: &RetainedStore, filter: &str, now: MonotonicMillis) -> Vec<String> {
        read(store, filter, store.version(), now)
    }

    #[test]
    fn messages_after_the_version_are_omitted() {
        let store = store(&Limits::default());
        assert!(store.insert(&message("a", "1", None)));
        let version = store.version();
        assert!(store.insert(&message("b", "2", None)));
        assert_eq!(read(&store, "#", version, MonotonicMillis(0)), ["a b\"1\""]);
    }

    #[test]
    fn the_last_message_of_each_topic_is_read_page_by_page() {
        let store = store(&Limits::default());
        for (topic, payload) in
            [("a/1", "old"), ("a/1", "1"), ("a/2", "2"), ("a/3", "3"), ("a/2", ""), ("a/4", "4")]
        {
            assert!(store.insert(&message(topic, payload, None)));
        }
        assert_eq!(all(&store, "a/+", MonotonicMillis(0)), ["a/1 b\"1\"", "a/3 b\"3\"", "a/4 b\"4\""]);
        assert_eq!(store.len(), (3, 12));
    }

    #[test]
    fn a_page_ends_after_a_bounded_search_even_if_nothing_matches() {
        let store = store(&Limits::default());
        assert!((0..PAGE_STEPS / 4).all(|device| store.insert(&message(&format!("{device}/a"), "1", None))));
        for filters in [10, 100] {
            let filters = vec!["+/b".parse().expect("a filter"); filters];
            let source = revoq_ordering::RetainedSource::Node(0);
            let read = SnapshotRead { request: Default::default(), source, filters, after: None, at: None };
            assert_eq!(store.read(&read, store.version(), MonotonicMillis(0)).filters.len(), 4);
        }
    }

    #[test]
    fn a_message_that_does_not_fit_changes_nothing() {
        let limits = Limits { retained_messages_max: 2, retained_bytes_max: 10, ..Limits::default() };
        let store = store(&limits);
        let mut refused = 0;
        for (topic, payload) in [("a", "1"), ("b", "1"), ("c", "1"), ("a", "23456789"), ("b", "2345678")] {
            refused += usize::from(!store.insert(&message(topic, payload, None)));
        }
        assert_eq!(all(&store, "#", MonotonicMillis(0)), ["a b\"1\"", "b b\"2345678\""]);
        assert_eq!((store.len(), refused), ((2, 10), 2));
    }

    #[test]
    fn the_retained_messages_of_a_tenant_leave_room_for_another() {
        let limits = Limits { retained_bytes_max: 10_000, ..Limits::default() };
        let pool =
            RetainedStore::pool(&limits, 400 * weight(&"00".parse().expect("a topic"), 3), Tenancy::shared());
        let stores = [(); 2].map(|()| RetainedStore::new(&limits, &pool));
        let topics: Vec<_> = (0..100).map(|number| format!("{number:02}")).collect();
        let fill = |store: &RetainedStore| {
            topics.iter().filter(|topic| store.insert(&message(topic, "1", None))).count()
        };
        assert_eq!(stores.each_ref().map(fill), [90, 9]);
        assert!(stores[0].insert(&message("00", "2", None)), "a replacement needs no room");
        for store in &stores {
            assert!(topics.iter().all(|topic| store.insert(&message(topic, "", None))));
        }
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test]
    async fn expired_and_cleared_messages_return_their_memory_without_a_read() {
        let pool = AtomicPool::new(0, Tenancy::default());
        let store = RetainedStore::new(&Limits::default(), &pool);
        assert!(store.insert(&message("kept", "1", None)));
        let kept = pool.used();
        assert!((0..3 * PAGE_STEPS).all(|number| store.insert(&message(&number.to_string(), "1", Some(1)))));
        store.sweep(MonotonicMillis(2_000)).await;
        assert_eq!((store.len().0, pool.used()), (1, kept));
        store.clear();
        assert_eq!((store.len(), pool.used()), ((0, 0), 0));
    }

    #[test]
    fn expired_messages_are_removed_when_read() {
        let store = store(&Limits::default());
        assert!(store.insert(&message("a", "1", Some(1))) && store.insert(&message("b", "2", None)));
        assert_eq!(all(&store, "#", MonotonicMillis(900)).len(), 2);
        assert_eq!(all(&store, "#", MonotonicMillis(2_000)), ["b b\"2\""]);
        assert_eq!(store.len().0, 1);
    }
}
