//! One client's subscriptions, and its slot in its tenant's router.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use revoq_credentials::{Principal, View};
use revoq_message_log::Position;
use revoq_mqtt::{ClientId, Meant, QoS, ReasonCode, TopicFilter};
use revoq_routing::{QosClasses, stable_hash};
use revoq_session::{
    Delivery, Message, MonotonicMillis, SessionState, StreamId, SubscriptionParameters, TopicMaps,
};
use tokio::sync::oneshot;

use super::log_client::{LogCommandResult, RestoredSubscription, RetainedPage, SessionClaim};
use super::mesh::PeerAckFuture;
use super::retained::RetainedCursor;
use super::sys_stats::{SYS, TenantStats};
use super::{PublisherIdentity, TenantRouter};
use crate::access::{ClientRights, ConnectionEntry, RightsUpdate};

/// The maximum number of retained messages per read.
const RETAINED_PAGE: usize = 32;

/// A client's subscriptions. Dropping this removes them all.
pub(crate) struct ClientSubscriptions {
    tenant_router: Arc<TenantRouter>,
    /// The client's slot. Allocated on the first subscription, because most devices only publish.
    target: Option<usize>,
    /// The key by which shared subscriptions may select a member for this client's messages.
    publisher: u64,
    is_counted: bool,
    /// The client's permissions.
    pub(crate) rights: ClientRights,
    filters: Vec<(TopicFilter, SubscriptionParameters)>,
    /// Subscriptions with retained messages still to read. At most one cursor per filter and store.
    cursors: VecDeque<RetainedCursor>,
    /// The client's claim in the message log. `None` if this node stores the session.
    pub(crate) claim: Option<Box<SessionClaim>>,
}

/// The result of a SUBSCRIBE.
pub(crate) struct SubscribeOutcome {
    /// The reason code for each filter, normally the granted QoS.
    pub(crate) reasons: Vec<ReasonCode>,
    /// Resolves when other nodes know of the subscriptions. The SUBACK waits for it.
    pub(crate) peers_acked: Option<PeerAckFuture>,
    /// The log's responses, each with its filter's index in `reasons`. The SUBACK waits for these too.
    pub(crate) log_results: Vec<(usize, TopicFilter, oneshot::Receiver<LogCommandResult>)>,
}

impl ClientSubscriptions {
    /// Creates an empty set of subscriptions for a client with these rights.
    pub(crate) fn new(
        tenant_router: Arc<TenantRouter>,
        client_id: &ClientId,
        rights: ClientRights,
    ) -> ClientSubscriptions {
        let mut new = ClientSubscriptions {
            tenant_router,
            target: None,
            publisher: stable_hash(client_id.as_bytes()),
            is_counted: false,
            rights,
            filters: Vec::new(),
            cursors: VecDeque::new(),
            claim: None,
        };
        new.count(true);
        new
    }

    fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.filters.iter().map(|(filter, _)| filter)
    }

    /// Whether the message log stores the session.
    fn is_replicated(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.is_persistent())
    }

    /// Returns each filter, with the messages that other nodes should forward for it.
    fn wanted(&self) -> impl Iterator<Item = (&TopicFilter, QosClasses)> {
        let is_replicated = self.is_replicated();
        self.filters.iter().map(move |(filter, terms)| (filter, wants(*terms, is_replicated)))
    }

    fn ensure_slot(&mut self, entry: &Arc<ConnectionEntry>) -> usize {
        let is_replicated = self.is_replicated();
        *self.target.get_or_insert_with(|| {
            if is_replicated {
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
        self.tenant_router.remove_target(self.target.take()?, self.filters())
    }

    /// Withdraws the client's interest from other nodes once it has disconnected.
    fn withdraw(&mut self) {
        if self.is_counted {
            self.tenant_router.withdraw_filters(self.wanted());
        }
        self.count(false);
    }

    /// Takes the client's claim in the message log after the connection has ended.
    pub(crate) fn take_claim(&mut self) -> Option<Box<SessionClaim>> {
        if self.claim.is_some() {
            // The announced interest depends on the claim, so withdraw it first.
            self.withdraw();
        }
        self.claim.take()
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

    /// Restores subscriptions from the log when the client reconnects. The CONNACK must wait for the returned
    /// future.
    pub(crate) fn restore(
        &mut self,
        entry: &Arc<ConnectionEntry>,
        subscribed: Vec<RestoredSubscription>,
    ) -> Option<PeerAckFuture> {
        let target = self.ensure_slot(entry);
        for RestoredSubscription { filter, terms, reads_after, .. } in subscribed {
            self.tenant_router.subscribe(&filter, target, terms);
            if let Some(after) = reads_after {
                let mut cursor = RetainedCursor::from_log(filter.clone(), terms);
                after.into_iter().for_each(|after| cursor.advance(after));
                self.cursors.push_back(cursor);
            }
            self.filters.push((filter, terms));
        }
        self.tenant_router.announce_filters(self.wanted())
    }

    pub(crate) fn add(
        &mut self,
        entry: &Arc<ConnectionEntry>,
        filters: Vec<(TopicFilter, SubscriptionParameters)>,
    ) -> SubscribeOutcome {
        let target = self.ensure_slot(entry);
        let mut reasons = Vec::with_capacity(filters.len());
        let (mut known, is_replicated) = (self.filters.len(), self.is_replicated());
        let (mut log_results, mut replaced) = (Vec::new(), Vec::new());
        for (filter, terms) in filters {
            if !self.rights.may_subscribe(&filter, terms.options.qos) {
                self.tenant_router.count_denied_subscription();
                reasons.push(ReasonCode::NotAuthorized);
                continue;
            }
            // Copy the filter: a slice would keep the whole SUBSCRIBE packet in memory.
            let filter = filter.detached();
            let is_new = self.tenant_router.subscribe(&filter, target, terms);
            if let Some(claim) = &self.claim
                && let Some(log_result) = claim.subscribe(&filter, terms)
            {
                log_results.push((reasons.len(), filter.clone(), log_result));
            }
            let index = self.filters.iter().position(|(other, _)| !is_new && *other == filter);
            if let Some(index) = index {
                let (_, before) = std::mem::replace(&mut self.filters[index], (filter.clone(), terms));
                let before = wants(before, is_replicated);
                if index < known && before != wants(terms, is_replicated) {
                    // Announce the filter to other nodes as a new subscription, then withdraw the old
                    // subscription.
                    known -= 1;
                    self.filters.swap(index, known);
                    replaced.push((filter.clone(), before));
                }
            } else {
                self.filters.push((filter.clone(), terms));
            }
            self.begin_retained(filter, terms, is_new);
            reasons.push(terms.granted());
        }
        let peers_acked = self.tenant_router.announce_filters(self.wanted().skip(known));
        self.tenant_router.withdraw_filters(replaced.iter().map(|(filter, wants)| (filter, *wants)));
        SubscribeOutcome { reasons, peers_acked, log_results }
    }

    /// Removes subscriptions. Returns a reason code for each filter, and any log responses that the UNSUBACK
    /// must wait for.
    pub(crate) fn remove(
        &mut self,
        filters: &[TopicFilter],
    ) -> (Vec<ReasonCode>, Vec<oneshot::Receiver<LogCommandResult>>) {
        let mut log_results = Vec::new();
        let Some(target) = self.target else {
            return (vec![ReasonCode::NoSubscriptionExisted; filters.len()], log_results);
        };
        let is_replicated = self.is_replicated();
        let remove = |filter: &TopicFilter| {
            if !self.tenant_router.unsubscribe(filter, target) {
                return ReasonCode::NoSubscriptionExisted;
            }
            if let Some(index) = self.filters.iter().position(|(other, _)| other == filter) {
                let (filter, terms) = self.filters.remove(index);
                self.tenant_router.withdraw_filters(std::iter::once((&filter, wants(terms, is_replicated))));
            }
            log_results.extend(self.claim.as_ref().and_then(|claim| claim.unsubscribe(filter)));
            self.cursors.retain(|cursor| cursor.filter != *filter);
            ReasonCode::Success
        };
        (filters.iter().map(remove).collect(), log_results)
    }

    /// Removes the subscriptions that are no longer authorized, and returns their filters.
    pub(crate) fn remove_unauthorized(&mut self) -> Vec<TopicFilter> {
        let may =
            |filter, terms: &SubscriptionParameters| self.rights.may_subscribe(filter, terms.options.qos);
        let denied = self.filters.iter().filter(|(filter, terms)| !may(filter, terms));
        let denied: Vec<_> = denied.map(|(filter, _)| filter.clone()).collect();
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
            && self.filters.iter().any(|(filter, terms)| is_remapped((filter, terms), before, after))
    }

    /// Whether the client has a subscription below these topic levels, before topic mapping. An example is
    /// `v1/devices/me/#`.
    pub(crate) fn has_filter_below(&self, levels: &str) -> bool {
        let topic_maps = self.rights.topic_maps();
        self.filters.iter().any(|(filter, terms)| topic_maps.is_called_below(filter, terms.is_mapped, levels))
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
    /// retained messages (section 4.8.2).
    fn begin_retained(&mut self, filter: TopicFilter, terms: SubscriptionParameters, is_new: bool) {
        if terms.options.retain_handling.sends(is_new) && !filter.is_shared() {
            self.cursors.retain(|cursor| cursor.filter != filter);
            // Under `$SYS`, the node's statistics are local and the states of bridges are in the log.
            if self.claim.is_none() || filter.as_bytes().starts_with(SYS) {
                self.cursors.push_back(RetainedCursor::new(filter.clone(), terms));
            }
            if self.claim.is_some() {
                self.cursors.push_back(RetainedCursor::from_log(filter, terms));
            }
        }
    }

    /// Whether locally stored retained messages may remain to be read for a stream that `is_ready`.
    pub(crate) fn awaits_retained(&self, mut is_ready: impl FnMut(StreamId) -> bool) -> bool {
        self.cursors.iter().any(|cursor| !cursor.is_from_log && is_ready(cursor.stream()))
    }

    /// Reads up to a page of retained messages for a stream that `is_ready`. Returns `false` if there are
    /// none.
    pub(crate) fn read_retained(
        &mut self,
        now: MonotonicMillis,
        mut is_ready: impl FnMut(StreamId) -> bool,
        out: &mut Vec<Delivery>,
    ) -> bool {
        let is_next = |cursor: &RetainedCursor| !cursor.is_from_log && is_ready(cursor.stream());
        let Some(index) = self.cursors.iter().position(is_next) else { return false };
        if !self.tenant_router.retained.read(&mut self.cursors[index], now, RETAINED_PAGE, out) {
            self.cursors.remove(index);
            if self.cursors.is_empty() {
                self.cursors = VecDeque::new();
            }
        }
        true
    }

    /// Returns the next cursor into the message log's retained messages, for a stream that `is_ready`.
    pub(crate) fn next_log_cursor(
        &self,
        mut is_ready: impl FnMut(StreamId) -> bool,
    ) -> Option<&RetainedCursor> {
        self.cursors.iter().find(|cursor| cursor.is_from_log && is_ready(cursor.stream()))
    }

    /// Whether retained messages remain to be read from the log.
    pub(crate) fn reads_log(&self) -> bool {
        self.cursors.iter().any(|cursor| cursor.is_from_log)
    }

    /// Handles a page of retained messages from the log, and returns the deliveries to send directly. There
    /// are none if the client has unsubscribed. Messages that must outlive the connection are queued through
    /// the log instead, and the returned future resolves once they are.
    pub(crate) fn handle_retained_page(
        &mut self,
        page: RetainedPage,
    ) -> (Vec<(Position, Delivery)>, Option<BoxFuture<'static, ()>>) {
        let RetainedPage { filter, messages, next } = page;
        let is_match = |cursor: &RetainedCursor| cursor.is_from_log && cursor.filter == filter;
        let Some(index) = self.cursors.iter().position(is_match) else { return (Vec::new(), None) };
        let cursor = &self.cursors[index];
        let is_first = cursor.after().is_none();
        let deliveries = messages.iter().map(|(position, message)| (*position, cursor.delivery(message)));
        let is_replicated = self.is_replicated();
        let (via_log, deliveries): (Vec<_>, Vec<_>) =
            deliveries.partition(|(_, delivery)| is_replicated && delivery.qos() > QoS::AtMostOnce);
        // If nothing is retained, the log already knows that.
        let must_report = is_replicated && !(is_first && messages.is_empty());
        let fetched = self.claim.as_ref().filter(|_| must_report).and_then(|claim| {
            let references =
                via_log.iter().map(|(position, delivery)| (*position, delivery.message().topic().clone()));
            claim.queue_retained(&filter, &references.collect::<Vec<_>>(), next.as_ref())
        });
        match next {
            Some(after) => self.cursors[index].advance(after),
            None => _ = self.cursors.remove(index),
        }
        (deliveries, fetched)
    }

    /// The number of messages queued while the client is offline.
    pub(crate) fn queued_count(&self) -> usize {
        self.target.map_or(0, |target| self.tenant_router.queued_count(target))
    }

    /// The client's identity as a publisher.
    pub(crate) fn publisher(&self) -> PublisherIdentity {
        PublisherIdentity { target: self.target, key: self.publisher }
    }

    /// Counts messages that were dropped because the client's session was full.
    pub(crate) fn count_dropped(&self, dropped: u64) {
        TenantStats::add(&self.tenant_router.stats.dropped, dropped);
    }

    /// Whether the client may publish a message.
    pub(crate) fn may_publish(&self, entry: &ConnectionEntry, message: &Message) -> bool {
        !message.topic().is_reserved_for(entry.client_id.as_bytes()) && self.rights.may_publish(message)
    }

    /// Copies a message from this client to the administrators who watch its topic.
    #[inline]
    pub(crate) fn copy_to_taps(&self, entry: &ConnectionEntry, message: &Arc<Message>) {
        self.tenant_router.copy_to_taps(message, Some((&entry.principal, &entry.client_id)));
    }

    /// Authorizes and publishes a message. Returns the acknowledgement's reason code, which tells whether
    /// there was a subscriber, and a future that the acknowledgement should wait for. An unauthorized message
    /// is not delivered.
    pub(crate) fn publish(
        &self,
        entry: &ConnectionEntry,
        message: &Arc<Message>,
    ) -> (ReasonCode, Option<PeerAckFuture>) {
        if message.topic().is_reserved_for(entry.client_id.as_bytes()) {
            return (ReasonCode::NotAuthorized, None);
        }
        if !self.rights.may_publish(message) {
            self.tenant_router.count_denied_publish();
            return (ReasonCode::NotAuthorized, None);
        }
        self.copy_to_taps(entry, message);
        let published = self.tenant_router.publish(message, self.publisher());
        let is_wanted = published.is_wanted;
        (if is_wanted { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers }, published.room)
    }
}

/// Whether a subscription made under the topic maps `before` has a different meaning under `after`.
pub(super) fn is_remapped(
    (filter, terms): (&TopicFilter, &SubscriptionParameters),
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
fn wants(terms: SubscriptionParameters, is_replicated: bool) -> QosClasses {
    let is_stored = is_replicated && terms.options.qos > QoS::AtMostOnce;
    if is_stored { QosClasses { qos_0: true, qos_1_2: false } } else { QosClasses::EVERYTHING }
}

impl Drop for ClientSubscriptions {
    fn drop(&mut self) {
        self.remove_from_router();
    }
}
