//! Checks random commands from several processes, interleaved with leader commands, against the
//! [`ReferenceModel`]. Each seed gives a deterministic run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoq_credentials::settings::quota::Overflow;
use revoq_message_log::{
    Claim, Client, Command, Detach, Effect, Exchange, Fingerprint, Outcome, Position, Process, Publish,
    Purge, Rule, Session, Subscribe, Sweep, apply, query,
};
use revoq_mqtt::QoS;
use revoq_rows::MemoryStore;

use crate::oracle::Oracle;
use crate::quotas::quotas;
use crate::random::Random;
use crate::retained::found;
use crate::rig::*;

const TENANTS: [&str; 2] = ["t", "u"];
const IDS: [&str; 4] = ["c1", "c2", "c3", "c4"];
const TOPICS: [&str; 7] = ["a", "b", "a/b", "a/c", "b/b", "a/b/c", "$x/b"];
const FILTERS: [&str; 12] =
    ["a", "b", "#", "+", "a/+", "a/#", "+/b", "+/+", "a/b", "$x/+", "+/b/#", "$share/g/a"];
const KEYS: [Fingerprint; 3] = [Fingerprint([1; 32]), Fingerprint([2; 32]), Fingerprint([3; 32])];
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// An accepted connection. Most have since lost their session.
#[derive(Clone, Copy)]
struct Connection {
    client: Client<'static>,
    session: Session<'static>,
}

struct Sent {
    bytes: Vec<u8>,
    /// The client, if the command is a claim.
    client: Option<Client<'static>>,
}

struct World {
    rig: Rig,
    oracle: Oracle,
    random: Random,
    /// All commands that each process has sent. The latest process of each node is the current one.
    sent: BTreeMap<Process, Vec<Sent>>,
    connections: Vec<Connection>,
    /// The interest that a broker learns from effects.
    interest: BTreeSet<(String, String)>,
    log: Vec<Bytes>,
    payloads: u32,
    /// Whether the limits are high enough that no message is dropped.
    has_room: bool,
    /// The evictions that effects have reported, and those from before quotas were in force.
    reported: u64,
}

impl World {
    fn new(seed: u64, has_room: bool) -> World {
        let mut rig = Rig::new();
        if !has_room {
            rig.limits.queue_messages = 8;
        }
        let mut oracle = Oracle::default();
        let sent = [A, B].map(|process| {
            oracle.lead(1, &Command::Greet(process));
            (process, Vec::new())
        });
        World {
            rig,
            oracle,
            random: Random(seed),
            sent: sent.into(),
            connections: Vec::new(),
            interest: BTreeSet::new(),
            log: Vec::new(),
            payloads: 0,
            has_room,
            reported: 0,
        }
    }

    fn message(&mut self, qos: &[QoS]) -> Vec<u8> {
        self.payloads += 1;
        let (topic, qos, retain) = (self.random.pick(&TOPICS), self.random.pick(qos), self.random.one_in(4));
        let payload = if self.random.one_in(8) { String::new() } else { self.payloads.to_string() };
        let expiry_s = self.random.one_in(4).then_some([0, 5, 60][self.random.below(3)]);
        received(self.rig.time, topic, (qos, retain), &payload, expiry_s)
    }

    fn claim(&mut self) -> Sent {
        let random = &mut self.random;
        let client =
            Client { tenant: random.pick(&TENANTS), device: random.pick(&["", "d"]), id: random.pick(&IDS) };
        let message = self.message(&QOS);
        let random = &mut self.random;
        let claim = Claim {
            client,
            clean_start: random.one_in(4),
            expiry_s: random.pick(&[0, 20, 300, 300]),
            fingerprints: KEYS[..random.below(3)].to_vec(),
            revision: self.rig.index,
            will: random
                .one_in(2)
                .then(|| random.pick(&[0, 10, 500]))
                .and_then(|delay_s| will(&message, delay_s)),
            until: None,
            denied_will: None,
        };
        Sent { bytes: encoded(&[Command::Claim(claim)]), client: Some(client) }
    }

    /// Generates a command about a current or former connection.
    fn command(&mut self) -> Sent {
        let recent = self.connections.len().min(10);
        if recent == 0 || self.random.one_in(6) {
            return self.claim();
        }
        let Connection { client, session } =
            self.connections[self.connections.len() - 1 - self.random.below(recent)];
        let (terms, filter) = (terms(self.random.pick(&QOS)), self.random.pick(&FILTERS));
        let packet_id = u16::from(self.random.one_in(2)) + 1;
        let kind = self.random.below(16);
        let qos = if kind < 9 { &QOS[..2] } else { &QOS[2..] };
        let message = self.message(qos);
        let command = match kind {
            0 => {
                let known = query::session(&self.rig.store, &client).expect("the read succeeds");
                let is_kept = known.is_some() && query_is_kept(&self.rig, session);
                let expiry_s = if is_kept { self.random.pick(&[0, 20, 300]) } else { 0 };
                Command::Detach(Detach {
                    expiry_s,
                    is_will_void: self.random.one_in(2),
                    ..detach(client, &session)
                })
            }
            1..=4 => Command::Subscribe(Subscribe { session, filter, terms: &terms, group: None }),
            5 => Command::Unsubscribe { session, filter },
            6..=8 => {
                let publisher = self.random.one_in(2).then_some(session);
                Command::Publish(Publish {
                    tenant: session.tenant,
                    session: publisher,
                    packet_id: 0,
                    message: &message,
                    groups: Vec::new(),
                })
            }
            9..=10 => {
                let session = Some(session);
                Command::Publish(Publish {
                    tenant: client.tenant,
                    session,
                    packet_id,
                    message: &message,
                    groups: Vec::new(),
                })
            }
            11 => Command::Forget { session, packet_id },
            12 => Command::Sent { session, exchanges: self.exchanges(&session) },
            13 => Command::Received { session, packet_ids: vec![packet_id, 3] },
            _ => self.progress(session),
        };
        Sent { bytes: encoded(&[command]), client: None }
    }

    fn exchanges(&mut self, session: &Session<'_>) -> Vec<Exchange> {
        let waiting = self.rig.waiting(session);
        let is_at_least_once = self.random.one_in(2);
        let sent = waiting.iter().zip(1..4).filter(|_| self.random.one_in(2));
        sent.map(|(one, packet_id)| Exchange { packet_id, message: Some(one.position), is_at_least_once })
            .collect()
    }

    /// Finishes some of the queued messages. Occasionally moves the floor past all of them.
    fn progress(&mut self, session: Session<'static>) -> Command<'static> {
        let waiting: Vec<Position> = self.rig.waiting(&session).iter().map(|one| one.position).collect();
        let parts = self.random.pick(&[1, 2, 4]);
        let finished: Vec<Position> = waiting.iter().copied().filter(|_| self.random.one_in(parts)).collect();
        let left = waiting.iter().find(|position| !finished.contains(position));
        let floor = match left {
            Some(left) if !self.random.one_in(16) => Position(left.0 - 1),
            _ => Position::end_of(self.rig.index),
        };
        Command::Progress { session, floor, finished, completed: vec![u16::from(self.random.one_in(2)) + 1] }
    }

    /// Returns the first sequence number and the commands of a batch: new commands, often preceded by resent
    /// ones.
    fn batch(&mut self, from: Process) -> (u64, Vec<u8>) {
        let new: Vec<Sent> = (0..self.random.below(6)).map(|_| self.command()).collect();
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
    fn duties(&mut self) -> Vec<Command<'static>> {
        let process = *self.sent.keys().nth(self.random.below(self.sent.len())).expect("a process exists");
        match self.random.below(8) {
            0 => vec![Command::Lost(process)],
            1 => {
                let new = Process { incarnation: [self.random.pick(&[3, 4, 5, 6, 7]); 16], ..process };
                self.sent.retain(|known, _| known.node != process.node || *known == new);
                self.sent.entry(new).or_default();
                vec![Command::Greet(new), Command::Lost(process)]
            }
            2 => vec![Command::Purge(Purge {
                fingerprint: self.random.pick(&KEYS),
                revision: self.rig.index - self.random.below(3) as u64,
                publishes_wills: self.random.one_in(2),
            })],
            3..=5 => vec![Command::Tick],
            _ => {
                let tenant = self.random.pick(&TENANTS);
                let lingering = query::lingering(&self.rig.store, tenant).expect("the read succeeds");
                let sweep = |(filter, until)| Command::Sweep(Sweep { tenant, filter, until });
                let mut duties: Vec<_> = lingering.into_iter().map(sweep).collect();
                let evict = |evict| duties.push(Command::Evict(evict));
                query::evictions(&self.rig.store, tenant, self.rig.time, evict).expect("the read succeeds");
                duties
            }
        }
    }

    fn step(&mut self) {
        self.rig.time += self.random.pick(&[1, 1000, 1000, 10_000]);
        let mut batches = Vec::new();
        if self.random.one_in(3) {
            batches.push((None, 1, encoded(&self.duties())));
        }
        for _ in 0..self.random.below(3) {
            let from = *self.sent.keys().nth(self.random.below(self.sent.len())).expect("a process exists");
            let (first, commands) = self.batch(from);
            batches.push((Some(from), first, commands));
        }
        self.apply(&batches);
    }

    fn apply(&mut self, batches: &[(Option<Process>, u64, Vec<u8>)]) {
        self.oracle.begin(self.rig.index + 1, self.rig.time);
        for (from, first, commands) in batches {
            let mut decoder = minicbor::Decoder::new(commands);
            let mut number = *first;
            while decoder.position() < commands.len() {
                let command = decoder.decode::<Command<'_>>().expect("the command is valid");
                match from {
                    Some(from) if !self.oracle.take(*from, number, &command) => break,
                    Some(_) => {}
                    None => self.oracle.lead(number, &command),
                }
                number += 1;
            }
        }
        let batches: Vec<_> =
            batches.iter().map(|(from, first, commands)| (*from, *first, &commands[..])).collect();
        let entry = self.rig.entry(&batches);
        self.log.push(entry.clone());
        let mut effects = self.rig.apply(&entry);
        for effect in &mut effects {
            if let Effect::Stored { filters, .. } = effect {
                filters.sort();
            }
        }
        effects.retain(|effect| {
            let Effect::Dropped { evicted, .. } = effect else { return true };
            self.reported += evicted;
            false
        });
        assert_eq!(effects, self.oracle.effects);
        self.hear(&effects);
    }

    /// Handles effects as the brokers do.
    fn hear(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Interest { tenant, filter, is_wanted } => {
                    let key = (tenant.clone(), filter.clone());
                    let is_news =
                        if *is_wanted { self.interest.insert(key) } else { self.interest.remove(&key) };
                    assert!(is_news, "{effect:?} changes nothing");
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
                        Connection { client, session }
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
            let stored =
                query::session(&self.rig.store, &client).expect("the read succeeds").expect("the session exists");
            let facts = (stored.number, stored.claim, stored.holder);
            assert_eq!(facts, (expected.number, expected.claim, expected.holder), "{client:?}");
            let session = Session { tenant, number: stored.number, claim: stored.claim };
            let read: Vec<Position> = self.rig.waiting(&session).iter().map(|one| one.position).collect();
            let waiting = self.oracle.waiting(tenant, expected);
            if self.has_room {
                assert_eq!(read, waiting, "messages of {client:?}");
            }
            assert!(read.iter().all(|position| waiting.contains(position)), "messages of {client:?}");
            missing.extend(waiting.into_iter().filter(|position| !read.contains(position)));
            let mut resumed =
                query::resumed(&self.rig.store, tenant, stored.number).expect("the read succeeds");
            resumed.exchanges.sort_by_key(|exchange| exchange.packet_id);
            assert_eq!(resumed.exchanges, Oracle::exchanges(expected), "{client:?}");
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
            .map(|tenant| query::sums(&self.rig.store, tenant).expect("the read succeeds").dropped)
            .sum()
    }

    /// Puts quotas in force, as after an upgrade.
    fn enable_quotas(&mut self) {
        self.reported = self.dropped();
        let limits = quotas(Overflow::DropOldest, if self.has_room { 1 << 30 } else { 700 });
        self.apply(&[(None, 1, encoded(&[Command::Enable(Rule::Quotas), Command::SetQuotas(limits)]))]);
    }

    fn compare_tenants(&mut self) {
        for tenant in TENANTS {
            let (filter, limit) =
                (self.random.pick(&FILTERS[..11]).parse().expect("a filter"), self.random.below(4) + 1);
            let mut retained = found(&self.rig, tenant, &filter, limit);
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
            query::filters(&self.rig.store, tenant, each).expect("the read succeeds");
            assert!(filters.iter().eq(self.interest.iter().filter(|(name, _)| name == tenant)), "interest");
        }
        let holders: BTreeSet<_> =
            self.oracle.sessions.values().filter_map(|session| session.holder).collect();
        let processes = query::processes(&self.rig.store).expect("the read succeeds");
        assert!(processes.iter().eq(&holders), "processes that hold connections");
    }

    /// Sweeps all unneeded messages, and checks that each remaining one is above a subscriber's floor.
    fn sweep(&mut self) {
        for tenant in TENANTS {
            while let lingering = query::lingering(&self.rig.store, tenant).expect("the read succeeds")
                && !lingering.is_empty()
            {
                let sweep = |(filter, until)| Command::Sweep(Sweep { tenant, filter, until });
                let commands: Vec<_> = lingering.into_iter().map(sweep).collect();
                self.apply(&[(None, 1, encoded(&commands))]);
            }
            let messages = [tenant.as_bytes(), b"\0M"].concat();
            for (key, _) in self.rig.store.rows() {
                if let Some(position) = key.strip_prefix(&messages[..]) {
                    let position = u64::from_be_bytes(position.try_into().expect("a number"));
                    assert!(self.oracle.is_above_a_floor(tenant, Position(position)), "{position} was not swept");
                }
            }
        }
    }

    /// Disconnects all clients, lets their sessions expire, and checks that no session state remains.
    fn end(&mut self) {
        let holders = query::processes(&self.rig.store).expect("the read succeeds");
        self.apply(&[(None, 1, encoded(&holders.into_iter().map(Command::Lost).collect::<Vec<_>>()))]);
        // Ending sessions publish wills, which need a second tick to expire.
        for _ in 0..2 {
            self.rig.time += 1 << 40;
            self.apply(&[(None, 1, encoded(&[Command::Tick]))]);
        }
        self.sweep();
        self.compare();
        for tenant in TENANTS {
            let tables = self.rig.tables(tenant);
            assert!(tables.chars().all(|table| "ARX".contains(table)), "tables {tables} remain");
        }
        // No node confirms the wills, so their rows remain.
        assert!(
            self.rig.tables("").chars().all(|table| "LNEQ".contains(table)),
            "tables {} remain",
            self.rig.tables("")
        );
    }
}

/// Whether a session was claimed as persistent.
fn query_is_kept(rig: &Rig, session: Session<'_>) -> bool {
    let key = [session.tenant.as_bytes(), b"\0P", &session.number.0.to_be_bytes()].concat();
    revoq_rows::Reader::get(&rig.store, &key).expect("the read succeeds").is_some()
}

/// Returns the number of evictions under quotas, which come into force before step `upgrade`.
fn run(seed: u64, has_room: bool, upgrade: Option<u64>) -> u64 {
    println!("seed {seed}");
    let mut world = World::new(seed, has_room);
    let mut copy: Option<(u64, MemoryStore)> = None;
    let mut dropped_before = 0;
    for step in 0..120 {
        if upgrade == Some(step) {
            world.enable_quotas();
            dropped_before = world.reported;
        }
        world.step();
        if step % 10 == 0 {
            world.compare();
        }
        if step == 60 {
            world.sweep();
            copy = Some((world.rig.index, world.rig.store.clone()));
        }
    }
    world.end();
    let (index, mut copy) = copy.expect("the copy was taken at step 60");
    let begin = world.log.len() - usize::try_from(world.rig.index - index).expect("a small number");
    for (index, entry) in (index + 1..).zip(&world.log[begin..]) {
        copy.commit(&apply(&copy, index, entry).expect("the read succeeds").writes);
    }
    assert!(copy == world.rig.store, "a replica that starts from a copy has the same rows");
    assert_eq!(world.reported, upgrade.map_or(0, |_| world.dropped()), "every eviction is reported");
    world.reported - dropped_before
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
