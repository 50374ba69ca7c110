//! The interface between a connection and the storage of its session.

mod replicated;

use std::future::{pending, ready};
use std::sync::Arc;
use std::task::Context;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_message_log::Position;
use revoq_mqtt::{PacketId, ReasonCode, TopicFilter};
use revoq_ordering::{RetainedSource, SnapshotPage, SnapshotProgress, SnapshotRead};
use revoq_session::{
    Delivery, Message, MonotonicMillis, PublishAckToken, Session, SessionState, SubscriptionParameters,
};

use crate::clock;
use crate::log_client::{PendingPublish, PublishStage, SessionClaim, StorageResponse};
use crate::router::{PublisherIdentity, Retention, TenantRouter};
pub(super) use replicated::ReplicatedStorage;

/// The result of storing a subscription.
pub(crate) enum StoredSubscription {
    /// Holds the position after which storage queues its QoS 1 and 2 messages, if it does.
    Stored(Option<Position>),
    Rejected(ReasonCode),
    TakenOver,
}

/// A step of QoS 2 exchanges that storage must record before the next packet is sent.
pub(crate) enum ExchangeUpdate {
    /// See [`SessionOutput::Sending`](revoq_session::SessionOutput::Sending).
    Sending(Vec<(PacketId, u64)>),
    /// See [`SessionOutput::Received`](revoq_session::SessionOutput::Received).
    Received(Vec<PacketId>),
    /// See [`SessionOutput::Released`](revoq_session::SessionOutput::Released).
    Released(Vec<PacketId>),
}

/// Stores one client's session and its tenant's retained messages.
///
/// Storage may keep a *queue* of the client's QoS 1 and 2 messages outside the session. The provided methods
/// describe storage that does not: the session and the router then hold all state.
pub(crate) trait SessionStorage: Send {
    /// Starts to store an authorized message. Messages are stored in the order of these calls. With
    /// `must_retain`, a message is refused if the retained store has no room for it.
    fn submit(
        &self,
        router: &TenantRouter,
        from: PublisherIdentity,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
        must_retain: bool,
    ) -> PendingPublish;

    /// The stores that may have retained messages for a filter. `version` is that of the node's store.
    fn retained_sources(&self, filter: &TopicFilter, version: u64) -> [Option<RetainedSource>; 2];

    /// Reads retained messages from one of those stores. The node's store responds at once.
    fn read_retained(&self, router: &TenantRouter, read: &SnapshotRead) -> BoxFuture<'static, SnapshotPage>;

    /// Resolves when live messages should no longer wait for a read that starts now.
    fn until_unavailable(&self) -> BoxFuture<'static, ()> {
        pending().boxed()
    }

    /// Whether storage accepts more messages. If not, the next `poll` waits for room.
    fn has_room(&self) -> bool {
        true
    }

    /// Waits for room, and for the next page of the queue. Returns whether either has arrived.
    fn poll(&mut self, _cx: &mut Context<'_>, _session: &Session) -> bool {
        false
    }

    /// Whether storage keeps a queue.
    fn has_queue(&self) -> bool {
        false
    }

    /// Adds or replaces a subscription. Returns `None` if there is nothing to wait for.
    fn subscribe(
        &self,
        _filter: &TopicFilter,
        _terms: SubscriptionParameters,
        _is_new: bool,
    ) -> Option<BoxFuture<'static, StoredSubscription>> {
        None
    }

    /// Removes a subscription. Returns `None` if there is nothing to wait for.
    fn unsubscribe(&self, _filter: &TopicFilter) -> Option<StorageResponse> {
        None
    }

    /// Keeps the in-flight messages of these subscriptions, which are about to end or change.
    fn keep_in_flight(
        &mut self,
        _filters: &[TopicFilter],
        _session: &Session,
        _retained: &mut SnapshotProgress,
    ) {
    }

    /// Passes queued messages up to the position `limit` to the session, while it has room. Returns whether
    /// there were any. Those that the client may not receive are dropped.
    fn deliver_queued(
        &mut self,
        _session: &mut Session,
        _now: MonotonicMillis,
        _limit: Position,
        _may_receive: &dyn Fn(&Delivery) -> bool,
    ) -> bool {
        false
    }

    /// Whether the session has received all queued messages up to this position.
    fn has_delivered(&self, _until: Position) -> bool {
        true
    }

    /// The memory of the queued messages that were read ahead, in bytes.
    fn held_memory(&self) -> usize {
        0
    }

    /// Drops the queued messages that were read, but that the client may no longer receive.
    fn withdraw(&self, _may_receive: &dyn Fn(&Delivery) -> bool) {}

    /// Collects the session's progress, and reports it if that is due. Returns the number of messages that
    /// the session has finished.
    fn collect_progress(
        &mut self,
        _session: &mut Session,
        _retained: &mut SnapshotProgress,
        _now: MonotonicMillis,
    ) -> u64 {
        0
    }

    /// When the next report is due.
    fn next_report(&self) -> Option<MonotonicMillis> {
        None
    }

    /// Records a step of QoS 2 exchanges, after the progress that was collected.
    fn record(
        &mut self,
        _update: &ExchangeUpdate,
        _session: &Session,
        _retained: &mut SnapshotProgress,
    ) -> StorageResponse {
        ready(true).boxed()
    }

    /// Records the progress that was collected and the session's in-flight messages, after the connection
    /// has ended.
    fn close(&mut self, _state: Option<&SessionState>, _retained: &mut SnapshotProgress) {}

    /// Returns the client's claim in the message log, if it has one.
    fn claim(&self) -> Option<&SessionClaim> {
        None
    }

    /// Like [`SessionStorage::claim`], but consumes the storage.
    fn into_claim(self: Box<Self>) -> Option<SessionClaim> {
        None
    }
}

/// Storage in this node's memory, for `sessions = node`.
pub(crate) struct LocalStorage;

impl SessionStorage for LocalStorage {
    fn submit(
        &self,
        _router: &TenantRouter,
        _from: PublisherIdentity,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
        must_retain: bool,
    ) -> PendingPublish {
        let retention = if must_retain { Retention::OnNodeOrRefuse } else { Retention::OnNode };
        PendingPublish { message, token, stage: PublishStage::OnNode(retention), owners: None }
    }

    fn retained_sources(&self, _filter: &TopicFilter, version: u64) -> [Option<RetainedSource>; 2] {
        [Some(RetainedSource::Node(version)), None]
    }

    fn read_retained(&self, router: &TenantRouter, read: &SnapshotRead) -> BoxFuture<'static, SnapshotPage> {
        let version = if let RetainedSource::Node(version) = read.source { version } else { u64::MAX };
        ready(router.retained.read(read, version, clock::tick(clock::now()))).boxed()
    }
}
