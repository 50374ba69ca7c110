//! A connected session whose QoS 1 and 2 messages come from the message log: its queues and its progress.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_message::{Delivery, Message, SubscriptionParameters};
use revoq_message_log::{DeliveryCursor, Position};
use revoq_mqtt::{QoS, TopicFilter};
use revoq_ordering::SnapshotProgress;
use revoq_session::{HeldMemory, QueuedMemoryTracker};

use super::bursts::{BufferAllowance, BufferUsage, BurstBudget};
use super::read_ahead::ReadAheadBudget;
use crate::registry::{ConnectionEntry, WakeBatch};

/// Reads the queues of one connected session.
pub(crate) struct QueueReader {
    entry: Arc<ConnectionEntry>,
    /// The session number.
    pub(crate) session: Position,
    budget: Arc<ReadAheadBudget>,
    state: Mutex<QueueReaderState>,
}

struct QueueReaderState {
    cursor: DeliveryCursor,
    /// Everything up to this position has been read from the log.
    read_until: Position,
    /// Whether the leader is pushing every new message in the session's queues. Until it is, messages could
    /// arrive out of order.
    accepts_pushes: bool,
    /// The value of `accepts_pushes` when the previous stream ended, until delivery starts on a new one.
    accepted_pushes: Option<bool>,
    /// The position from which the leader first pushed messages.
    first_push: Option<Position>,
    /// The number of subscriptions awaiting the log's response. Their queues are unknown until then.
    subscribing: usize,
    /// The client's subscriptions, each with its queue number once that is known.
    filters: HashMap<TopicFilter, (SubscriptionParameters, Option<Position>)>,
    /// The same subscriptions, by queue.
    queues: BTreeMap<Position, SubscriptionParameters>,
    /// Deliveries to pass to the session, in order.
    buffered: VecDeque<Delivery>,
    bytes: usize,
    allowance: BufferAllowance,
    /// The memory of `buffered`, which counts towards `outbound_bytes_max`.
    memory: HeldMemory,
    /// The memory of all deliveries that the session has taken, in bytes.
    consumed: usize,
    backlog: BacklogPhase,
    /// Messages that have been read from the log but not completed.
    unfinished: BTreeSet<u64>,
    /// Messages that were sent on an earlier connection. Pages read from the log may still contain them, even
    /// if they have been completed since.
    sent: BTreeSet<u64>,
    /// Messages that were dropped here without being delivered.
    dropped: Vec<u64>,
}

/// Until a session has first caught up, it waits for memory, so that a returning fleet stays within the limit.
enum BacklogPhase {
    Reading,
    /// There was no memory for a message of this size.
    Waiting(usize),
    /// Memory is reserved for the next page.
    Admitted,
    CaughtUp,
}

/// A message as stored in the log.
pub(crate) struct StoredMessageRef<'a> {
    pub(crate) position: Position,
    /// The session that published it, or [`Position::START`].
    pub(crate) publisher: Position,
    pub(crate) queues: &'a [Position],
    pub(crate) message: &'a Arc<Message>,
    /// Whether it is a retained message, delivered because the session subscribed.
    pub(crate) is_retained: bool,
}

impl StoredMessageRef<'_> {
    /// Builds the delivery for a subscription to one of its queues.
    fn delivery(&self, terms: &SubscriptionParameters, is_own: bool) -> Option<Delivery> {
        if self.is_retained {
            return Some(Delivery::retained(self.message, terms));
        }
        Delivery::new(self.message, terms, is_own)
    }
}

impl QueueReader {
    /// Creates the reader for a new or resumed session. Everything up to `read_until` has been read from the
    /// log, as have the messages at the positions in `sent`, which were sent on an earlier connection.
    pub(crate) fn new(
        entry: Arc<ConnectionEntry>,
        session: Position,
        cursor: DeliveryCursor,
        read_until: Position,
        sent: Vec<u64>,
        budget: Arc<ReadAheadBudget>,
    ) -> QueueReader {
        let state = QueueReaderState::new(cursor, read_until, sent, budget.open_account());
        QueueReader { entry, session, budget, state: Mutex::new(state) }
    }

    /// Adds a subscription. Its messages arrive once its queue is known.
    pub(crate) fn subscribe(&self, filter: &TopicFilter, terms: SubscriptionParameters) {
        let mut state = self.state.lock();
        state.subscribing += 1;
        let queue = state.filters.get(filter).and_then(|(_, queue)| *queue);
        state.filters.insert(filter.clone(), (terms, queue));
    }

    /// Records the queue that the log assigned to a subscription. Returns the queue that it replaces, if any,
    /// or `None` if the client has unsubscribed or changed to QoS 0 meanwhile. The response to that change may
    /// have arrived first, because it does not wait for other nodes.
    pub(super) fn assign_queue(
        &self,
        filter: &TopicFilter,
        queue: Option<Position>,
    ) -> Option<Option<Position>> {
        let mut state = self.state.lock();
        state.subscribing -= 1;
        let is_current =
            |terms: &SubscriptionParameters| queue.is_none() || terms.options.qos > QoS::AtMostOnce;
        let (terms, known) = state.filters.get_mut(filter).filter(|(terms, _)| is_current(terms))?;
        let terms = *terms;
        let before = std::mem::replace(known, queue);
        let replaced = before.filter(|before| Some(*before) != queue);
        if let Some(replaced) = &replaced {
            state.queues.remove(replaced);
        }
        state.queues.extend(queue.map(|queue| (queue, terms)));
        Some(replaced)
    }

    /// Removes a subscription and returns its queue.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter) -> Option<Position> {
        let mut state = self.state.lock();
        let (_, queue) = state.filters.remove(filter)?;
        state.queues.remove(&queue?);
        queue
    }

    /// Returns all of the session's queues.
    pub(super) fn queues(&self) -> Vec<Position> {
        self.state.lock().queues.keys().copied().collect()
    }

    pub(super) fn queue_count(&self) -> usize {
        self.state.lock().queues.len()
    }

    /// The number of shared subscriptions.
    pub(super) fn group_count(&self) -> usize {
        self.state.lock().filters.keys().filter(|filter| filter.is_shared()).count()
    }

    /// Releases the buffer of a session that has disconnected, and returns its queues. A subscription that
    /// completes later gets no queue.
    pub(crate) fn close(&self) -> Vec<Position> {
        let mut state = self.state.lock();
        state.filters.clear();
        state.remove_unless(|_| false);
        state.backlog = BacklogPhase::CaughtUp;
        std::mem::take(&mut state.queues).into_keys().collect()
    }

    /// The memory of the buffer in bytes, as if no other session shared its messages.
    pub(crate) fn memory(&self) -> usize {
        self.state.lock().memory.bytes()
    }

    /// Offers a newly stored message. The session may already have it through another queue.
    pub(super) fn offer(
        &self,
        stored: &StoredMessageRef<'_>,
        bursts: &BurstBudget,
        wakeups: &mut WakeBatch<'_>,
    ) {
        let mut state = self.state.lock();
        let is_live = state.accepts_pushes && state.subscribing == 0 && state.cursor.next_page().is_none();
        let has_room = is_live && state.make_room(stored.position, bursts, &self.budget);
        if state.cursor.take(stored.position, has_room) {
            let was_empty = state.buffered.is_empty();
            state.enqueue(stored, self.session);
            state.read_until = stored.position;
            state.backlog = BacklogPhase::CaughtUp;
            drop(state);
            if was_empty {
                wakeups.wake(&self.entry);
            }
        }
    }

    /// Stops accepting pushed messages while more queues are requested from the leader.
    pub(super) fn pause_pushes(&self) {
        self.state.lock().accepts_pushes = false;
    }

    /// Stops accepting pushed messages because a new stream starts.
    pub(super) fn interrupt_pushes(&self) {
        let mut state = self.state.lock();
        let accepted = std::mem::take(&mut state.accepts_pushes);
        state.accepted_pushes.get_or_insert(accepted);
    }

    /// Ends an interruption. On a resumed stream, the leader has already named the queues that have changed.
    pub(super) fn continue_pushes(&self, from: Position, is_resumed: bool, wakeups: &mut WakeBatch<'_>) {
        let Some(accepted) = self.state.lock().accepted_pushes.take() else { return };
        self.resume_pushes(if accepted && is_resumed { Position::START } else { from }, wakeups);
    }

    /// Records that the leader pushes every message from this position on.
    pub(super) fn resume_pushes(&self, from: Position, wakeups: &mut WakeBatch<'_>) {
        let mut state = self.state.lock();
        state.accepts_pushes = true;
        state.first_push.get_or_insert(from);
        state.cursor.miss(from);
        drop(state);
        // A snapshot may be waiting for `has_delivered`.
        wakeups.wake(&self.entry);
    }

    /// A page that is read from an earlier state than this would have to be followed by another.
    pub(super) fn first_push(&self) -> Position {
        self.state.lock().first_push.unwrap_or_default()
    }

    /// Records that messages up to this position may not have been pushed.
    pub(super) fn mark_missed(&self, until: Position, wakeups: &mut WakeBatch<'_>) {
        let mut state = self.state.lock();
        state.cursor.miss(until);
        let reads = state.cursor.next_page().is_some();
        drop(state);
        if reads {
            wakeups.wake(&self.entry);
        }
    }

    /// Returns the start of the next page, if one should be read now.
    pub(crate) fn next_page(&self) -> Option<Position> {
        let state = self.state.lock();
        state.cursor.next_page().filter(|_| state.buffered.is_empty() && state.subscribing == 0)
    }

    /// Lowers the limits of a page, in messages and bytes, to the room in the buffer.
    pub(super) fn page_limits(&self, messages: u32, bytes: u32) -> (u32, u32) {
        let room = self.budget.allowance(self.state.lock().consumed);
        let lower = |limit: u32, room: usize| u32::try_from(room).map_or(limit, |room| room.min(limit));
        (lower(messages, room.div_ceil(QueuedMemoryTracker::unshared_cost(1, 0))), lower(bytes, room))
    }

    /// The size of the message for which the last page found no memory, if any.
    pub(crate) fn wanted_bytes(&self) -> Option<usize> {
        let BacklogPhase::Waiting(size) = self.state.lock().backlog else { return None };
        Some(size)
    }

    /// Records that memory is reserved for the next page.
    pub(crate) fn admit(&self) {
        let mut state = self.state.lock();
        if matches!(state.backlog, BacklogPhase::Waiting(_)) {
            state.backlog = BacklogPhase::Admitted;
        }
    }

    /// Whether the reserved memory is still unused.
    pub(crate) fn is_admitted(&self) -> bool {
        matches!(self.state.lock().backlog, BacklogPhase::Admitted)
    }

    /// Adds the messages of a page that is complete up to `until`. Those without room are read again later.
    pub(super) fn add_page<'a>(
        &self,
        messages: impl Iterator<Item = StoredMessageRef<'a>>,
        mut until: Position,
    ) {
        let mut state = self.state.lock();
        if state.subscribing > 0 {
            // The page may hold messages of a queue that is not known yet, so it is read again.
            return;
        }
        for stored in messages {
            if state.sent.remove(&stored.position.0) {
                continue;
            }
            if !state.admit_paged(stored.message, &self.budget) {
                until = Position(stored.position.0.saturating_sub(1));
                break;
            }
            // As a slice, the message would keep the pages of all sessions in its batch in memory.
            let message = &Arc::new(stored.message.detached());
            state.enqueue(&StoredMessageRef { message, ..stored }, self.session);
        }
        state.cursor.advance(until);
        if state.cursor.next_page().is_none() {
            state.backlog = BacklogPhase::CaughtUp;
        }
        state.read_until = state.read_until.max(until);
    }

    /// Whether the session has taken every message up to this position.
    pub(crate) fn has_delivered(&self, until: Position) -> bool {
        let state = self.state.lock();
        match state.buffered.front() {
            Some(next) => next.position() > Some(until.0),
            None => state.accepts_pushes && state.cursor.next_page().is_none_or(|after| after >= until),
        }
    }

    /// The highest position of a queued message that the session may hold.
    pub(crate) fn last_position(&self) -> Position {
        let state = self.state.lock();
        let resent = state.unfinished.iter().rfind(|position| !SnapshotProgress::is_synthetic(**position));
        state.read_until.max(Position(resent.copied().unwrap_or_default()))
    }

    /// Removes and returns the next delivery, if `accepts` returns `true` for it.
    pub(crate) fn next_if(&self, accepts: impl FnOnce(&Delivery) -> bool) -> Option<Delivery> {
        let mut state = self.state.lock();
        let delivery = state.buffered.pop_front_if(|delivery| accepts(delivery))?;
        state.release(&delivery);
        state.consumed =
            state.consumed.saturating_add(QueuedMemoryTracker::unshared_cost(1, delivery.message().size()));
        state.release_room();
        Some(delivery)
    }

    /// Completes a delivery from [`QueueReader::next_if`] that is not passed to the session.
    pub(crate) fn discard(&self, delivery: &Delivery) {
        self.state.lock().dropped.extend(delivery.position());
    }

    /// Drops the deliveries that the client is no longer authorized to receive.
    pub(crate) fn retain_authorized(&self, is_authorized: impl Fn(&Delivery) -> bool) {
        let mut state = self.state.lock();
        let denied = state.remove_unless(is_authorized);
        state.dropped.extend(denied.iter().filter_map(Delivery::position));
    }

    /// The number of dropped messages that have not been reported to the log yet.
    pub(crate) fn dropped_count(&self) -> usize {
        self.state.lock().dropped.len()
    }

    /// Marks messages as completed. Returns the position up to which everything is complete, and all messages
    /// completed or dropped since the last call.
    pub(super) fn finish(&self, mut finished: Vec<u64>) -> (Position, Vec<Position>) {
        let mut state = self.state.lock();
        finished.append(&mut state.dropped);
        for position in &finished {
            state.unfinished.remove(position);
        }
        (state.floor(), finished.into_iter().map(Position).collect())
    }
}

impl QueueReaderState {
    fn new(
        cursor: DeliveryCursor,
        read_until: Position,
        sent: Vec<u64>,
        memory: HeldMemory,
    ) -> QueueReaderState {
        QueueReaderState {
            cursor,
            read_until,
            accepts_pushes: true,
            accepted_pushes: None,
            first_push: None,
            subscribing: 0,
            filters: HashMap::new(),
            queues: BTreeMap::new(),
            buffered: VecDeque::new(),
            bytes: 0,
            allowance: BufferAllowance::default(),
            memory,
            consumed: 0,
            backlog: BacklogPhase::Reading,
            unfinished: sent.iter().copied().collect(),
            sent: sent.into_iter().collect(),
            dropped: Vec::new(),
        }
    }

    /// The position up to which everything is complete. Between the positions of resent messages, there may
    /// be other messages that have not been read from the log yet.
    fn floor(&self) -> Position {
        let before_first = self.unfinished.first().map(|first| Position(first.saturating_sub(1)));
        before_first.map_or(self.read_until, |before| before.min(self.read_until))
    }

    /// Returns whether the message at this position may be buffered.
    fn make_room(&mut self, position: Position, bursts: &BurstBudget, budget: &ReadAheadBudget) -> bool {
        if !budget.has_room(&self.memory, self.consumed) {
            bursts.count_refusal();
            return false;
        }
        let oldest = self.buffered.front().and_then(Delivery::position).map_or(position, Position);
        let lag = position.index().saturating_sub(oldest.index());
        self.allowance.grow(BufferUsage { messages: self.buffered.len(), bytes: self.bytes }, lag, bursts)
    }

    /// Returns whether the next message of a page may be buffered.
    fn admit_paged(&mut self, message: &Message, budget: &ReadAheadBudget) -> bool {
        if !self.buffered.is_empty() {
            return budget.has_room(&self.memory, self.consumed);
        }
        match self.backlog {
            BacklogPhase::CaughtUp => {}
            BacklogPhase::Reading | BacklogPhase::Waiting(_) if budget.is_short() => {
                self.backlog = BacklogPhase::Waiting(message.size());
                return false;
            }
            _ => self.backlog = BacklogPhase::Reading,
        }
        true
    }

    fn remove_unless(&mut self, keeps: impl Fn(&Delivery) -> bool) -> VecDeque<Delivery> {
        let (kept, removed): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.buffered).into_iter().partition(keeps);
        self.buffered = kept;
        removed.iter().for_each(|delivery| self.release(delivery));
        self.release_room();
        removed
    }

    fn release(&mut self, delivery: &Delivery) {
        self.bytes -= delivery.message().size();
        self.memory.release(delivery.message());
    }

    fn release_room(&mut self) {
        if self.allowance.shrink(BufferUsage { messages: self.buffered.len(), bytes: self.bytes }) {
            self.buffered.shrink_to_fit();
        }
    }

    /// Queues a single delivery, however many of the client's filters match.
    fn enqueue(&mut self, stored: &StoredMessageRef<'_>, session: Position) {
        let StoredMessageRef { position, publisher, queues, message, .. } = stored;
        let is_own = *publisher == session;
        let mut merged: Option<Delivery> = None;
        for terms in queues.iter().filter_map(|queue| self.queues.get(queue)) {
            match &mut merged {
                Some(delivery) => delivery.merge(terms, is_own),
                None => merged = stored.delivery(terms, is_own),
            }
        }
        match merged {
            Some(delivery) => {
                self.bytes += message.size();
                self.memory.charge(message);
                self.unfinished.insert(position.0);
                self.buffered.push_back(delivery.with_position(position.0));
            }
            None if queues.iter().any(|queue| self.queues.contains_key(queue)) => {
                self.dropped.push(position.0);
            }
            // The client has unsubscribed. A report would delete the message before the log moves it to another
            // member of a shared subscription, and the log empties other queues by itself.
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_never_passes_messages_that_were_not_read_from_the_log() {
        let mut state = QueueReaderState::new(
            DeliveryCursor::reading(Position(10)),
            Position(10),
            vec![11, 15],
            HeldMemory::default(),
        );
        assert_eq!(state.floor(), Position(10));
        state.unfinished.remove(&11);
        assert_eq!(state.floor(), Position(10), "no page was read, and there may be messages before 15");
        state.read_until = Position(20);
        assert_eq!(state.floor(), Position(14));
        state.unfinished.remove(&15);
        assert_eq!(state.floor(), Position(20));
    }
}
