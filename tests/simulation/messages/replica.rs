//! A simulated replica: its rows and, while it is the leader, its `LogLeader`. Models the message log's
//! driver in control-plane/control.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_lease::{NodeRow, Proof};
use revoq_message_log::leader::{Desk, Output};
use revoq_message_log::{Command, Limits, Position, Process, Purge, Rule, Sweep, WillDecision, query};
use revoq_mqtt::TopicFilter;
use revoq_rows::{MemoryStore, Write};

use super::fault::Fault;
use super::log::Log;
use super::packet::{Found, Load, Reading, Wanted, What};
use super::people;
use super::stage::Stage;
use crate::clock::{Clock, MILLISECOND, SECOND, Time};

/// Limits that no run reaches. The plan overrides `queue_messages`.
const LIMITS: Limits = Limits {
    queue_messages: 0,
    queue_bytes: 100_000_000,
    retained_messages: 1_000,
    retained_bytes: 1_000_000,
    sessions: 1_000,
};

/// How often the leader runs its periodic maintenance.
const CHORES: Time = 400 * MILLISECOND;

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) seat: u8,
    pub(super) clock: Clock,
    pub(super) rows: MemoryStore,
    pub(super) applied: u64,
    /// The replica applies no entries before this time.
    pub(super) lags_until: Time,
    pub(super) leading: Option<Leading>,
}

/// The state of a replica that believes it is the leader.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) term: u64,
    desk: Desk,
    /// The connection of each broker node.
    wires: BTreeMap<u64, u64>,
    /// When the periodic maintenance last ran.
    chores: Time,
    purged: usize,
}

impl Replica {
    pub(super) fn new(seat: u8, clock: Clock) -> Replica {
        Replica { seat, clock, rows: MemoryStore::new(), applied: 0, lags_until: 0, leading: None }
    }

    /// Starts to act as leader if this replica was elected. It must first apply all entries of earlier
    /// leaders, and its own entries from before a restart.
    pub(super) fn lead(&mut self, stage: &mut Stage, log: &Log) {
        let leads = self.leading.as_ref().is_some_and(|leading| leading.term == log.term);
        let is_ready = log.ends_at(self.applied) || stage.has(Fault::LeadsTooEarly);
        if leads || log.leader != self.seat || !is_ready {
            return;
        }
        self.depose(stage);
        let (now, lease) = (self.clock.moment(stage.now), Duration::from_millis(stage.plan.lease_ms));
        let mut desk = Desk::new(now, log.term, self.applied, lease);
        desk.handle_nodes(now, nodes(stage));
        self.leading =
            Some(Leading { term: log.term, desk, wires: BTreeMap::new(), chores: stage.now, purged: 0 });
    }

    /// Gives up leadership and closes the nodes' streams.
    pub(super) fn depose(&mut self, stage: &mut Stage) {
        for wire in self.leading.take().into_iter().flat_map(|leading| leading.wires.into_values()) {
            stage.hang_up(wire, 1);
        }
    }

    /// Applies all committed entries, unless the replica is lagging.
    pub(super) fn apply(&mut self, stage: &mut Stage, log: &Log) {
        while self.applied < log.committed() && stage.now >= self.lags_until {
            let next = &log.entries[usize::try_from(self.applied).expect("few entries")];
            if stage.has(Fault::WriteSkipped) && self.seat == 1 {
                // Skip the processes' sequence numbers, which no reader queries.
                let is_number =
                    |write: &&Write| matches!(write, Write::Put(key, _) if key.starts_with(b"\0N"));
                let others = next.applied.writes.iter().filter(|write| !is_number(write));
                self.rows.commit(&others.cloned().collect::<Vec<_>>());
            } else {
                self.rows.commit(&next.applied.writes);
            }
            self.applied += 1;
            let now = self.clock.moment(stage.now);
            if let Some(Leading { term, desk, .. }) = &mut self.leading {
                desk.handle_applied(now, self.applied, &next.applied.effects);
                if next.term == *term && !next.entry.is_empty() {
                    desk.handle_landed();
                }
            }
        }
        // Make followers lag, so that a new leader has unapplied entries.
        let is_troubled = stage.now < stage.plan.trouble && stage.now >= self.lags_until;
        if stage.has(Fault::LeadsTooEarly) && self.leading.is_none() && is_troubled {
            self.lags_until = stage.now + SECOND;
        }
        self.lead(stage, log);
    }

    /// Accepts a broker node's stream.
    pub(super) fn open(&mut self, stage: &mut Stage, wire: u64, process: Process) {
        let now = self.clock.moment(stage.now);
        let Some(leading) = &mut self.leading else { return stage.hang_up(wire, 1) };
        if let Some(before) = leading.wires.insert(process.node, wire) {
            stage.hang_up(before, 1);
        }
        leading.desk.open(now, process);
    }

    pub(super) fn hear(&mut self, stage: &mut Stage, wire: u64, frame: &[u8]) {
        let now = self.clock.moment(stage.now);
        let Some(leading) = &mut self.leading else { return };
        if let Some((node, _)) = leading.wires.iter().find(|(_, known)| **known == wire) {
            leading.desk.handle_frame(now, *node, frame).expect("broker nodes send frames");
        }
    }

    pub(super) fn close(&mut self, stage: &mut Stage, wire: u64) {
        let now = self.clock.moment(stage.now);
        let Some(leading) = &mut self.leading else { return };
        if let Some(node) = leading.wires.iter().find(|(_, known)| **known == wire).map(|(node, _)| *node) {
            leading.wires.remove(&node);
            leading.desk.close(now, node);
        }
    }

    /// Handles the quorum's response to a request for a leadership proof.
    pub(super) fn prove(&mut self, stage: &mut Stage, log: &Log, term: u64, commit: u64) {
        let now = self.clock.moment(stage.now);
        let is_true = (log.leader, log.term) == (self.seat, term);
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else { return };
        leading.desk.proved(now, is_true.then_some(Proof { term, commit }));
        leading.desk.handle_nodes(now, nodes(stage));
    }

    /// Announces the remaining filters of persistent sessions.
    pub(super) fn announce(&mut self, term: u64, to: &Output, index: u64, filters: &[(String, String)]) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else { return };
        if let Output::Announce(node) = to {
            leading.desk.announce(*node, index, names(filters), true);
        }
    }

    /// Runs the leader's timeouts and periodic maintenance.
    pub(super) fn look(&mut self, stage: &mut Stage) {
        let now = self.clock.moment(stage.now);
        let Some(leading) = &mut self.leading else { return };
        leading.desk.handle_timeout(now);
        if stage.now < leading.chores + CHORES {
            return;
        }
        leading.chores = stage.now;
        let holders = query::processes(&self.rows).expect("in-memory reads cannot fail");
        if stage.has(Fault::LostTooSoon) {
            holders.iter().for_each(|holder| leading.desk.command(&Command::Lost(*holder)));
        }
        leading.desk.handle_holders(now, holders);
        leading.desk.command(&Command::Tick);
        authorize_wills(stage, &self.rows, &mut leading.desk);
        for (fingerprint, revision) in stage.credentials.ended.iter().skip(leading.purged) {
            let (fingerprint, revision) = (*fingerprint, *revision);
            leading.desk.command(&Command::Purge(Purge { fingerprint, revision, publishes_wills: true }));
        }
        leading.purged = stage.credentials.ended.len();
        for tenant in super::letter::TENANTS {
            for (filter, until) in query::lingering(&self.rows, tenant).expect("in-memory reads cannot fail") {
                leading.desk.command(&Command::Sweep(Sweep { tenant, filter, until }));
            }
        }
    }

    /// Performs the actions that the `LogLeader` requests.
    pub(super) fn drain(&mut self, stage: &mut Stage, log: &mut Log) {
        let ahead = if stage.has(Fault::ClockAhead) && self.seat == 1 { 7_200_000 } else { 0 };
        let unix_ms = self.clock.wall(stage.now).0 + ahead;
        let Some(leading) = &mut self.leading else { return };
        let (seat, term) = (self.seat, leading.term);
        let limits = Limits { queue_messages: stage.plan.queue_messages, ..LIMITS };
        while let Some(entry) = leading.desk.next_entry(unix_ms, limits) {
            log.submit(stage, seat, term, entry);
        }
        while let Some(output) = leading.desk.poll() {
            match output {
                Output::Prove => {
                    let delay = 2 * stage.delay();
                    stage.after(delay, What::Proven { seat, term, commit: log.committed() });
                }
                Output::Announce(node) => {
                    let mut filters = filters(&self.rows);
                    let rest = filters.split_off(stage.chance.index(filters.len() + 1));
                    leading.desk.announce(node, self.applied, names(&filters), false);
                    let delay = stage.delay();
                    let (to, index) = (output, self.applied);
                    stage.after(delay, What::Announce { seat, term, to, index, filters: rest });
                }
            }
        }
        let ready: Vec<u64> = leading.desk.ready().collect();
        for node in ready {
            while let Some(frame) = leading.desk.take_frame(node) {
                stage.say(leading.wires[&node], 1, Load::Frame(frame));
            }
        }
    }

    /// Serves a broker node's read request.
    pub(super) fn read(&self, stage: &Stage, reading: &Reading) -> Found {
        if self.applied < reading.least.index() && !stage.has(Fault::ReadTooEarly) {
            return Found::Nothing;
        }
        let (client, session) = (people::name(reading.client), reading.session);
        let tenant = client.tenant;
        match reading.wanted {
            Wanted::Holder => {
                let stored = query::session(&self.rows, &client).expect("in-memory reads cannot fail");
                Found::Holder(stored.map(|stored| stored.claim))
            }
            Wanted::Resumed => {
                Found::Resumed(query::resumed(&self.rows, tenant, session).expect("in-memory reads cannot fail"))
            }
            Wanted::Page(after, messages) => {
                let page =
                    query::page(&self.rows, (tenant, session), after, self.applied, (messages, 100_000));
                Found::Page(page.expect("in-memory reads cannot fail"))
            }
        }
    }
}

/// Decides the pending wills, and repeats each decision until this replica has applied it. The cluster is
/// upgraded to authorize wills a quarter of the way through the disruption phase.
fn authorize_wills(stage: &Stage, rows: &MemoryStore, desk: &mut Desk) {
    let is_enabled = query::is_enabled(rows, Rule::AuthorizeWills).expect("in-memory reads cannot fail");
    if !is_enabled && stage.now >= stage.plan.trouble / 4 {
        desk.command(&Command::Enable(Rule::AuthorizeWills));
    }
    let pending = query::pending_wills(rows, Position::START).expect("in-memory reads cannot fail");
    let decide = |will: &query::PendingWill| {
        let is_denied = people::is_will_denied(super::letter::number_in(&will.message));
        WillDecision { will: will.position, is_authorized: !is_denied || stage.has(Fault::WillsUnchecked) }
    };
    if !pending.is_empty() {
        desk.command(&Command::DecideWills(pending.iter().map(decide).collect()));
    }
}

fn nodes(stage: &Stage) -> impl Iterator<Item = NodeRow> + use<> {
    (1..=u64::from(stage.plan.nodes)).map(|node| NodeRow { node, name: format!("broker-{node}"), joined: 0 })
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
