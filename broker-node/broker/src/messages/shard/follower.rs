//! A connected session whose QoS 1 and 2 messages come from the message log: its queues and its progress.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_message::{Delivery, Message, SubscriptionTerms};
use revoq_message_log::{Cursor, Position};
use revoq_mqtt::TopicFilter;
use revoq_session::StreamId;

use crate::access::Entry;

/// The maximum number of messages buffered for a session. It reads further ones from the log once it has
/// room.
const WAITING_MAX: usize = 256;
/// The corresponding limit in bytes.
const WAITING_BYTES_MAX: usize = 1024 * 1024;

/// Reads the queues of one connected session.
pub(crate) struct Follower {
    entry: Arc<Entry>,
    /// The session number.
    pub(super) session: Position,
    inflow: Mutex<Inflow>,
}

struct Inflow {
    cursor: Cursor,
    /// Everything up to this position has been read from the log.
    taken: Position,
    /// Whether the leader is pushing every new message in the session's queues. Until it is, messages could
    /// arrive out of order.
    is_fed: bool,
    /// The number of subscriptions awaiting the log's response. Their queues are unknown until then.
    subscribing: usize,
    /// The client's subscriptions, each with its queue number once that is known.
    filters: HashMap<TopicFilter, (SubscriptionTerms, Option<Position>)>,
    /// The same subscriptions, by queue.
    queues: BTreeMap<Position, SubscriptionTerms>,
    /// Deliveries to pass to the session, in order.
    waiting: VecDeque<Delivery>,
    bytes: usize,
    /// Messages that have been read from the log but not completed.
    unfinished: BTreeSet<u64>,
    /// Messages sent on an earlier connection that pages may still contain, even if they were completed
    /// since.
    sent: BTreeSet<u64>,
    /// Messages that were dropped here without being delivered.
    dropped: Vec<u64>,
}

/// A message as stored in the log.
pub(super) struct Stored<'a> {
    pub(super) position: Position,
    /// The session that published it, or [`Position::START`].
    pub(super) publisher: Position,
    pub(super) queues: &'a [Position],
    pub(super) message: &'a Arc<Message>,
    /// Whether it is a retained message, delivered because the session subscribed.
    pub(super) is_retained: bool,
}

impl Stored<'_> {
    /// Builds the delivery for a subscription to one of its queues.
    fn delivery(&self, terms: &SubscriptionTerms, is_own: bool) -> Option<Delivery> {
        if self.is_retained {
            return Some(Delivery::retained(self.message, terms));
        }
        Delivery::new(self.message, terms, is_own)
    }
}

impl Follower {
    /// Creates the reader for a new or resumed session. Everything up to `read_until` has been read from the
    /// log, as have the messages at the positions in `sent`, which were sent on an earlier connection.
    pub(super) fn new(
        entry: Arc<Entry>,
        session: Position,
        (cursor, taken): (Cursor, Position),
        sent: Vec<u64>,
    ) -> Follower {
        Follower { entry, session, inflow: Mutex::new(Inflow::new(cursor, taken, sent)) }
    }

    /// Adds a subscription. Its messages arrive once its queue is known.
    pub(super) fn subscribe(&self, filter: &TopicFilter, terms: SubscriptionTerms) {
        let mut inflow = self.inflow.lock();
        inflow.subscribing += 1;
        let queue = inflow.filters.get(filter).and_then(|(_, queue)| *queue);
        inflow.filters.insert(filter.clone(), (terms, queue));
    }

    /// Records the queue that the log assigned to a subscription. Returns the queue that it replaces, if any,
    /// or `None` if the client has unsubscribed meanwhile.
    pub(super) fn join(&self, filter: &TopicFilter, queue: Option<Position>) -> Option<Option<Position>> {
        let mut inflow = self.inflow.lock();
        inflow.subscribing -= 1;
        let (terms, known) = inflow.filters.get_mut(filter)?;
        let (terms, before) = (*terms, std::mem::replace(known, queue));
        let replaced = before.filter(|before| Some(*before) != queue);
        if let Some(replaced) = &replaced {
            inflow.queues.remove(replaced);
        }
        inflow.queues.extend(queue.map(|queue| (queue, terms)));
        Some(replaced)
    }

    /// Removes a subscription and returns its queue.
    pub(super) fn unsubscribe(&self, filter: &TopicFilter) -> Option<Position> {
        let mut inflow = self.inflow.lock();
        let (_, queue) = inflow.filters.remove(filter)?;
        inflow.queues.remove(&queue?);
        queue
    }

    /// Returns all of the session's queues.
    pub(super) fn queues(&self) -> Vec<Position> {
        self.inflow.lock().queues.keys().copied().collect()
    }

    /// Offers a newly stored message. The session may already have it through another queue.
    pub(super) fn offer(&self, stored: &Stored<'_>) {
        let mut inflow = self.inflow.lock();
        let has_room = inflow.waiting.len() < WAITING_MAX && inflow.bytes < WAITING_BYTES_MAX;
        let has_room = has_room && inflow.is_fed && inflow.subscribing == 0;
        if inflow.cursor.take(stored.position, has_room) {
            let was_empty = inflow.waiting.is_empty();
            inflow.take(stored, self.session);
            inflow.taken = stored.position;
            drop(inflow);
            if was_empty {
                self.entry.gate.wake();
            }
        }
    }

    /// Stops accepting pushed messages while more queues are requested from the leader, or a new stream
    /// starts.
    pub(super) fn starve(&self) {
        self.inflow.lock().is_fed = false;
    }

    /// Records that the leader pushes every message from this position on.
    pub(super) fn feed(&self, from: Position) {
        self.inflow.lock().is_fed = true;
        self.miss(from);
    }

    /// Records that messages up to this position may not have been pushed.
    pub(super) fn miss(&self, until: Position) {
        let mut inflow = self.inflow.lock();
        inflow.cursor.miss(until);
        let reads = inflow.cursor.next_page().is_some();
        drop(inflow);
        if reads {
            self.entry.gate.wake();
        }
    }

    /// Returns the start of the next page, if one should be read now.
    pub(crate) fn next_page(&self) -> Option<Position> {
        let inflow = self.inflow.lock();
        inflow.cursor.next_page().filter(|_| inflow.waiting.is_empty() && inflow.subscribing == 0)
    }

    /// Adds the messages of a page that is complete up to `until`.
    pub(super) fn take_page<'a>(&self, messages: impl Iterator<Item = Stored<'a>>, until: Position) {
        let mut inflow = self.inflow.lock();
        for stored in messages {
            if !inflow.sent.remove(&stored.position.0) {
                inflow.take(&stored, self.session);
            }
        }
        inflow.cursor.advance(until);
        inflow.taken = inflow.taken.max(until);
    }

    /// Returns the stream of the next delivery, if there is one.
    pub(crate) fn next_stream(&self) -> Option<StreamId> {
        self.inflow.lock().waiting.front().map(Delivery::stream)
    }

    /// Removes and returns the next delivery, if `accepts` returns `true` for it.
    pub(crate) fn next_if(&self, takes: impl FnOnce(&Delivery) -> bool) -> Option<Delivery> {
        let mut inflow = self.inflow.lock();
        let delivery = inflow.waiting.pop_front_if(|delivery| takes(delivery))?;
        inflow.bytes -= delivery.message().size();
        Some(delivery)
    }

    /// Drops the deliveries that the client is no longer authorized to receive.
    pub(crate) fn withdraw(&self, may_have: impl Fn(&Delivery) -> bool) {
        let mut inflow = self.inflow.lock();
        let all = std::mem::take(&mut inflow.waiting);
        let (kept, taken): (VecDeque<_>, VecDeque<_>) = all.into_iter().partition(may_have);
        inflow.bytes = kept.iter().map(|delivery| delivery.message().size()).sum();
        inflow.waiting = kept;
        inflow.dropped.extend(taken.iter().filter_map(Delivery::position));
    }

    /// Whether any dropped messages have not been reported to the log yet.
    pub(crate) fn has_dropped(&self) -> bool {
        !self.inflow.lock().dropped.is_empty()
    }

    /// Marks messages as completed. Returns the position up to which everything is complete, and all messages
    /// completed or dropped since the last call.
    pub(super) fn finish(&self, mut finished: Vec<u64>) -> (Position, Vec<Position>) {
        let mut inflow = self.inflow.lock();
        finished.append(&mut inflow.dropped);
        for position in &finished {
            inflow.unfinished.remove(position);
        }
        (inflow.floor(), finished.into_iter().map(Position).collect())
    }
}

impl Inflow {
    fn new(cursor: Cursor, taken: Position, sent: Vec<u64>) -> Inflow {
        Inflow {
            cursor,
            taken,
            is_fed: true,
            subscribing: 0,
            filters: HashMap::new(),
            queues: BTreeMap::new(),
            waiting: VecDeque::new(),
            bytes: 0,
            unfinished: sent.iter().copied().collect(),
            sent: sent.into_iter().collect(),
            dropped: Vec::new(),
        }
    }

    /// The position up to which everything is complete. Between resent messages there may be others that no
    /// page has returned yet.
    fn floor(&self) -> Position {
        let before_first = self.unfinished.first().map(|first| Position(first.saturating_sub(1)));
        before_first.map_or(self.taken, |before| before.min(self.taken))
    }

    /// Queues a single delivery, however many of the client's filters match.
    fn take(&mut self, stored: &Stored<'_>, session: Position) {
        let Stored { position, publisher, queues, message, .. } = stored;
        let is_own = *publisher == session;
        let mut merged: Option<Delivery> = None;
        for terms in queues.iter().filter_map(|queue| self.queues.get(queue)) {
            match &mut merged {
                Some(delivery) => delivery.join(terms, is_own),
                None => merged = stored.delivery(terms, is_own),
            }
        }
        match merged {
            Some(delivery) => {
                self.bytes += message.size();
                self.unfinished.insert(position.0);
                self.waiting.push_back(delivery.stored(position.0));
            }
            None => self.dropped.push(position.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_never_passes_messages_that_were_not_read_from_the_log() {
        let mut inflow = Inflow::new(Cursor::reading(Position(10)), Position(10), vec![11, 15]);
        assert_eq!(inflow.floor(), Position(10));
        inflow.unfinished.remove(&11);
        assert_eq!(inflow.floor(), Position(10), "no page was read, and there may be messages before 15");
        inflow.taken = Position(20);
        assert_eq!(inflow.floor(), Position(14));
        inflow.unfinished.remove(&15);
        assert_eq!(inflow.floor(), Position(20));
    }
}
