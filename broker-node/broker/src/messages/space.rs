//! Routes messages to the mailboxes of their subscribers. Tenants never see each other's topics.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use revoq_message::{Delivery, Guard, Message, SubscriptionTerms};
use revoq_message_log::Position;
use revoq_mqtt::{QoS, TopicFilter};
use revoq_routing::{Draw, HashKeys, Shared, Strategy, Table, Wants};
use revoq_session::{SessionState, StreamId};
use slab::Slab;

use super::figures::Figures;
use super::mesh::{Mesh, Offer, Offered, Peer, Publish, Receipt, SpaceName, Told};
use super::retained::RetainedStore;
use super::taps::{Author, Taps};
use crate::access::{Entry, Posted, Shut};
use crate::clock;
use crate::config::Limits;
use crate::metrics::Metrics;

thread_local! {
    /// A scratch buffer, reused between messages.
    static MATCHES: RefCell<Vec<(usize, SubscriptionTerms)>> = const { RefCell::new(Vec::new()) };
}

/// Holds one tenant's subscriptions and routes its messages.
pub(crate) struct Space {
    name: SpaceName,
    inner: RwLock<Inner>,
    pub(crate) retained: Box<dyn RetainedStore>,
    pub(crate) figures: Figures,
    /// Shared by all tenants.
    delivering: Arc<Delivering>,
}

/// The result of publishing a message.
pub(crate) struct Published {
    /// Whether the message has a subscriber, on this node or another.
    pub(crate) is_wanted: bool,
    /// Resolves when the queues to other nodes have room again. The publisher should wait for it.
    pub(crate) room: Option<Told>,
}

/// Identifies the publisher of a message.
#[derive(Clone, Copy, Default)]
pub(crate) struct Publisher {
    /// The publisher's slot, if it has any subscriptions.
    pub(crate) target: Option<usize>,
    /// [`Draw::publisher`].
    pub(crate) key: u64,
}

struct Inner {
    table: Table<usize, SubscriptionTerms>,
    shared: Shared<usize, SubscriptionTerms>,
    /// The targets in the tables are slots in this slab.
    targets: Slab<Target>,
}

/// The occupant of a slot: a connection or an offline session.
enum Target {
    Here(Arc<Entry>),
    /// A connection whose session is in the message log. Its stored messages come from the log.
    Kept(Arc<Entry>),
    Away(Mutex<Box<SessionState>>),
}

/// The limits and dependencies that all tenant routers need to deliver messages.
pub(super) struct Delivering {
    /// The maximum number of messages in one client's mailbox.
    mailbox_messages_max: usize,
    /// The maximum size of one client's mailbox, in bytes.
    mailbox_bytes_max: usize,
    /// The total bytes queued for offline clients. Boxed to avoid false sharing: it changes with every queued
    /// message, and all threads read the other fields.
    pub(super) queued: Box<AtomicUsize>,
    /// The limit on `queued`.
    queued_bytes_max: usize,
    /// Governs how offline sessions queue messages.
    session_config: Arc<revoq_session::Config>,
    /// Delivers to clients of other nodes.
    mesh: Arc<Mesh>,
    /// Delivers to administrators who watch published messages.
    pub(super) taps: Arc<Taps>,
    metrics: Arc<Metrics>,
}

impl Delivering {
    pub(super) fn new(
        limits: &Limits,
        session_config: Arc<revoq_session::Config>,
        mesh: Arc<Mesh>,
        metrics: Arc<Metrics>,
    ) -> Delivering {
        Delivering {
            mailbox_messages_max: limits.mailbox_messages_max,
            mailbox_bytes_max: limits.mailbox_bytes_max,
            queued: Box::default(),
            queued_bytes_max: limits.queued_bytes_max,
            session_config,
            mesh,
            taps: Arc::default(),
            metrics,
        }
    }
}

impl Space {
    pub(super) fn new(
        name: SpaceName,
        strategy: Strategy,
        retained: Box<dyn RetainedStore>,
        delivering: Arc<Delivering>,
    ) -> Space {
        let keys = HashKeys::from(rand::random::<[u64; 4]>());
        let (table, shared) = (Table::new(keys), Shared::new(strategy, keys));
        let inner = RwLock::new(Inner { table, shared, targets: Slab::new() });
        Space { name, inner, retained, figures: Figures::default(), delivering }
    }

    /// Allocates a slot for a connection on its first subscription.
    pub(crate) fn enter(&self, entry: &Arc<Entry>) -> usize {
        self.inner.write().targets.insert(Target::Here(entry.clone()))
    }

    /// Like [`TenantRouter::add_connection`], for a connection whose session is in the message log.
    pub(crate) fn enter_kept(&self, entry: &Arc<Entry>) -> usize {
        self.inner.write().targets.insert(Target::Kept(entry.clone()))
    }

    /// Marks a client as offline. Its session takes over the mailbox's contents and queues all further
    /// messages.
    pub(crate) fn keep(&self, target: usize, entry: &Entry, mut state: Box<SessionState>) {
        let now = clock::tick(clock::now());
        let Delivering { queued, session_config, metrics, .. } = &*self.delivering;
        let mut inner = self.inner.write();
        for delivery in entry.mailbox.close() {
            if !state.handle_delivery(now, &delivery, session_config) {
                metrics.dropped.inc();
            }
        }
        queued.fetch_add(state.queued().1, Ordering::Relaxed);
        if let Some(place) = inner.targets.get_mut(target) {
            *place = Target::Away(Mutex::new(state));
        }
    }

    /// Marks a client as connected again, so further messages go to its mailbox. Returns its session state,
    /// or `None` if it was not offline.
    pub(crate) fn resume(&self, target: usize, entry: &Arc<Entry>) -> Option<Box<SessionState>> {
        let mut inner = self.inner.write();
        let place = inner.targets.get_mut(target)?;
        match std::mem::replace(place, Target::Here(entry.clone())) {
            Target::Here(_) | Target::Kept(_) => None,
            Target::Away(state) => Some(self.unqueued(state)),
        }
    }

    /// The number of messages queued for an offline client.
    pub(crate) fn waiting(&self, target: usize) -> usize {
        match self.inner.read().targets.get(target) {
            Some(Target::Away(state)) => state.lock().queued().0,
            Some(Target::Here(_) | Target::Kept(_)) | None => 0,
        }
    }

    fn unqueued(&self, state: Mutex<Box<SessionState>>) -> Box<SessionState> {
        let state = state.into_inner();
        self.delivering.queued.fetch_sub(state.queued().1, Ordering::Relaxed);
        state
    }

    /// Returns `true` if the filter is new for this target.
    pub(crate) fn subscribe(&self, filter: &TopicFilter, target: usize, terms: SubscriptionTerms) -> bool {
        self.inner.write().subscribe(filter, target, terms)
    }

    /// Returns `false` if there was no such subscription.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter, target: usize) -> bool {
        self.inner.write().unsubscribe(filter, target)
    }

    /// Removes a target and all its subscriptions. Returns the session state if the client was offline.
    pub(crate) fn leave<'a>(
        &self,
        target: usize,
        filters: impl Iterator<Item = &'a TopicFilter>,
    ) -> Option<Box<SessionState>> {
        let mut inner = self.inner.write();
        for filter in filters {
            inner.unsubscribe(filter, target);
        }
        match inner.targets.try_remove(target)? {
            Target::Here(_) | Target::Kept(_) => None,
            Target::Away(state) => Some(self.unqueued(state)),
        }
    }

    /// Announces the filters of connected clients to other nodes, with the messages wanted for each. The
    /// client's response must wait for the returned future, if any.
    pub(crate) fn announce_filters<'a>(
        &self,
        filters: impl Iterator<Item = (&'a TopicFilter, Wants)>,
    ) -> Option<Told> {
        self.delivering.mesh.subscribe(self.name.key, filters)
    }

    /// Withdraws one announcement of each filter.
    pub(crate) fn withdraw_filters<'a>(&self, filters: impl Iterator<Item = (&'a TopicFilter, Wants)>) {
        self.delivering.mesh.unsubscribe(self.name.key, filters);
    }

    /// Delivers one copy of a message to each subscriber. On return, it is in the local queues and in the
    /// queues to other nodes.
    pub(crate) fn publish(&self, message: &Arc<Message>, from: Publisher) -> Published {
        self.retain(message);
        self.publish_logged((message, Position::START), &[], from)
    }

    /// Returns the shared subscriptions for which the message log should store a message.
    pub(crate) fn kept_groups(&self, message: &Message, publisher: u64) -> Vec<u64> {
        self.delivering.mesh.kept_groups(&self.name, message, Draw { publisher, random: rand::random() })
    }

    /// Like [`TenantRouter::publish`], but does not retain the message on this node. If the message was
    /// submitted to the message log, the log retains it, and delivers it to persistent sessions and to the
    /// shared subscriptions in `log_groups`. `position` is its log position if it is retained there, and
    /// otherwise [`Position::START`].
    pub(crate) fn publish_logged(
        &self,
        (message, position): (&Arc<Message>, Position),
        logged: &[u64],
        from: Publisher,
    ) -> Published {
        let Delivering { metrics, mesh, .. } = &*self.delivering;
        metrics.published.inc();
        Figures::add(&self.figures.received, 1);
        let draw = Draw { publisher: from.key, random: rand::random() };
        mesh.note_retained(position);
        let inner = self.inner.read();
        let mut delivered = self.deliver(&inner, (message, position), from.target);
        if mesh.is_alone() {
            delivered += self.share(&inner, message, draw, |group| !logged.contains(&group));
            drop(inner);
            self.count_delivered(delivered);
            return Published { is_wanted: delivered > 0, room: None };
        }
        let mut sent = mesh.publish(&self.name, (message, position), logged, draw, |group| {
            self.share_with(&inner, group, message, draw, None)
        });
        // Also try the groups that have no connected member on any node.
        delivered += sent.taken + self.share(&inner, message, draw, |group| !sent.groups.contains(&group));
        drop(inner);
        self.count_delivered(delivered);
        for refused in std::mem::take(&mut sent.refused) {
            self.offer_again(refused);
        }
        Published { is_wanted: delivered > 0 || sent.nodes > 0, room: sent.room }
    }

    /// Copies a locally published message to the administrators who watch it.
    #[inline]
    pub(crate) fn show(&self, message: &Arc<Message>, author: Author<'_>) {
        self.delivering.taps.copy(&self.name.name, message, author);
    }

    /// Publishes a message from the node itself to local clients. It is not counted in any statistics.
    pub(crate) fn announce(&self, message: &Arc<Message>) {
        self.retain(message);
        let inner = self.inner.read();
        self.deliver(&inner, (message, Position::START), None);
        self.share(&inner, message, Draw { publisher: 0, random: rand::random() }, |_| true);
    }

    /// Delivers a message that was published on another node.
    pub(super) fn receive(&self, publish: &Publish, from: &Arc<Peer>) {
        let (message, position) = (&publish.message, publish.position);
        self.delivering.mesh.note_retained(position);
        let inner = self.inner.read();
        let mut delivered =
            if publish.is_for_all { self.deliver(&inner, (message, position), None) } else { 0 };
        for Offer { group, publisher, id } in &publish.offers {
            let draw = Draw { publisher: *publisher, random: rand::random() };
            let receipt = Receipt::new(from, *id);
            if self.share_with(&inner, *group, message, draw, receipt.clone()) {
                delivered += 1;
            } else if let Some(receipt) = receipt {
                receipt.refuse();
            }
        }
        drop(inner);
        self.count_delivered(delivered);
    }

    /// Whether, as far as this node knows, a persistent session in the log wants this QoS 1 or 2 message.
    pub(crate) fn is_kept(&self, message: &Message) -> bool {
        self.delivering.mesh.is_kept(&self.name, message)
    }

    /// Counts a SUBSCRIBE filter that a policy denied.
    pub(crate) fn count_denied_subscription(&self) {
        self.delivering.metrics.denials.subscribe.inc();
    }

    /// Counts a PUBLISH that a policy denied.
    pub(crate) fn count_denied_publish(&self) {
        self.delivering.metrics.denials.publish.inc();
    }

    fn count_delivered(&self, delivered: u64) {
        self.delivering.metrics.delivered.inc_by(delivered);
        Figures::add(&self.figures.sent, delivered);
    }

    /// Must run before delivery, so that a client that subscribes in between gets this message and not the
    /// previous one.
    fn retain(&self, message: &Arc<Message>) {
        if message.retain() && !self.retained.keep(message) {
            self.delivering.metrics.limits.retained.inc();
        }
    }

    /// Delivers one copy to each local client with a non-shared subscription. Returns the number delivered.
    fn deliver(
        &self,
        inner: &Inner,
        (message, position): (&Arc<Message>, Position),
        publisher: Option<usize>,
    ) -> u64 {
        let standing = (position != Position::START).then(|| standing(position));
        MATCHES.with_borrow_mut(|matches| {
            matches.clear();
            inner.table.matches(message.topic(), |target, terms| matches.push((target, *terms)));
            // A client's overlapping filters yield one delivery per stream and per name under which it sees
            // the topic.
            matches.sort_unstable_by_key(one_copy);
            let mut delivered = 0;
            for of_one in matches.chunk_by(|a, b| one_copy(a) == one_copy(b)) {
                let own = publisher == Some(of_one[0].0);
                let Some(target) = inner.targets.get(of_one[0].0) else { continue };
                let delivery = match target {
                    Target::Kept(_) if message.qos() > QoS::AtMostOnce => {
                        let is_stored = |terms: &SubscriptionTerms| terms.options.qos > QoS::AtMostOnce;
                        merge(message, of_one.iter().filter(|(_, terms)| !is_stored(terms)), own)
                    }
                    _ => merge(message, of_one, own),
                };
                if let Some(mut delivery) = delivery {
                    if let Some(standing) = &standing {
                        delivery = delivery.guarded(standing.clone());
                    }
                    delivered += u64::from(self.post(target, delivery));
                }
            }
            delivered
        })
    }

    /// The number of subscriptions, counted as pairs of client and filter.
    pub(crate) fn subscriptions(&self) -> usize {
        let inner = self.inner.read();
        inner.table.len() + inner.shared.members()
    }

    /// Delivers one copy to each group that matches `is_selected`: to the member that the strategy selects,
    /// or the next one with room. An offline member is used only if no other accepts. Returns the number of
    /// groups that accepted.
    fn share(
        &self,
        inner: &Inner,
        message: &Arc<Message>,
        draw: Draw,
        is_meant: impl Fn(u64) -> bool,
    ) -> u64 {
        if inner.shared.is_empty() {
            return 0;
        }
        inner.shared.offer(message.topic(), draw, is_meant, self.takes(inner, message, None)) as u64
    }

    /// Like `deliver_to_groups`, for one group. Returns `false` if no local member accepts the message.
    fn share_with(
        &self,
        inner: &Inner,
        group: u64,
        message: &Arc<Message>,
        draw: Draw,
        receipt: Option<Receipt>,
    ) -> bool {
        inner.shared.offer(message.topic(), draw, |id| id == group, self.takes(inner, message, receipt)) > 0
    }

    /// Passes an undelivered message to another member of its group, on this node or another.
    pub(crate) fn transfer(&self, delivery: &Delivery) {
        let (Some(group), message) = (delivery.group(), delivery.message()) else { return };
        let draw = Draw { publisher: 0, random: rand::random() };
        let receipt = Receipt::of(delivery);
        if self.share_with(&self.inner.read(), group, message, draw, receipt.clone()) {
            return;
        }
        match receipt {
            // The node where it was published looks for another owner.
            Some(receipt) => receipt.refuse(),
            None => self.offer_again(Offered::here(self.name.name.clone(), message.clone(), group)),
        }
    }

    /// Offers a message to the group's members on another node, falling back to a local offline member.
    pub(super) fn offer_again(&self, offered: Offered) {
        let (message, group) = (offered.message.clone(), offered.group);
        let draw = Draw { publisher: offered.publisher, random: rand::random() };
        let here = |group| self.share_with(&self.inner.read(), group, &message, draw, None);
        if !self.delivering.mesh.offer_again(offered, here) && !here(group) {
            self.delivering.metrics.dropped.inc();
        }
    }

    /// Returns a callback that offers the message to a group member. An offline member accepts only on the
    /// second pass. A member whose session is in the log gets the message from there if it must be stored.
    fn takes<'a>(
        &'a self,
        inner: &'a Inner,
        message: &'a Arc<Message>,
        receipt: Option<Receipt>,
    ) -> impl FnMut(u64, usize, &SubscriptionTerms, bool) -> bool + 'a {
        move |group, target, terms, again| {
            let is_stored = message.qos().min(terms.options.qos) > QoS::AtMostOnce;
            let target = inner.targets.get(target).filter(|target| {
                target.is_away() == again && !(is_stored && matches!(target, Target::Kept(_)))
            });
            let delivery = Delivery::shared(message, terms, group).map(|delivery| match receipt.clone() {
                Some(receipt) => delivery.guarded(receipt.into_guard()),
                None => delivery,
            });
            target.zip(delivery).is_some_and(|(target, delivery)| self.post(target, delivery))
        }
    }

    /// Returns `true` if the delivery was put in the mailbox or queued for an offline client.
    fn post(&self, target: &Target, delivery: Delivery) -> bool {
        match target {
            Target::Here(entry) | Target::Kept(entry) => self.post_here(entry, delivery),
            Target::Away(state) => self.post_away(&mut state.lock(), &delivery),
        }
    }

    /// Returns `true` if the delivery was put in the mailbox.
    fn post_here(&self, entry: &Entry, delivery: Delivery) -> bool {
        let Delivering { mailbox_messages_max, mailbox_bytes_max, metrics, .. } = &*self.delivering;
        // Messages that arrive between the cut and the end of the connection are queued for the session's
        // next connection.
        if !entry.gate.is_open() && !entry.outlives {
            return false;
        }
        let (posted, dropped) = entry.mailbox.post(delivery, *mailbox_messages_max, *mailbox_bytes_max);
        if dropped > 0 {
            metrics.dropped.inc_by(dropped);
            Figures::add(&self.figures.dropped, dropped);
        }
        match posted {
            Posted::Queued => true,
            Posted::First => {
                entry.gate.wake();
                true
            }
            Posted::Dropped | Posted::Shut => false,
            Posted::Overflow => {
                metrics.limits.mailbox.inc();
                if entry.cut(Shut::TooSlow) {
                    metrics.cuts.of(Shut::TooSlow).inc();
                }
                false
            }
        }
    }

    fn post_away(&self, state: &mut SessionState, delivery: &Delivery) -> bool {
        if delivery.qos() == QoS::AtMostOnce {
            return false;
        }
        let Delivering { queued, queued_bytes_max, session_config, metrics, .. } = &*self.delivering;
        let before = state.queued().1;
        let has_room = queued.load(Ordering::Relaxed) < *queued_bytes_max;
        let now = clock::tick(clock::now());
        let is_queued = has_room && state.handle_delivery(now, delivery, session_config);
        // The queue may have shrunk, if expired messages were removed.
        let after = state.queued().1;
        queued.fetch_add(after.saturating_sub(before), Ordering::Relaxed);
        queued.fetch_sub(before.saturating_sub(after), Ordering::Relaxed);
        if !is_queued {
            metrics.limits.queued.inc();
        }
        is_queued
    }

    /// Returns the number of non-shared subscriptions and of targets.
    #[cfg(test)]
    pub(crate) fn len(&self) -> (usize, usize) {
        let inner = self.inner.read();
        (inner.table.len(), inner.targets.len())
    }
}

impl Inner {
    fn subscribe(&mut self, filter: &TopicFilter, target: usize, terms: SubscriptionTerms) -> bool {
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

impl Target {
    fn is_away(&self) -> bool {
        matches!(self, Target::Away(_))
    }
}

/// Wraps the log position of a retained message, to attach it to a delivery.
fn standing(position: Position) -> Guard {
    Guard(Arc::new(position))
}

/// Returns the log position of a retained message, if the delivery came from a live publish.
pub(crate) fn position_of(delivery: &Delivery) -> Option<Position> {
    delivery.guard().and_then(|guard| guard.0.downcast_ref().copied())
}

/// The key that groups subscriptions that share one copy of a message.
fn one_copy((target, terms): &(usize, SubscriptionTerms)) -> (usize, StreamId, bool) {
    (*target, terms.stream, terms.is_mapped)
}

fn merge<'a>(
    message: &Arc<Message>,
    terms: impl IntoIterator<Item = &'a (usize, SubscriptionTerms)>,
    own: bool,
) -> Option<Delivery> {
    let mut merged: Option<Delivery> = None;
    for (_, terms) in terms {
        match &mut merged {
            Some(delivery) => delivery.join(terms, own),
            None => merged = Delivery::new(message, terms, own),
        }
    }
    merged
}
