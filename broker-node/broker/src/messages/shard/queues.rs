//! Maps the message log's queues to the connected sessions that read them. The leader sends each message to
//! this node once, with the numbers of its queues.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::SubscriptionTerms;
use revoq_message_log::{Position, Up};
use revoq_mqtt::TopicFilter;

use super::Shard;
use super::follower::{Follower, Stored};
use super::talk::Talk;

/// The maximum number of queues per item on the stream.
const QUEUES_AT_ONCE: usize = 4096;

/// The local readers of each queue.
#[derive(Default)]
pub(super) struct Queues {
    followers: HashMap<Position, Vec<Arc<Follower>>>,
    /// Indexed by session number.
    sessions: HashMap<Position, Arc<Follower>>,
    /// The outstanding requests for queues. The leader responds in order.
    asked: VecDeque<Asked>,
    /// The position of the last message that the leader sent.
    seen: Position,
    /// The number of subscriptions in flight. The leader starts pushing a queue's messages when it responds.
    joining: usize,
    /// Queues that may have no readers left.
    left: Vec<Position>,
}

/// The sessions whose queues are pushed once the leader has responded to a request.
enum Asked {
    /// The request is continued by the next one.
    Part,
    One(Arc<Follower>),
    All,
}

impl Queues {
    /// Requests queues from the leader.
    fn ask(&mut self, talk: &mut Talk, mut wanted: &[Position], asked: Asked) {
        while wanted.len() > QUEUES_AT_ONCE {
            let part;
            (part, wanted) = wanted.split_at(QUEUES_AT_ONCE);
            self.asked.push_back(Asked::Part);
            talk.say(&Up::Want(part.to_vec()));
        }
        self.asked.push_back(asked);
        talk.say(&Up::Want(wanted.to_vec()));
    }

    /// Adds a reader. Returns `true` if it is the queue's only one.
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
    /// Forgets the highest position seen, because a new log may start below it.
    pub(super) fn forget_seen(&self) {
        self.queues.lock().seen = Position::START;
    }

    /// Registers a new session, which has no queues yet.
    pub(super) fn follow(&self, follower: &Arc<Follower>) {
        self.queues.lock().sessions.insert(follower.session, follower.clone());
    }

    /// Registers a resumed session and requests its queues.
    pub(super) fn follow_again(&self, follower: &Arc<Follower>) {
        let mut queues = self.queues.lock();
        queues.sessions.insert(follower.session, follower.clone());
        let mut wanted = follower.queues();
        wanted.retain(|queue| queues.add(*queue, follower));
        follower.starve();
        queues.ask(&mut self.talk.lock(), &wanted, Asked::One(follower.clone()));
    }

    /// Unregisters a session that has disconnected.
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

    /// Records that a session is about to subscribe.
    pub(super) fn expect(&self, follower: &Follower, filter: &TopicFilter, terms: SubscriptionTerms) {
        self.queues.lock().joining += 1;
        follower.subscribe(filter, terms);
    }

    /// Handles the log's response to a subscription. If the log assigned a queue, the session receives that
    /// queue's messages after `since`.
    pub(super) fn join(
        &self,
        follower: &Arc<Follower>,
        filter: &TopicFilter,
        (queue, since): (Option<Position>, Position),
    ) {
        let mut queues = self.queues.lock();
        queues.joining = queues.joining.saturating_sub(1);
        if queue.is_some() && queues.seen > since {
            // The response may have waited for other nodes, and messages have overtaken it.
            follower.miss(queues.seen);
        }
        match (follower.join(filter, queue), queue) {
            (Some(before), queue) => {
                // The leader has been pushing this queue's messages since it responded.
                queue.into_iter().for_each(|queue| _ = queues.add(queue, follower));
                before.into_iter().for_each(|before| queues.remove(before, follower));
            }
            (None, Some(queue)) if !queues.followers.contains_key(&queue) => queues.left.push(queue),
            (None, _) => {}
        }
        self.leave(&mut queues);
    }

    /// Removes a session's subscription.
    pub(super) fn part(&self, follower: &Arc<Follower>, filter: &TopicFilter) {
        if let Some(queue) = follower.unsubscribe(filter) {
            let mut queues = self.queues.lock();
            queues.remove(queue, follower);
            self.leave(&mut queues);
        }
    }

    /// Tells the leader which queues have no local readers. Deferred while subscriptions are in flight,
    /// because the leader may already have added one of their queues and would remove it again.
    fn leave(&self, queues: &mut Queues) {
        if queues.joining > 0 || queues.left.is_empty() {
            return;
        }
        let mut left = std::mem::take(&mut queues.left);
        left.retain(|queue| !queues.followers.contains_key(queue));
        for part in left.chunks(QUEUES_AT_ONCE) {
            self.talk.lock().say(&Up::Leave(part.to_vec()));
        }
    }

    /// Starts a stream and returns its number. Requests every queue that has a reader.
    pub(super) fn begin(&self) -> u64 {
        let mut queues = self.queues.lock();
        queues.asked.clear();
        // The stream opens with a request of its own, which is left empty.
        queues.asked.push_back(Asked::Part);
        queues.sessions.values().for_each(|follower| follower.starve());
        let wanted: Vec<_> = queues.followers.keys().copied().collect();
        let mut talk = self.talk.lock();
        let stream = talk.begin();
        queues.ask(&mut talk, &wanted, Asked::All);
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

    /// Handles the leader's confirmation that it pushes the requested queues from this position on.
    pub(super) fn feed(&self, from: Position) {
        let mut queues = self.queues.lock();
        match queues.asked.pop_front() {
            Some(Asked::Part) => {}
            Some(Asked::One(follower)) => follower.feed(from),
            Some(Asked::All) | None => queues.sessions.values().for_each(|follower| follower.feed(from)),
        }
    }

    /// Makes the readers of these queues read a message that is too large to be pushed.
    pub(super) fn miss_in(&self, queues: &[Position], position: Position) {
        let mut all = self.queues.lock();
        all.seen = all.seen.max(position);
        for follower in queues.iter().filter_map(|queue| all.followers.get(queue)).flatten() {
            follower.miss(position);
        }
    }

    /// Makes all sessions read the messages up to `until`, some of which were not pushed.
    pub(super) fn miss(&self, until: Position) {
        let mut queues = self.queues.lock();
        queues.seen = queues.seen.max(until);
        queues.sessions.values().for_each(|follower| follower.miss(until));
    }
}
