//! Which connected sessions wait by which queues of the log. The leader sends a message once to this node, with the numbers of its
//! queues.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::SubscriptionTerms;
use revoq_mqtt::TopicFilter;
use revoq_shard::{Position, Up};

use super::Shard;
use super::follower::{Follower, Stored};

/// See the module.
#[derive(Default)]
pub(super) struct Queues {
    followers: HashMap<Position, Vec<Arc<Follower>>>,
    /// By the number of the session.
    sessions: HashMap<Position, Arc<Follower>>,
    /// For whom the leader was asked for more queues; `None`: for all. It answers in order.
    asked: VecDeque<Option<Arc<Follower>>>,
    /// The last message that it sent.
    seen: Position,
    /// Subscriptions on their way: with the answer the leader begins to send what comes into their queues.
    joining: usize,
    /// Queues by which perhaps nobody waits any more.
    left: Vec<Position>,
}

impl Queues {
    /// True if nobody waited by this queue before.
    fn add(&mut self, queue: Position, follower: &Arc<Follower>) -> bool {
        let followers = self.followers.entry(queue).or_default();
        if !followers.iter().any(|other| Arc::ptr_eq(other, follower)) {
            followers.push(follower.clone());
        }
        followers.len() == 1
    }

    fn remove(&mut self, queue: Position, follower: &Arc<Follower>) {
        let Some(followers) = self.followers.get_mut(&queue) else { return };
        followers.retain(|other| !Arc::ptr_eq(other, follower));
        if followers.is_empty() {
            self.followers.remove(&queue);
            self.left.push(queue);
        }
    }
}

impl Shard {
    /// A session begins, and waits for nothing yet.
    pub(super) fn follow(&self, follower: &Arc<Follower>) {
        self.queues.lock().sessions.insert(follower.session, follower.clone());
    }

    /// A session goes on, with the queues by which it waits.
    pub(super) fn follow_again(&self, follower: &Arc<Follower>) {
        let mut queues = self.queues.lock();
        queues.sessions.insert(follower.session, follower.clone());
        let mut wanted = follower.queues();
        wanted.retain(|queue| queues.add(*queue, follower));
        follower.starve();
        queues.asked.push_back(Some(follower.clone()));
        self.talk.lock().say(&Up::Want(wanted));
    }

    /// It is not connected any more.
    pub(super) fn unfollow(&self, follower: &Arc<Follower>) {
        let mut queues = self.queues.lock();
        let is_its = |other: &Arc<Follower>| Arc::ptr_eq(other, follower);
        if queues.sessions.get(&follower.session).is_some_and(is_its) {
            queues.sessions.remove(&follower.session);
        }
        for queue in follower.queues() {
            queues.remove(queue, follower);
        }
        self.leave(&mut queues);
    }

    /// A session is about to subscribe.
    pub(super) fn expect(&self, follower: &Follower, filter: &TopicFilter, terms: SubscriptionTerms) {
        self.queues.lock().joining += 1;
        follower.subscribe(filter, terms);
    }

    /// The log has answered a subscription, if it took it with this queue, from which messages after `since` are the session's.
    pub(super) fn join(
        &self,
        follower: &Arc<Follower>,
        filter: &TopicFilter,
        (queue, since): (Option<Position>, Position),
    ) {
        let mut queues = self.queues.lock();
        queues.joining = queues.joining.saturating_sub(1);
        if queue.is_some() && queues.seen > since {
            // The answer may have waited for other nodes, and messages have not.
            follower.miss(queues.seen);
        }
        match (follower.join(filter, queue), queue) {
            (Some(before), queue) => {
                // The leader sends what comes into it since it answered.
                queue.into_iter().for_each(|queue| _ = queues.add(queue, follower));
                before.into_iter().for_each(|before| queues.remove(before, follower));
            }
            (None, Some(queue)) if !queues.followers.contains_key(&queue) => queues.left.push(queue),
            (None, _) => {}
        }
        self.leave(&mut queues);
    }

    /// A session does not subscribe any more.
    pub(super) fn part(&self, follower: &Arc<Follower>, filter: &TopicFilter) {
        if let Some(queue) = follower.unsubscribe(filter) {
            let mut queues = self.queues.lock();
            queues.remove(queue, follower);
            self.leave(&mut queues);
        }
    }

    /// Tells the leader what nobody here waits for. Not while subscriptions are on their way: the leader may count one of those
    /// already, and would take it back.
    fn leave(&self, queues: &mut Queues) {
        if queues.joining > 0 || queues.left.is_empty() {
            return;
        }
        let mut left = std::mem::take(&mut queues.left);
        left.retain(|queue| !queues.followers.contains_key(queue));
        if !left.is_empty() {
            self.talk.lock().say(&Up::Leave(left));
        }
    }

    /// A stream begins; its number. Every queue by which somebody waits is wanted on it.
    pub(super) fn begin(&self) -> u64 {
        let mut queues = self.queues.lock();
        queues.asked.clear();
        queues.asked.push_back(None);
        queues.sessions.values().for_each(|follower| follower.starve());
        let wanted = queues.followers.keys().copied().collect();
        self.talk.lock().begin(self.incarnation, wanted)
    }

    /// A message was stored.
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
            self.mesh.note_retained(position);
        }
        let message = &Arc::new(message);
        let stored = Stored { position, publisher, queues, message, is_retained: false };
        let mut all = self.queues.lock();
        all.seen = all.seen.max(position);
        for follower in queues.iter().filter_map(|queue| all.followers.get(queue)).flatten() {
            follower.offer(&stored);
        }
    }

    /// What is stored from here on is sent, of the queues for which the leader was asked.
    pub(super) fn feed(&self, from: Position) {
        let mut queues = self.queues.lock();
        match queues.asked.pop_front().flatten() {
            Some(follower) => follower.feed(from),
            None => queues.sessions.values().for_each(|follower| follower.feed(from)),
        }
    }

    /// This node was too slow: messages up to here were left out, of whatever queues.
    pub(super) fn miss(&self, until: Position) {
        self.queues.lock().sessions.values().for_each(|follower| follower.miss(until));
    }
}
