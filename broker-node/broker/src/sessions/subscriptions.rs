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
use revoq_ordering::{RequestId, RetainedSource, SnapshotMerger, Subscription, SubscriptionList};
use revoq_routing::{NewGroups, QosClasses, stable_hash};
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
use crate::router::{PublisherIdentity, PublisherTurns, SubscriptionLimit, TenantRouter, TenantStats};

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
    pub(crate) filters: SubscriptionList,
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
    /// The results of the finished parts of the packet that is being carried out.
    pub(super) finished_parts: Option<Box<FinishedParts>>,
}

/// The results of the first parts of a large SUBSCRIBE or UNSUBSCRIBE.
#[derive(Default)]
pub(super) struct FinishedParts {
    requests: Vec<RequestId>,
    reasons: Vec<ReasonCode>,
    is_taken_over: bool,
}

/// The result of a SUBSCRIBE or UNSUBSCRIBE, or of a part of one.
pub(crate) struct PartResult {
    /// Absent for an UNSUBSCRIBE.
    pub(crate) request: Option<RequestId>,
    /// The reason code for each filter, or `None` if another connection has the session.
    pub(crate) reasons: Option<Vec<ReasonCode>>,
}

impl FinishedParts {
    fn add(&mut self, result: PartResult) {
        self.requests.extend(result.request);
        self.is_taken_over |= result.reasons.is_none();
        self.reasons.extend(result.reasons.into_iter().flatten());
    }
}

/// A repeated subscription that must be stored only if retained messages match.
struct DeferredSubscription {
    request: RequestId,
    filter: TopicFilter,
    terms: SubscriptionParameters,
    response: oneshot::Sender<BoxFuture<'static, StoredSubscription>>,
}

/// A filter of a SUBSCRIBE that the router has accepted.
struct RoutedFilter {
    /// Its index among the request's filters.
    index: usize,
    filter: TopicFilter,
    terms: SubscriptionParameters,
    /// The terms of the subscription that it replaces.
    previous: Option<SubscriptionParameters>,
    /// The version of the node's retained messages.
    version: u64,
}

impl RoutedFilter {
    /// Whether it gets retained messages, according to Retain Handling ([MQTT-3.3.1-9] to [MQTT-3.3.1-11]). Shared
    /// subscriptions get none (section 4.8.2).
    fn wants_retained(&self) -> bool {
        self.terms.options.retain_handling.sends(self.previous.is_none()) && !self.filter.is_shared()
    }
}

/// A SUBSCRIBE, or a part of one, that has not been acknowledged yet.
pub(crate) struct PendingSubscribe {
    pub(crate) request: RequestId,
    /// The reason code for each filter, normally the granted QoS. `None` after a takeover.
    reasons: Option<Vec<ReasonCode>>,
    /// The filters that a limit of the tenant has refused.
    pub(crate) refused: Vec<(TopicFilter, SubscriptionLimit)>,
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
            filters: SubscriptionList::default(),
            snapshots: SnapshotMerger::default(),
            read: None,
            turn: MemoryTurn::default(),
            has_queue: storage.has_queue(),
            storage,
            has_forwarded: false,
            unchanged_in: None,
            deferred: Vec::new(),
            finished_parts: None,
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
        self.tenant_router.run_step(self.filters.len(), || {
            self.tenant_router.release_subscriptions(self.filters());
            self.tenant_router.remove_target(target, self.filters())
        })
    }

    /// Withdraws the client's interest from other nodes once it has disconnected.
    fn withdraw(&mut self) {
        if self.is_counted {
            self.tenant_router
                .run_step(self.filters.len(), || self.tenant_router.withdraw_filters(self.wanted()));
        }
        self.count(false);
    }

    fn announce_all(&self) -> Option<PeerAckFuture> {
        self.tenant_router.run_step(self.filters.len(), || self.tenant_router.announce_filters(self.wanted()))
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
        (state, self.announce_all())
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
        self.tenant_router.run_step(subscribed.len(), || {
            for RestoredSubscription { filter, terms, reads_after, .. } in subscribed {
                self.tenant_router.subscribe(&filter, target, terms);
                if let Some(after) = reads_after {
                    self.snapshots.resume(filter.clone(), terms, after, resumed_at);
                }
                self.filters.push(Subscription::new(filter, terms, None));
            }
        });
        self.announce_all()
    }

    /// Starts a SUBSCRIBE, or a part of one. [`ClientSubscriptions::poll_subscribed`] completes it.
    pub(crate) fn add(
        &mut self,
        entry: &Arc<ConnectionEntry>,
        filters: Vec<(TopicFilter, SubscriptionParameters)>,
        session: &Session,
    ) -> PendingSubscribe {
        let target = self.ensure_slot(entry);
        let request = self.snapshots.begin_request();
        let mut reasons = Vec::with_capacity(filters.len());
        let mut routed = Vec::with_capacity(filters.len());
        let mut new_groups = NewGroups::default();
        let mut refused = Vec::new();
        for (index, (filter, terms)) in filters.into_iter().enumerate() {
            if !self.rights.may_subscribe(&filter, terms.options.qos) {
                self.tenant_router.metrics().denials.subscribe.inc();
                reasons.push(ReasonCode::NotAuthorized);
                continue;
            }
            // Copy the filter: a slice would keep the whole SUBSCRIBE packet in memory.
            let filter = filter.detached();
            let version = match self.tenant_router.try_subscribe(&filter, target, terms, &mut new_groups) {
                Ok(version) => version,
                Err(limit) => {
                    refused.push((filter, limit));
                    reasons.push(ReasonCode::QuotaExceeded);
                    continue;
                }
            };
            let previous = self.filters.replace_terms(&filter, terms);
            let new = RoutedFilter { index, filter, terms, previous, version };
            if previous.is_none() {
                let reads_log = self.retained_sources(&new).contains(&Some(RetainedSource::Log));
                self.filters.push(Subscription::new(new.filter.clone(), terms, reads_log.then_some(request)));
            }
            routed.push(new);
            reasons.push(terms.granted());
        }
        self.end_replaced(&routed, session);
        let stored: VecDeque<_> = routed
            .iter()
            .filter_map(|new| Some((new.index, new.filter.clone(), self.store(request, new)?)))
            .collect();
        let peers_acked = self.announce(&routed);
        let lacks_retained = self.unchanged_in.clone().map(|log| {
            let filters = stored.iter().map(|(_, filter, _)| filter.as_str().to_owned()).collect();
            log.lacks_retained(entry.tenant.to_string(), filters).boxed()
        });
        PendingSubscribe { request, reasons: Some(reasons), refused, lacks_retained, stored, peers_acked }
    }

    /// Ends the subscriptions that a request replaces, before storage learns of it. Their retained messages restart
    /// from the beginning.
    fn end_replaced(&mut self, routed: &[RoutedFilter], session: &Session) {
        if routed.iter().any(|new| new.previous != Some(new.terms)) {
            self.begin_changes();
        }
        let repeated = routed.iter().filter(|new| new.previous.is_some());
        let changed = repeated.clone().filter(|new| new.previous != Some(new.terms));
        let changed: Vec<_> = changed.map(|new| new.filter.clone()).collect();
        if !changed.is_empty() {
            self.keep_in_flight(&changed, session);
        }
        self.snapshots.restart(repeated.filter(|new| new.wants_retained()).map(|new| &new.filter));
    }

    /// The stores from which a subscription gets retained messages.
    fn retained_sources(&self, new: &RoutedFilter) -> [Option<RetainedSource>; 2] {
        if new.wants_retained() { self.storage.retained_sources(&new.filter, new.version) } else { [None; 2] }
    }

    /// Starts the snapshot of a subscription, and submits the subscription to storage or defers that.
    fn store(
        &mut self,
        request: RequestId,
        new: &RoutedFilter,
    ) -> Option<BoxFuture<'static, StoredSubscription>> {
        let RoutedFilter { filter, terms, .. } = new;
        let sources = self.retained_sources(new);
        sources.into_iter().flatten().for_each(|source| self.snapshots.add(source, filter.clone(), *terms));
        if self.unchanged_in.is_none() {
            return self.storage.subscribe(filter, *terms, new.previous.is_none());
        }
        let may_be_stored =
            sources.contains(&Some(RetainedSource::Log)) && terms.options.qos > QoS::AtMostOnce;
        may_be_stored.then(|| self.defer(request, filter.clone(), *terms))
    }

    /// Announces a request's subscriptions to other nodes, and then withdraws those that they replace.
    fn announce(&self, routed: &[RoutedFilter]) -> Option<PeerAckFuture> {
        let interest = |new: &RoutedFilter, terms| wants(&new.filter, terms, self.has_queue);
        let before = |new: &RoutedFilter| new.previous.map(|terms| interest(new, terms));
        let changed = routed.iter().filter(|new| before(new) != Some(interest(new, new.terms)));
        let announced = changed.clone().map(|new| (&new.filter, interest(new, new.terms)));
        let peers_acked = self.tenant_router.announce_filters(announced);
        self.tenant_router.withdraw_filters(changed.filter_map(|new| Some((&new.filter, before(new)?))));
        peers_acked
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
    /// determined. Returns the reason codes for the SUBACK, or `None` if another connection has the session. The
    /// request's messages then wait for [`ClientSubscriptions::finish_packet`].
    pub(crate) fn poll_subscribed(
        &mut self,
        cx: &mut Context<'_>,
        subscribe: &mut PendingSubscribe,
        session: &mut Session,
    ) -> Poll<Option<Vec<ReasonCode>>> {
        ready!(self.poll_deferred(cx, subscribe));
        ready!(self.poll_stored(cx, subscribe));
        if let Some(peers_acked) = &mut subscribe.peers_acked {
            ready!(peers_acked.poll_unpin(cx));
            subscribe.peers_acked = None;
        }
        self.snapshots.begin_reading(subscribe.request);
        self.poll_snapshots(cx, session);
        if self.snapshots.settle(subscribe.request) {
            Poll::Ready(subscribe.reasons.take())
        } else {
            Poll::Pending
        }
    }

    /// Handles the responses of storage, and waits for the last one.
    fn poll_stored(&mut self, cx: &mut Context<'_>, subscribe: &mut PendingSubscribe) -> Poll<()> {
        let mut rejected = Vec::new();
        let mut taken_over = Vec::new();
        while let Some((index, filter, response)) = subscribe.stored.front_mut()
            && let Poll::Ready(response) = response.poll_unpin(cx)
        {
            match response {
                StoredSubscription::Stored(None) => {}
                StoredSubscription::Stored(Some(start)) => {
                    self.snapshots.set_queue_start(subscribe.request, filter, start);
                }
                StoredSubscription::Rejected(reason) => {
                    subscribe.reasons.iter_mut().for_each(|reasons| reasons[*index] = reason);
                    rejected.push(filter.clone());
                    if reason == ReasonCode::QuotaExceeded {
                        subscribe.refused.push((filter.clone(), SubscriptionLimit::Log));
                    }
                }
                StoredSubscription::TakenOver => {
                    subscribe.reasons = None;
                    taken_over.push(filter.clone());
                }
            }
            subscribe.stored.pop_front();
        }
        self.remove(&rejected);
        self.snapshots.remove(&taken_over);
        if subscribe.stored.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Keeps the result of a part until the last part of its packet is finished.
    pub(crate) fn finish_part(&mut self, result: PartResult) {
        self.finished_parts.get_or_insert_default().add(result);
    }

    /// Finishes a packet with the result of its last part, and lets its messages follow the response. Returns the
    /// reason codes for that, or `None` if another connection has the session.
    pub(crate) fn finish_packet(&mut self, result: PartResult) -> Option<Vec<ReasonCode>> {
        let mut parts = self.finished_parts.take().map_or_default(|parts| *parts);
        parts.add(result);
        for request in parts.requests {
            let is_settled = self.snapshots.acknowledge(request);
            debug_assert!(is_settled, "a part is finished once it is settled");
        }
        (!parts.is_taken_over).then_some(parts.reasons)
    }

    /// Keeps the in-flight messages of subscriptions that the client is about to remove or change.
    pub(crate) fn keep_in_flight(&mut self, filters: &[TopicFilter], session: &Session) {
        self.storage.keep_in_flight(filters, session, &mut self.snapshots.progress);
    }

    /// Removes subscriptions. Returns a reason code for each filter, and the response of storage that the
    /// UNSUBACK must wait for, if any.
    pub(crate) fn remove(&mut self, filters: &[TopicFilter]) -> (Vec<ReasonCode>, Option<StorageResponse>) {
        let mut last = None;
        let mut reasons = Vec::with_capacity(filters.len());
        for filter in filters {
            let Some((target, removed)) = self.target.zip(self.filters.remove(filter)) else {
                reasons.push(ReasonCode::NoSubscriptionExisted);
                continue;
            };
            self.tenant_router.unsubscribe(filter, target);
            self.tenant_router.release_subscriptions(std::iter::once(filter));
            let interest = wants(filter, removed.terms, self.has_queue);
            self.tenant_router.withdraw_filters(std::iter::once((filter, interest)));
            self.begin_changes();
            last = self.storage.unsubscribe(filter);
            reasons.push(ReasonCode::Success);
        }
        let removed = filters.iter().zip(&reasons).filter(|(_, reason)| **reason == ReasonCode::Success);
        self.snapshots.remove(removed.map(|(filter, _)| filter));
        (reasons, last)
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
