//! A tenant's retained messages (MQTT 5.0 section 3.3.1.3).

mod memory;

use std::sync::Arc;

use revoq_credentials::TenantName;
use revoq_mqtt::{Topic, TopicFilter};
use revoq_session::{Delivery, Message, MonotonicMillis, StreamId, SubscriptionParameters};

pub(crate) use memory::MemoryRetainedStore;

/// Stores the last retained message of each topic of one tenant. Messages that the message log retains are
/// read from there instead, in pages.
///
/// No method may block, because they are called while packets are handled.
pub(crate) trait RetainedStore: Send + Sync {
    /// Replaces the topic's retained message, or deletes it if the payload is empty.
    ///
    /// Returns `false` if the store is full. The previous message is deleted even then, so a retained message
    /// is never older than the last one published.
    fn insert(&self, message: &Message) -> bool;

    /// Appends the cursor's next unexpired deliveries to `out`, in topic order. Reads at most `count`, or one
    /// if `count` is zero. Returns `false` once the end is reached.
    fn read(
        &self,
        cursor: &mut RetainedCursor,
        now: MonotonicMillis,
        count: usize,
        out: &mut Vec<Delivery>,
    ) -> bool;

    /// Returns the number of messages, and the total bytes of their topics, properties and payloads.
    fn len(&self) -> (usize, usize);
}

/// Creates the store for a tenant.
pub(crate) type RetainedStoreFactory = Box<dyn Fn(&TenantName) -> Box<dyn RetainedStore> + Send + Sync>;

/// A new subscription's progress through the retained messages.
#[derive(Debug)]
pub(crate) struct RetainedCursor {
    pub(crate) filter: TopicFilter,
    terms: SubscriptionParameters,
    after: Option<Topic>,
    /// Whether it reads from the message log rather than a local store.
    pub(crate) is_from_log: bool,
}

impl RetainedCursor {
    pub(crate) fn new(filter: TopicFilter, terms: SubscriptionParameters) -> RetainedCursor {
        RetainedCursor { filter, terms, after: None, is_from_log: false }
    }

    /// Creates a cursor that reads from the message log.
    pub(crate) fn from_log(filter: TopicFilter, terms: SubscriptionParameters) -> RetainedCursor {
        RetainedCursor { is_from_log: true, ..RetainedCursor::new(filter, terms) }
    }

    /// The last topic that was read.
    pub(crate) fn after(&self) -> Option<&Topic> {
        self.after.as_ref()
    }

    /// Advances the cursor after a page was read from the log.
    pub(crate) fn advance(&mut self, after: Topic) {
        self.after = Some(after);
    }

    /// Builds the delivery for a retained message from the log.
    pub(crate) fn delivery(&self, message: &Arc<Message>) -> Delivery {
        Delivery::retained(message, &self.terms)
    }

    /// The stream on which its messages are delivered.
    pub(crate) fn stream(&self) -> StreamId {
        self.terms.stream
    }
}
