//! A simulated replica: its rows and, while it is the leader, its `LogLeader`. Models the message log's
//! driver in control-plane/replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::query::{MessageLimits, SweepFinder, SweepableQueue};
use revoq_message_log::{
    ChangeHistory, LogCommand, Position, Process, PurgeCredentialCommand, SessionRef, TenantLimits,
    UpgradeRule, WillDecision, query,
};
use revoq_mqtt::TopicFilter;
use revoq_rows::{MemoryStore, Write};

use super::engine::SimulationEngine;
use super::fault::InjectedFault;
use super::identities;
use super::log::SimulatedLog;
use super::packet::{ConnectionPayload, ReadQuery, ReadRequest, ReadResponse, SimulationEvent};
use super::test_message::TOPICS;
use crate::clock::{MILLISECOND, SECOND, SimulatedClock, SimulatedTime};

/// Limits that no run reaches. The plan overrides `queue_messages`.
const LIMITS: TenantLimits = TenantLimits {
    queue_messages: 0,
    queue_bytes: 100_000_000,
    retained_messages: 1_000,
    retained_bytes: 1_000_000,
    sessions: 1_000,
};

/// How often the leader runs its periodic maintenance.
const MAINTENANCE_INTERVAL: SimulatedTime = 400 * MILLISECOND;
/// How often the leader decides the pending wills.
const DECISION_INTERVAL: SimulatedTime = 60 * MILLISECOND;
/// How long a will may stay unconfirmed before another node is asked to publish it.
const WILL_CONFIRMATION_TIMEOUT_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct SimulatedReplica {
    pub(super) slot: u8,
    pub(super) clock: SimulatedClock,
    pub(super) rows: MemoryStore,
    pub(super) applied: u64,
    history: ChangeHistory,
    /// The replica applies no entries before this time.
    pub(super) lags_until: SimulatedTime,
    pub(super) leading: Option<LeaderState>,
}

/// The state of a replica that believes it is the leader.
#[derive(Debug)]
pub(super) struct LeaderState {
    pub(super) term: u64,
    log_leader: LogLeader,
    /// The connection of each broker node.
    connections: BTreeMap<u64, u64>,
    /// The connections whose first frame has not arrived yet.
    opening: BTreeMap<u64, Process>,
    /// The connections that were resumed.
    resumed: BTreeSet<u64>,
    sweeps: SweepFinder,
    /// When the periodic maintenance last ran.
    last_maintenance: SimulatedTime,
    last_decision: SimulatedTime,
    purged: usize,
}

impl LeaderState {
    fn open(&mut self, engine: &mut SimulationEngine, now: Duration, connection: u64, process: Process) {
        if let Some(before) = self.connections.insert(process.node, connection) {
            engine.close(before, 1);
        }
        self.log_leader.open(now, process);
    }

    fn sweep(&mut self, rows: &MemoryStore) {
        let is_batched = query::is_enabled(rows, UpgradeRule::IncrementalMaintenance);
        if is_batched.expect("in-memory reads cannot fail") {
            for batch in self.sweeps.find(rows).expect("in-memory reads cannot fail").chunks(3) {
                self.log_leader
                    .command(&LogCommand::SweepQueues(batch.iter().map(SweepableQueue::command).collect()));
            }
            return;
        }
        for tenant in super::test_message::TENANTS {
            for (filter, until) in query::sweepable_queues(rows, tenant).expect("in-memory reads cannot fail")
            {
                self.log_leader
                    .command(&LogCommand::Sweep(SweepableQueue::new(tenant, filter, until).command()));
            }
        }
    }
}

impl SimulatedReplica {
    pub(super) fn new(slot: u8, clock: SimulatedClock) -> SimulatedReplica {
        SimulatedReplica {
            slot,
            clock,
            rows: MemoryStore::new(),
            applied: 0,
            history: ChangeHistory::default(),
            lags_until: 0,
            leading: None,
        }
    }

    /// Starts to act as leader if this replica was elected. It must first apply all entries of earlier
    /// leaders, and its own entries from before a restart.
    pub(super) fn lead(&mut self, engine: &mut SimulationEngine, log: &SimulatedLog) {
        let leads = self.leading.as_ref().is_some_and(|leading| leading.term == log.term);
        let is_ready = log.ends_at(self.applied) || engine.has_fault(InjectedFault::LeadsTooEarly);
        if leads || log.leader != self.slot || !is_ready {
            return;
        }
        self.depose(engine);
        let now = self.clock.monotonic(engine.now);
        let lease = Duration::from_millis(engine.plan.lease_ms);
        let log_leader = LogLeader::new(now, log.term, self.applied, lease, nodes(engine));
        self.leading = Some(LeaderState {
            term: log.term,
            log_leader,
            connections: BTreeMap::new(),
            opening: BTreeMap::new(),
            resumed: BTreeSet::new(),
            sweeps: SweepFinder::default(),
            last_maintenance: engine.now,
            last_decision: engine.now,
            purged: 0,
        });
    }

    /// Gives up leadership and closes the nodes' streams.
    pub(super) fn depose(&mut self, engine: &mut SimulationEngine) {
        for connection in self
            .leading
            .take()
            .into_iter()
            .flat_map(|leading| leading.connections.into_values().chain(leading.opening.into_keys()))
        {
            engine.close(connection, 1);
        }
    }

    /// Applies all committed entries, unless the replica is lagging.
    pub(super) fn apply(&mut self, engine: &mut SimulationEngine, log: &SimulatedLog) {
        while self.applied < log.committed() && engine.now >= self.lags_until {
            let next = &log.entries[usize::try_from(self.applied).expect("few entries")];
            if engine.has_fault(InjectedFault::WriteSkipped) && self.slot == 1 {
                // Skip the processes' sequence numbers, which no reader queries.
                let is_number =
                    |write: &&Write| matches!(write, Write::Put(key, _) if key.starts_with(b"\0N"));
                let others = next.applied.writes.iter().filter(|write| !is_number(write));
                self.rows.commit(&others.cloned().collect::<Vec<_>>());
            } else {
                self.rows.commit(&next.applied.writes);
            }
            self.applied += 1;
            // An occasional snapshot discards the history.
            if (self.applied + 100 * u64::from(self.slot)).is_multiple_of(300) {
                self.history = ChangeHistory::default();
            }
            if engine.is_incremental() {
                self.history.record(self.applied, &next.entry, &next.applied.effects);
            }
            let now = self.clock.monotonic(engine.now);
            if let Some(LeaderState { term, log_leader, .. }) = &mut self.leading {
                log_leader.handle_applied(now, self.applied, &next.applied.effects);
                if next.term == *term && !next.entry.is_empty() {
                    log_leader.handle_entry_completed(now);
                }
            }
        }
        // Make followers lag, so that a new leader has unapplied entries.
        let is_troubled = engine.now < engine.plan.disruption_phase && engine.now >= self.lags_until;
        if engine.has_fault(InjectedFault::LeadsTooEarly) && self.leading.is_none() && is_troubled {
            self.lags_until = engine.now + SECOND;
        }
        self.lead(engine, log);
    }

    /// Accepts a broker node's stream.
    pub(super) fn open(&mut self, engine: &mut SimulationEngine, connection: u64, process: Process) {
        let now = self.clock.monotonic(engine.now);
        let Some(leading) = &mut self.leading else { return engine.close(connection, 1) };
        if engine.is_incremental() {
            leading.opening.insert(connection, process);
        } else {
            leading.open(engine, now, connection, process);
        }
    }

    pub(super) fn handle_frame(&mut self, engine: &mut SimulationEngine, connection: u64, frame: &[u8]) {
        let now = self.clock.monotonic(engine.now);
        let Some(leading) = &mut self.leading else { return };
        if let Some(process) = leading.opening.remove(&connection) {
            leading.open(engine, now, connection, process);
            if leading.log_leader.resume(process.node, frame, &self.history) {
                leading.resumed.insert(connection);
                engine.totals.streams_resumed += 1;
            }
        }
        if let Some((node, _)) = leading.connections.iter().find(|(_, known)| **known == connection) {
            leading
                .log_leader
                .handle_frame(now, *node, &frame.to_vec().into())
                .expect("broker nodes send frames");
        }
    }

    pub(super) fn close(&mut self, engine: &mut SimulationEngine, connection: u64) {
        let now = self.clock.monotonic(engine.now);
        let Some(leading) = &mut self.leading else { return };
        if let Some(node) =
            leading.connections.iter().find(|(_, known)| **known == connection).map(|(node, _)| *node)
        {
            leading.connections.remove(&node);
            leading.log_leader.close(now, node);
        }
    }

    /// Handles the quorum's response to a request for a leadership proof.
    pub(super) fn prove(
        &mut self,
        engine: &mut SimulationEngine,
        log: &SimulatedLog,
        term: u64,
        commit: u64,
    ) {
        let now = self.clock.monotonic(engine.now);
        let is_true = (log.leader, log.term) == (self.slot, term);
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else { return };
        leading.log_leader.handle_proof(now, is_true.then_some(LeadershipProof { term, commit }));
        leading.log_leader.handle_nodes(now, nodes(engine));
    }

    /// Announces the remaining filters of persistent sessions.
    pub(super) fn announce(
        &mut self,
        term: u64,
        node: u64,
        connection: u64,
        index: u64,
        filters: &[(String, String)],
    ) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else { return };
        if leading.connections.get(&node) == Some(&connection) {
            leading.log_leader.announce(node, index, names(filters), true);
        }
    }

    /// Runs the leader's timeouts and periodic maintenance.
    pub(super) fn tick(&mut self, engine: &mut SimulationEngine) {
        let now = self.clock.monotonic(engine.now);
        let Some(leading) = &mut self.leading else { return };
        leading.log_leader.handle_timeout(now);
        if engine.now >= leading.last_decision + DECISION_INTERVAL {
            leading.last_decision = engine.now;
            authorize_wills(engine, &self.rows, &mut leading.log_leader);
        }
        if engine.now < leading.last_maintenance + MAINTENANCE_INTERVAL {
            return;
        }
        leading.last_maintenance = engine.now;
        let holders = query::processes(&self.rows).expect("in-memory reads cannot fail");
        if engine.has_fault(InjectedFault::LostTooSoon) {
            holders.iter().for_each(|holder| leading.log_leader.command(&LogCommand::ProcessLost(*holder)));
        }
        leading.log_leader.handle_holders(now, holders);
        leading.log_leader.command(&LogCommand::Tick);
        let wills = query::unconfirmed_wills(&self.rows, 1_000).expect("in-memory reads cannot fail");
        let before = self.clock.wall(engine.now).0 - WILL_CONFIRMATION_TIMEOUT_MS;
        leading.log_leader.handle_unconfirmed_wills(now, &wills, Position::end_of(self.applied), before);
        for (fingerprint, revision) in engine.credentials.revoked.iter().skip(leading.purged) {
            let fingerprint = *fingerprint;
            let revision = *revision;
            leading.log_leader.command(&LogCommand::Purge(PurgeCredentialCommand {
                fingerprint,
                revision,
                publishes_wills: true,
            }));
        }
        leading.purged = engine.credentials.revoked.len();
        leading.sweep(&self.rows);
    }

    /// Performs the actions that the `LogLeader` requests.
    pub(super) fn drain(&mut self, engine: &mut SimulationEngine, log: &mut SimulatedLog) {
        let ahead = if engine.has_fault(InjectedFault::ClockAhead) && self.slot == 1 { 7_200_000 } else { 0 };
        let unix_ms = self.clock.wall(engine.now).0 + ahead;
        let Some(leading) = &mut self.leading else { return };
        let slot = self.slot;
        let term = leading.term;
        let limits = TenantLimits { queue_messages: engine.plan.queue_messages, ..LIMITS };
        while let Some(entry) = leading.log_leader.next_entry(unix_ms, limits) {
            log.submit(engine, slot, term, entry);
        }
        while let Some(output) = leading.log_leader.poll() {
            match output {
                LeaderAction::ConfirmLeadership => {
                    let delay = 2 * engine.delay();
                    engine.after(delay, SimulationEvent::Proven { slot, term, commit: log.committed() });
                }
                LeaderAction::Announce(node) if leading.resumed.contains(&leading.connections[&node]) => {}
                LeaderAction::Announce(node) => {
                    let mut filters = filters(&self.rows);
                    let rest = filters.split_off(engine.rng.index(filters.len() + 1));
                    leading.log_leader.announce(node, self.applied, names(&filters), false);
                    let delay = engine.delay();
                    let to = (node, leading.connections[&node]);
                    let index = self.applied;
                    engine.after(delay, SimulationEvent::Announce { slot, term, to, index, filters: rest });
                }
            }
        }
        leading.log_leader.checkpoint(&self.history);
        let ready: Vec<u64> = leading.log_leader.ready().collect();
        for node in ready {
            while let Some(frame) = leading.log_leader.take_frame(node) {
                engine.send(leading.connections[&node], 1, ConnectionPayload::Frame(frame));
            }
        }
    }

    /// Serves a broker node's read request.
    pub(super) fn read(&self, engine: &SimulationEngine, request: &ReadRequest) -> ReadResponse {
        if self.applied < request.least.index() && !engine.has_fault(InjectedFault::ReadTooEarly) {
            return ReadResponse::Unavailable;
        }
        let client = identities::name(request.client);
        let session = request.session;
        let tenant = client.tenant;
        match request.query {
            ReadQuery::Holder => {
                let stored = query::session(&self.rows, &client).expect("in-memory reads cannot fail");
                ReadResponse::Holder(stored.map(|stored| stored.claim))
            }
            ReadQuery::Resumed => {
                let state =
                    query::resume_state(&self.rows, tenant, session).expect("in-memory reads cannot fail");
                let copy = |position| {
                    let copy =
                        query::in_flight_copy(&self.rows, SessionRef { tenant, number: session }, position);
                    Some((position, copy.expect("in-memory reads cannot fail")?))
                };
                let copies = state.exchanges.iter().filter_map(|exchange| copy(exchange.message?)).collect();
                ReadResponse::Resumed(state, copies)
            }
            ReadQuery::Retained { topic, .. } => {
                let filter = TOPICS[usize::from(topic)].parse().expect("a filter");
                let (mut found, _) = query::retained(&self.rows, tenant, &filter, None, 2)
                    .expect("in-memory reads cannot fail");
                ReadResponse::Retained(Position::end_of(self.applied), found.pop())
            }
            ReadQuery::Page(after, messages_max) => {
                let session = SessionRef { tenant, number: session };
                let limits = MessageLimits { messages_max, bytes_max: 100_000 };
                let page = query::page(&self.rows, session, after, self.applied, limits);
                ReadResponse::Page(page.expect("in-memory reads cannot fail"))
            }
        }
    }
}

/// Decides the pending wills, and repeats each decision until this replica has applied it. Also enables the
/// upgrade rules when the plan says so.
fn authorize_wills(engine: &SimulationEngine, rows: &MemoryStore, log_leader: &mut LogLeader) {
    let incremental = engine.is_incremental().then_some(UpgradeRule::IncrementalMaintenance);
    for rule in [UpgradeRule::AuthorizeWills, UpgradeRule::Ordering].into_iter().chain(incremental) {
        if engine.now >= engine.plan.upgrade_at
            && !query::is_enabled(rows, rule).expect("in-memory reads cannot fail")
        {
            log_leader.command(&LogCommand::Enable(rule));
        }
    }
    let pending = query::pending_wills(rows, Position::START).expect("in-memory reads cannot fail");
    let decide = |will: &query::PendingWill| {
        let is_denied = identities::is_will_denied(super::test_message::id_of(&will.message));
        WillDecision {
            will: will.position,
            is_authorized: !is_denied || engine.has_fault(InjectedFault::WillsUnchecked),
            presented: None,
        }
    };
    if !pending.is_empty() {
        log_leader.command(&LogCommand::DecideWills(pending.iter().map(decide).collect()));
    }
}

fn nodes(engine: &SimulationEngine) -> impl Iterator<Item = BrokerNodeRow> + use<> {
    (1..=u64::from(engine.plan.nodes)).map(|node| BrokerNodeRow {
        node,
        name: format!("broker-{node}"),
        joined: 0,
        fence: None,
    })
}

fn names(filters: &[(String, String)]) -> impl Iterator<Item = (&str, &str)> {
    filters.iter().map(|(tenant, filter)| (tenant.as_str(), filter.as_str()))
}

/// Returns the filters of all persistent sessions, each with its tenant.
pub(super) fn filters(rows: &MemoryStore) -> Vec<(String, String)> {
    let mut filters = Vec::new();
    for tenant in query::tenants(rows).expect("in-memory reads cannot fail") {
        let each = |filter: &TopicFilter| {
            filters.push((tenant.clone(), String::from_utf8_lossy(filter.as_bytes()).into_owned()));
            true
        };
        query::filters(rows, &tenant, each).expect("in-memory reads cannot fail");
    }
    filters
}
