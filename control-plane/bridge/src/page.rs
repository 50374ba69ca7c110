//! The reads with which the driver supplies outbound messages.

use std::collections::BTreeSet;

use revoq_message_log::Position;
use revoq_message_log::query::MessageLimits;
use revoq_message_log::query::webhooks::{self as log, WebhookMessage};
use revoq_message_log::webhook::WebhookSubscription;
use revoq_mqtt::{Topic, TopicFilter};
use revoq_rows::{ReadError, Reader};

/// The messages and bytes of a page. A larger message is read alone.
const PAGE_MAX: MessageLimits = MessageLimits { messages_max: 512, bytes_max: 512 * 1024 };

/// A read that a [`Link`](crate::Link) needs.
#[derive(Debug)]
pub struct PageRequest {
    /// The position after which the queue continues.
    pub after: Position,
    /// If present, the request is for the retained messages of this filter, after this topic.
    pub retained: Option<(TopicFilter, Option<Topic>)>,
    /// The position up to which [`Page::still_retained`] is needed.
    pub offline_until: Position,
}

/// The result of a [`PageRequest`].
#[derive(Debug, Default)]
pub struct Page {
    /// The messages, in order.
    pub messages: Vec<WebhookMessage>,
    /// The topic after which more retained messages may follow.
    pub next: Option<Topic>,
    /// The messages that describe the current retained state of their topics.
    pub still_retained: BTreeSet<Position>,
    /// The number of messages that the queue has ever evicted or rejected.
    pub lost: u64,
    /// Whether the message log can set messages aside.
    pub may_set_aside: bool,
    /// The number of such messages that were ever resent.
    pub resent: u64,
}

impl PageRequest {
    /// Reads the page from the message log.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn read(&self, reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<Page, ReadError> {
        let queue = subscription.queue_ref();
        let (messages, next) = match &self.retained {
            Some((filter, after)) => log::unqueued_retained(
                reader,
                queue,
                self.after,
                filter,
                after.as_ref(),
                PAGE_MAX.messages_max,
            )?,
            None => (log::messages(reader, queue, self.after, PAGE_MAX)?, None),
        };
        let mut still_retained = BTreeSet::new();
        for one in messages.iter().filter(|one| one.position <= self.offline_until && one.message.retain()) {
            if log::is_retained(reader, queue.tenant, one)? {
                still_retained.insert(one.position);
            }
        }
        Ok(Page {
            messages,
            next,
            still_retained,
            lost: log::lost(reader, subscription)?,
            may_set_aside: log::may_set_aside(reader)?,
            resent: log::set_aside_totals(reader, queue)?.resent,
        })
    }
}
