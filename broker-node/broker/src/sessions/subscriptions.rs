//! One client's subscriptions, and its slot in its tenant's router.
//!
//! Most devices repeat their subscriptions when they resume a session. Such a SUBSCRIBE changes nothing in the
//! message log unless retained messages match, whose delivery the log must track. Its commands are therefore
//! deferred, and dropped if a read finds no such message. The first change submits all deferred commands, so the
//! log receives commands in the order of the packets.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::{Principal, View};
use revoq_message_log::Position;
use revoq_mqtt::{ClientId, Meant, QoS, ReasonCode, TopicFilter};
use revoq_ordering::{RequestId, RetainedSource, SnapshotMerger, Subscription};
use revoq_routing::{QosClasses, stable_hash};
use revoq_session::{
    Delivery, Message, PublishAckToken, PublishTurns, Session, SessionState, SubscriptionParameters,
    TopicMaps,
};
use tokio::sync::oneshot;

use super::deliveries::PendingRead;
use super::storage::{LocalStorage, SessionStorage, StoredSubscription};
use crate::access::{ClientRights, RightsUpdate};
use crate::log_client::{
    LogClient, MemoryTurn, PendingAcknowledgement, PendingPublish, RestoredSubscription, SessionClaim,
    StorageResponse,
};
use crate::mesh::{PeerAckFuture, SubscriptionInterest};
use crate::registry::ConnectionEntry;
use crate::router::{PublisherIdentity, PublisherTurns, TenantRouter, TenantStats};

/// A client's subscriptions. Dropping this removes them all.
pub(crate) struct ClientSubscriptions {
    pub(crate) tenant_router: Arc<TenantRouter>,
    /// The client's slot. Allocated on the first subscription, because most devices only publish.
    target: Option<usize>,
    /// The key by which shared subscriptions may select a member for this client's messages.
    publisher: u64,
    is_counted: bool,
    /// The client's permissions.
    pub(crate) rights: ClientRights,
    pub(crate) filters: Vec<Subscription>,
    pub(crate) snapshots: SnapshotMerger,
    /// The read of retained messages that storage has not answered yet.
    pub(crate) read: Option<Box<PendingRead>>,
    /// The turn to read a retained page again for which there was no memory.
    pub(crate) turn: MemoryTurn,
    pub(crate) storage: Box<dyn SessionStorage>,
    /// Whether storage queues the client's QoS 1 and 2 messages, so that the router must not deliver them.
    has_queue: bool,
    /// Whether a message from this client was sent to another node.
    pub(crate) has_forwarded: bool,
    /// The log that has exactly these subscriptions, all [settled](LogClient::are_settled), until the first change.
    pub(crate) unchanged_in: Option<Arc<LogClient>>,
    deferred: Vec<DeferredSubscription>,
}

/// A repeated subscription that must be stored only if retained messages match.
struct DeferredSubscription {
    request: RequestId,
    filter: TopicFilter,
    terms: SubscriptionParameters,
    response: oneshot::Sender<BoxFuture<'static, StoredSubscription>>,
}

/// A SUBSCRIBE that has not been acknowledged yet.
pub(crate) struct PendingSubscribe {
    request: RequestId,
    /// The reason code for each filter, normally the granted QoS. `None` after a takeover.
    reasons: Option<Vec<ReasonCode>>,
    /// Resolves to whether the request's deferred subscriptions need not be stored.
    lacks_retained: Option<BoxFuture<'static, bool>>,
    /// The responses of storage, each with its filter's index in `reasons`.
    stored: VecDeque<(usize, TopicFilter, BoxFuture<'static, StoredSubscription>)>,
    /// Resolves when other nodes know of the subscriptions.
    peers_acked: Option<PeerAckFuture>,
}

impl ClientSubscriptions {
    /// Creates an empty set of subscriptions for a client with these rights.
    pub(crate) fn new(
        tenant_router: Arc<TenantRouter>,
        client_id: &ClientId,
        rights: ClientRights,
        storage: Box<dyn SessionStorage>,
    ) -> ClientSubscriptions {
        let mut new = ClientSubscriptions {
            tenant_router,
            target: None,
            publisher: stable_hash(client_id.as_bytes()),
            is_counted: false,
            rights,
            filters: Vec::new(),
            snapshots: SnapshotMerger::default(),
            read: None,
            turn: MemoryTurn::default(),
            has_queue: storage.has_queue(),
            storage,
            has_forwarded: false,
            unchanged_in: None,
            deferred: Vec::new(),
        };
        new.count(true);
        new
    }

    pub(crate) fn all(&self) -> &[Subscription] {
        &self.filters
    }

    fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.filters.iter().map(|subscription| &subscription.filter)
    }

    /// Whether storage keeps the client's QoS 1 and 2 messages until it is told that they are finished.
    pub(crate) fn has_queue(&self) -> bool {
        self.has_queue
    }

    /// Returns each filter, with the messages that other nodes should forward for it.
    fn wanted(&self) -> impl Iterator<Item = (&TopicFilter, SubscriptionInterest)> {
        self.filters
            .iter()
            .map(|Subscription { filter, terms, .. }| (filter, wants(filter, *terms, self.has_queue)))
    }

    fn ensure_slot(&mut self, entry: &Arc<ConnectionEntry>) -> usize {
        *self.target.get_or_insert_with(|| {
            if self.has_queue {
                self.tenant_router.add_replicated_connection(entry)
            } else {
                self.tenant_router.add_connection(entry)
            }
        })
    }

    /// Adds the client to the count of connected clients, or removes it.
    fn count(&mut self, is_counted: bool) {
        match (self.is_counted, is_counted) {
            (false, true) => _ = self.tenant_router.stats.clients.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.tenant_router.stats.clients.fetch_sub(1, Ordering::Relaxed),
            (true, true) | (false, false) => {}
        }
        self.is_counted = is_counted;
    }

    /// Ends the session. Transferable messages, including those queued while the client was offline, go to
    /// other members of their groups.
    pub(crate) fn end(mut self, transferable: impl IntoIterator<Item = Delivery>) {
        let queued = self.remove_from_router().into_iter().flat_map(|state| state.into_transferable());
        for delivery in transferable.into_iter().chain(queued).filter(Delivery::is_transferable) {
            self.tenant_router.transfer(&delivery);
        }
    }

    fn remove_from_router(&mut self) -> Option<Box<SessionState>> {
        self.withdraw();
        let target = self.target.take()?;
        self.tenant_router.release_subscriptions(self.filters());
        self.tenant_router.remove_target(target, self.filters())
    }

    /// Withdraws the client's interest from other nodes once it has disconnected.
    fn withdraw(&mut self) {
        if self.is_counted {
            self.tenant_router.withdraw_filters(self.wanted());
        }
        self.count(false);
    }

    /// Takes the client's claim in the message log after the connection has ended.
    pub(super) fn take_claim(&mut self) -> Option<SessionClaim> {
        std::mem::replace(&mut self.storage, Box::new(LocalStorage)).into_claim()
    }

    /// The client's claim in the message log, if it has one.
    pub(crate) fn claim(&self) -> Option<&SessionClaim> {
        self.storage.claim()
    }

    /// The router of the client's tenant.
    pub(crate) fn tenant_router(&self) -> &Arc<TenantRouter> {
        &self.tenant_router
    }

    /// Stores the session when the client goes offline. From now on, the session queues its messages.
    pub(crate) fn set_offline(&mut self, entry: &Arc<ConnectionEntry>, state: Box<SessionState>) {
        self.withdraw();
        let target = *self.target.get_or_insert_with(|| self.tenant_router.add_connection(entry));
        self.tenant_router.set_offline(target, entry, state);
    }

    /// Resumes the session when the client reconnects. The CONNACK must wait for the returned future.
    pub(crate) fn resume(
        &mut self,
        entry: &Arc<ConnectionEntry>,
    ) -> (Option<Box<SessionState>>, Option<PeerAckFuture>) {
        self.count(true);
        let state = self.target.and_then(|target| self.tenant_router.resume(target, entry));
        (state, self.tenant_router.announce_filters(self.wanted()))
    }

    /// Restores subscriptions from the log when the client reconnects. Their remaining retained messages follow
    /// the messages that were queued up to `resumed_at`. The CONNACK must wait for the returned future.
    /// The caller must have [reserved](TenantRouter::reserve_subscriptions) their memory.
    pub(super) fn restore(
        &mut self,
        entry: &Arc<ConnectionEntry>,
        subscribed: Vec<RestoredSubscription>,
        resumed_at: Position,
    ) -> Option<PeerAckFuture> {
        let target = self.ensure_slot(entry);
        for RestoredSubscription { filter, terms, reads_after, .. } in subscribed {
            self.tenant_router.subscribe(&filter, target, terms);
            if let Some(after) = reads_after {
                self.snapshots.resume(filter.clone(), terms, after, resumed_at);
            }
            self.filters.push(Subscription::new(filter, terms, None));
        }
        self.tenant_router.announce_filters(self.wanted())
    }

    /// Starts a SUBSCRIBE. [`ClientSubscriptions::poll_subscribed`] completes it.
    pub(crate) fn add(
        &mut self,
        entry: &Arc<ConnectionEntry>,
        filters: Vec<(TopicFilter, SubscriptionParameters)>,
        session: &Session,
    ) -> PendingSubscribe {
        let target = self.ensure_slot(entry);
        let request = self.snapshots.begin_request();
        let mut reasons = Vec::with_capacity(filters.len());
        let mut stored = VecDeque::new();
        let mut known = self.filters.len();
        let mut replaced = Vec::new();
        for (filter, terms) in filters {
            if !self.rights.may_subscribe(&filter, terms.options.qos) {
                self.tenant_router.metrics().denials.subscribe.inc();
                reasons.push(ReasonCode::NotAuthorized);
                continue;
            }
            // Copy the filter: a slice would keep the whole SUBSCRIBE packet in memory.
            let filter = filter.detached();
            let Some((is_new, version)) = self.tenant_router.try_subscribe(&filter, target, terms) else {
                reasons.push(ReasonCode::QuotaExceeded);
                continue;
            };
            let index = if is_new { None } else { self.filters().position(|other| *other == filter) };
            if index.is_none_or(|index| self.filters[index].terms != terms) {
                self.begin_changes();
            }
            if let Some(index) = index {
                let previous = std::mem::replace(&mut self.filters[index].terms, terms);
                if previous != terms {
                    self.keep_in_flight(std::slice::from_ref(&filter), session);
                }
                let before = wants(&filter, previous, self.has_queue);
                if before != wants(&filter, terms, self.has_queue) && index < known {
                    // Announce the filter to other nodes as a new subscription, then withdraw the old subscription.
                    known -= 1;
                    self.filters.swap(index, known);
                    replaced.push((filter.clone(), before));
                }
            }
            let reads_log = self.begin_retained(&filter, terms, is_new, version);
            if index.is_none() {
                self.filters.push(Subscription::new(filter.clone(), terms, reads_log.then_some(request)));
            }
            let response = match self.unchanged_in {
                None => self.storage.subscribe(&filter, terms, is_new),
                Some(_) if reads_log && terms.options.qos > QoS::AtMostOnce => {
                    Some(self.defer(request, filter.clone(), terms))
                }
                Some(_) => None,
            };
            stored.extend(response.map(|response| (reasons.len(), filter, response)));
            reasons.push(terms.granted());
        }
        let peers_acked = self.tenant_router.announce_filters(self.wanted().skip(known));
        self.tenant_router.withdraw_filters(replaced.iter().map(|(filter, wants)| (filter, *wants)));
        let lacks_retained = self.unchanged_in.clone().map(|log| {
            let filters = stored.iter().map(|(_, filter, _)| filter.as_str().to_owned()).collect();
            log.lacks_retained(entry.tenant.to_string(), filters).boxed()
        });
        PendingSubscribe { request, reasons: Some(reasons), lacks_retained, stored, peers_acked }
    }

    fn defer(
        &mut self,
        request: RequestId,
        filter: TopicFilter,
        terms: SubscriptionParameters,
    ) -> BoxFuture<'static, StoredSubscription> {
        let (response, submitted) = oneshot::channel();
        self.deferred.push(DeferredSubscription { request, filter, terms, response });
        Box::pin(async move {
            match submitted.await {
                Ok(response) => response.await,
                Err(_) => StoredSubscription::Stored(None),
            }
        })
    }

    /// Submits the deferred subscriptions. All later ones are submitted at once.
    fn begin_changes(&mut self) {
        self.unchanged_in = None;
        for DeferredSubscription { filter, terms, response, .. } in std::mem::take(&mut self.deferred) {
            if let Some(stored) = self.storage.subscribe(&filter, terms, false) {
                // The receiver is gone only if the connection has ended.
                drop(response.send(stored));
            }
        }
    }

    /// Waits until the deferred subscriptions of a request are dropped or submitted.
    fn poll_deferred(&mut self, cx: &mut Context<'_>, subscribe: &mut PendingSubscribe) -> Poll<()> {
        let Some(lacks_retained) = &mut subscribe.lacks_retained else { return Poll::Ready(()) };
        if self.unchanged_in.is_some() && ready!(lacks_retained.poll_unpin(cx)) {
            for repeated in self.deferred.extract_if(.., |repeated| repeated.request == subscribe.request) {
                self.snapshots.skip_log(repeated.request, &repeated.filter);
            }
            self.deferred.shrink_to_fit();
        } else {
            self.begin_changes();
        }
        subscribe.lacks_retained = None;
        Poll::Ready(())
    }

    /// Waits until storage and the other nodes have the subscriptions, and their retained messages are
    /// determined. Returns the reason codes for the SUBACK, or `None` if another connection has the session.
    pub(crate) fn poll_subscribed(
        &mut self,
        cx: &mut Context<'_>,
        subscribe: &mut PendingSubscribe,
        session: &mut Session,
    ) -> Poll<Option<Vec<ReasonCode>>> {
        ready!(self.poll_deferred(cx, subscribe));
        while let Some((index, filter, response)) = subscribe.stored.front_mut() {
            match ready!(response.poll_unpin(cx)) {
                StoredSubscription::Stored(None) => {}
                StoredSubscription::Stored(Some(start)) => {
                    self.snapshots.set_queue_start(subscribe.request, filter, start);
                }
                StoredSubscription::Rejected(reason) => {
                    subscribe.reasons.iter_mut().for_each(|reasons| reasons[*index] = reason);
                    self.remove(std::slice::from_ref(filter));
                }
                StoredSubscription::TakenOver => {
                    subscribe.reasons = None;
                    self.snapshots.remove(filter);
                }
            }
            subscribe.stored.pop_front();
        }
        if let Some(peers_acked) = &mut subscribe.peers_acked {
            ready!(peers_acked.poll_unpin(cx));
            subscribe.peers_acked = None;
        }
        self.snapshots.begin_reading(subscribe.request);
        self.poll_snapshots(cx, session);
        if self.snapshots.acknowledge(subscribe.request) {
            Poll::Ready(subscribe.reasons.take())
        } else {
            Poll::Pending
        }
    }

    /// Keeps the in-flight messages of subscriptions that the client is about to remove or change.
    pub(crate) fn keep_in_flight(&mut self, filters: &[TopicFilter], session: &Session) {
        self.storage.keep_in_flight(filters, session, &mut self.snapshots.progress);
    }

    /// Removes subscriptions. Returns a reason code for each filter, and the response of storage that the
    /// UNSUBACK must wait for, if any.
    pub(crate) fn remove(&mut self, filters: &[TopicFilter]) -> (Vec<ReasonCode>, Option<StorageResponse>) {
        let mut last = None;
        let remove = |filter: &TopicFilter| {
            if !self.target.is_some_and(|target| self.tenant_router.unsubscribe(filter, target)) {
                return ReasonCode::NoSubscriptionExisted;
            }
            if let Some(index) = self.filters.iter().position(|other| other.filter == *filter) {
                let terms = self.filters.remove(index).terms;
                self.tenant_router.release_subscriptions(std::iter::once(filter));
                let interest = wants(filter, terms, self.has_queue);
                self.tenant_router.withdraw_filters(std::iter::once((filter, interest)));
            }
            self.begin_changes();
            last = self.storage.unsubscribe(filter);
            self.snapshots.remove(filter);
            ReasonCode::Success
        };
        (filters.iter().map(remove).collect(), last)
    }

    /// Removes the subscriptions that are no longer authorized, and returns their filters.
    pub(crate) fn remove_unauthorized(&mut self) -> Vec<TopicFilter> {
        let denied =
            self.filters.iter().filter(|old| !self.rights.may_subscribe(&old.filter, old.terms.options.qos));
        let denied: Vec<_> = denied.map(|old| old.filter.clone()).collect();
        self.remove(&denied);
        denied
    }

    /// Updates the client's rights; see [`ClientRights::renew`]. The old rights remain if the new rights
    /// would change the meaning of the client's subscriptions.
    pub(crate) fn renew(&mut self, view: &View, principal: &Principal, client_id: &ClientId) -> RightsUpdate {
        let mut rights = self.rights.clone();
        let renewed = rights.renew(view, principal, client_id);
        if renewed == RightsUpdate::Changed && self.are_remapped_by(rights.topic_maps()) {
            return RightsUpdate::TopicsRemapped;
        }
        self.rights = rights;
        renewed
    }

    /// Whether these topic maps would change the meaning of the client's subscriptions.
    pub(crate) fn are_remapped_by(&self, after: &TopicMaps) -> bool {
        let before = self.rights.topic_maps();
        before != after
            && self
                .filters
                .iter()
                .any(|Subscription { filter, terms, .. }| is_remapped(filter, terms, before, after))
    }

    /// Whether the client has a subscription below these topic levels, before topic mapping. An example is
    /// `v1/devices/me/#`.
    pub(crate) fn has_filter_below(&self, levels: &str) -> bool {
        let topic_maps = self.rights.topic_maps();
        self.filters.iter().any(|Subscription { filter, terms, .. }| {
            topic_maps.is_called_below(filter, terms.is_mapped, levels)
        })
    }

    /// Abandons a message that the client may no longer receive. If it came through a shared subscription,
    /// another member gets it.
    pub(crate) fn abandon(&self, delivery: &Delivery) {
        if delivery.is_transferable() {
            self.tenant_router.transfer(delivery);
        }
    }

    /// Starts reading retained messages for a subscription, according to Retain Handling ([MQTT-3.3.1-9] to
    /// [MQTT-3.3.1-11]). A repeated subscription restarts from the beginning. Shared subscriptions get no
    /// retained messages (section 4.8.2). Returns whether any are read from the log.
    fn begin_retained(
        &mut self,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
        is_new: bool,
        version: u64,
    ) -> bool {
        if !terms.options.retain_handling.sends(is_new) || filter.is_shared() {
            return false;
        }
        if !is_new {
            self.snapshots.restart(filter);
        }
        let sources = self.storage.retained_sources(filter, version);
        sources.into_iter().flatten().for_each(|source| self.snapshots.add(source, filter.clone(), terms));
        sources.contains(&Some(RetainedSource::Log))
    }

    /// The number of messages queued while the client is offline.
    pub(crate) fn queued_count(&self) -> usize {
        self.target.map_or(0, |target| self.tenant_router.queued_count(target))
    }

    /// The client's identity as a publisher.
    pub(crate) fn publisher(&self) -> PublisherIdentity {
        PublisherIdentity { target: self.target, key: self.publisher }
    }

    /// Whether the client's tenant has a rate quota.
    #[inline]
    pub(crate) fn has_quota(&self) -> bool {
        self.tenant_router.has_quota()
    }

    /// Returns the client's turns under that quota.
    #[cold]
    pub(crate) fn publish_turns(&self, entry: &Arc<ConnectionEntry>) -> Box<dyn PublishTurns> {
        let entry = entry.clone();
        Box::new(PublisherTurns::new(self.tenant_router.clone(), move || entry.gate.wake()))
    }

    /// Returns the statistics of the client's tenant.
    #[inline]
    pub(crate) fn stats(&self) -> &TenantStats {
        &self.tenant_router.stats
    }

    /// Authorizes a message and submits it to storage. Returns the message if the client may not publish it.
    #[inline]
    pub(crate) fn authorize_and_submit(
        &self,
        entry: &ConnectionEntry,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
    ) -> Result<PendingPublish, Arc<Message>> {
        if message.topic().is_reserved_for(entry.client_id.as_bytes()) {
            return Err(message);
        }
        if !self.rights.may_publish(&message) {
            self.tenant_router.metrics().denials.publish.inc();
            return Err(message);
        }
        self.tenant_router.copy_to_taps(&message, Some((entry.device.as_ref(), &entry.client_id)));
        // Only MQTT 5.0 can tell the publisher that the retained store is full.
        let must_retain = message.retain() && token.is_some() && entry.version.is_v5();
        Ok(self.storage.submit(&self.tenant_router, self.publisher(), message, token, must_retain))
    }

    /// Routes a message that is ready.
    #[inline]
    pub(crate) fn route(&mut self, publish: PendingPublish) -> PendingAcknowledgement {
        let (acknowledgement, is_forwarded) = publish.route(&self.tenant_router, self.publisher());
        self.has_forwarded |= is_forwarded;
        acknowledgement
    }

    /// Whether storage accepts more messages from the client.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.storage.has_room()
    }
}

/// Whether a subscription made under the topic maps `before` has a different meaning under `after`.
pub(super) fn is_remapped(
    filter: &TopicFilter,
    terms: &SubscriptionParameters,
    before: &TopicMaps,
    after: &TopicMaps,
) -> bool {
    let client_filter = before.called_filter(filter).filter(|_| terms.is_mapped);
    match after.meant_filter(client_filter.as_ref().unwrap_or(filter)) {
        Meant::Same => terms.is_mapped,
        Meant::Other(meant) => !terms.is_mapped || meant != *filter,
        Meant::Nothing => true,
    }
}

/// The messages that other nodes should forward for a subscription. Stored messages come from the log
/// instead.
fn wants(filter: &TopicFilter, terms: SubscriptionParameters, has_queue: bool) -> SubscriptionInterest {
    let is_stored = has_queue && terms.options.qos > QoS::AtMostOnce;
    let classes = if is_stored { QosClasses { qos_0: true, qos_1_2: false } } else { QosClasses::EVERYTHING };
    SubscriptionInterest { classes, member_qos: filter.is_shared().then_some(terms.options.qos) }
}

impl Drop for ClientSubscriptions {
    fn drop(&mut self) {
        self.remove_from_router();
    }
}
