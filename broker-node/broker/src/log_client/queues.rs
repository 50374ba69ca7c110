//! Maps the message log's queues to the connected sessions that read them. The leader sends each message to
//! this node once, with the numbers of its queues.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::SubscriptionParameters;
use revoq_message_log::{NodeToLeader, Position};
use revoq_mqtt::TopicFilter;

use super::LogClient;
use super::queue_reader::{QueueReader, StoredMessageRef};
use super::state::LogClientState;

/// The maximum number of queues per item on the stream.
const QUEUES_PER_ITEM_MAX: usize = 4096;

/// The local readers of each queue.
#[derive(Default)]
pub(crate) struct QueueReaderIndex {
    /// Keyed by queue and the address of the reader. Every session of the node may read the same queue.
    readers: BTreeMap<(Position, usize), Arc<QueueReader>>,
    /// Indexed by session number.
    sessions: HashMap<Position, Arc<QueueReader>>,
    /// The outstanding requests for queues. The leader responds in order.
    requests: VecDeque<PendingQueuePushRequest>,
    /// The position of the last message that the leader sent.
    last_seen: Position,
    /// The number of subscriptions in flight. The leader starts pushing a queue's messages when it responds.
    pending_subscriptions: usize,
    /// Queues that may have no readers left.
    unused: Vec<Position>,
}

/// The sessions whose queues are pushed once the leader has responded to a request.
enum PendingQueuePushRequest {
    /// The request is continued by the next one.
    Part,
    /// With the position up to which the session is known to have no queued messages.
    One(Arc<QueueReader>, Option<Position>),
    All,
}

impl QueueReaderIndex {
    /// Requests queues from the leader.
    fn request_queues(
        &mut self,
        state: &mut LogClientState,
        mut wanted: &[Position],
        request: PendingQueuePushRequest,
        is_deferrable: bool,
    ) {
        while wanted.len() > QUEUES_PER_ITEM_MAX {
            let part;
            (part, wanted) = wanted.split_at(QUEUES_PER_ITEM_MAX);
            self.requests.push_back(PendingQueuePushRequest::Part);
            state.send(&NodeToLeader::StartDelivery(part.to_vec()));
        }
        self.requests.push_back(request);
        state.enqueue_item(&NodeToLeader::StartDelivery(wanted.to_vec()), is_deferrable);
    }

    fn add(&mut self, queue: Position, reader: &Arc<QueueReader>) {
        self.readers.insert((queue, Arc::as_ptr(reader).addr()), reader.clone());
    }

    fn remove(&mut self, queue: Position, reader: &Arc<QueueReader>) {
        if self.readers.remove(&(queue, Arc::as_ptr(reader).addr())).is_some() && !self.has_readers(queue) {
            self.unused.push(queue);
        }
    }

    fn readers_of(&self, queue: Position) -> impl Iterator<Item = &Arc<QueueReader>> {
        self.readers.range((queue, 0)..=(queue, usize::MAX)).map(|(_, reader)| reader)
    }

    fn has_readers(&self, queue: Position) -> bool {
        self.readers_of(queue).next().is_some()
    }
}

impl LogClient {
    /// Forgets the highest position seen, because a new log may start below it.
    pub(super) fn reset_last_seen(&self) {
        self.queues.lock().last_seen = Position::START;
    }

    /// Registers a new session, which has no queues yet.
    pub(super) fn register_new_session(&self, reader: &Arc<QueueReader>) {
        self.queues.lock().sessions.insert(reader.session, reader.clone());
    }

    /// Registers a resumed session and requests its queues, which may be known to be empty at a position.
    pub(super) fn register_resumed_session(&self, reader: &Arc<QueueReader>, empty_at: Option<Position>) {
        let mut queues = self.queues.lock();
        queues.sessions.insert(reader.session, reader.clone());
        let wanted = reader.queues();
        wanted.iter().for_each(|queue| queues.add(*queue, reader));
        reader.pause_pushes();
        // The response to the last part of a request says nothing about the other parts.
        let request = PendingQueuePushRequest::One(
            reader.clone(),
            empty_at.filter(|_| wanted.len() <= QUEUES_PER_ITEM_MAX),
        );
        queues.request_queues(&mut self.state.lock(), &wanted, request, self.shedder.is_gathering());
    }

    /// Unregisters a session that has disconnected.
    pub(super) fn unregister_session(&self, reader: &Arc<QueueReader>) {
        let mut queues = self.queues.lock();
        let is_same = |other: &Arc<QueueReader>| Arc::ptr_eq(other, reader);
        if queues.sessions.get(&reader.session).is_some_and(is_same) {
            queues.sessions.remove(&reader.session);
        }
        for queue in reader.close() {
            queues.remove(queue, reader);
        }
        self.release_unused_queues(&mut queues);
    }

    /// Records that a session is about to subscribe.
    pub(super) fn begin_subscribe(
        &self,
        reader: &QueueReader,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
    ) {
        self.queues.lock().pending_subscriptions += 1;
        reader.subscribe(filter, terms);
    }

    /// Handles the log's response to a subscription. If the log assigned a queue, the session receives that
    /// queue's messages after `since`.
    pub(super) fn complete_subscribe(
        &self,
        reader: &Arc<QueueReader>,
        filter: &TopicFilter,
        queue: Option<Position>,
        since: Position,
    ) {
        let mut queues = self.queues.lock();
        queues.pending_subscriptions = queues.pending_subscriptions.saturating_sub(1);
        if queue.is_some() && queues.last_seen > since {
            // The response may have waited for other nodes, so pushed messages may have overtaken it.
            reader.mark_missed(queues.last_seen, &mut self.router.wakeups());
        }
        match (reader.assign_queue(filter, queue), queue) {
            (Some(before), queue) => {
                // The leader has been pushing this queue's messages since it responded.
                queue.into_iter().for_each(|queue| queues.add(queue, reader));
                before.into_iter().for_each(|before| queues.remove(before, reader));
            }
            (None, Some(queue)) if !queues.has_readers(queue) => queues.unused.push(queue),
            (None, _) => {}
        }
        self.release_unused_queues(&mut queues);
    }

    /// Removes a session's subscription.
    pub(super) fn remove_subscription(&self, reader: &Arc<QueueReader>, filter: &TopicFilter) {
        if let Some(queue) = reader.unsubscribe(filter) {
            let mut queues = self.queues.lock();
            queues.remove(queue, reader);
            self.release_unused_queues(&mut queues);
        }
    }

    /// Tells the leader which queues have no local readers. Deferred while subscriptions are in flight,
    /// because the leader may already have added the queue of such a subscription, and this report would make
    /// the leader remove that queue again.
    fn release_unused_queues(&self, queues: &mut QueueReaderIndex) {
        if queues.pending_subscriptions > 0 || queues.unused.is_empty() {
            return;
        }
        let mut unused = std::mem::take(&mut queues.unused);
        unused.retain(|queue| !queues.has_readers(*queue));
        for part in unused.chunks(QUEUES_PER_ITEM_MAX) {
            self.state.lock().enqueue_item(&NodeToLeader::StopDelivery(part.to_vec()), true);
        }
    }

    /// Starts a stream and returns its number. Requests every queue that has a reader.
    pub(super) fn begin_stream(&self) -> u64 {
        let mut queues = self.queues.lock();
        queues.requests.clear();
        // The stream opens with a request of its own, which is left empty.
        queues.requests.push_back(PendingQueuePushRequest::Part);
        queues.sessions.values().for_each(|reader| reader.interrupt_pushes());
        let mut wanted: Vec<_> = queues.readers.keys().map(|(queue, _)| *queue).collect();
        wanted.dedup();
        let mut state = self.state.lock();
        let stream = state.begin_stream();
        queues.request_queues(&mut state, &wanted, PendingQueuePushRequest::All, false);
        stream
    }

    /// Offers a newly stored message to the readers of its queues.
    pub(super) fn deliver(
        &self,
        position: Position,
        publisher: Position,
        queues: &[Position],
        message: Bytes,
    ) {
        let Some(message) = self.epoch.decode(message) else {
            return tracing::error!(%position, "the log sent a message that cannot be read");
        };
        if message.retain() {
            self.mesh.record_retained(position);
        }
        // As a slice, the message would keep its whole frame in memory.
        let message = &Arc::new(message.detached());
        let stored = StoredMessageRef { position, publisher, queues, message, is_retained: false };
        let mut all = self.queues.lock();
        all.last_seen = all.last_seen.max(position);
        let mut wakeups = self.router.wakeups();
        for reader in queues.iter().flat_map(|queue| all.readers_of(*queue)) {
            reader.offer(&stored, &self.bursts, &mut wakeups);
        }
    }

    /// Handles the leader's confirmation that it pushes the requested queues from this position on. They
    /// have had no new message since `changed`.
    pub(super) fn handle_push_start(&self, from: Position, changed: Option<Position>, is_resumed: bool) {
        let mut queues = self.queues.lock();
        let mut wakeups = self.router.wakeups();
        match queues.requests.pop_front() {
            Some(PendingQueuePushRequest::Part) => {}
            Some(PendingQueuePushRequest::One(reader, Some(empty_at)))
                if changed.unwrap_or(from) <= empty_at =>
            {
                reader.add_page(std::iter::empty(), empty_at);
                reader.resume_pushes(empty_at, &mut wakeups);
            }
            Some(PendingQueuePushRequest::One(reader, _)) => reader.resume_pushes(from, &mut wakeups),
            Some(PendingQueuePushRequest::All) | None => {
                // A subscription in flight may have missed any message up to here.
                queues.last_seen = queues.last_seen.max(from);
                queues
                    .sessions
                    .values()
                    .for_each(|reader| reader.continue_pushes(from, is_resumed, &mut wakeups));
            }
        }
    }

    /// Makes the readers of these queues read the messages up to `position`, which were not pushed.
    pub(super) fn mark_missed_in(&self, queues: &[Position], position: Position) {
        let mut all = self.queues.lock();
        all.last_seen = all.last_seen.max(position);
        let mut wakeups = self.router.wakeups();
        for reader in queues.iter().flat_map(|queue| all.readers_of(*queue)) {
            reader.mark_missed(position, &mut wakeups);
        }
    }

    /// Makes all sessions read the messages up to `until`, some of which were not pushed.
    pub(super) fn mark_missed(&self, until: Position) {
        let mut queues = self.queues.lock();
        queues.last_seen = queues.last_seen.max(until);
        let mut wakeups = self.router.wakeups();
        queues.sessions.values().for_each(|reader| reader.mark_missed(until, &mut wakeups));
    }
}
