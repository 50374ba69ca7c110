//! Sends the existing retained messages of each new rule to the peer, and then the queue.

use std::collections::VecDeque;
use std::fmt;

use revoq_message::{ExpiryState, Message, MonotonicMillis};
use revoq_message_log::Position;
use revoq_message_log::query::webhooks::{self as log, WebhookMessage};
use revoq_message_log::webhook::WebhookSubscription;
use revoq_mqtt::{Publish, PublishProperties, Topic, TopicFilter};
use revoq_rows::{ReadError, Reader};

use crate::connection::{Connection, Side};
use crate::echoes::Echoes;
use crate::mapping::Mapping;
use crate::progress::ProgressTracker;
use crate::window::{Mapped, Outcome, Window};

/// The messages and bytes of a page. A larger message is read alone.
const PAGE_MAX: (usize, usize) = (512, 512 * 1024);
/// Pages are read ahead until the window holds this many messages or bytes.
const WINDOW_MAX: (usize, usize) = (2048, 2 * 1024 * 1024);

/// A read that a [`Link`](crate::Link) needs.
#[derive(Debug)]
pub struct PageRequest {
    /// The position after which the queue continues.
    pub after: Position,
    /// If present, the request is for the retained messages of this filter, after this topic.
    pub retained: Option<(TopicFilter, Option<Topic>)>,
}

/// The result of a [`PageRequest`].
#[derive(Debug)]
pub struct Page {
    /// The messages, in order.
    pub messages: Vec<WebhookMessage>,
    /// The topic after which more retained messages may follow.
    pub next: Option<Topic>,
    /// The number of messages that the queue has ever evicted or rejected.
    pub lost: u64,
}

impl PageRequest {
    /// Reads the page from the message log.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn read(&self, reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<Page, ReadError> {
        let queue = (subscription.id.tenant.as_str(), subscription.queue);
        let (messages, next) = match &self.retained {
            Some((filter, after)) => {
                log::unqueued_retained(reader, queue, self.after, (filter, after.as_ref()), PAGE_MAX.0)?
            }
            None => (log::messages(reader, queue, self.after, PAGE_MAX)?, None),
        };
        Ok(Page { messages, next, lost: log::lost(reader, subscription)? })
    }
}

/// The point from which to continue once a message is finished.
pub(crate) enum Cursor {
    Queue {
        received: u64,
        position: Position,
    },
    /// Without a topic, the route has no more retained messages.
    Retained {
        route: u64,
        after: Option<Topic>,
    },
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cursor::Queue { received, position } => {
                write!(f, "message {}", log::message_id(*received, *position))
            }
            Cursor::Retained { .. } => f.write_str("the stored retained message"),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Read {
    None,
    Running,
    /// The cursor has moved back since the request.
    Outdated,
}

/// The phase before a new subscription, which would otherwise return retained values that the backlog replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    /// Reading the messages that were published before this time.
    Until(u64),
    /// Waiting for their acknowledgements.
    Draining,
    Done,
}

pub(crate) struct Outbound {
    catch_up: CatchUp,
    pub(crate) echoes: Option<Echoes>,
    /// The number of routes at the front of `unread` that are read only for `echoes`.
    unsent_routes: usize,
    mapping: Mapping,
    pub(crate) window: Window<Cursor>,
    /// The routes whose retained messages have yet to be read, and the topic after which each continues.
    unread: VecDeque<(u64, TopicFilter, Option<Topic>)>,
    after: Position,
    read: Read,
    has_more: bool,
    /// As in the last page.
    lost: u64,
    /// Whether this connection has delivered a queued message, or has found none to deliver.
    pub(crate) is_working: bool,
}

impl Outbound {
    pub(crate) fn new(mapping: Mapping) -> Outbound {
        let (window, unread, after) = (Window::new(), VecDeque::new(), Position::START);
        Outbound {
            mapping,
            window,
            unread,
            after,
            read: Read::None,
            has_more: true,
            catch_up: CatchUp::Done,
            echoes: None,
            unsent_routes: 0,
            lost: 0,
            is_working: false,
        }
    }

    /// Continues after the last finished message.
    pub(crate) fn seek(&mut self, progress: &mut ProgressTracker) {
        let routes = || self.mapping.routes.iter().filter(|route| !route.is_removed);
        let copied = &mut progress.bridge.copied;
        copied.retain(|id, _| routes().any(|route| route.id == *id));
        let unread = routes().filter_map(|route| {
            let after = match copied.get(&route.id) {
                Some(after) => after.as_ref()?.parse().ok(),
                None => None,
            };
            Some((route.id, route.filter.clone(), after))
        });
        (self.unread, self.unsent_routes) = (unread.collect(), 0);
        (self.after, self.has_more) = (progress.queue.until, true);
        if self.read == Read::Running {
            self.read = Read::Outdated;
        }
    }

    /// Call this after [`Outbound::seek`].
    pub(crate) fn start_catch_up(&mut self, now: u64, has_loop_mark: bool) {
        self.catch_up = CatchUp::Until(now);
        if !has_loop_mark {
            self.echoes = Some(Echoes::default());
            for route in self.mapping.routes.iter().filter(|route| !route.is_removed) {
                self.unread.push_front((route.id, route.filter.clone(), None));
                self.unsent_routes += 1;
            }
        }
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.catch_up == CatchUp::Done
    }

    pub(crate) fn handle_queued(&mut self) {
        self.has_more = true;
    }

    pub(crate) fn poll_request(&mut self) -> Option<PageRequest> {
        let has_room = self.window.is_below(WINDOW_MAX) && self.window.retry_at().is_none();
        if !self.has_more || !has_room || self.catch_up == CatchUp::Draining || self.read != Read::None {
            return None;
        }
        (self.has_more, self.read) = (false, Read::Running);
        let retained = self.unread.front().map(|(_, filter, after)| (filter.clone(), after.clone()));
        Some(PageRequest { after: self.after, retained })
    }

    pub(crate) fn handle_page(&mut self, now: u64, Page { messages, next, lost }: Page) {
        if std::mem::replace(&mut self.read, Read::None) != Read::Running {
            return;
        }
        self.lost = lost;
        let Some((route, filter, _)) = self.unread.pop_front() else {
            if let CatchUp::Until(time) = self.catch_up
                && messages.last().is_none_or(|last| last.received > time)
            {
                self.catch_up = CatchUp::Draining;
            }
            for WebhookMessage { position, received, message } in messages {
                let mapped = self.map(now, &message);
                self.window.push(Cursor::Queue { received, position }, mapped);
                (self.after, self.has_more) = (position, true);
            }
            return;
        };
        let mut entries = Vec::new();
        for WebhookMessage { message, .. } in messages {
            if self.mapping.route(message.topic()).is_some_and(|first| first.id == route) {
                entries.push((Some(message.topic().detached()), self.map(now, &message)));
            }
        }
        entries.push((next.clone(), Err(Outcome::Passed)));
        for (after, mapped) in entries.into_iter().filter(|_| self.unsent_routes == 0) {
            self.window.push(Cursor::Retained { route, after }, mapped);
        }
        match next {
            Some(_) => self.unread.push_front((route, filter, next)),
            None => self.unsent_routes = self.unsent_routes.saturating_sub(1),
        }
        self.has_more = true;
    }

    fn map(&mut self, now: u64, message: &Message) -> Mapped {
        let expiry_s = match message.expiry_state(MonotonicMillis(now)) {
            ExpiryState::Fresh => message.properties().expiry_s,
            ExpiryState::Remaining { expiry_s } => Some(expiry_s),
            ExpiryState::Expired => return Err(Outcome::Passed),
        };
        let mapped = self.mapping.map(Publish {
            dup: false,
            qos: message.qos(),
            retain: message.retain(),
            topic: message.topic().clone(),
            packet_id: None,
            properties: PublishProperties { expiry_s, ..message.properties().clone() },
            payload: message.payload().clone(),
        })?;
        if let Some(echoes) = self.echoes.as_mut().filter(|_| self.catch_up != CatchUp::Done) {
            echoes.record(&mapped.0);
        }
        Ok(mapped)
    }

    pub(crate) fn advance(
        &mut self,
        now: u64,
        peer: &mut Connection,
        progress: &mut ProgressTracker,
    ) -> Result<(), String> {
        self.window.transmit(now, peer);
        self.finish(now, progress);
        // The refused message may expire, or be evicted or skipped, before the next attempt.
        if self.window.rewind(now, |_| false).is_some() {
            self.window.clear();
            self.seek(progress);
        }
        // A refusal must not keep the peer from queueing inbound messages.
        if (self.catch_up == CatchUp::Draining && self.window.is_empty()) || self.window.problem.is_some() {
            self.catch_up = CatchUp::Done;
        }
        if self.window.is_empty() && !self.has_more && self.read == Read::None {
            (self.is_working, self.window.problem) = (true, None);
            // The lost messages may have changed retained ones.
            if std::mem::replace(&mut progress.bridge.lost, self.lost) != self.lost {
                progress.bridge.copied.clear();
                self.seek(progress);
            }
        }
        self.window.check_progress(now, Side::Peer)
    }

    /// Records the finished messages.
    pub(crate) fn finish(&mut self, now: u64, progress: &mut ProgressTracker) {
        while let Some((cursor, outcome)) = self.window.pop() {
            match &outcome {
                Outcome::Delivered | Outcome::Unretained => {
                    progress.queue.delivered += 1;
                    progress.queue.delivered_at = Some(now);
                    self.is_working |= matches!(cursor, Cursor::Queue { .. });
                }
                Outcome::Skipped(cause) => {
                    progress.queue.skipped += 1;
                    progress.set_error(now, &format!("skipped {cursor} {cause}"));
                }
                Outcome::Passed => {}
            }
            if outcome == Outcome::Unretained {
                progress.bridge.unretained += 1;
                progress.set_error(
                    now,
                    "the peer does not support RETAIN, so retained messages are sent without it",
                );
            }
            match cursor {
                Cursor::Queue { position, .. } => progress.queue.until = position,
                Cursor::Retained { route, after } => {
                    progress.bridge.unqueued += u64::from(outcome != Outcome::Passed);
                    progress.bridge.copied.insert(route, after.map(|topic| topic.to_string()));
                }
            }
        }
    }
}
