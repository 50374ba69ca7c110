//! Checks random commands from several processes, interleaved with leader commands, against the
//! [`ReferenceModel`]. Each seed gives a deterministic run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, Effect, Fingerprint, InFlightMessage, LogCommand, Outcome, Position,
    Process, PublishCommand, PurgeCredentialCommand, Session, SubscribeCommand, SweepQueueCommand,
    UpgradeRule, apply, query,
};
use revoq_mqtt::QoS;
use revoq_rows::MemoryStore;

use crate::harness::*;
use crate::oracle::ReferenceModel;
use crate::quotas::quotas;
use crate::random::SeededRng;
use crate::retained::retained_messages;

const TENANTS: [&str; 2] = ["t", "u"];
const IDS: [&str; 4] = ["c1", "c2", "c3", "c4"];
const TOPICS: [&str; 7] = ["a", "b", "a/b", "a/c", "b/b", "a/b/c", "$x/b"];
const FILTERS: [&str; 12] =
    ["a", "b", "#", "+", "a/+", "a/#", "+/b", "+/+", "a/b", "$x/+", "+/b/#", "$share/g/a"];
const KEYS: [Fingerprint; 3] = [Fingerprint([1; 32]), Fingerprint([2; 32]), Fingerprint([3; 32])];
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// An accepted connection. Most of these connections no longer own their session.
#[derive(Clone, Copy)]
struct ModelConnection {
    client: Client<'static>,
    session: Session<'static>,
}

struct SentCommand {
    bytes: Vec<u8>,
    /// The client, if the command is a claim.
    client: Option<Client<'static>>,
}

struct ModelTest {
    log: TestLog,
    oracle: ReferenceModel,
    random: SeededRng,
    /// All commands that each process has sent. The latest process of each node is the current one.
    sent: BTreeMap<Process, Vec<SentCommand>>,
    connections: Vec<ModelConnection>,
    /// The interest that a broker learns from effects.
    interest: BTreeSet<(String, String)>,
    entries: Vec<Bytes>,
    payloads: u32,
    /// Whether the limits are high enough that no message is dropped.
    has_room: bool,
    /// The evictions that effects have reported, and those from before quotas were in force.
    reported: u64,
}

impl ModelTest {
    fn new(seed: u64, has_room: bool) -> ModelTest {
        let mut log = TestLog::new();
        if !has_room {
            log.limits.queue_messages = 8;
        }
        let mut oracle = ReferenceModel::default();
        let sent = [A, B].map(|process| {
            oracle.apply_leader_command(1, &LogCommand::RegisterProcess(process));
            (process, Vec::new())
        });
        ModelTest {
            log,
            oracle,
            random: SeededRng(seed),
            sent: sent.into(),
            connections: Vec::new(),
            interest: BTreeSet::new(),
            entries: Vec::new(),
            payloads: 0,
            has_room,
            reported: 0,
        }
    }

    fn message(&mut self, qos: &[QoS]) -> Vec<u8> {
        self.payloads += 1;
        let topic = self.random.pick(&TOPICS);
        let qos = self.random.pick(qos);
        let retain = self.random.one_in(4);
        let payload = if self.random.one_in(8) { String::new() } else { self.payloads.to_string() };
        let expiry_s = self.random.one_in(4).then_some([0, 5, 60][self.random.below(3)]);
        received(self.log.time, topic, qos, retain, &payload, expiry_s)
    }

    fn claim(&mut self) -> SentCommand {
        let random = &mut self.random;
        let client =
            Client { tenant: random.pick(&TENANTS), device: random.pick(&["", "d"]), id: random.pick(&IDS) };
        let message = self.message(&QOS);
        let random = &mut self.random;
        let claim = ClaimCommand {
            client,
            clean_start: random.one_in(4),
            expiry_s: random.pick(&[0, 20, 300, 300]),
            fingerprints: KEYS[..random.below(3)].to_vec(),
            revision: self.log.index,
            will: random
                .one_in(2)
                .then(|| random.pick(&[0, 10, 500]))
                .and_then(|delay_s| will(&message, delay_s)),
            until: None,
            denied_will: None,
            yields_after: None,
            origin: None,
            connections_max: None,
        };
        SentCommand { bytes: encoded(&[LogCommand::Claim(claim)]), client: Some(client) }
    }

    /// Generates a command about a current or former connection.
    fn command(&mut self) -> SentCommand {
        let recent = self.connections.len().min(10);
        if recent == 0 || self.random.one_in(6) {
            return self.claim();
        }
        let ModelConnection { client, session } =
            self.connections[self.connections.len() - 1 - self.random.below(recent)];
        let terms = terms(self.random.pick(&QOS));
        let filter = self.random.pick(&FILTERS);
        let packet_id = u16::from(self.random.one_in(2)) + 1;
        let kind = self.random.below(16);
        let qos = if kind < 9 { &QOS[..2] } else { &QOS[2..] };
        let message = self.message(qos);
        let command = match kind {
            0 => {
                let known = query::session(&self.log.store, &client).expect("the read succeeds");
                let can_persist = known.is_some() && is_persistent(&self.log, session);
                let expiry_s = if can_persist { self.random.pick(&[0, 20, 300]) } else { 0 };
                LogCommand::Detach(DetachCommand {
                    expiry_s,
                    is_will_void: self.random.one_in(2),
                    ..detach(client, &session)
                })
            }
            1..=4 => LogCommand::Subscribe(SubscribeCommand { session, filter, terms: &terms, group: None }),
            5 => LogCommand::Unsubscribe { session, filter },
            6..=8 => {
                let publisher = self.random.one_in(2).then_some(session);
                LogCommand::Publish(PublishCommand {
                    tenant: session.tenant,
                    session: publisher,
                    ..plain_publish(&message)
                })
            }
            9..=10 => {
                let session = Some(session);
                LogCommand::Publish(PublishCommand {
                    tenant: client.tenant,
                    session,
                    packet_id,
                    ..plain_publish(&message)
                })
            }
            11 => LogCommand::ReleasePacketId { session, packet_id },
            12 => LogCommand::Sent { session, exchanges: self.exchanges(&session) },
            13 => LogCommand::Received { session, packet_ids: vec![packet_id, 3] },
            _ => self.progress(session),
        };
        SentCommand { bytes: encoded(&[command]), client: None }
    }

    fn exchanges(&mut self, session: &Session<'_>) -> Vec<InFlightMessage> {
        let queued = self.log.queued(session);
        let is_at_least_once = self.random.one_in(2);
        let sent = queued.iter().zip(1..4).filter(|_| self.random.one_in(2));
        sent.map(|(one, packet_id)| InFlightMessage {
            packet_id,
            message: Some(one.position),
            is_at_least_once,
        })
        .collect()
    }

    /// Finishes some of the queued messages. Occasionally moves the floor past all of them.
    fn progress(&mut self, session: Session<'static>) -> LogCommand<'static> {
        let queued: Vec<Position> = self.log.queued(&session).iter().map(|one| one.position).collect();
        let parts = self.random.pick(&[1, 2, 4]);
        let finished: Vec<Position> = queued.iter().copied().filter(|_| self.random.one_in(parts)).collect();
        let left = queued.iter().find(|position| !finished.contains(position));
        let floor = match left {
            Some(left) if !self.random.one_in(16) => Position(left.0 - 1),
            _ => Position::end_of(self.log.index),
        };
        LogCommand::Progress {
            session,
            floor,
            finished,
            completed: vec![u16::from(self.random.one_in(2)) + 1],
        }
    }

    /// Returns the first sequence number and the commands of a batch: new commands, often preceded by resent
    /// ones.
    fn batch(&mut self, from: Process) -> (u64, Vec<u8>) {
        let new: Vec<SentCommand> = (0..self.random.below(6)).map(|_| self.command()).collect();
        let is_early = self.random.one_in(16);
        let again = if is_early { 0 } else { self.random.pick(&[0, 0, 0, 1, 4]) };
        let sent = self.sent.get_mut(&from).expect("the process is registered");
        let first = sent.len() - again.min(sent.len());
        if is_early {
            return (first as u64 + 2, new.into_iter().flat_map(|sent| sent.bytes).collect());
        }
        sent.extend(new);
        (first as u64 + 1, sent[first..].iter().flat_map(|sent| sent.bytes.clone()).collect())
    }

    /// Generates leader commands.
    fn leader_commands(&mut self) -> Vec<LogCommand<'static>> {
        let process = *self.sent.keys().nth(self.random.below(self.sent.len())).expect("a process exists");
        match self.random.below(8) {
            0 => vec![LogCommand::ProcessLost(process)],
            1 => {
                let new = Process { incarnation: [self.random.pick(&[3, 4, 5, 6, 7]); 16], ..process };
                self.sent.retain(|known, _| known.node != process.node || *known == new);
                self.sent.entry(new).or_default();
                vec![LogCommand::RegisterProcess(new), LogCommand::ProcessLost(process)]
            }
            2 => vec![LogCommand::Purge(PurgeCredentialCommand {
                fingerprint: self.random.pick(&KEYS),
                revision: self.log.index - self.random.below(3) as u64,
                publishes_wills: self.random.one_in(2),
            })],
            3..=5 => vec![LogCommand::Tick],
            _ => {
                let tenant = self.random.pick(&TENANTS);
                let sweepable = query::sweepable_queues(&self.log.store, tenant).expect("the read succeeds");
                let sweep = |(filter, until)| LogCommand::Sweep(SweepQueueCommand { tenant, filter, until });
                let mut leader_commands: Vec<_> = sweepable.into_iter().map(sweep).collect();
                let evict = |evict| leader_commands.push(LogCommand::Evict(evict));
                query::evictions(&self.log.store, tenant, self.log.time, evict).expect("the read succeeds");
                leader_commands
            }
        }
    }

    fn step(&mut self) {
        self.log.time += self.random.pick(&[1, 1000, 1000, 10_000]);
        let mut batches = Vec::new();
        if self.random.one_in(3) {
            batches.push((None, 1, encoded(&self.leader_commands())));
        }
        for _ in 0..self.random.below(3) {
            let from = *self.sent.keys().nth(self.random.below(self.sent.len())).expect("a process exists");
            let (first, commands) = self.batch(from);
            batches.push((Some(from), first, commands));
        }
        self.apply(&batches);
    }

    fn apply(&mut self, batches: &[(Option<Process>, u64, Vec<u8>)]) {
        self.oracle.begin(self.log.index + 1, self.log.time);
        for (from, first, commands) in batches {
            let mut decoder = minicbor::Decoder::new(commands);
            let mut number = *first;
            while decoder.position() < commands.len() {
                let command = decoder.decode::<LogCommand<'_>>().expect("the command is valid");
                match from {
                    Some(from) if !self.oracle.apply_node_command(*from, number, &command) => break,
                    Some(_) => {}
                    None => self.oracle.apply_leader_command(number, &command),
                }
                number += 1;
            }
        }
        let batches: Vec<_> =
            batches.iter().map(|(from, first, commands)| (*from, *first, &commands[..])).collect();
        let entry = self.log.entry(&batches);
        self.entries.push(entry.clone());
        let mut effects = self.log.apply(&entry);
        for effect in &mut effects {
            match effect {
                Effect::Stored { filters, .. } => filters.sort(),
                Effect::Will { author, .. } => *author = None,
                _ => {}
            }
        }
        effects.retain(|effect| !matches!(effect, Effect::HandoverPending(_) | Effect::HandoverEnded(_)));
        effects.retain(|effect| {
            let Effect::Dropped { evicted, .. } = effect else { return true };
            self.reported += evicted;
            false
        });
        assert_eq!(effects, self.oracle.effects);
        self.handle_effects(&effects);
    }

    /// Handles effects as the brokers do.
    fn handle_effects(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Interest { tenant, filter, is_wanted } => {
                    let key = (tenant.clone(), filter.clone());
                    let is_change =
                        if *is_wanted { self.interest.insert(key) } else { self.interest.remove(&key) };
                    assert!(is_change, "{effect:?} changes nothing");
                }
                &Effect::Answer {
                    to: Some(to),
                    number,
                    outcome: Outcome::Claimed { session, claim, .. },
                    ..
                } => {
                    let place = usize::try_from(number).expect("a small number") - 1;
                    let client = self.sent.get(&to).and_then(|sent| sent[place].client);
                    self.connections.extend(client.map(|client| {
                        let session = Session { tenant: client.tenant, number: session, claim };
                        ModelConnection { client, session }
                    }));
                }
                _ => {}
            }
        }
    }

    fn compare(&mut self) {
        let mut missing = BTreeSet::new();
        for ((tenant, device, id), expected) in &self.oracle.sessions {
            let client = Client { tenant, device, id };
            let stored = query::session(&self.log.store, &client)
                .expect("the read succeeds")
                .expect("the session exists");
            let facts = (stored.number, stored.claim, stored.holder);
            assert_eq!(facts, (expected.number, expected.claim, expected.holder), "{client:?}");
            let session = Session { tenant, number: stored.number, claim: stored.claim };
            let read: Vec<Position> = self.log.queued(&session).iter().map(|one| one.position).collect();
            let queued = self.oracle.queued(tenant, expected);
            if self.has_room {
                assert_eq!(read, queued, "messages of {client:?}");
            }
            assert!(read.iter().all(|position| queued.contains(position)), "messages of {client:?}");
            missing.extend(queued.into_iter().filter(|position| !read.contains(position)));
            let mut resumed =
                query::resume_state(&self.log.store, tenant, stored.number).expect("the read succeeds");
            resumed.exchanges.sort_by_key(|exchange| exchange.packet_id);
            assert_eq!(resumed.exchanges, ReferenceModel::exchanges(expected), "{client:?}");
            assert!(resumed.received.iter().eq(&expected.received), "{client:?}");
            let numbers = resumed.subscriptions.iter().map(|one| (one.filter.as_str(), one.number));
            assert!(
                numbers.eq(expected.subscriptions.iter().map(|(filter, one)| (filter.as_str(), one.number)))
            );
        }
        assert!(missing.len() as u64 <= self.dropped(), "missing messages are counted as dropped");
        self.compare_tenants();
    }

    fn dropped(&self) -> u64 {
        TENANTS
            .iter()
            .map(|tenant| query::tenant_usage(&self.log.store, tenant).expect("the read succeeds").dropped)
            .sum()
    }

    /// Puts quotas in force, as after an upgrade.
    fn enable_quotas(&mut self) {
        self.reported = self.dropped();
        let limits = quotas(QueueOverflowPolicy::DropOldest, if self.has_room { 1 << 30 } else { 700 });
        self.apply(&[(
            None,
            1,
            encoded(&[LogCommand::Enable(UpgradeRule::Quotas), LogCommand::SetQuotas(limits)]),
        )]);
    }

    fn compare_tenants(&mut self) {
        for tenant in TENANTS {
            let filter = self.random.pick(&FILTERS[..11]).parse().expect("a filter");
            let limit = self.random.below(4) + 1;
            let mut retained = retained_messages(&self.log, tenant, &filter, limit);
            retained.sort();
            let of_tenant = self
                .oracle
                .retained
                .iter()
                .filter(|((name, topic), _)| name == tenant && revoq_mqtt::matches(&filter, topic));
            let expected = of_tenant.map(|((_, topic), retained)| (topic.clone(), payload(&retained.bytes)));
            assert_eq!(retained, expected.collect::<Vec<_>>(), "retained messages for {filter}");
            let mut filters = BTreeSet::new();
            let each =
                |filter: &revoq_mqtt::TopicFilter| filters.insert((tenant.to_owned(), filter.to_string()));
            query::filters(&self.log.store, tenant, each).expect("the read succeeds");
            assert!(filters.iter().eq(self.interest.iter().filter(|(name, _)| name == tenant)), "interest");
        }
        let holders: BTreeSet<_> =
            self.oracle.sessions.values().filter_map(|session| session.holder).collect();
        let processes = query::processes(&self.log.store).expect("the read succeeds");
        assert!(processes.iter().eq(&holders), "processes that hold connections");
    }

    /// Sweeps all unneeded messages, and checks that each remaining message is above a subscriber's floor.
    fn sweep(&mut self) {
        for tenant in TENANTS {
            while let sweepable = query::sweepable_queues(&self.log.store, tenant).expect("the read succeeds")
                && !sweepable.is_empty()
            {
                let sweep = |(filter, until)| LogCommand::Sweep(SweepQueueCommand { tenant, filter, until });
                let commands: Vec<_> = sweepable.into_iter().map(sweep).collect();
                self.apply(&[(None, 1, encoded(&commands))]);
            }
            let messages = [tenant.as_bytes(), b"\0M"].concat();
            for (key, _) in self.log.store.rows() {
                if let Some(position) = key.strip_prefix(&messages[..]) {
                    let position = u64::from_be_bytes(position.try_into().expect("a number"));
                    assert!(
                        self.oracle.is_above_a_floor(tenant, Position(position)),
                        "{position} was not swept"
                    );
                }
            }
        }
    }

    /// Disconnects all clients, lets their sessions expire, and checks that no session state remains.
    fn end(&mut self) {
        let holders = query::processes(&self.log.store).expect("the read succeeds");
        self.apply(&[(
            None,
            1,
            encoded(&holders.into_iter().map(LogCommand::ProcessLost).collect::<Vec<_>>()),
        )]);
        // Sessions that end publish their wills, and those messages need a second tick to expire.
        for _ in 0..2 {
            self.log.time += 1 << 40;
            self.apply(&[(None, 1, encoded(&[LogCommand::Tick]))]);
        }
        self.sweep();
        self.compare();
        for tenant in TENANTS {
            let tables = self.log.tables(tenant);
            assert!(tables.chars().all(|table| "ARX".contains(table)), "tables {tables} remain");
        }
        // No node confirms the wills, so their rows remain.
        assert!(
            self.log.tables("").chars().all(|table| "LNEQ".contains(table)),
            "tables {} remain",
            self.log.tables("")
        );
    }
}

/// Whether a session was claimed as persistent.
fn is_persistent(log: &TestLog, session: Session<'_>) -> bool {
    let key = [session.tenant.as_bytes(), b"\0P", &session.number.0.to_be_bytes()].concat();
    revoq_rows::Reader::get(&log.store, &key).expect("the read succeeds").is_some()
}

/// Returns the number of evictions under quotas, which come into force before step `upgrade`.
fn run(seed: u64, has_room: bool, upgrade: Option<u64>) -> u64 {
    println!("seed {seed}");
    let mut model = ModelTest::new(seed, has_room);
    let mut copy: Option<(u64, MemoryStore)> = None;
    let mut dropped_before = 0;
    for step in 0..120 {
        if upgrade == Some(step) {
            model.enable_quotas();
            dropped_before = model.reported;
        }
        model.step();
        if step % 10 == 0 {
            model.compare();
        }
        if step == 60 {
            model.sweep();
            copy = Some((model.log.index, model.log.store.clone()));
        }
    }
    model.end();
    let (index, mut copy) = copy.expect("the copy was taken at step 60");
    let begin = model.entries.len() - usize::try_from(model.log.index - index).expect("a small number");
    for (index, entry) in (index + 1..).zip(&model.entries[begin..]) {
        copy.commit(&apply(&copy, index, entry).expect("the read succeeds").writes);
    }
    assert!(copy == model.log.store, "a replica that starts from a copy has the same rows");
    assert_eq!(model.reported, upgrade.map_or(0, |_| model.dropped()), "every eviction is reported");
    model.reported - dropped_before
}

#[test]
fn random_commands_match_the_reference_model() {
    (0..60).for_each(|seed| _ = run(seed, true, (seed % 2 == 1).then_some(seed)));
}

#[test]
fn messages_dropped_from_full_queues_are_counted() {
    (0..30).for_each(|seed| _ = run(seed, false, None));
}

#[test]
fn evictions_under_quotas_are_counted() {
    let evicted: u64 = (0..30).map(|seed| run(seed, false, Some(2 * seed))).sum();
    assert!(evicted > 30, "only {evicted} evictions were exercised");
}
