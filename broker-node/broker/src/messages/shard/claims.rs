//! Client id claims. Connections on all nodes claim their client ids in the message log, and the last claim
//! wins.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use revoq_credentials::DeviceName;
use revoq_message::{Message, SubscriptionTerms};
use revoq_message_log::{
    Claim, Client, Command, Cursor, Detach, Exchange, Fetch, Fingerprint, Outcome, Position, Publish,
    Session, Stands, Subscribe, Will, WillCheck,
};
use revoq_mqtt::{PacketId, Topic, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::{Progress, SessionState};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::reading::{Resumed, Subscribed};
use super::{Follower, Generation, Logged, Shard, Then, Waiter};
use crate::access::{Entry, Shut};

/// The claim timeout of a client without a persistent session is the lease duration divided by this value.
const BRIEF_PART: u32 = 10;
/// The maximum total size of the topics in one command, in bytes, unless a single topic is larger.
const FETCHED_BYTES: usize = 512 * 1024;

/// A client's request to claim its id.
#[derive(Clone)]
pub(crate) struct Wish {
    pub(crate) clean_start: bool,
    /// The session expiry interval, in seconds.
    pub(crate) expiry_s: u32,
    /// The credential revision at which the client was accepted.
    pub(crate) revision: u64,
    /// The will and its delay in seconds.
    pub(crate) will: Option<(Arc<Message>, u32)>,
    /// Whether the client may publish its will at present.
    pub(crate) is_will_allowed: bool,
}

/// The report on a will that is sent to the log when its connection ends. See [`Detach`].
#[derive(Clone, Copy)]
pub(crate) struct WillReport {
    pub(crate) is_void: bool,
    pub(crate) check: Option<WillCheck>,
}

impl WillReport {
    /// There is no will, or it must not be published.
    pub(crate) const VOID: WillReport = WillReport { is_void: true, check: None };
    /// The connection ended before this node could check its will.
    const UNCHECKED: WillReport = WillReport { is_void: false, check: None };
}

/// Why a claim failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotHeld {
    /// The previous connection on this node has not closed yet.
    Busy,
    /// The log has no leader or does not respond.
    NoAnswer,
    /// The client's credentials have changed since it was accepted.
    JudgeAgain,
    /// The tenant has too many sessions.
    Full,
    /// The log rejected the session.
    Refused,
}

/// A connection's claim on a client id. Dropping it releases the claim.
pub(crate) struct Held {
    shard: Arc<Shard>,
    entry: Arc<Entry>,
    /// The generation in which the claim was made. `None` if the client was accepted without one.
    generation: Option<Generation>,
    /// The session number, which is the log position at which the session started.
    pub(super) number: Position,
    pub(super) claim: Position,
    /// A replica that is behind this position may still hold messages that an earlier connection completed.
    pub(super) since: Position,
    /// Whether an existing session was resumed.
    pub(crate) is_present: bool,
    /// The session expiry interval that the client requested, in seconds.
    pub(super) asked_s: u32,
    /// The session expiry interval to report when the connection ends, in seconds.
    expiry_s: u32,
    will: WillReport,
    streams_opened: u32,
    /// Set if the log stores the session.
    follower: Option<Arc<Follower>>,
    /// Set if the client was accepted before its id was claimed. Passes the will report to the task that
    /// waits for the claim.
    early: Option<oneshot::Sender<WillReport>>,
}

/// A resumed session: its subscriptions, and its state for the session core.
pub(crate) type Continued = (Vec<Subscribed>, Box<SessionState>);

impl Shard {
    /// Assigns the client id to a registered connection, cluster-wide. Returns within the `lease` setting.
    ///
    /// A client without a persistent session waits only briefly if the log has no leader. Its id is then
    /// claimed once there is one.
    pub(crate) async fn claim(self: &Arc<Shard>, entry: &Arc<Entry>, wish: &Wish) -> Result<Held, NotHeld> {
        self.begin_to_listen();
        let lease = self.view.load().settings().lease;
        let patience = if wish.expiry_s > 0 { lease } else { lease / BRIEF_PART };
        let (tell, mut told) = oneshot::channel();
        let (shard, claimant, is_kept) = (self.clone(), entry.clone(), wish.expiry_s > 0);
        let (wish, until) = (wish.clone(), is_kept.then(|| Instant::now() + patience));
        // In a separate task, so that the client id is released immediately if the caller has stopped
        // waiting.
        tokio::spawn(async move {
            let until_open = shard.talk.lock().until_open();
            if let Some(until_open) = until_open {
                // The sender is dropped when the stream opens.
                let _ = until_open.await;
            }
            // A late claim would cut whichever connection holds the client id by then.
            if tell.is_closed() {
                return;
            }
            let (generation, logged) = shard.submit_claim(&claimant, &wish, until);
            if let Ok(logged) = logged.await {
                let _ = tell.send(Held::new(shard, claimant, wish.expiry_s, (generation, logged)));
            }
        });
        match timeout(patience, &mut told).await {
            Ok(held) => held.unwrap_or(Err(NotHeld::NoAnswer)),
            Err(_) if !is_kept => Ok(Held::early(self.clone(), entry.clone(), told)),
            Err(_) => Err(NotHeld::NoAnswer),
        }
    }

    /// Reclaims client ids on a new stream. `valid_claims` lists the claims up to `until` that the log
    /// still considers valid. The others were either taken over, or this node was silent for so long that
    /// their clients count as offline. Those clients continue unless another connection has claimed the id
    /// meanwhile.
    pub(super) fn claim_back(self: &Arc<Shard>, held: &HashSet<Position>, until: Position) {
        let lost = self.talk.lock().claimed(|claim| claim <= until && !held.contains(&claim));
        for (claim, entry) in lost {
            let returned = self.command(&Command::Return { client: client(&entry), claim });
            let shard = self.clone();
            tokio::spawn(async move {
                match returned.await.map(|logged| logged.outcome) {
                    Ok(Outcome::TakenOver) => shard.cut(claim, Shut::TakenOver),
                    // The session was set to end with its connection, and has ended.
                    Ok(Outcome::Unknown) => shard.cut(claim, Shut::Lapsed),
                    _ => {}
                }
            });
        }
    }

    /// Submits a claim. The caller does not wait for the response beyond `until`.
    fn submit_claim(
        &self,
        entry: &Arc<Entry>,
        wish: &Wish,
        until: Option<Instant>,
    ) -> (Generation, oneshot::Receiver<Logged>) {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let will = wish.will.as_ref().map(|(will, delay_s)| (self.epoch.encode(will), *delay_s));
        let will = will.as_ref().map(|(message, delay_s)| Will { message, delay_s: *delay_s });
        let fingerprints = entry.principal.fingerprints().map(|fingerprint| Fingerprint(fingerprint.0));
        let command = Command::Claim(Claim {
            client: client(entry),
            clean_start: wish.clean_start,
            expiry_s: wish.expiry_s,
            fingerprints: fingerprints.collect(),
            revision: wish.revision,
            will: will.filter(|_| wish.is_will_allowed),
            denied_will: will.filter(|_| !wish.is_will_allowed),
            until: left.and_then(|left| self.talk.lock().time_after(left)),
        });
        let (tell, told) = oneshot::channel();
        (self.submit(None, &command, Some(Waiter { tell, then: Then::Hold(entry.clone()) })), told)
    }
}

fn client(entry: &Entry) -> Client<'_> {
    Client {
        tenant: entry.principal.tenant.as_str(),
        device: entry.principal.device.as_ref().map_or("", DeviceName::as_str),
        id: entry.client_id.as_str(),
    }
}

fn exchange((packet_id, position): (PacketId, u64), is_at_least_once: bool) -> Exchange {
    Exchange { packet_id: packet_id.get(), message: Some(Position(position)), is_at_least_once }
}

impl Held {
    fn new(
        shard: Arc<Shard>,
        entry: Arc<Entry>,
        asked_s: u32,
        (generation, logged): (Generation, Logged),
    ) -> Result<Held, NotHeld> {
        let (number, claim, is_present) = match logged.outcome {
            Outcome::Claimed { session, claim, is_present } => (session, claim, is_present),
            Outcome::JudgeAgain => return Err(NotHeld::JudgeAgain),
            Outcome::Full => return Err(NotHeld::Full),
            Outcome::TakenOver if logged == Logged::VOID => return Err(NotHeld::NoAnswer),
            Outcome::TakenOver => return Err(NotHeld::Busy),
            _ => return Err(NotHeld::Refused),
        };
        // These apply until the client is accepted. A new session that the client never learned of must not
        // be present when it reconnects.
        let (expiry_s, will) = (if is_present { asked_s } else { 0 }, WillReport::VOID);
        let (streams_opened, follower) = (0, None);
        Ok(Held {
            shard,
            entry,
            generation: Some(generation),
            number,
            claim,
            since: logged.position,
            is_present,
            asked_s,
            expiry_s,
            will,
            streams_opened,
            follower,
            early: None,
        })
    }

    /// Accepts a client without a persistent session immediately. Its id is claimed once the log has a
    /// leader.
    fn early(
        shard: Arc<Shard>,
        entry: Arc<Entry>,
        claimed: oneshot::Receiver<Result<Held, NotHeld>>,
    ) -> Held {
        let (ended, end) = oneshot::channel();
        let claimant = entry.clone();
        tokio::spawn(async move {
            match claimed.await {
                Ok(Ok(held)) => held.end(0, end.await.unwrap_or(WillReport::VOID), 0),
                Ok(Err(_)) => _ = claimant.cut(Shut::Lapsed),
                Err(_) => {}
            }
        });
        Held {
            shard,
            entry,
            generation: None,
            number: Position::START,
            claim: Position::START,
            since: Position::START,
            is_present: false,
            asked_s: 0,
            expiry_s: 0,
            will: WillReport::VOID,
            streams_opened: 0,
            follower: None,
            early: Some(ended),
        }
    }

    pub(crate) fn shard(&self) -> &Arc<Shard> {
        &self.shard
    }

    pub(super) fn tenant(&self) -> &str {
        self.entry.principal.tenant.as_str()
    }

    /// Whether the log stores the client's queued messages.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_present || self.asked_s > 0
    }

    /// Returns the queue reader if the log stores the client's queued messages and
    /// [`SessionClaim::start_delivery`] has run.
    pub(crate) fn follower(&self) -> Option<&Arc<Follower>> {
        self.follower.as_ref()
    }

    pub(super) fn client(&self) -> Client<'_> {
        client(&self.entry)
    }

    fn session(&self) -> Session<'_> {
        Session { tenant: self.tenant(), number: self.number, claim: self.claim }
    }

    /// Submits a command, unless the log that granted the claim has been replaced.
    fn command(&self, command: &Command<'_>) -> oneshot::Receiver<Logged> {
        self.shard.command_in(self.generation, command)
    }

    /// Like [`SessionClaim::command`], without waiting for the response.
    fn tell(&self, command: &Command<'_>) {
        self.shard.submit(self.generation, command, None);
    }

    /// Starts message delivery once the client is accepted. Returns the resumed session, if there is one.
    pub(crate) async fn begin(&mut self) -> Result<Option<Continued>, NotHeld> {
        let resumed = if self.is_present { Some(self.read().await?) } else { None };
        (self.expiry_s, self.will) = (self.asked_s, WillReport::UNCHECKED);
        if !self.is_kept() {
            return Ok(None);
        }
        let follower = |cursor, sent| Arc::new(Follower::new(self.entry.clone(), self.number, cursor, sent));
        let Some(Resumed { subscriptions, sent, floor, state }) = resumed else {
            let follower = follower((Cursor::following(self.claim), self.claim), Vec::new());
            self.shard.follow(&follower);
            self.follower = Some(follower);
            return Ok(None);
        };
        let follower = follower((Cursor::reading(floor), floor), sent);
        for Subscribed { filter, terms, queue, .. } in &subscriptions {
            follower.subscribe(filter, *terms);
            follower.join(filter, *queue);
        }
        self.shard.follow_again(&follower);
        self.follower = Some(follower);
        Ok(Some((subscriptions, state)))
    }

    /// Submits a client's message to the log, also for members of the shared subscriptions in `groups`.
    pub(super) fn publish(
        &self,
        message: &Message,
        packet_id: Option<PacketId>,
        groups: &[u64],
    ) -> oneshot::Receiver<Logged> {
        let message = self.shard.epoch.encode(message);
        let session = self.is_kept().then(|| self.session());
        let packet_id = packet_id.filter(|_| session.is_some()).map_or(0, PacketId::get);
        let groups = groups.to_vec();
        let publish = Publish { tenant: self.tenant(), session, packet_id, message: &message, groups };
        self.command(&Command::Publish(publish))
    }

    /// Adds a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn subscribe(
        &self,
        filter: &TopicFilter,
        terms: SubscriptionTerms,
    ) -> Option<oneshot::Receiver<Logged>> {
        let follower = self.follower.as_ref()?;
        self.shard.expect(follower, filter, terms);
        let mut bytes = Vec::new();
        terms.encode(&mut bytes);
        let group = filter.is_shared().then(|| stable_hash(filter.as_bytes()));
        let command = Subscribe { session: self.session(), filter: filter.as_str(), terms: &bytes, group };
        let (tell, told) = oneshot::channel();
        let then = Then::Join(follower.clone(), filter.clone());
        self.shard.submit(self.generation, &Command::Subscribe(command), Some(Waiter { tell, then }));
        Some(told)
    }

    /// Removes a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter) -> Option<oneshot::Receiver<Logged>> {
        self.shard.part(self.follower.as_ref()?, filter);
        let (session, filter) = (self.session(), filter.as_str());
        Some(self.command(&Command::Unsubscribe { session, filter }))
    }

    /// Adds the retained messages that were read for `filter` to the session's queue, and records that
    /// reading continues after the topic `next`.
    pub(crate) fn fetch(
        &self,
        filter: &TopicFilter,
        messages: &[(Position, Topic)],
        next: Option<&Topic>,
    ) -> Option<BoxFuture<'static, ()>> {
        let follower = self.follower.clone()?;
        let (mut rest, mut last) = (messages, None);
        while last.is_none() || !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(_, topic): &&(Position, Topic)| {
                bytes += topic.len();
                bytes <= FETCHED_BYTES
            };
            let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1).min(rest.len()));
            let next = if later.is_empty() { next } else { now.last().map(|(_, topic)| topic) };
            let stands =
                now.iter().map(|(position, topic)| Stands { position: *position, topic: topic.as_str() });
            let (session, next) = (self.session(), next.map(Topic::as_str));
            let fetch = Fetch { session, filter: filter.as_str(), messages: stands.collect(), next };
            last = Some(self.command(&Command::Fetch(fetch)));
            rest = later;
        }
        let (last, is_any) = (last?, !messages.is_empty());
        let waits = last.map(move |logged| {
            if let (Ok(logged), true) = (logged, is_any) {
                follower.miss(Position::end_of(logged.position.index()));
            }
        });
        Some(waits.boxed())
    }

    /// Records the packet identifiers of QoS 2 messages that are about to be sent.
    pub(crate) fn send(&self, exchanges: &[(PacketId, u64)]) -> oneshot::Receiver<Logged> {
        let exchanges = exchanges.iter().map(|sent| exchange(*sent, false)).collect();
        self.command(&Command::Sent { session: self.session(), exchanges })
    }

    /// Records the QoS 1 messages that are still unacknowledged when the connection ends.
    pub(crate) fn leave(&self, exchanges: impl Iterator<Item = (PacketId, u64)>) {
        let exchanges: Vec<_> = exchanges.map(|sent| exchange(sent, true)).collect();
        if self.follower.is_some() && !exchanges.is_empty() {
            self.tell(&Command::Sent { session: self.session(), exchanges });
        }
    }

    /// Records that the client has received the messages with these packet identifiers.
    pub(crate) fn receive(&self, packet_ids: &[PacketId]) -> oneshot::Receiver<Logged> {
        let packet_ids = packet_ids.iter().map(|packet_id| packet_id.get()).collect();
        self.command(&Command::Received { session: self.session(), packet_ids })
    }

    /// Frees these packet identifiers for the client's next QoS 2 messages. Returns the response to the last
    /// command, which covers all of them.
    pub(crate) fn forget(&self, packet_ids: &[PacketId]) -> Option<oneshot::Receiver<Logged>> {
        let mut last = None;
        for packet_id in packet_ids {
            let forget = Command::Forget { session: self.session(), packet_id: packet_id.get() };
            last = Some(self.command(&forget));
        }
        last
    }

    /// Reports the session's delivery progress to the log.
    pub(crate) fn report(&self, progress: Progress) {
        let Some(follower) = &self.follower else { return };
        let (floor, finished) = follower.finish(progress.finished);
        let completed = progress.completed.iter().map(|packet_id| packet_id.get()).collect();
        self.tell(&Command::Progress { session: self.session(), floor, finished, completed });
    }

    /// Releases the client id after the connection has ended. The session is stored for `expiry_s` seconds.
    pub(crate) fn end(mut self, expiry_s: u32, will: WillReport, streams_opened: u32) {
        (self.expiry_s, self.will, self.streams_opened) = (expiry_s, will, streams_opened);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(early) = self.early.take() {
            let _ = early.send(self.will);
            return;
        }
        if let Some(follower) = &self.follower {
            self.shard.unfollow(follower);
        }
        if let Some(generation) = self.generation {
            self.shard.talk.lock().release(generation, self.claim);
        }
        self.tell(&Command::Detach(Detach {
            client: client(&self.entry),
            claim: self.claim,
            expiry_s: self.expiry_s,
            is_will_void: self.will.is_void,
            will_check: self.will.check,
            streams_opened: self.streams_opened,
        }));
    }
}
