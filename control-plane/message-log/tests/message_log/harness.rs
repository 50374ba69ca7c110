//! A test harness with one replica of the log and its rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, MonotonicMillis, StreamId, SubscriptionParameters};
use revoq_message_log::{
    ClaimCommand, Client, CommandBatch, DetachCommand, Effect, LogCommand, MessageLogEntry, Outcome,
    Position, Process, PublishCommand, Session, SubscribeCommand, SweepQueueCommand, TenantLimits, Will,
    apply, query,
};
use revoq_mqtt::{Publish as Packet, PublishProperties, QoS, SubscribeOptions};
use revoq_rows::MemoryStore;

use crate::checks::check;
use crate::write_history::WriteHistory;

/// Processes of two broker nodes.
pub(crate) const A: Process = Process { node: 1, incarnation: [1; 16] };
pub(crate) const B: Process = Process { node: 2, incarnation: [2; 16] };

/// Limits that no test reaches.
pub(crate) const HIGH_LIMITS: TenantLimits = TenantLimits {
    queue_messages: 10_000,
    queue_bytes: 10_000_000,
    retained_messages: 10_000,
    retained_bytes: 10_000_000,
    sessions: 10_000,
};

pub(crate) struct TestLog {
    pub(crate) store: MemoryStore,
    pub(crate) index: u64,
    /// The time of the next entry, in ms.
    pub(crate) time: u64,
    pub(crate) limits: TenantLimits,
    /// The effects of the last entry, other than responses and those that only delay a response.
    pub(crate) effects: Vec<Effect>,
    /// The number of commands that each process has sent.
    numbers: BTreeMap<Process, u64>,
    history: WriteHistory,
}

impl TestLog {
    /// Creates a log in which both processes are registered.
    pub(crate) fn new() -> TestLog {
        let mut log = TestLog {
            store: MemoryStore::new(),
            index: 0,
            time: 1_000_000,
            limits: HIGH_LIMITS,
            effects: Vec::new(),
            numbers: BTreeMap::new(),
            history: WriteHistory::default(),
        };
        log.apply_as_leader(LogCommand::RegisterProcess(A));
        log.apply_as_leader(LogCommand::RegisterProcess(B));
        log
    }

    /// Applies an entry and checks all invariants.
    pub(crate) fn apply(&mut self, entry: &Bytes) -> Vec<Effect> {
        self.try_apply(entry).expect("the read succeeds")
    }

    pub(crate) fn try_apply(&mut self, entry: &Bytes) -> Result<Vec<Effect>, revoq_rows::ReadError> {
        self.index += 1;
        let applied = apply(&self.store, self.index, entry)?;
        self.history.record(&applied.writes);
        self.store.commit(&applied.writes);
        check(&self.store);
        Ok(applied.effects)
    }

    /// Packs batches into an entry as the leader does. Each batch has the number of its first command.
    pub(crate) fn entry(&self, batches: &[(Option<Process>, u64, &[u8])]) -> Bytes {
        let batches = batches.iter().map(|&(from, first, commands)| CommandBatch { from, first, commands });
        MessageLogEntry { time: self.time, limits: self.limits, batches: batches.collect() }.encode().into()
    }

    /// Applies the commands of a process in one entry, and returns their outcomes.
    pub(crate) fn send(&mut self, from: Process, commands: &[LogCommand<'_>]) -> Vec<Outcome> {
        let last = self.numbers.entry(from).or_default();
        let first = *last + 1;
        *last += commands.len() as u64;
        self.send_as(from, first, commands)
    }

    /// Like `send`, but with an explicit sequence number, which may be out of order.
    pub(crate) fn send_as(&mut self, from: Process, first: u64, commands: &[LogCommand<'_>]) -> Vec<Outcome> {
        let entry = self.entry(&[(Some(from), first, &encoded(commands))]);
        let effects = self.apply(&entry);
        self.split_outcomes(effects, Some(from), first)
    }

    /// Returns the outcomes, and stores the other effects in the `effects` field.
    fn split_outcomes(&mut self, effects: Vec<Effect>, sender: Option<Process>, first: u64) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        self.effects.clear();
        for effect in effects {
            match effect {
                Effect::Answer { to, number, outcome, .. } => {
                    assert_eq!(
                        (to, number),
                        (sender, first + outcomes.len() as u64),
                        "responses are ordered"
                    );
                    outcomes.push(outcome);
                }
                Effect::HandoverPending(_) | Effect::HandoverEnded(_) => {}
                other => self.effects.push(other),
            }
        }
        outcomes
    }

    pub(crate) fn request(&mut self, from: Process, command: LogCommand<'_>) -> Outcome {
        let outcomes = self.send(from, &[command]);
        assert_eq!(outcomes.len(), 1, "expected one response: {outcomes:?}, {:?}", self.effects);
        outcomes[0]
    }

    /// Applies a leader command.
    pub(crate) fn apply_as_leader(&mut self, command: LogCommand<'_>) -> Outcome {
        let entry = self.entry(&[(None, 1, &encoded(&[command]))]);
        let effects = self.apply(&entry);
        self.split_outcomes(effects, None, 1)[0]
    }

    /// Connects a client, and panics if the claim is rejected.
    pub(crate) fn claim<'b>(&mut self, from: Process, claim: ClaimCommand<'b>) -> Session<'b> {
        let tenant = claim.client.tenant;
        match self.request(from, LogCommand::Claim(claim)) {
            Outcome::Claimed { session: number, claim, .. } => Session { tenant, number, claim },
            other => panic!("the claim failed: {other:?}"),
        }
    }

    /// Subscribes and returns the queue number. Panics if the subscription is rejected.
    pub(crate) fn subscribe(&mut self, session: Session<'_>, filter: &str, qos: QoS) -> Option<Position> {
        let terms = terms(qos);
        match self.request(
            A,
            LogCommand::Subscribe(SubscribeCommand { session, filter, terms: &terms, group: None }),
        ) {
            Outcome::Subscribed { filter, .. } => filter,
            other => panic!("the subscription failed: {other:?}"),
        }
    }

    /// Connects a client to node A and subscribes it.
    pub(crate) fn subscriber(&mut self, id: &'static str, filter: &str, qos: QoS) -> Session<'static> {
        let session = self.claim(A, claim(id));
        self.subscribe(session, filter, qos);
        session
    }

    /// Publishes with QoS 1, as a client without a persistent session.
    pub(crate) fn publish(&mut self, topic: &str, payload: &str) -> Outcome {
        self.publish_as(&message(topic, QoS::AtLeastOnce, false, payload))
    }

    pub(crate) fn publish_as(&mut self, message: &[u8]) -> Outcome {
        self.request(A, LogCommand::Publish(plain_publish(message)))
    }

    /// Reports that a session has finished these messages, and all messages up to `floor`.
    pub(crate) fn finish(&mut self, session: Session<'_>, floor: Position, finished: &[Position]) -> Outcome {
        let finished = finished.to_vec();
        self.request(A, LogCommand::Progress { session, floor, finished, completed: Vec::new() })
    }

    /// Returns a session's queued messages, read in pages of two.
    pub(crate) fn queued(&self, session: &Session<'_>) -> Vec<query::QueuedMessage> {
        let mut queued = Vec::new();
        let mut after = Position::START;
        let end = Position::end_of(self.index);
        while after < end {
            let limits = query::MessageLimits { messages_max: 2, bytes_max: 1000 };
            let page = query::page(&self.store, session.to_ref(), after, self.index, limits)
                .expect("the read succeeds");
            assert!(page.until > after, "each page makes progress");
            assert!(
                page.messages
                    .iter()
                    .all(|message| after < message.position && message.position <= page.until)
            );
            assert!(page.messages.len() <= 2);
            after = page.until;
            queued.extend(page.messages);
        }
        assert!(queued.is_sorted_by(|one, next| one.position < next.position), "sorted and distinct");
        queued
    }

    /// Returns the payloads of a session's queued messages.
    pub(crate) fn read(&self, session: &Session<'_>) -> String {
        let payloads = self.queued(session).into_iter().map(|queued| payload(&queued.message));
        payloads.collect::<Vec<_>>().join(" ")
    }

    /// Sweeps until no unneeded messages remain.
    pub(crate) fn sweep(&mut self, tenant: &str) {
        for _ in 0..100 {
            let sweepable = query::sweepable_queues(&self.store, tenant).expect("the read succeeds");
            if sweepable.is_empty() {
                return;
            }
            for (filter, until) in sweepable {
                self.apply_as_leader(LogCommand::Sweep(SweepQueueCommand { tenant, filter, until }));
            }
        }
        panic!("sweeping does not terminate");
    }

    pub(crate) fn tick(&mut self, after_s: u64) {
        self.time += after_s * 1000;
        while self.apply_as_leader(LogCommand::Tick) == Outcome::More {}
    }

    pub(crate) fn session(&self, id: &str) -> Option<query::StoredSession> {
        query::session(&self.store, &client(id)).expect("the read succeeds")
    }

    pub(crate) fn resume_state(&self, session: &Session<'_>) -> query::SessionResumeState {
        query::resume_state(&self.store, "t", session.number).expect("the read succeeds")
    }

    pub(crate) fn usage(&self) -> query::TenantUsage {
        query::tenant_usage(&self.store, "t").expect("the read succeeds")
    }

    /// Returns the payloads of the wills that the last entry published.
    pub(crate) fn wills(&self) -> Vec<String> {
        let will = |effect: &Effect| match effect {
            Effect::Will { message, .. } => Some(payload(message)),
            _ => None,
        };
        self.effects.iter().filter_map(will).collect()
    }

    /// Returns the tables in which a tenant has rows. An empty name selects the tables without a tenant.
    pub(crate) fn tables(&self, tenant: &str) -> String {
        let of = |key: &[u8]| {
            let table = key.strip_prefix(tenant.as_bytes())?.strip_prefix(&[0])?.first()?;
            Some(char::from(*table))
        };
        let mut tables: Vec<char> = self.store.rows().filter_map(|(key, _)| of(key)).collect();
        tables.dedup();
        tables.into_iter().collect()
    }
}

pub(crate) fn encoded(commands: &[LogCommand<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    commands.iter().for_each(|command| command.encode(&mut bytes));
    bytes
}

pub(crate) fn client(id: &str) -> Client<'_> {
    Client { tenant: "t", device: "d", id }
}

/// Builds a claim with a session expiry interval of 100 s.
pub(crate) fn claim(id: &str) -> ClaimCommand<'_> {
    ClaimCommand {
        client: client(id),
        clean_start: false,
        expiry_s: 100,
        fingerprints: Vec::new(),
        revision: 0,
        will: None,
        until: None,
        denied_will: None,
        yields_after: None,
        origin: None,
        connections_max: None,
    }
}

pub(crate) fn will(message: &[u8], delay_s: u32) -> Option<Will<'_>> {
    Some(Will { message, delay_s })
}

/// A QoS 1 will message with the topic `w`.
pub(crate) fn will_message() -> Vec<u8> {
    message("w", QoS::AtLeastOnce, false, "gone")
}

pub(crate) fn interest(filter: &str, is_wanted: bool) -> Effect {
    Effect::Interest { tenant: "t".to_owned(), filter: filter.to_owned(), is_wanted }
}

/// Builds the report of a connection that ended without DISCONNECT.
pub(crate) fn detach<'b>(client: Client<'b>, session: &Session<'_>) -> DetachCommand<'b> {
    DetachCommand {
        client,
        claim: session.claim,
        expiry_s: 100,
        is_will_void: false,
        streams_opened: 0,
        will_check: None,
        reason: None,
        detail: None,
        cause: None,
    }
}

pub(crate) fn message(topic: &str, qos: QoS, retain: bool, payload: &str) -> Vec<u8> {
    expiring(topic, qos, retain, payload, None)
}

/// Builds a publish in tenant `t` without a session, a packet ID or shared groups.
pub(crate) fn plain_publish(message: &[u8]) -> PublishCommand<'_> {
    PublishCommand {
        tenant: "t",
        session: None,
        packet_id: 0,
        message,
        groups: Vec::new(),
        claimant: None,
        routed_groups: None,
        must_retain: None,
    }
}

/// Encodes a message that was received at the test log's start time.
pub(crate) fn expiring(topic: &str, qos: QoS, retain: bool, payload: &str, expiry_s: Option<u32>) -> Vec<u8> {
    received(1_000_000, topic, qos, retain, payload, expiry_s)
}

pub(crate) fn received(
    at: u64,
    topic: &str,
    qos: QoS,
    retain: bool,
    payload: &str,
    expiry_s: Option<u32>,
) -> Vec<u8> {
    let properties = PublishProperties { expiry_s, ..PublishProperties::default() };
    let topic = topic.parse().expect("a topic");
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    let packet = Packet { dup: false, qos, retain, topic, packet_id: None, properties, payload };
    let mut bytes = Vec::new();
    Message::new(packet, MonotonicMillis(at)).encode(ClockEpoch(0), &mut bytes);
    bytes
}

pub(crate) fn decoded(message: &[u8]) -> Arc<Message> {
    let message = Message::decode(&mut Bytes::copy_from_slice(message), ClockEpoch(0));
    Arc::new(message.expect("the stored message is valid"))
}

pub(crate) fn payload(message: &[u8]) -> String {
    String::from_utf8_lossy(decoded(message).payload()).into_owned()
}

pub(crate) fn terms(qos: QoS) -> Vec<u8> {
    let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
    let mut bytes = Vec::new();
    SubscriptionParameters { options, id: None, stream: StreamId(0), is_mapped: false }.encode(&mut bytes);
    bytes
}
