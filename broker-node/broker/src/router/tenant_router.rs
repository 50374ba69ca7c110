//! Routes messages to the mailboxes of their subscribers. Tenants never see each other's topics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use revoq_credentials::TenantName;
use revoq_message::{Delivery, DeliveryGuard, Message, SubscriptionParameters};
use revoq_message_log::Position;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_ordering::retained_position_guard;
use revoq_overload::Share;
use revoq_routing::{
    HashSeeds, MemberSelectionInput, NewGroups, SharedSubscriptionStrategy, SharedSubscriptions,
    SubscriptionTable,
};
use revoq_session::{SessionState, StreamId};
use slab::Slab;

use super::quota::TenantQuota;
use super::replies::{ResponseTopics, WaitingRequests};
use super::retained::RetainedStore;
use super::taps::{MessageAuthor, TapRegistry};
use super::{TenantStats, subscription_memory};
use crate::clock;
use crate::config::Limits;
use crate::gate::DisconnectCause;
use crate::mailbox::{EnqueueResult, MailboxLimits};
use crate::mesh::{
    ForwardedMessage, GroupOwners, GroupStoreResponse, HashedTenantName, Mesh, NewOwner, OfferReceipt,
    OfferedMessage, PeerAckFuture, PeerProcess, SharedSubscriptionOffer, SubscriptionInterest,
};
use crate::metrics::Metrics;
use crate::pool::{AtomicPool, TenantAccount};
use crate::registry::{ConnectionEntry, WakeBatch};
use crate::scheduler::{SLICE, Scheduler};

/// A message is routed in a [long step](Scheduler::run_long) if its search visits more subscriptions and levels than this.
const SHORT_SEARCH_MAX: usize = 8_192;
/// The same for a step that changes or authorizes more subscriptions than this.
const SHORT_CHANGES_MAX: usize = 1_024;
/// The most of a node's memory, or of its cgroup's limit, that the enlarged receive windows of QUIC connections may use,
/// in percent. Further connections keep their window, which counts as `quic_windows`.
const QUIC_WINDOWS_PERCENT_MAX: usize = 10; // limit: connections

thread_local! {
    /// A scratch buffer, reused between messages.
    static MATCHES: RefCell<Vec<SubscriptionMatch>> = const { RefCell::new(Vec::new()) };
}

/// Holds one tenant's subscriptions and routes its messages.
pub(crate) struct TenantRouter {
    name: HashedTenantName,
    /// Every message writes to this lock and to `stats`, so neither shares a cache line with the other fields.
    inner: CachePadded<RwLock<RoutingTables>>,
    pub(crate) retained: RetainedStore,
    pub(crate) stats: CachePadded<TenantStats>,
    pub(super) quota: TenantQuota,
    pub(super) response_topics: ResponseTopics,
    /// This tenant's part of [`DeliveryContext::queued`].
    queued: TenantAccount,
    pub(crate) subscription_bytes: TenantAccount,
    pub(crate) quic_windows: Arc<TenantAccount>,
    /// Shared by all tenants.
    context: Arc<DeliveryContext>,
}

/// The result of publishing a message.
#[derive(Default)]
pub(crate) struct PublishOutcome {
    /// Whether the message was delivered to no one, because of [`Retention::OnNodeOrRefuse`].
    pub(crate) is_refused: bool,
    /// Whether the message has a subscriber, on this node or another.
    pub(crate) is_wanted: bool,
    /// Whether the message was sent to another node.
    pub(crate) is_forwarded: bool,
    /// Resolves when the queues to other nodes have room again. The publisher should wait for it.
    pub(crate) room: Option<PeerAckFuture>,
    /// The log's responses for the shared subscriptions whose other owners refused the message. The publisher
    /// must wait for them.
    pub(crate) stored: Vec<GroupStoreResponse>,
}

/// Where a message is stored if it has the RETAIN flag.
#[derive(Clone, Copy)]
pub(crate) enum Retention {
    OnNode,
    /// Like `OnNode`, but a message that does not fit changes nothing.
    OnNodeOrRefuse,
    /// At this position, or [`Position::START`] if its position is not known.
    InLog(Position),
}

/// A limit of a tenant for which a subscription is refused.
#[derive(Clone, Copy)]
pub(crate) enum SubscriptionLimit {
    Groups,
    Memory,
    Log,
}

/// Identifies the publisher of a message.
#[derive(Clone, Copy, Default)]
pub(crate) struct PublisherIdentity {
    /// The publisher's slot, if it has any subscriptions.
    pub(crate) target: Option<usize>,
    /// [`MemberSelectionInput::publisher`].
    pub(crate) key: u64,
}

struct RoutingTables {
    table: SubscriptionTable<usize, SubscriptionParameters>,
    shared: SharedSubscriptions<usize, SubscriptionParameters>,
    /// The targets in the tables are slots in this slab.
    targets: Slab<DeliveryTarget>,
}

/// The occupant of a slot: a connection, an offline session, or API requests that wait for replies.
enum DeliveryTarget {
    Connected(Arc<ConnectionEntry>),
    /// A connection whose session is in the message log. Its stored messages come from the log.
    Replicated(Arc<ConnectionEntry>),
    Offline(Mutex<Box<SessionState>>),
    Requests(Arc<WaitingRequests>),
}

/// The limits and dependencies that all tenant routers need to deliver messages.
pub(crate) struct DeliveryContext {
    mailbox: MailboxLimits,
    /// The bytes queued for offline clients.
    pub(super) queued: AtomicPool,
    /// The memory of retained messages, in bytes.
    pub(super) retained: AtomicPool,
    /// The memory of subscriptions, in bytes.
    subscriptions: AtomicPool,
    /// The enlarged receive windows of QUIC connections, in bytes.
    quic_windows: AtomicPool,
    /// Governs how offline sessions queue messages.
    session_config: Arc<revoq_session::Config>,
    /// Delivers to clients of other nodes.
    mesh: Arc<Mesh>,
    /// Delivers to administrators who watch published messages.
    pub(crate) taps: Arc<TapRegistry>,
    pub(super) scheduler: Arc<Scheduler>,
    metrics: Arc<Metrics>,
}

impl DeliveryContext {
    pub(crate) fn new(
        limits: &Limits,
        session_config: Arc<revoq_session::Config>,
        mesh: Arc<Mesh>,
        scheduler: Arc<Scheduler>,
        metrics: Arc<Metrics>,
    ) -> DeliveryContext {
        let memory = revoq_resources::memory::available().unwrap_or(usize::MAX);
        DeliveryContext {
            mailbox: MailboxLimits {
                messages_max: limits.mailbox_messages_max,
                bytes_max: limits.mailbox_bytes_max,
                memory: session_config.backlog.clone(),
            },
            quic_windows: AtomicPool::new(memory / 100 * QUIC_WINDOWS_PERCENT_MAX, mesh.tenancy().clone()),
            queued: AtomicPool::new(limits.queued_bytes_max, mesh.tenancy().clone()),
            retained: RetainedStore::pool(limits, memory, mesh.tenancy().clone()),
            subscriptions: subscription_memory::pool(memory, mesh.tenancy().clone()),
            session_config,
            mesh,
            taps: Arc::default(),
            scheduler,
            metrics,
        }
    }
}

impl TenantRouter {
    pub(crate) fn new(
        name: HashedTenantName,
        strategy: SharedSubscriptionStrategy,
        retained: RetainedStore,
        context: Arc<DeliveryContext>,
    ) -> TenantRouter {
        let keys = HashSeeds::from(rand::random::<[u64; 4]>());
        let table = SubscriptionTable::new(keys);
        let shared = SharedSubscriptions::new(strategy, keys);
        let inner = CachePadded::new(RwLock::new(RoutingTables { table, shared, targets: Slab::new() }));
        let (stats, response_topics) = Default::default();
        let quota = TenantQuota::default();
        TenantRouter {
            name,
            inner,
            retained,
            stats,
            quota,
            response_topics,
            queued: context.queued.account(),
            subscription_bytes: context.subscriptions.account(),
            quic_windows: Arc::new(context.quic_windows.account()),
            context,
        }
    }

    pub(super) fn name(&self) -> &TenantName {
        &self.name.name
    }

    /// Runs a step that cannot yield. `work` is the number of subscriptions that it changes or authorizes.
    pub(crate) fn run_step<T>(&self, work: usize, step: impl FnOnce() -> T) -> T {
        if work > SHORT_CHANGES_MAX { self.run_long(step) } else { step() }
    }

    fn run_long<T>(&self, step: impl FnOnce() -> T) -> T {
        self.context.scheduler.run_long(Share::of(self.name()), step)
    }

    /// Locks the tables. Waiting for a long step is a long step too.
    #[inline]
    fn tables(&self) -> RwLockReadGuard<'_, RoutingTables> {
        self.inner.try_read_for(SLICE).unwrap_or_else(|| self.run_long(|| self.inner.read()))
    }

    fn tables_mut(&self) -> RwLockWriteGuard<'_, RoutingTables> {
        self.inner.try_write_for(SLICE).unwrap_or_else(|| self.run_long(|| self.inner.write()))
    }

    /// Allocates a slot for a connection on its first subscription.
    pub(crate) fn add_connection(&self, entry: &Arc<ConnectionEntry>) -> usize {
        self.tables_mut().targets.insert(DeliveryTarget::Connected(entry.clone()))
    }

    /// Like [`TenantRouter::add_connection`], for a connection whose session is in the message log.
    pub(crate) fn add_replicated_connection(&self, entry: &Arc<ConnectionEntry>) -> usize {
        self.tables_mut().targets.insert(DeliveryTarget::Replicated(entry.clone()))
    }

    /// Allocates a slot for the requests that wait on a response topic, and subscribes it.
    pub(super) fn add_requests(&self, topic: &TopicFilter, requests: Arc<WaitingRequests>) -> usize {
        let mut inner = self.tables_mut();
        let target = inner.targets.insert(DeliveryTarget::Requests(requests));
        inner.subscribe(topic, target, SubscriptionParameters::default());
        target
    }

    /// Whether a client on any node is connected and subscribes to a topic.
    pub(crate) fn has_connected_subscriber(&self, topic: &Topic) -> bool {
        !self.subscribers(topic, 1).is_empty()
            || self.context.mesh.has_connected_subscriber(&self.name, topic)
    }

    /// Marks a client as offline. Its session takes over the mailbox's contents and queues all further
    /// messages.
    pub(crate) fn set_offline(&self, target: usize, entry: &ConnectionEntry, mut state: Box<SessionState>) {
        let now = clock::tick(clock::now());
        let DeliveryContext { session_config, metrics, mesh, .. } = &*self.context;
        let mut inner = self.tables_mut();
        for delivery in entry.mailbox.close() {
            if !state.handle_delivery(now, &delivery, session_config) {
                metrics.dropped.inc();
            }
        }
        // A tenant could otherwise exceed its share by filling the queues of clients that then disconnect.
        if mesh.tenancy().is_shared() && !self.may_queue(state.queued().1, 0) {
            metrics.limits.queued.inc_by(state.truncate_queue(|bytes| self.may_queue(bytes, 0)) as u64);
        }
        self.queued.resize(0, state.queued().1);
        if let Some(slot) = inner.targets.get_mut(target) {
            *slot = DeliveryTarget::Offline(Mutex::new(state));
        }
    }

    /// Marks a client as connected again, so further messages go to its mailbox. Returns its session state,
    /// or `None` if it was not offline.
    pub(crate) fn resume(&self, target: usize, entry: &Arc<ConnectionEntry>) -> Option<Box<SessionState>> {
        let mut inner = self.tables_mut();
        let slot = inner.targets.get_mut(target)?;
        match std::mem::replace(slot, DeliveryTarget::Connected(entry.clone())) {
            DeliveryTarget::Connected(_) | DeliveryTarget::Replicated(_) | DeliveryTarget::Requests(_) => {
                None
            }
            DeliveryTarget::Offline(state) => Some(self.take_offline_state(state)),
        }
    }

    /// Returns up to `limit` connections that subscribe to a topic.
    pub(crate) fn subscribers(&self, topic: &Topic, limit: usize) -> Vec<Arc<ConnectionEntry>> {
        let inner = self.tables();
        let mut found = BTreeMap::new();
        let mut add = |target| {
            if let Some(DeliveryTarget::Connected(entry) | DeliveryTarget::Replicated(entry)) =
                inner.targets.get(target)
                && found.len() < limit
            {
                found.insert(target, entry.clone());
            }
        };
        inner.table.matches(topic, |target, _| add(target));
        inner.shared.matching_members(topic, add);
        found.into_values().collect()
    }

    /// The number of messages queued for an offline client.
    pub(crate) fn queued_count(&self, target: usize) -> usize {
        match self.tables().targets.get(target) {
            Some(DeliveryTarget::Offline(state)) => state.lock().queued().0,
            _ => 0,
        }
    }

    fn take_offline_state(&self, state: Mutex<Box<SessionState>>) -> Box<SessionState> {
        let state = state.into_inner();
        self.queued.resize(state.queued().1, 0);
        state
    }

    /// Whether this tenant may queue a message of `bytes` for an offline client, after `ahead` bytes that are not
    /// counted yet. A cluster's only tenant may exceed the limit by one message.
    fn may_queue(&self, ahead: usize, bytes: usize) -> bool {
        self.queued.admits(ahead, if self.queued.is_shared() { bytes } else { 1 })
    }

    /// Adds a subscription whose memory is [reserved](TenantRouter::reserve_subscriptions).
    pub(crate) fn subscribe(&self, filter: &TopicFilter, target: usize, terms: SubscriptionParameters) {
        self.tables_mut().subscribe(filter, target, terms);
    }

    /// Returns the version of the node's retained messages after which the subscription receives them as live
    /// messages.
    pub(crate) fn try_subscribe(
        &self,
        filter: &TopicFilter,
        target: usize,
        terms: SubscriptionParameters,
        new_groups: &mut NewGroups,
    ) -> Result<u64, SubscriptionLimit> {
        if !self.context.mesh.admits_member(self.name.key, filter, new_groups) {
            self.metrics().limits.groups_per_topic.inc();
            return Err(SubscriptionLimit::Groups);
        }
        let mut inner = self.tables_mut();
        let is_new = inner.subscribe(filter, target, terms);
        if is_new && !self.reserve_subscriptions(std::iter::once(filter)) {
            inner.unsubscribe(filter, target);
            return Err(SubscriptionLimit::Memory);
        }
        Ok(self.retained.version())
    }

    /// Returns `false` if there was no such subscription.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter, target: usize) -> bool {
        self.tables_mut().unsubscribe(filter, target)
    }

    /// Removes a target and all its subscriptions. Returns the session state if the client was offline.
    pub(crate) fn remove_target<'a>(
        &self,
        target: usize,
        filters: impl Iterator<Item = &'a TopicFilter>,
    ) -> Option<Box<SessionState>> {
        let mut inner = self.tables_mut();
        for filter in filters {
            inner.unsubscribe(filter, target);
        }
        match inner.targets.try_remove(target)? {
            DeliveryTarget::Connected(_) | DeliveryTarget::Replicated(_) | DeliveryTarget::Requests(_) => {
                None
            }
            DeliveryTarget::Offline(state) => Some(self.take_offline_state(state)),
        }
    }

    /// Announces the filters of connected clients to other nodes, with the messages wanted for each. The
    /// client's response must wait for the returned future, if any.
    pub(crate) fn announce_filters<'a>(
        &self,
        filters: impl Iterator<Item = (&'a TopicFilter, SubscriptionInterest)>,
    ) -> Option<PeerAckFuture> {
        self.context.mesh.subscribe(self.name.key, filters)
    }

    /// Withdraws one announcement of each filter.
    pub(crate) fn withdraw_filters<'a>(
        &self,
        filters: impl Iterator<Item = (&'a TopicFilter, SubscriptionInterest)>,
    ) {
        self.context.mesh.unsubscribe(self.name.key, filters);
    }

    /// Routes a message that is not submitted to the message log.
    pub(crate) fn publish(&self, message: &Arc<Message>, from: PublisherIdentity) -> PublishOutcome {
        self.route(message, Retention::OnNode, None, from)
    }

    /// See [`Mesh::select_owners`].
    pub(crate) fn select_owners(
        &self,
        message: &Message,
        publisher: u64,
        has_lease: impl FnOnce() -> bool,
    ) -> GroupOwners {
        let draw = MemberSelectionInput { publisher, random: rand::random() };
        self.context.mesh.select_owners(&self.name, message, draw, has_lease)
    }

    /// Delivers one copy of a message to each subscriber. On return, it is in the local queues and in the
    /// queues to other nodes. If the message was submitted to the message log, the log delivers it to
    /// persistent sessions and to the shared subscriptions that `owners` assigns to it.
    pub(crate) fn route(
        &self,
        message: &Arc<Message>,
        retention: Retention,
        owners: Option<GroupOwners>,
        from: PublisherIdentity,
    ) -> PublishOutcome {
        let DeliveryContext { metrics, mesh, .. } = &*self.context;
        metrics.published.inc();
        TenantStats::add(&self.stats.received, 1);
        let draw = MemberSelectionInput { publisher: from.key, random: rand::random() };
        let inner = self.tables();
        let Some(position) = self.retain(&inner, message, retention) else {
            return PublishOutcome { is_refused: true, ..PublishOutcome::default() };
        };
        let mut delivered = self.deliver(&inner, message, position, from.target);
        let sent = mesh.publish(&self.name, message, position, owners, draw, |group| {
            self.deliver_to_group(&inner, group, message, draw, None)
        });
        // The remaining groups have only offline members, or no other node exists.
        delivered +=
            sent.taken + self.deliver_to_groups(&inner, message, draw, |group| !sent.owners.contains(group));
        drop(inner);
        let mut is_forwarded = sent.nodes > 0;
        let mut stored = Vec::new();
        for owner in sent.refused.into_iter().filter_map(|refused| self.hand_over(refused)) {
            match owner {
                NewOwner::Local => delivered += 1,
                NewOwner::Peer => is_forwarded = true,
                NewOwner::Log(response) => stored.push(response),
            }
        }
        self.count_delivered(delivered);
        let is_wanted = delivered > 0 || is_forwarded;
        PublishOutcome { is_refused: false, is_wanted, is_forwarded, room: sent.room, stored }
    }

    /// Copies a locally published message to the administrators who watch it.
    #[inline]
    pub(crate) fn copy_to_taps(&self, message: &Arc<Message>, author: MessageAuthor<'_>) {
        self.context.taps.copy(&self.name.name, message, author);
    }

    /// Publishes a message from the node itself to local clients. It is not counted in any statistics.
    pub(crate) fn publish_local(&self, message: &Arc<Message>) {
        let inner = self.tables();
        self.retain(&inner, message, Retention::OnNode);
        self.deliver(&inner, message, Position::START, None);
        self.deliver_to_groups(
            &inner,
            message,
            MemberSelectionInput { publisher: 0, random: rand::random() },
            |_| true,
        );
    }

    /// Delivers a message that was published on another node.
    pub(crate) fn receive(&self, publish: &ForwardedMessage, from: PeerProcess<'_>) {
        let message = &publish.message;
        let position = publish.position;
        self.context.mesh.record_retained(position);
        let inner = self.tables();
        let mut delivered =
            if publish.is_for_non_shared { self.deliver(&inner, message, position, None) } else { 0 };
        let mut refused = Vec::new();
        for SharedSubscriptionOffer { group, publisher, id } in &publish.offers {
            let draw = MemberSelectionInput { publisher: *publisher, random: rand::random() };
            let receipt = OfferReceipt::new(from, *id);
            let guard = receipt.clone().map(OfferReceipt::into_guard);
            if self.deliver_to_group(&inner, *group, message, draw, guard) {
                delivered += 1;
            } else if message.qos() > QoS::AtMostOnce {
                refused.push((*group, receipt));
            }
        }
        drop(inner);
        self.count_delivered(delivered);
        for (group, receipt) in refused {
            self.refuse(group, message, receipt.as_ref());
        }
    }

    /// Whether, as far as this node knows, a persistent session in the log wants this QoS 1 or 2 message.
    pub(crate) fn is_wanted_by_log(&self, message: &Message) -> bool {
        self.context.mesh.is_wanted_by_log(&self.name, message)
    }

    /// The metrics of the node.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.context.metrics
    }

    /// The limits of the sessions.
    pub(crate) fn session_config(&self) -> &revoq_session::Config {
        &self.context.session_config
    }

    pub(crate) fn count_delivered(&self, delivered: u64) {
        self.context.metrics.delivered.inc_by(delivered);
        TenantStats::add(&self.stats.sent, delivered);
    }

    /// Records a message that is about to be delivered, and returns its log position. The tables must stay
    /// locked until then, so that a new subscription gets it either as a retained or as a live message.
    /// Returns `None` if the message is refused.
    fn retain(&self, _locked: &RoutingTables, message: &Message, retention: Retention) -> Option<Position> {
        if let Retention::InLog(position) = retention {
            let position = if message.retain() { position } else { Position::START };
            self.context.mesh.record_retained(position);
            return Some(position);
        }
        if message.retain() && !self.retained.insert(message) {
            self.context.metrics.limits.retained.inc();
            if matches!(retention, Retention::OnNodeOrRefuse) {
                return None;
            }
            // A retained message is never older than the last one delivered.
            self.retained.remove(message.topic());
        }
        Some(Position::START)
    }

    /// Delivers one copy to each local client with a non-shared subscription. Returns the number delivered.
    fn deliver(
        &self,
        inner: &RoutingTables,
        message: &Arc<Message>,
        position: Position,
        publisher: Option<usize>,
    ) -> u64 {
        let deliver = |steps_max| self.deliver_within(inner, message, position, publisher, steps_max);
        deliver(SHORT_SEARCH_MAX).or_else(|| self.run_long(|| deliver(usize::MAX))).unwrap_or(0)
    }

    /// Delivers nothing and returns `None` if the search takes more than `steps_max` steps.
    fn deliver_within(
        &self,
        inner: &RoutingTables,
        message: &Arc<Message>,
        position: Position,
        publisher: Option<usize>,
        steps_max: usize,
    ) -> Option<u64> {
        let position_guard = (position != Position::START).then(|| retained_position_guard(position));
        MATCHES.with_borrow_mut(|matches| {
            matches.clear();
            let visited = inner.table.matches_within(message.topic(), steps_max, |target, terms| {
                matches.push(SubscriptionMatch { target, terms: *terms });
            })?;
            // A client's overlapping filters yield one delivery per stream and per name under which it sees
            // the topic.
            matches.sort_unstable_by_key(SubscriptionMatch::delivery_key);
            let mut delivered = 0;
            let mut copies = 0;
            let mut wakeups = WakeBatch::new(&self.context.scheduler);
            for same_copy in matches.chunk_by(|a, b| a.delivery_key() == b.delivery_key()) {
                copies += 1;
                let own = publisher == Some(same_copy[0].target);
                let Some(target) = inner.targets.get(same_copy[0].target) else { continue };
                let delivery = match target {
                    DeliveryTarget::Replicated(_) if message.qos() > QoS::AtMostOnce => {
                        let is_stored = |terms: &SubscriptionParameters| terms.options.qos > QoS::AtMostOnce;
                        merge(message, same_copy.iter().filter(|found| !is_stored(&found.terms)), own)
                    }
                    _ => merge(message, same_copy, own),
                };
                if let Some(mut delivery) = delivery {
                    if let Some(position_guard) = &position_guard {
                        delivery = delivery.with_guard(position_guard.clone());
                    }
                    delivered += u64::from(self.post(target, delivery, &mut wakeups));
                }
            }
            self.stats.count_matching(visited + matches.len() - copies);
            Some(delivered)
        })
    }

    /// The number of subscriptions, counted as pairs of client and filter.
    pub(crate) fn subscriptions(&self) -> usize {
        let inner = self.tables();
        inner.table.len() + inner.shared.members()
    }

    /// Counts the sessions of offline clients that this node stores and that have subscriptions.
    pub(crate) fn offline_sessions(&self) -> u64 {
        let inner = self.tables();
        inner.targets.iter().filter(|(_, target)| matches!(target, DeliveryTarget::Offline(_))).count() as u64
    }

    /// Delivers one copy to each group that matches `is_selected`: to the member that the strategy selects,
    /// or to the next member with room. An offline member is used only if no other member accepts the
    /// message. Returns the number of groups that accepted.
    fn deliver_to_groups(
        &self,
        inner: &RoutingTables,
        message: &Arc<Message>,
        draw: MemberSelectionInput,
        is_selected: impl Fn(u64) -> bool,
    ) -> u64 {
        if inner.shared.is_empty() {
            return 0;
        }
        let offer = || {
            let take = self.member_callback(inner, message, None);
            inner.shared.offer(message.topic(), draw, is_selected, take) as u64
        };
        // The limit on groups does not cover those that have only offline members on this node.
        if inner.shared.exceeds(message.topic(), SHORT_SEARCH_MAX) { self.run_long(offer) } else { offer() }
    }

    /// Like `deliver_to_groups`, for one group. Returns `false` if no local member accepts the message.
    fn deliver_to_group(
        &self,
        inner: &RoutingTables,
        group: u64,
        message: &Arc<Message>,
        draw: MemberSelectionInput,
        guard: Option<DeliveryGuard>,
    ) -> bool {
        inner.shared.offer_to(group, message.topic(), draw, self.member_callback(inner, message, guard))
    }

    /// Offers a message to the local members of a group. `guard` is dropped once the member has the message.
    pub(crate) fn offer_to_members(
        &self,
        group: u64,
        message: &Arc<Message>,
        guard: Option<DeliveryGuard>,
    ) -> bool {
        let draw = MemberSelectionInput { publisher: 0, random: rand::random() };
        self.deliver_to_group(&self.tables(), group, message, draw, guard)
    }

    /// Passes an undelivered message to another member of its group, on this node or another.
    pub(crate) fn transfer(&self, delivery: &Delivery) {
        let (Some(group), message) = (delivery.group(), delivery.message()) else { return };
        if !self.offer_to_members(group, message, delivery.guard().cloned()) {
            self.refuse(group, message, OfferReceipt::of(delivery).as_ref());
        }
    }

    /// Gives up a message that no local member accepts. If possible, the node that offered it looks for another
    /// owner, because it knows which ones were tried.
    fn refuse(&self, group: u64, message: &Arc<Message>, receipt: Option<&OfferReceipt>) {
        if !receipt.is_some_and(OfferReceipt::refuse) {
            self.offer_again(OfferedMessage::refused_locally(self.name.name.clone(), message.clone(), group));
        }
    }

    /// Hands over a message that has already been acknowledged, or counts it as dropped.
    pub(crate) fn offer_again(&self, offered: OfferedMessage) {
        if self.hand_over(offered).is_none() {
            self.context.metrics.dropped.inc();
        }
    }

    fn hand_over(&self, offered: OfferedMessage) -> Option<NewOwner> {
        let message = offered.message.clone();
        let group = offered.group;
        let draw = MemberSelectionInput { publisher: offered.publisher, random: rand::random() };
        let offer_locally = || self.deliver_to_group(&self.tables(), group, &message, draw, None);
        self.context.mesh.hand_over(offered, offer_locally)
    }

    /// Returns a callback that offers the message to a group member. An offline member accepts only on the
    /// second pass. A member whose session is in the log gets the message from the log if the message must be
    /// stored.
    fn member_callback<'a>(
        &'a self,
        inner: &'a RoutingTables,
        message: &'a Arc<Message>,
        guard: Option<DeliveryGuard>,
    ) -> impl FnMut(u64, usize, &SubscriptionParameters, bool) -> bool + 'a {
        let mut wakeups = WakeBatch::new(&self.context.scheduler);
        move |group, target, terms, again| {
            let is_stored = message.qos().min(terms.options.qos) > QoS::AtMostOnce;
            let target = inner.targets.get(target).filter(|target| {
                target.is_offline() == again
                    && !(is_stored && matches!(target, DeliveryTarget::Replicated(_)))
            });
            let Some(target) = target else { return false };
            let delivery = Delivery::shared(message, terms, group).map(|delivery| match guard.clone() {
                Some(guard) => delivery.with_guard(guard),
                None => delivery,
            });
            delivery.is_some_and(|delivery| self.post(target, delivery, &mut wakeups))
        }
    }

    /// Returns `true` if the delivery was put in the mailbox or queued for an offline client.
    fn post(&self, target: &DeliveryTarget, delivery: Delivery, wakeups: &mut WakeBatch<'_>) -> bool {
        match target {
            DeliveryTarget::Connected(entry) | DeliveryTarget::Replicated(entry) => {
                self.post_connected(entry, delivery, wakeups)
            }
            DeliveryTarget::Offline(state) => self.post_offline(&mut state.lock(), &delivery),
            DeliveryTarget::Requests(requests) => requests.post(delivery.message()),
        }
    }

    /// Returns `true` if the delivery was put in the mailbox.
    fn post_connected(
        &self,
        entry: &Arc<ConnectionEntry>,
        delivery: Delivery,
        wakeups: &mut WakeBatch<'_>,
    ) -> bool {
        let DeliveryContext { mailbox, metrics, .. } = &*self.context;
        // Messages that arrive between the cut and the end of the connection are queued for the session's
        // next connection.
        if !entry.gate.is_open() && !entry.is_persistent {
            return false;
        }
        let (posted, dropped) = entry.mailbox.post(delivery, mailbox);
        if dropped > 0 {
            metrics.dropped.inc_by(dropped);
            self.stats.count_dropped(entry, dropped);
        }
        match posted {
            EnqueueResult::Queued => true,
            EnqueueResult::First => {
                wakeups.wake(entry);
                true
            }
            EnqueueResult::Filling => {
                entry.gate.wake();
                true
            }
            EnqueueResult::Dropped | EnqueueResult::Shut => false,
            EnqueueResult::Overflow => {
                metrics.limits.mailbox.inc();
                if entry.cut(DisconnectCause::TooSlow) {
                    metrics.cuts.of(DisconnectCause::TooSlow).inc();
                }
                false
            }
        }
    }

    fn post_offline(&self, state: &mut SessionState, delivery: &Delivery) -> bool {
        if delivery.qos() == QoS::AtMostOnce {
            return false;
        }
        let DeliveryContext { session_config, metrics, .. } = &*self.context;
        let before = state.queued().1;
        let has_room = self.may_queue(0, delivery.message().size());
        let now = clock::tick(clock::now());
        let is_queued = has_room && state.handle_delivery(now, delivery, session_config);
        // The queue may have shrunk, if expired messages were removed.
        self.queued.resize(before, state.queued().1);
        if !is_queued {
            metrics.limits.queued.inc();
        }
        is_queued
    }

    /// Returns the number of non-shared subscriptions and of targets.
    #[cfg(test)]
    pub(crate) fn len(&self) -> (usize, usize) {
        let inner = self.tables();
        (inner.table.len(), inner.targets.len())
    }
}

impl RoutingTables {
    fn subscribe(&mut self, filter: &TopicFilter, target: usize, terms: SubscriptionParameters) -> bool {
        if filter.is_shared() {
            self.shared.subscribe(filter, target, terms).is_none()
        } else {
            self.table.subscribe(filter, target, terms).is_none()
        }
    }

    fn unsubscribe(&mut self, filter: &TopicFilter, target: usize) -> bool {
        if filter.is_shared() {
            self.shared.unsubscribe(filter, target)
        } else {
            self.table.unsubscribe(filter, target)
        }
    }
}

impl DeliveryTarget {
    fn is_offline(&self) -> bool {
        matches!(self, DeliveryTarget::Offline(_))
    }
}

/// A subscription that matches a message's topic.
struct SubscriptionMatch {
    target: usize,
    terms: SubscriptionParameters,
}

impl SubscriptionMatch {
    /// The key that groups subscriptions that share one copy of a message.
    fn delivery_key(&self) -> (usize, StreamId, bool) {
        (self.target, self.terms.stream, self.terms.is_mapped)
    }
}

fn merge<'a>(
    message: &Arc<Message>,
    matches: impl IntoIterator<Item = &'a SubscriptionMatch>,
    own: bool,
) -> Option<Delivery> {
    let mut merged: Option<Delivery> = None;
    for SubscriptionMatch { terms, .. } in matches {
        match &mut merged {
            Some(delivery) => delivery.merge(terms, own),
            None => merged = Delivery::new(message, terms, own),
        }
    }
    merged
}
