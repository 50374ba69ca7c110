//! The retained messages of one SUBSCRIBE, read a page at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use revoq_message::{Delivery, Message, StreamId, SubscriptionParameters};
use revoq_message_log::Position;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_session::QueuedMemoryTracker;

/// The maximum total length of the filters in one read, in bytes, unless a single filter is longer.
const READ_FILTER_BYTES_MAX: usize = 64 * 1024;

/// Identifies a SUBSCRIBE within its connection. Later requests have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub(crate) u64);

/// Where retained messages are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainedSource {
    /// In this node's memory. Messages that were stored after this version of the store arrive as live
    /// messages.
    Node(u64),
    /// In the message log.
    Log,
}

/// A request for the next page of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRead {
    /// The request whose snapshot is read.
    pub request: RequestId,
    /// The store to read.
    pub source: RetainedSource,
    /// The filters to read, in order. A page covers one or more of the first ones.
    pub filters: Vec<TopicFilter>,
    /// The topic after which the first filter continues.
    pub after: Option<Topic>,
    /// The position of the state to read. If `None`, the page must include every acknowledged message.
    pub at: Option<Position>,
}

/// The response to a [`SnapshotRead`].
#[derive(Debug)]
pub struct SnapshotPage {
    /// The position as of which the page was read.
    pub at: Position,
    /// The results for the first filters of the read.
    pub filters: Vec<FilterPage>,
}

/// Some of the retained messages that match a filter, in topic order.
#[derive(Debug)]
pub struct FilterPage {
    /// The topic filter.
    pub filter: TopicFilter,
    /// The messages and their log positions.
    pub messages: Vec<(Position, Arc<Message>)>,
    /// The topic after which the next page starts, or `None` if there is none.
    pub next: Option<Topic>,
}

/// The retained messages that the filters of one request have yet to receive from one store.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) request: RequestId,
    pub(crate) source: RetainedSource,
    pub(crate) stream: StreamId,
    pub(crate) phase: SnapshotPhase,
    /// The position of the first page.
    pub(crate) at: Option<Position>,
    /// The position of the state from which further pages are read, or `None` for the current state.
    read_at: Option<Position>,
    /// The position after which the session's queue holds live messages for these filters.
    pub(crate) queue_start: Option<Position>,
    /// Whether live messages no longer wait for this snapshot.
    pub(crate) is_overtaken: bool,
    /// The memory of a page that was dropped for lack of it, in bytes. Nothing is read while this is set.
    pub(crate) deferred: Option<usize>,
    pub(crate) cursors: VecDeque<FilterCursor>,
    /// Live messages that arrived after the request, but were published before the snapshot.
    pub(crate) earlier: VecDeque<Delivery>,
    /// Live messages that follow the snapshot.
    pub(crate) later: VecDeque<Delivery>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotPhase {
    /// Live messages may still be missed, so a page would leave a gap.
    Subscribing,
    /// Pages may be read, but SUBACK has not been sent.
    Reading,
    Delivering,
}

/// The progress of one filter through the retained messages.
#[derive(Debug)]
pub(crate) struct FilterCursor {
    pub(crate) filter: TopicFilter,
    pub(crate) terms: SubscriptionParameters,
    /// The position after which the session's queue holds this filter's QoS 1 and 2 messages.
    pub(crate) queue_start: Option<Position>,
    /// Whether the message log may record that this filter has retained messages left.
    pub(crate) is_recorded: bool,
    /// The topic of the last message that was taken from `loaded`.
    pub(crate) delivered: Option<Topic>,
    pub(crate) loaded: VecDeque<Arc<Message>>,
    /// The memory of the last page. Its messages share a buffer, so it counts until `loaded` is empty.
    page_memory: usize,
    /// The topic after which the next page starts.
    after: Option<Topic>,
    /// Whether the last page has been read.
    pub(crate) is_read: bool,
}

impl FilterCursor {
    pub(crate) fn new(
        filter: TopicFilter,
        terms: SubscriptionParameters,
        after: Option<Topic>,
    ) -> FilterCursor {
        let delivered = after.clone();
        let loaded = VecDeque::new();
        FilterCursor {
            filter,
            terms,
            queue_start: None,
            is_recorded: false,
            delivered,
            loaded,
            page_memory: 0,
            after,
            is_read: false,
        }
    }

    /// Whether a message at this position is delivered as a live message, because it follows the snapshot.
    fn is_live(&self, at: Position, position: Position, message: &Message) -> bool {
        position > self.queue_start.filter(|_| message.qos() > QoS::AtMostOnce).unwrap_or(at)
    }
}

impl Snapshot {
    pub(crate) fn new(request: RequestId, source: RetainedSource, stream: StreamId) -> Snapshot {
        Snapshot {
            request,
            source,
            stream,
            phase: SnapshotPhase::Subscribing,
            at: None,
            read_at: None,
            queue_start: None,
            is_overtaken: false,
            deferred: None,
            cursors: VecDeque::new(),
            earlier: VecDeque::new(),
            later: VecDeque::new(),
        }
    }

    pub(crate) fn is_from_log(&self) -> bool {
        self.source == RetainedSource::Log
    }

    /// Returns the next read, unless messages are still loaded or all pages have been read.
    pub(crate) fn next_read(&self) -> Option<SnapshotRead> {
        let mut cursors = self.cursors.iter().skip_while(|cursor| cursor.is_read && cursor.loaded.is_empty());
        let first = cursors.next().filter(|first| first.loaded.is_empty())?;
        let mut bytes = 0;
        let further = cursors.take_while(|cursor| {
            bytes += cursor.filter.as_bytes().len();
            cursor.after.is_none() && bytes <= READ_FILTER_BYTES_MAX
        });
        let filters = std::iter::once(first).chain(further).map(|cursor| cursor.filter.clone()).collect();
        let request = self.request;
        let source = self.source;
        let after = first.after.clone();
        let at = self.read_at;
        Some(SnapshotRead { request, source, filters, after, at })
    }

    /// Adds a page, and returns the position of the snapshot.
    pub(crate) fn add_page(&mut self, page: SnapshotPage) -> Position {
        let at = *self.at.get_or_insert(page.at);
        self.read_at.get_or_insert(page.at);
        let mut cursors = self.cursors.iter_mut().filter(|cursor| !cursor.is_read).peekable();
        for FilterPage { filter, messages, next } in page.filters {
            // The client may have unsubscribed meanwhile.
            let Some(cursor) = cursors.next_if(|cursor| cursor.filter == filter) else { continue };
            cursor.is_recorded |= !messages.is_empty() || next.is_some();
            let bytes = messages.iter().map(|(_, message)| message.size()).sum();
            cursor.page_memory = QueuedMemoryTracker::unshared_cost(messages.len(), bytes);
            let retained: Vec<_> = messages
                .into_iter()
                .filter(|(position, message)| !cursor.is_live(at, *position, message))
                .collect();
            cursor.loaded.extend(retained.into_iter().map(|(_, message)| message));
            cursor.is_read = next.is_none();
            cursor.after = next;
        }
        at
    }

    /// The memory of the loaded pages, in bytes. Pages from the node only refer to the messages in its store.
    pub(crate) fn page_memory(&self) -> usize {
        let loaded = self.cursors.iter().filter(|cursor| self.is_from_log() && !cursor.loaded.is_empty());
        loaded.map(|cursor| cursor.page_memory).sum()
    }

    /// Drops the loaded messages, so that they are read again when they are needed.
    pub(crate) fn unload(&mut self) {
        let mut is_rewound = false;
        for cursor in &mut self.cursors {
            // Pages are read in cursor order, so every later cursor is read again too.
            is_rewound |= !cursor.loaded.is_empty();
            if is_rewound {
                cursor.loaded = VecDeque::new();
                cursor.after = cursor.delivered.clone();
                cursor.is_read = false;
            }
        }
    }

    /// Drops the pages that are loaded from the log, until there is memory for them.
    pub(crate) fn defer(&mut self) {
        let bytes = self.page_memory();
        if bytes > 0 {
            self.deferred = Some(bytes);
            self.unload();
        }
    }

    /// Reads the remaining messages from the current state, which lacks those that have been replaced.
    pub(crate) fn refresh(&mut self) {
        self.unload();
        self.read_at = None;
    }

    /// Whether there may be retained messages left to deliver.
    pub(crate) fn has_messages(&self) -> bool {
        self.cursors.iter().any(|cursor| !cursor.is_read || !cursor.loaded.is_empty())
    }
}
