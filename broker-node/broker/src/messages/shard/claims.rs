//! Client ids, which connections of all nodes claim in the log: the last one has it.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use revoq_credentials::DeviceName;
use revoq_message::{Message, SubscriptionTerms};
use revoq_mqtt::{PacketId, Topic, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::{Progress, SessionState};
use revoq_shard::{
    Claim, Client, Command, Cursor, Detach, Exchange, Fetch, Fingerprint, Outcome, Position, Publish,
    Session, Stands, Subscribe, Will, WillCheck,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::reading::{Resumed, Subscribed};
use super::{Follower, Logged, Shard, Then, Waiter};
use crate::access::{Entry, Shut};

/// A client without a kept session waits for its client id for this part of a lease.
const BRIEF_PART: u32 = 10;
/// Bytes of topics in one command, or one topic.
const FETCHED_BYTES: usize = 512 * 1024;

/// What a client asks for that claims its id.
#[derive(Clone)]
pub(crate) struct Wish {
    pub(crate) clean_start: bool,
    /// Seconds for which its session is to outlive the connection.
    pub(crate) expiry_s: u32,
    /// The revision of credentials at which it was let in.
    pub(crate) revision: u64,
    /// With the seconds for which it waits.
    pub(crate) will: Option<(Arc<Message>, u32)>,
    /// Whether the client may publish its will at present.
    pub(crate) is_will_allowed: bool,
}

/// What the log is told about a will when its connection ends; see [`Detach`].
#[derive(Clone, Copy)]
pub(crate) struct WillReport {
    pub(crate) is_void: bool,
    pub(crate) check: Option<WillCheck>,
}

impl WillReport {
    /// There is no will, or it is not to be published.
    pub(crate) const VOID: WillReport = WillReport { is_void: true, check: None };
    /// The connection ended before this node could check its will.
    const UNCHECKED: WillReport = WillReport { is_void: false, check: None };
}

/// Why a client id was not claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotHeld {
    /// The connection before on this node has not ended yet.
    Busy,
    /// Nobody leads the log, or it does not answer.
    NoAnswer,
    /// The credentials of the client have changed since it was let in.
    JudgeAgain,
    /// The tenant has too many sessions.
    Full,
    /// The log can have no such session.
    Refused,
}

/// A client id that a connection has, until this is dropped.
pub(crate) struct Held {
    shard: Arc<Shard>,
    entry: Arc<Entry>,
    /// Where the session began.
    pub(super) number: Position,
    pub(super) claim: Position,
    /// A replica that is behind this may still have what was done with on an earlier connection.
    pub(super) since: Position,
    /// The session was there before.
    pub(crate) is_present: bool,
    /// What the client asked for.
    pub(super) asked_s: u32,
    /// What the connection's end says of it.
    expiry_s: u32,
    will: WillReport,
    streams_opened: u32,
    /// Present where the log keeps the session.
    follower: Option<Arc<Follower>>,
    /// Present where the client was let in before its id was claimed: who waits for that is told how the connection ends.
    early: Option<oneshot::Sender<WillReport>>,
}

/// What goes on of a session: its subscriptions, and its state for the session core.
pub(crate) type Continued = (Vec<Subscribed>, Box<SessionState>);

impl Shard {
    /// Makes a registered connection the one of its client id, on all nodes. There is an answer within the setting `lease`. A client
    /// without a kept session does not wait long for a log that has no leader: its id is claimed when there is one.
    pub(crate) async fn claim(self: &Arc<Shard>, entry: &Arc<Entry>, wish: &Wish) -> Result<Held, NotHeld> {
        self.begin_to_listen();
        let lease = self.view.load().settings().lease;
        let patience = if wish.expiry_s > 0 { lease } else { lease / BRIEF_PART };
        let (tell, mut told) = oneshot::channel();
        let (shard, claimant, is_kept) = (self.clone(), entry.clone(), wish.expiry_s > 0);
        let (wish, until) = (wish.clone(), is_kept.then(|| Instant::now() + patience));
        // By itself: where nobody waits for it any more, the client id is given back at once.
        tokio::spawn(async move {
            let until_open = shard.talk.lock().until_open();
            if let Some(until_open) = until_open {
                // An error says that it is open.
                let _ = until_open.await;
            }
            // One that is late would cut whoever has the client id by then.
            if !tell.is_closed()
                && let Ok(logged) = shard.submit_claim(&claimant, &wish, until).await
            {
                let _ = tell.send(Held::new(shard, claimant, wish.expiry_s, logged));
            }
        });
        match timeout(patience, &mut told).await {
            Ok(held) => held.unwrap_or(Err(NotHeld::NoAnswer)),
            Err(_) if !is_kept => Ok(Held::early(self.clone(), entry.clone(), told)),
            Err(_) => Err(NotHeld::NoAnswer),
        }
    }

    /// On a new stream the log has said which connections have their client ids, of those that were claimed up to here. The others were
    /// taken over; or this node was silent for so long that their clients count as away, and they go on if nobody came meanwhile.
    pub(super) fn claim_back(self: &Arc<Shard>, held: &HashSet<Position>, until: Position) {
        let lost = self.talk.lock().claimed(|claim| claim <= until && !held.contains(&claim));
        for (claim, entry) in lost {
            let returned = self.command(&Command::Return { client: client(&entry), claim });
            let shard = self.clone();
            tokio::spawn(async move {
                match returned.await.map(|logged| logged.outcome) {
                    Ok(Outcome::TakenOver) => shard.cut(claim, Shut::TakenOver),
                    // The session was to end with its connection, and did.
                    Ok(Outcome::Unknown) => shard.cut(claim, Shut::Lapsed),
                    _ => {}
                }
            });
        }
    }

    /// Nobody waits for the answer beyond `until`.
    fn submit_claim(
        &self,
        entry: &Arc<Entry>,
        wish: &Wish,
        until: Option<Instant>,
    ) -> oneshot::Receiver<Logged> {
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
        self.submit(&command, Some(Waiter { tell, then: Then::Hold(entry.clone()) }));
        told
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
    fn new(shard: Arc<Shard>, entry: Arc<Entry>, asked_s: u32, logged: Logged) -> Result<Held, NotHeld> {
        let (number, claim, is_present) = match logged.outcome {
            Outcome::Claimed { session, claim, is_present } => (session, claim, is_present),
            Outcome::JudgeAgain => return Err(NotHeld::JudgeAgain),
            Outcome::Full => return Err(NotHeld::Full),
            Outcome::TakenOver => return Err(NotHeld::Busy),
            _ => return Err(NotHeld::Refused),
        };
        // Until the client is let in. A session that it does not know of is not to be there when it comes back.
        let (expiry_s, will) = (if is_present { asked_s } else { 0 }, WillReport::VOID);
        let (streams_opened, follower) = (0, None);
        Ok(Held {
            shard,
            entry,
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

    /// Of a client without a kept session, which is let in now. Its id is claimed when the log has a leader.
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

    /// Whether the log keeps what waits for the client.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_present || self.asked_s > 0
    }

    /// Present where the log keeps what waits for the client, once the session has [begun](Held::begin).
    pub(crate) fn follower(&self) -> Option<&Arc<Follower>> {
        self.follower.as_ref()
    }

    pub(super) fn client(&self) -> Client<'_> {
        client(&self.entry)
    }

    fn session(&self) -> Session<'_> {
        Session { tenant: self.tenant(), number: self.number, claim: self.claim }
    }

    /// The client is let in: from now on its messages come. What there was of its session.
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

    /// Hands a message of the client to the log, for members of these shared subscriptions too.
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
        self.shard.command(&Command::Publish(publish))
    }

    /// The client subscribes. `None`: the log does not keep its session.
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
        self.shard.submit(&Command::Subscribe(command), Some(Waiter { tell, then }));
        Some(told)
    }

    /// The client does not subscribe any more. `None`: the log does not keep its session.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter) -> Option<oneshot::Receiver<Logged>> {
        self.shard.part(self.follower.as_ref()?, filter);
        let (session, filter) = (self.session(), filter.as_str());
        Some(self.shard.command(&Command::Unsubscribe { session, filter }))
    }

    /// Retained messages of this topic filter were read, and the next ones are behind this topic: they wait for the session from now on.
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
            last = Some(self.shard.command(&Command::Fetch(fetch)));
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

    /// Messages of QoS 2 are about to be sent under these identifiers.
    pub(crate) fn send(&self, exchanges: &[(PacketId, u64)]) -> oneshot::Receiver<Logged> {
        let exchanges = exchanges.iter().map(|sent| exchange(*sent, false)).collect();
        self.shard.command(&Command::Sent { session: self.session(), exchanges })
    }

    /// The connection ends before these messages of QoS 1 are acknowledged.
    pub(crate) fn leave(&self, exchanges: impl Iterator<Item = (PacketId, u64)>) {
        let exchanges: Vec<_> = exchanges.map(|sent| exchange(sent, true)).collect();
        if self.follower.is_some() && !exchanges.is_empty() {
            self.shard.tell(&Command::Sent { session: self.session(), exchanges });
        }
    }

    /// The client has the messages with these identifiers.
    pub(crate) fn receive(&self, packet_ids: &[PacketId]) -> oneshot::Receiver<Logged> {
        let packet_ids = packet_ids.iter().map(|packet_id| packet_id.get()).collect();
        self.shard.command(&Command::Received { session: self.session(), packet_ids })
    }

    /// The client may use these identifiers for other messages of QoS 2. The answer to the last one says so of all.
    pub(crate) fn forget(&self, packet_ids: &[PacketId]) -> Option<oneshot::Receiver<Logged>> {
        let mut last = None;
        for packet_id in packet_ids {
            let forget = Command::Forget { session: self.session(), packet_id: packet_id.get() };
            last = Some(self.shard.command(&forget));
        }
        last
    }

    /// The session has come so far.
    pub(crate) fn report(&self, progress: Progress) {
        let Some(follower) = &self.follower else { return };
        let (floor, finished) = follower.finish(progress.finished);
        let completed = progress.completed.iter().map(|packet_id| packet_id.get()).collect();
        self.shard.tell(&Command::Progress { session: self.session(), floor, finished, completed });
    }

    /// Gives the client id back when the connection has ended. The session is kept for so long.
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
        self.shard.talk.lock().release(self.claim);
        self.shard.tell(&Command::Detach(Detach {
            client: client(&self.entry),
            claim: self.claim,
            expiry_s: self.expiry_s,
            is_will_void: self.will.is_void,
            will_check: self.will.check,
            streams_opened: self.streams_opened,
        }));
    }
}
