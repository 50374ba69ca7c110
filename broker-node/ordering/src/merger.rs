//! Merges the retained messages of new subscriptions with a client's live messages.
//!
//! ```text
//!  SUBSCRIBE ──▶ add ──▶ begin_reading ──▶ first page ──▶ acknowledge ──▶ retained ──▶ held live messages
//!                 ╰─ live messages are held from here     ╰─ SUBACK
//! ```
//!
//! A subscription starts at the position of its first page. Live messages up to that position are already
//! part of the snapshot, and retained messages after it arrive as live messages. Each is therefore delivered
//! once, and an older value never follows a newer one.
//!
//! If the log is unavailable, or too many live messages are held, they *overtake* the snapshot. The snapshot
//! then omits the topics on which the client has received a live message.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use revoq_message::{Delivery, StreamId, SubscriptionParameters};
use revoq_message_log::Position;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::{Config, QueuedMemoryTracker};

use crate::snapshot::{FilterCursor, Snapshot, SnapshotPhase};
use crate::subscription::{retained_position, was_subscribed};
use crate::{
    RequestId, RetainedSource, SnapshotPage, SnapshotProgress, SnapshotRead, Subscription, SubscriptionList,
    count_steps,
};

/// The maximum number of topics that are remembered for overtaken snapshots. The snapshots are then read
/// again from the current state, and the topics are forgotten.
const OVERTAKEN_TOPICS_MAX: usize = 10_000;
/// The memory of loaded retained messages beyond which the first pages of further requests are read again
/// when they are needed.
const LOADED_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of QoS 2 messages that wait in the session for the log to record their identifiers.
const UNFINISHED_QOS_2_MAX: usize = 64;

/// The session that receives the merged messages.
pub trait DeliverySink {
    /// Whether the client is authorized to receive a retained message. If not, the message is skipped.
    fn may_receive(&mut self, _retained: &Delivery) -> bool {
        true
    }
    /// Whether the session has received the messages of its queue in the log, up to this position.
    fn has_received_queue(&mut self, until: Position) -> bool;
    /// Whether the session can send a retained message now or, if `may_queue` is set, queue it.
    fn has_room(&mut self, delivery: &Delivery, may_queue: bool) -> bool;
    /// Passes a message to the session.
    fn deliver(&mut self, delivery: Delivery);
}

/// A client's unfinished snapshots, and the live messages that wait for them. Streams are independent.
#[derive(Debug, Default)]
pub struct SnapshotMerger {
    /// In request order.
    snapshots: Vec<Snapshot>,
    last_request: RequestId,
    /// The highest position at which a subscription has started.
    latest_start: Position,
    is_reading_log: bool,
    /// Whether the page that is being read from the log may predate a forgotten topic's live message.
    is_read_outdated: bool,
    held: HeldMessages,
    /// For the hash of each topic with a live message, the last request at that time.
    overtaken: BTreeMap<u64, RequestId>,
    /// The progress to report to the log, if it stores the session.
    pub progress: SnapshotProgress,
}

/// The totals of the held live messages, and the memory of the loaded pages.
#[derive(Debug, Default)]
struct HeldMessages {
    messages: usize,
    bytes: usize,
    page_memory: usize,
    tracker: Option<QueuedMemoryTracker>,
}

impl HeldMessages {
    fn set_page_memory(&mut self, bytes: usize) {
        if let Some(tracker) = &self.tracker {
            tracker.resize(std::mem::replace(&mut self.page_memory, bytes), bytes);
        }
    }

    fn release(&mut self, delivery: &Delivery) {
        self.messages -= 1;
        self.bytes -= delivery.message().size();
        debug_assert!(
            self.messages > 0 || self.bytes == 0,
            "a message is released with the size it was held at"
        );
        self.tracker.iter().for_each(|tracker| tracker.release(delivery.message()));
    }
}

impl SnapshotMerger {
    /// Starts a request. All of its filters are on one stream. Some steps take time for each pair of them, so
    /// the driver divides a large SUBSCRIBE into several requests.
    pub fn begin_request(&mut self) -> RequestId {
        self.last_request.0 += 1;
        self.last_request
    }

    /// Adds a filter of the latest request. The driver must already route its live messages to the client.
    pub fn add(&mut self, source: RetainedSource, filter: TopicFilter, terms: SubscriptionParameters) {
        self.add_cursor(source, FilterCursor::new(filter, terms, None));
    }

    /// Continues a snapshot from the log after the topic `after`, in a resumed session. It follows the
    /// messages that were queued for the session up to `queue_start`.
    pub fn resume(
        &mut self,
        filter: TopicFilter,
        terms: SubscriptionParameters,
        after: Option<Topic>,
        queue_start: Position,
    ) {
        self.begin_request();
        let mut cursor = FilterCursor::new(filter, terms, after);
        cursor.queue_start = Some(queue_start);
        cursor.is_recorded = true;
        let snapshot = self.add_cursor(RetainedSource::Log, cursor);
        snapshot.queue_start = Some(queue_start);
        snapshot.phase = SnapshotPhase::Delivering;
    }

    fn add_cursor(&mut self, source: RetainedSource, cursor: FilterCursor) -> &mut Snapshot {
        let request = self.last_request;
        let is_from_log = source == RetainedSource::Log;
        let first = self.snapshots.partition_point(|snapshot| snapshot.request < request);
        // The node's own messages come first, because they never wait for the log.
        let index = first
            + self.snapshots[first..].iter().filter(|other| is_from_log && !other.is_from_log()).count();
        if self.snapshots.get(index).is_none_or(|other| other.is_from_log() != is_from_log) {
            self.snapshots.insert(index, Snapshot::new(request, source, cursor.terms.stream));
        }
        let snapshot = &mut self.snapshots[index];
        debug_assert_eq!(snapshot.request, request, "snapshots are in request order");
        snapshot.source = source;
        snapshot.cursors.push_back(cursor);
        snapshot
    }

    /// Stops the snapshots of filters that the client has removed.
    pub fn remove<'a>(&mut self, filters: impl IntoIterator<Item = &'a TopicFilter>) {
        let filters = BTreeSet::from_iter(filters);
        if filters.is_empty() {
            return;
        }
        for snapshot in &mut self.snapshots {
            count_steps(snapshot.cursors.len());
            snapshot.cursors.retain(|cursor| !filters.contains(&cursor.filter));
        }
        self.progress.forget(&filters);
        self.merge_empty();
    }

    /// Stops the acknowledged snapshots of filters whose retained messages are requested again, unless they
    /// have been read completely.
    pub fn restart<'a>(&mut self, filters: impl IntoIterator<Item = &'a TopicFilter>) {
        let filters = BTreeSet::from_iter(filters);
        if filters.is_empty() {
            return;
        }
        for snapshot in
            self.snapshots.iter_mut().filter(|snapshot| snapshot.phase == SnapshotPhase::Delivering)
        {
            count_steps(snapshot.cursors.len());
            snapshot.cursors.retain(|cursor| cursor.is_read || !filters.contains(&cursor.filter));
        }
        self.progress.forget(&filters);
        self.merge_empty();
    }

    /// Removes the acknowledged snapshots that have nothing to deliver, so that their number stays bounded.
    fn merge_empty(&mut self) {
        self.snapshots.retain(|snapshot| {
            let is_empty =
                snapshot.cursors.is_empty() && snapshot.earlier.is_empty() && snapshot.later.is_empty();
            !is_empty || snapshot.phase != SnapshotPhase::Delivering
        });
    }

    fn of_request(&mut self, request: RequestId) -> impl Iterator<Item = &mut Snapshot> {
        let first = self.snapshots.partition_point(|snapshot| snapshot.request < request);
        self.snapshots[first..].iter_mut().take_while(move |snapshot| snapshot.request == request)
    }

    /// Records that the log has had no retained message for a filter at some time since the request started.
    pub fn skip_log(&mut self, request: RequestId, filter: &TopicFilter) {
        for snapshot in self.of_request(request).filter(|snapshot| snapshot.is_from_log()) {
            snapshot.cursors.retain(|cursor| cursor.filter != *filter);
        }
    }

    /// Records that the log queues the filter's QoS 1 and 2 messages after `position` for the session.
    pub fn set_queue_start(&mut self, request: RequestId, filter: &TopicFilter, position: Position) {
        for snapshot in self.of_request(request).filter(|snapshot| snapshot.is_from_log()) {
            let is_next =
                |cursor: &&mut FilterCursor| cursor.queue_start.is_none() && cursor.filter == *filter;
            if let Some(cursor) = snapshot.cursors.iter_mut().find(is_next) {
                cursor.queue_start = Some(position);
                snapshot.queue_start.get_or_insert(position);
            }
        }
    }

    /// Records that every node routes the request's live messages to this client, so that reading can start.
    pub fn begin_reading(&mut self, request: RequestId) {
        for snapshot in
            self.of_request(request).filter(|snapshot| snapshot.phase == SnapshotPhase::Subscribing)
        {
            snapshot.phase = SnapshotPhase::Reading;
        }
    }

    /// Returns whether the request's snapshot is fixed: no message that is published from now on can be part of it.
    pub fn settle(&mut self, request: RequestId) -> bool {
        let is_fixed = |snapshot: &Snapshot| {
            snapshot.at.is_some() || snapshot.is_overtaken || snapshot.cursors.is_empty()
        };
        if !self.of_request(request).all(|snapshot| is_fixed(snapshot)) {
            return false;
        }
        for snapshot in self.of_request(request) {
            snapshot.cursors.retain(|cursor| !cursor.is_read || cursor.is_recorded);
        }
        true
    }

    /// Returns whether SUBACK may be sent now, because the request is [settled](SnapshotMerger::settle). If so,
    /// lets the request's messages follow it.
    pub fn acknowledge(&mut self, request: RequestId) -> bool {
        if !self.settle(request) {
            return false;
        }
        self.of_request(request).for_each(|snapshot| snapshot.phase = SnapshotPhase::Delivering);
        self.merge_empty();
        true
    }

    /// Returns the next page to read. The driver passes the result to [`SnapshotMerger::handle_page`]: at
    /// once for the node's store, or at any later time for the log.
    pub fn next_read(&mut self) -> Option<SnapshotRead> {
        let mut order = StreamOrder::default();
        let read = self.snapshots.iter().find_map(|snapshot| {
            let is_needed = order.is_next(snapshot) || snapshot.at.is_none();
            let may_read = snapshot.phase != SnapshotPhase::Subscribing
                && snapshot.deferred.is_none()
                && !(snapshot.is_from_log() && self.is_reading_log);
            (is_needed && may_read).then(|| snapshot.next_read())?
        })?;
        self.is_reading_log |= read.source == RetainedSource::Log;
        Some(read)
    }

    /// Handles the response to a read.
    pub fn handle_page(
        &mut self,
        read: &SnapshotRead,
        page: SnapshotPage,
        subscriptions: &mut SubscriptionList,
    ) {
        let is_from_log = read.source == RetainedSource::Log;
        self.is_reading_log &= !is_from_log;
        if is_from_log && std::mem::take(&mut self.is_read_outdated) {
            return;
        }
        let is_read =
            |snapshot: &Snapshot| snapshot.request == read.request && snapshot.is_from_log() == is_from_log;
        let Some(index) = self.snapshots.iter().position(is_read) else { return };
        let ahead = self.snapshots[..index].iter().flat_map(|snapshot| &snapshot.cursors);
        let loaded = ahead.inspect(|_| count_steps(1)).flat_map(|cursor| &cursor.loaded);
        let is_far_ahead =
            loaded.map(|message| QueuedMemoryTracker::unshared_cost(1, message.size())).sum::<usize>()
                > LOADED_BYTES_MAX;
        let snapshot = &mut self.snapshots[index];
        let is_first = snapshot.at.is_none();
        let at = snapshot.add_page(page);
        if is_first && is_far_ahead {
            // Otherwise a client that subscribes without reading would hold a page for each request.
            snapshot.unload();
        }
        if is_first && is_from_log && !snapshot.is_overtaken {
            snapshot.cursors.iter().for_each(|cursor| subscriptions.start(&cursor.filter, read.request, at));
            self.latest_start = self.latest_start.max(at);
            self.separate_earlier(index, at, subscriptions);
        }
    }

    /// Drops the page that a request has just received from the log. It is read again after
    /// [`SnapshotMerger::admit`]. SUBACK does not wait for that.
    pub fn defer(&mut self, request: RequestId) {
        self.of_request(request).for_each(Snapshot::defer);
    }

    /// [Defers](SnapshotMerger::defer) the pages that wait for the session's queue or for an earlier snapshot,
    /// which may need their memory.
    pub fn defer_blocked(&mut self, has_received_queue: impl Fn(Position) -> bool) {
        if self.is_reading_log {
            // The response must find the cursors where the read has left them.
            return;
        }
        let mut order = StreamOrder::default();
        for snapshot in &mut self.snapshots {
            if !(order.is_next(snapshot) && snapshot.queue_start.is_none_or(&has_received_queue)) {
                snapshot.defer();
            }
        }
    }

    /// Returns a request whose deferred page could be delivered now, and the memory of that page in bytes.
    #[must_use]
    pub fn next_deferred(&self, has_received_queue: impl Fn(Position) -> bool) -> Option<(RequestId, usize)> {
        let mut order = StreamOrder::default();
        self.snapshots.iter().filter(|snapshot| order.is_next(snapshot)).find_map(|snapshot| {
            let bytes = snapshot.deferred.filter(|_| snapshot.phase == SnapshotPhase::Delivering)?;
            snapshot.queue_start.is_none_or(&has_received_queue).then_some((snapshot.request, bytes))
        })
    }

    /// Lets a request read its deferred page.
    pub fn admit(&mut self, request: RequestId) {
        self.of_request(request).for_each(|snapshot| snapshot.deferred = None);
    }

    /// Finds the held messages that were published before the snapshot at `index`. They are delivered before
    /// it if an earlier subscription matches them, and are otherwise dropped.
    fn separate_earlier(&mut self, index: usize, at: Position, subscriptions: &[Subscription]) {
        let stream = self.snapshots[index].stream;
        let mut earlier = VecDeque::new();
        let is_covered =
            |delivery: &Delivery| retained_position(delivery).is_some_and(|position| position <= at);
        let snapshots = &mut self.snapshots[index..];
        let has_covered =
            |snapshot: &Snapshot| snapshot.stream == stream && snapshot.later.iter().any(is_covered);
        let Some(last) = snapshots.iter().rposition(has_covered) else { return };
        // Everything that arrived before the last such message keeps its place before it.
        let split = snapshots[last].later.iter().rposition(is_covered).map_or(0, |index| index + 1);
        let rest = snapshots[last].later.split_off(split);
        for snapshot in snapshots[..=last].iter_mut().filter(|snapshot| snapshot.stream == stream) {
            for delivery in std::mem::take(&mut snapshot.later) {
                match retained_position(&delivery).unwrap_or(at) {
                    position if position > at => snapshot.later.push_back(delivery),
                    position if was_subscribed(subscriptions, &delivery, position) => {
                        earlier.push_back(delivery);
                    }
                    _ => self.held.release(&delivery),
                }
            }
        }
        snapshots[last].later.extend(rest);
        debug_assert!(snapshots[0].earlier.is_empty(), "a snapshot starts once");
        snapshots[0].earlier = earlier;
    }

    /// Handles a live message. Returns it if it must be delivered now.
    #[inline]
    pub fn handle_live(
        &mut self,
        delivery: Delivery,
        subscriptions: &[Subscription],
        config: &Config,
    ) -> Option<Delivery> {
        let earlier = retained_position(&delivery).filter(|position| *position <= self.latest_start);
        if earlier.is_some_and(|position| !was_subscribed(subscriptions, &delivery, position)) {
            return None;
        }
        if self.snapshots.is_empty() {
            return Some(delivery);
        }
        self.hold(delivery, config)
    }

    fn hold(&mut self, delivery: Delivery, config: &Config) -> Option<Delivery> {
        let is_ahead =
            |snapshot: &&mut Snapshot| snapshot.stream == delivery.stream() && !snapshot.is_overtaken;
        let Some(snapshot) = self.snapshots.iter_mut().rfind(is_ahead) else {
            self.record_overtaking(&delivery);
            return Some(delivery);
        };
        let delivery = delivery.for_queue();
        let held = &mut self.held;
        held.messages += 1;
        held.bytes += delivery.message().size();
        held.tracker.get_or_insert_with(|| config.backlog.clone()).charge(delivery.message());
        snapshot.later.push_back(delivery);
        None
    }

    fn record_overtaking(&mut self, delivery: &Delivery) {
        if self.snapshots.iter().any(|snapshot| snapshot.is_overtaken) {
            if self.overtaken.len() >= OVERTAKEN_TOPICS_MAX {
                self.snapshots
                    .iter_mut()
                    .filter(|snapshot| snapshot.is_overtaken)
                    .for_each(Snapshot::refresh);
                self.is_read_outdated = self.is_reading_log;
                self.overtaken.clear();
            }
            self.overtaken.insert(stable_hash(delivery.message().topic().as_bytes()), self.last_request);
        }
    }

    /// Whether the driver must call [`SnapshotMerger::overtake`], because the held messages have reached half
    /// of the limits of the session's queue.
    #[inline]
    #[must_use]
    pub fn is_full(&self, config: &Config) -> bool {
        self.held.messages > 1
            && (self.held.messages > config.queue_max / 2 || self.held.bytes > config.queue_bytes_max / 2)
    }

    /// Whether a SUBACK or live messages may be waiting for a read from the log.
    #[must_use]
    pub fn waits_for_log(&self) -> bool {
        self.is_reading_log && self.snapshots.iter().any(|snapshot| !snapshot.is_overtaken)
    }

    /// Stops waiting for the current snapshots. Returns the held messages, which must be delivered now.
    pub fn overtake(&mut self, subscriptions: &mut SubscriptionList) -> Vec<Delivery> {
        subscriptions.start_all();
        let mut released = Vec::new();
        for snapshot in &mut self.snapshots {
            snapshot.is_overtaken = true;
            released.extend(
                std::mem::take(&mut snapshot.earlier).into_iter().chain(std::mem::take(&mut snapshot.later)),
            );
        }
        for delivery in &released {
            self.held.release(delivery);
            self.record_overtaking(delivery);
        }
        debug_assert_eq!(self.held.messages, 0, "every held message overtakes");
        released
    }

    /// Handles the end of the connection. Returns the held messages, which belong to the session.
    pub fn suspend(&mut self) -> Vec<Delivery> {
        let held = self.withdraw_held(|_| false);
        debug_assert_eq!(self.held.messages, 0, "the session gets every held message");
        self.held.set_page_memory(0);
        for snapshot in &mut self.snapshots {
            snapshot.unload();
            snapshot.phase = SnapshotPhase::Delivering;
            if !snapshot.is_from_log() {
                // The session receives its offline queue first, so the rest of the snapshot must be current.
                snapshot.source = RetainedSource::Node(u64::MAX);
            }
        }
        held
    }

    /// Drops the messages that the client may no longer receive, and returns those that are live.
    pub fn withdraw(&mut self, may_receive: impl Fn(&Delivery) -> bool) -> Vec<Delivery> {
        for cursor in self.snapshots.iter_mut().flat_map(|snapshot| &mut snapshot.cursors) {
            cursor.loaded.retain(|message| may_receive(&Delivery::retained(message, &cursor.terms)));
        }
        self.withdraw_held(may_receive)
    }

    fn withdraw_held(&mut self, is_kept: impl Fn(&Delivery) -> bool) -> Vec<Delivery> {
        let mut withdrawn = Vec::new();
        for held in
            self.snapshots.iter_mut().flat_map(|snapshot| [&mut snapshot.earlier, &mut snapshot.later])
        {
            let (kept, taken): (_, VecDeque<_>) = std::mem::take(held).into_iter().partition(&is_kept);
            *held = kept;
            withdrawn.extend(taken);
        }
        withdrawn.iter().for_each(|delivery| self.held.release(delivery));
        withdrawn
    }

    /// The position up to which the messages of the session's queue in the log may be delivered. Later
    /// messages follow a snapshot.
    #[must_use]
    pub fn queue_limit(&self) -> Position {
        let mut ahead =
            self.snapshots.iter().filter(|snapshot| snapshot.is_from_log() && !snapshot.is_overtaken);
        let limit = ahead.find_map(|snapshot| match snapshot.phase {
            SnapshotPhase::Subscribing => Some(Position::START),
            SnapshotPhase::Reading | SnapshotPhase::Delivering => snapshot.queue_start,
        });
        limit.unwrap_or(Position(u64::MAX))
    }

    /// Passes messages to the session while it has room. Returns whether anything changed.
    #[inline]
    pub fn deliver(&mut self, sink: &mut impl DeliverySink) -> bool {
        !self.snapshots.is_empty() && self.deliver_all(sink)
    }

    fn deliver_all(&mut self, sink: &mut impl DeliverySink) -> bool {
        let mut order = StreamOrder::default();
        let mut index = 0;
        let mut is_progress = false;
        while let Some(snapshot) = self.snapshots.get(index) {
            if snapshot.phase == SnapshotPhase::Delivering && order.is_unblocked(snapshot) {
                is_progress |= self.deliver_retained(index, sink);
                if self.snapshots[index].cursors.is_empty() {
                    let Snapshot { earlier, later, .. } = self.snapshots.remove(index);
                    self.deliver_held(earlier.into_iter().chain(later), sink);
                    is_progress = true;
                    continue;
                }
            }
            order.is_next(&self.snapshots[index]);
            index += 1;
        }
        if self.snapshots.is_empty() {
            debug_assert_eq!(self.held.messages, 0, "no held message outlasts the snapshots");
            (self.snapshots, self.overtaken) = Default::default();
        }
        is_progress
    }

    fn deliver_held(&mut self, held: impl IntoIterator<Item = Delivery>, sink: &mut impl DeliverySink) {
        for delivery in held {
            self.held.release(&delivery);
            self.record_overtaking(&delivery);
            sink.deliver(delivery);
        }
    }

    /// Delivers the loaded messages of one snapshot, and removes the cursors that are finished.
    fn deliver_retained(&mut self, index: usize, sink: &mut impl DeliverySink) -> bool {
        let earlier = std::mem::take(&mut self.snapshots[index].earlier);
        let mut is_progress = !earlier.is_empty();
        self.deliver_held(earlier, sink);
        let snapshot = &mut self.snapshots[index];
        let queue_start = snapshot.queue_start.filter(|_| snapshot.has_messages());
        if queue_start.is_some_and(|until| !sink.has_received_queue(until)) {
            return is_progress;
        }
        while let Some(cursor) = snapshot.cursors.front_mut() {
            let is_tracked = cursor.queue_start.is_some();
            while let Some(message) = cursor.loaded.front() {
                let mut delivery = Delivery::retained(message, &cursor.terms);
                let may_queue = is_tracked
                    && delivery.qos() == QoS::ExactlyOnce
                    && self.progress.unfinished() < UNFINISHED_QOS_2_MAX;
                if !sink.has_room(&delivery, may_queue) {
                    return is_progress;
                }
                let topic = cursor.delivered.insert(message.topic().clone());
                cursor.loaded.pop_front();
                is_progress = true;
                let is_outdated = |request: &RequestId| snapshot.is_overtaken && *request >= snapshot.request;
                if !self.overtaken.is_empty()
                    && self.overtaken.get(&stable_hash(topic.as_bytes())).is_some_and(is_outdated)
                {
                    continue;
                }
                if !sink.may_receive(&delivery) {
                    continue;
                }
                if is_tracked {
                    delivery = self.progress.track(&cursor.filter, delivery);
                }
                sink.deliver(delivery);
            }
            if !cursor.is_read {
                break;
            }
            if is_tracked && cursor.is_recorded {
                self.progress.track_end(&cursor.filter);
            }
            snapshot.cursors.pop_front();
        }
        is_progress
    }

    /// Whether there is no snapshot.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    /// Updates the memory that the loaded pages count towards the node's limit.
    #[inline]
    pub fn charge_pages(&mut self, config: &Config) {
        let bytes: usize = self.snapshots.iter().map(Snapshot::page_memory).sum();
        if bytes != self.held.page_memory {
            self.held.tracker.get_or_insert_with(|| config.backlog.clone());
            self.held.set_page_memory(bytes);
        }
    }

    /// The memory of the held live messages and the charged pages, in bytes.
    #[inline]
    #[must_use]
    pub fn held_memory(&self) -> usize {
        QueuedMemoryTracker::unshared_cost(self.held.messages, self.held.bytes) + self.held.page_memory
    }
}

impl Drop for SnapshotMerger {
    fn drop(&mut self) {
        self.held.set_page_memory(0);
        self.withdraw_held(|_| false);
    }
}

/// The streams on which an earlier snapshot is unfinished, during one pass over the snapshots.
#[derive(Default)]
struct StreamOrder(Vec<StreamId>);

impl StreamOrder {
    fn is_unblocked(&self, snapshot: &Snapshot) -> bool {
        !self.0.contains(&snapshot.stream)
    }

    /// Passes an unfinished snapshot, and returns whether it is the next one of its stream. An overtaken
    /// snapshot blocks no other while it waits for its first page.
    fn is_next(&mut self, snapshot: &Snapshot) -> bool {
        let is_next = self.is_unblocked(snapshot);
        if is_next && (!snapshot.is_overtaken || snapshot.at.is_some()) {
            self.0.push(snapshot.stream);
        }
        is_next
    }
}
