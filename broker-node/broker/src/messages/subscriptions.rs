//! What one client subscribes to, and its place in its tenant's space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use revoq_credentials::{Principal, View};
use revoq_mqtt::{ClientId, Meant, QoS, ReasonCode, TopicFilter};
use revoq_routing::{Wants, stable_hash};
use revoq_session::{Delivery, Message, SessionState, StreamId, SubscriptionTerms, Tick, TopicMaps};
use revoq_shard::Position;
use tokio::sync::oneshot;

use super::figures::{Figures, SYS};
use super::mesh::Told;
use super::retained::Cursor;
use super::shard::{Held, Logged, RetainedPage, Subscribed};
use super::{Publisher, Space};
use crate::access::{Entry, Renewed, Rights};

/// Retained messages that are read at a time.
const RETAINED_PAGE: usize = 32;

/// Takes everything back when dropped.
pub(crate) struct Subscriptions {
    space: Arc<Space>,
    /// From the first subscription on: most devices only publish.
    target: Option<usize>,
    /// By which shared subscriptions may choose a member for what this client publishes.
    publisher: u64,
    is_counted: bool,
    /// What the client may do.
    pub(crate) rights: Rights,
    filters: Vec<(TopicFilter, SubscriptionTerms)>,
    /// Subscriptions that have not got everything retained yet; one a filter.
    cursors: VecDeque<Cursor>,
    /// What the client has in the replicated log; absent where this node keeps its session.
    pub(crate) held: Option<Box<Held>>,
}

/// What came of a SUBSCRIBE.
pub(crate) struct Added {
    /// For each filter: the granted QoS.
    pub(crate) reasons: Vec<ReasonCode>,
    /// SUBACK waits for this, ...
    pub(crate) told: Option<Told>,
    /// ... and for the log's answers, by the place of the filter in `reasons`.
    pub(crate) logged: Vec<(usize, TopicFilter, oneshot::Receiver<Logged>)>,
}

impl Subscriptions {
    /// Of a client with these rights.
    pub(crate) fn new(space: Arc<Space>, client_id: &ClientId, rights: Rights) -> Subscriptions {
        let mut new = Subscriptions {
            space,
            target: None,
            publisher: stable_hash(client_id.as_bytes()),
            is_counted: false,
            rights,
            filters: Vec::new(),
            cursors: VecDeque::new(),
            held: None,
        };
        new.count(true);
        new
    }

    fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.filters.iter().map(|(filter, _)| filter)
    }

    /// Whether the replicated log keeps the session.
    fn is_kept(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.is_kept())
    }

    /// The filters, and what of their messages is to come from other nodes.
    fn wanted(&self) -> impl Iterator<Item = (&TopicFilter, Wants)> {
        let is_kept = self.is_kept();
        self.filters.iter().map(move |(filter, terms)| (filter, wants(*terms, is_kept)))
    }

    fn place(&mut self, entry: &Arc<Entry>) -> usize {
        let is_kept = self.is_kept();
        *self.target.get_or_insert_with(|| {
            if is_kept { self.space.enter_kept(entry) } else { self.space.enter(entry) }
        })
    }

    /// Among the clients that are connected.
    fn count(&mut self, is_counted: bool) {
        match (self.is_counted, is_counted) {
            (false, true) => _ = self.space.figures.clients.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.space.figures.clients.fetch_sub(1, Ordering::Relaxed),
            (true, true) | (false, false) => {}
        }
        self.is_counted = is_counted;
    }

    /// The session ends: messages that other members of its groups can have go to them, those too that it held while its client
    /// was away.
    pub(crate) fn end(mut self, transferable: impl IntoIterator<Item = Delivery>) {
        let held = self.leave().into_iter().flat_map(|state| state.into_transferable());
        for delivery in transferable.into_iter().chain(held).filter(Delivery::is_transferable) {
            self.space.transfer(&delivery);
        }
    }

    fn leave(&mut self) -> Option<Box<SessionState>> {
        self.withdraw();
        self.space.leave(self.target.take()?, self.filters())
    }

    /// The client is not connected any more: other nodes need not send what it subscribes to.
    fn withdraw(&mut self) {
        if self.is_counted {
            self.space.withdraw_filters(self.wanted());
        }
        self.count(false);
    }

    /// The connection has ended: what the client has in the replicated log.
    pub(crate) fn take_held(&mut self) -> Option<Box<Held>> {
        if self.held.is_some() {
            // What other nodes were told follows from this, and is taken back first.
            self.withdraw();
        }
        self.held.take()
    }

    /// The topics of the client's tenant.
    pub(crate) fn space(&self) -> &Arc<Space> {
        &self.space
    }

    /// The client goes away, and its session is kept: nothing that comes for it is lost from now on.
    pub(crate) fn keep(&mut self, entry: &Arc<Entry>, state: Box<SessionState>) {
        self.withdraw();
        let target = *self.target.get_or_insert_with(|| self.space.enter(entry));
        self.space.keep(target, entry, state);
    }

    /// The client is back. CONNACK waits for what comes second.
    pub(crate) fn resume(&mut self, entry: &Arc<Entry>) -> (Option<Box<SessionState>>, Option<Told>) {
        self.count(true);
        let state = self.target.and_then(|target| self.space.resume(target, entry));
        (state, self.space.announce_filters(self.wanted()))
    }

    /// The client is back, and these are the subscriptions that the log has. CONNACK waits for what comes out.
    pub(crate) fn restore(&mut self, entry: &Arc<Entry>, subscribed: Vec<Subscribed>) -> Option<Told> {
        let target = self.place(entry);
        for Subscribed { filter, terms, reads_after, .. } in subscribed {
            self.space.subscribe(&filter, target, terms);
            if let Some(after) = reads_after {
                let mut cursor = Cursor::logged(filter.clone(), terms);
                after.into_iter().for_each(|after| cursor.advance(after));
                self.cursors.push_back(cursor);
            }
            self.filters.push((filter, terms));
        }
        self.space.announce_filters(self.wanted())
    }

    pub(crate) fn add(
        &mut self,
        entry: &Arc<Entry>,
        filters: Vec<(TopicFilter, SubscriptionTerms)>,
    ) -> Added {
        let target = self.place(entry);
        let mut reasons = Vec::with_capacity(filters.len());
        let (mut known, is_kept) = (self.filters.len(), self.is_kept());
        let (mut logged, mut replaced) = (Vec::new(), Vec::new());
        for (filter, terms) in filters {
            if !self.rights.may_subscribe(&filter, terms.options.qos) {
                self.space.count_denied_subscription();
                reasons.push(ReasonCode::NotAuthorized);
                continue;
            }
            // Of its own: the slice would keep the whole SUBSCRIBE in memory.
            let filter = filter.detached();
            let is_new = self.space.subscribe(&filter, target, terms);
            if let Some(held) = &self.held
                && let Some(answer) = held.subscribe(&filter, terms)
            {
                logged.push((reasons.len(), filter.clone(), answer));
            }
            let place = self.filters.iter().position(|(other, _)| !is_new && *other == filter);
            if let Some(place) = place {
                let (_, before) = std::mem::replace(&mut self.filters[place], (filter.clone(), terms));
                let before = wants(before, is_kept);
                if place < known && before != wants(terms, is_kept) {
                    // Other nodes are told of it as of a new one, and then that the old one is gone.
                    known -= 1;
                    self.filters.swap(place, known);
                    replaced.push((filter.clone(), before));
                }
            } else {
                self.filters.push((filter.clone(), terms));
            }
            self.begin_retained(filter, terms, is_new);
            reasons.push(terms.granted());
        }
        let told = self.space.announce_filters(self.wanted().skip(known));
        self.space.withdraw_filters(replaced.iter().map(|(filter, wants)| (filter, *wants)));
        Added { reasons, told, logged }
    }

    /// A reason code for each filter. UNSUBACK waits for the log's answers, if there are any.
    pub(crate) fn remove(
        &mut self,
        filters: &[TopicFilter],
    ) -> (Vec<ReasonCode>, Vec<oneshot::Receiver<Logged>>) {
        let mut logged = Vec::new();
        let Some(target) = self.target else {
            return (vec![ReasonCode::NoSubscriptionExisted; filters.len()], logged);
        };
        let is_kept = self.is_kept();
        let remove = |filter: &TopicFilter| {
            if !self.space.unsubscribe(filter, target) {
                return ReasonCode::NoSubscriptionExisted;
            }
            if let Some(place) = self.filters.iter().position(|(other, _)| other == filter) {
                let (filter, terms) = self.filters.remove(place);
                self.space.withdraw_filters(std::iter::once((&filter, wants(terms, is_kept))));
            }
            logged.extend(self.held.as_ref().and_then(|held| held.unsubscribe(filter)));
            self.cursors.retain(|cursor| cursor.filter != *filter);
            ReasonCode::Success
        };
        (filters.iter().map(remove).collect(), logged)
    }

    /// Takes back what the client may not subscribe to any more.
    pub(crate) fn narrow(&mut self) -> Vec<TopicFilter> {
        let may = |filter, terms: &SubscriptionTerms| self.rights.may_subscribe(filter, terms.options.qos);
        let denied = self.filters.iter().filter(|(filter, terms)| !may(filter, terms));
        let denied: Vec<_> = denied.map(|(filter, _)| filter.clone()).collect();
        self.remove(&denied);
        denied
    }

    /// Brings the client's rights up to date; see [`Rights::renew`]. They stay the old ones where the subscriptions would mean
    /// something else.
    pub(crate) fn renew(&mut self, view: &View, principal: &Principal, client_id: &ClientId) -> Renewed {
        let mut rights = self.rights.clone();
        let renewed = rights.renew(view, principal, client_id);
        if renewed == Renewed::Changed && self.are_touched(rights.topic_maps()) {
            return Renewed::Renamed;
        }
        self.rights = rights;
        renewed
    }

    /// Whether the client would mean something else by its subscriptions with these names for topics.
    pub(crate) fn are_touched(&self, after: &TopicMaps) -> bool {
        let before = self.rights.topic_maps();
        before != after
            && self.filters.iter().any(|(filter, terms)| is_touched((filter, terms), before, after))
    }

    /// Whether the client subscribes to something below these levels, as it calls them: `v1/devices/me/#`.
    pub(crate) fn are_below(&self, levels: &str) -> bool {
        let names = self.rights.topic_maps();
        self.filters.iter().any(|(filter, terms)| names.is_called_below(filter, terms.is_mapped, levels))
    }

    /// The client may not have this message any more: where it came by a shared subscription, another member gets it.
    pub(crate) fn give_up(&self, delivery: &Delivery) {
        if delivery.is_transferable() {
            self.space.transfer(delivery);
        }
    }

    /// Retained messages are read for a subscription as Retain Handling says ([MQTT-3.3.1-9] to [MQTT-3.3.1-11]), from
    /// the beginning if it is made again; for a shared one never (section 4.8.2).
    fn begin_retained(&mut self, filter: TopicFilter, terms: SubscriptionTerms, is_new: bool) {
        if terms.options.retain_handling.sends(is_new) && !filter.is_shared() {
            self.cursors.retain(|cursor| cursor.filter != filter);
            // The node's own figures are not in the log.
            let is_logged = self.held.is_some() && !filter.as_bytes().starts_with(SYS);
            let new = if is_logged { Cursor::logged } else { Cursor::new };
            self.cursors.push_back(new(filter, terms));
        }
    }

    /// Whether there may be retained messages that were not read, for a stream that `flows`.
    pub(crate) fn awaits_retained(&self, mut flows: impl FnMut(StreamId) -> bool) -> bool {
        self.cursors.iter().any(|cursor| !cursor.is_logged && flows(cursor.stream()))
    }

    /// The next retained messages for a stream that `flows`, a page at most. False if there are none.
    pub(crate) fn read_retained(
        &mut self,
        now: Tick,
        mut flows: impl FnMut(StreamId) -> bool,
        out: &mut Vec<Delivery>,
    ) -> bool {
        let is_next = |cursor: &Cursor| !cursor.is_logged && flows(cursor.stream());
        let Some(index) = self.cursors.iter().position(is_next) else { return false };
        if !self.space.retained.read(&mut self.cursors[index], now, RETAINED_PAGE, out) {
            self.cursors.remove(index);
            if self.cursors.is_empty() {
                self.cursors = VecDeque::new();
            }
        }
        true
    }

    /// Where retained messages are to be read next in the replicated log, for a stream that `flows`.
    pub(crate) fn next_logged(&self, mut flows: impl FnMut(StreamId) -> bool) -> Option<&Cursor> {
        self.cursors.iter().find(|cursor| cursor.is_logged && flows(cursor.stream()))
    }

    /// Whether some are still to be read there.
    pub(crate) fn reads_log(&self) -> bool {
        self.cursors.iter().any(|cursor| cursor.is_logged)
    }

    /// A page of them was read. None comes out where the client does not subscribe any more. Those that are not to be lost with the
    /// connection come by the log instead; second comes what is to be waited for until they do.
    pub(crate) fn take_logged(
        &mut self,
        page: RetainedPage,
    ) -> (Vec<(Position, Delivery)>, Option<BoxFuture<'static, ()>>) {
        let RetainedPage { filter, messages, next } = page;
        let is_its = |cursor: &Cursor| cursor.is_logged && cursor.filter == filter;
        let Some(index) = self.cursors.iter().position(is_its) else { return (Vec::new(), None) };
        let cursor = &self.cursors[index];
        let is_first = cursor.after().is_none();
        let deliveries = messages.iter().map(|(position, message)| (*position, cursor.delivery(message)));
        let is_kept = self.is_kept();
        let (kept, deliveries): (Vec<_>, Vec<_>) =
            deliveries.partition(|(_, delivery)| is_kept && delivery.qos() > QoS::AtMostOnce);
        // Where nothing is retained, the log knows that.
        let is_news = is_kept && !(is_first && messages.is_empty());
        let fetched = self.held.as_ref().filter(|_| is_news).and_then(|held| {
            let stands =
                kept.iter().map(|(position, delivery)| (*position, delivery.message().topic().clone()));
            held.fetch(&filter, &stands.collect::<Vec<_>>(), next.as_ref())
        });
        match next {
            Some(after) => self.cursors[index].advance(after),
            None => _ = self.cursors.remove(index),
        }
        (deliveries, fetched)
    }

    /// Messages that wait for a client that is away.
    pub(crate) fn waiting(&self) -> usize {
        self.target.map_or(0, |target| self.space.waiting(target))
    }

    /// Who the client is as a publisher.
    pub(crate) fn publisher(&self) -> Publisher {
        Publisher { target: self.target, key: self.publisher }
    }

    /// So many messages did not find room in the client's session.
    pub(crate) fn count_dropped(&self, dropped: u64) {
        Figures::add(&self.space.figures.dropped, dropped);
    }

    /// Whether the client may publish a message.
    pub(crate) fn may_publish(&self, message: &Message) -> bool {
        !message.topic().is_system() && self.rights.may_publish(message)
    }

    /// Shows what the client publishes to administrators who follow it.
    #[inline]
    pub(crate) fn show(&self, entry: &Entry, message: &Arc<Message>) {
        self.space.show(message, Some((&entry.principal, &entry.client_id)));
    }

    /// The code of its acknowledgement, which says whether somebody wants it, and what that should wait for. What the client may not
    /// publish goes to nobody.
    pub(crate) fn publish(&self, entry: &Entry, message: &Arc<Message>) -> (ReasonCode, Option<Told>) {
        if message.topic().is_system() {
            return (ReasonCode::NotAuthorized, None);
        }
        if !self.rights.may_publish(message) {
            self.space.count_denied_publish();
            return (ReasonCode::NotAuthorized, None);
        }
        self.show(entry, message);
        let published = self.space.publish(message, self.publisher());
        let is_wanted = published.is_wanted;
        (if is_wanted { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers }, published.room)
    }
}

/// Whether a client that knew a subscription by the names `before` would mean something else by it with the names `after`.
pub(super) fn is_touched(
    (filter, terms): (&TopicFilter, &SubscriptionTerms),
    before: &TopicMaps,
    after: &TopicMaps,
) -> bool {
    let theirs = before.called_filter(filter).filter(|_| terms.is_mapped);
    match after.meant_filter(theirs.as_ref().unwrap_or(filter)) {
        Meant::Same => terms.is_mapped,
        Meant::Other(meant) => !terms.is_mapped || meant != *filter,
        Meant::Nothing => true,
    }
}

/// What of a subscription's messages is to come from other nodes. Those that wait in the log come from there.
fn wants(terms: SubscriptionTerms, is_kept: bool) -> Wants {
    let is_stored = is_kept && terms.options.qos > QoS::AtMostOnce;
    if is_stored { Wants { qos_0: true, qos_1_2: false } } else { Wants::EVERYTHING }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.leave();
    }
}
