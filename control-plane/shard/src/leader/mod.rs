//! What the leader does with what broker nodes say, and with what the log comes to, as a plain value.
//!
//! ```text
//!  broker nodes ── commands ──▶ Inbox ──▶ Entry ──▶ log ──▶ effects ──▶ Desk ──▶ answers, messages, interest ──▶ broker nodes
//! ```
//!
//! Commands are packed as they came, without being read. While an entry is under way, and for some milliseconds after it has begun, the
//! next one fills: each costs the replicas as much as many commands.

mod handovers;
mod inbox;
mod stream;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use revoq_credentials::StaleGrace;
use revoq_lease::{
    Acknowledgement, Batch, Granted, IncarnationId, Leases, Moment, NodeRow, Proof, Renewal, Terms,
};

use crate::query::{SharedSubscription, Unspoken};
use crate::wire::{Down, Items, Up};
use crate::{Command, Effect, Limits, Outcome, Position, Process};
use handovers::Handovers;
use inbox::Inbox;
use stream::Stream;

/// A process counts as lost that has no stream for so long, and no lease: its clients are away then, and their wills are due.
const LOST_AFTER: Duration = Duration::from_secs(7);
/// The same where another process of its node is served. That one's stream may have come late, and then this one opens its own again.
const REPLACED_AFTER: Duration = Duration::from_secs(1);

/// What the driver is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Read every filter that kept sessions use, and hand them to [`Desk::announce`], for this node.
    Announce(u64),
    /// Ask a quorum whether this replica leads, then call [`Desk::proved`].
    Prove,
}

/// The leader's side of the streams of all broker nodes. It is made when a replica begins to lead, and dropped when it does not any
/// more: broker nodes say again what was not answered.
///
/// # Contract
///
/// `handle_*` and the like take what happened, at a time that never goes back. Then the driver drains:
/// [`next_entry`](Desk::next_entry) until `None`, each to be submitted in order; [`poll`](Desk::poll) until `None`;
/// [`take_frame`](Desk::take_frame) for each node that has room. [`next_timeout`](Desk::next_timeout) says when
/// [`handle_timeout`](Desk::handle_timeout) is due.
#[derive(Debug)]
pub struct Desk {
    now: Moment,
    leases: Leases,
    inbox: Inbox,
    /// By the number of the node: it has one process that counts.
    streams: BTreeMap<u64, Stream>,
    /// Nodes with connected sessions that wait by a filter.
    wanted_by: HashMap<Position, Vec<u64>>,
    /// The entry up to which effects were handled, ...
    applied: u64,
    /// ... and the last one that changed what kept sessions subscribe to.
    interest: u64,
    /// Answers to subscriptions, which leave when every node knows of the filter, with the entry that changed it.
    fenced: VecDeque<(u64, Answer)>,
    handovers: Handovers,
    /// The connection that the command took over whose answer comes next.
    taken_over: Option<(Process, Position)>,
    /// The pending will that was reported by the command whose answer comes next.
    pending_will: Option<Position>,
    /// Answers to claims, by claim. Each waits for the decision on a will of the client's previous connection, which then precedes
    /// everything that the new one publishes.
    behind_wills: BTreeMap<Position, (Position, Answer)>,
    /// Grants that leave when the state has come as far as the proof.
    granted: Vec<Granted>,
    proving: Option<Batch>,
    /// When each process was last heard of, if it has no stream.
    silent: BTreeMap<Process, Moment>,
    outputs: VecDeque<Output>,
    /// The time of the log, ms, when entries were asked for last.
    time: u64,
}

#[derive(Debug)]
struct Answer {
    to: Process,
    number: u64,
    position: Position,
    outcome: Outcome,
}

/// Without a lease a node relies on nothing: no grace follows.
fn terms(lease: Duration) -> Terms {
    Terms { lease, grace: StaleGrace::Bounded(Duration::ZERO) }
}

impl Desk {
    /// Of a replica that leads in `term`, with the state at `applied`: that has everything that earlier leaders committed, or nodes would
    /// be told less than they know. A lease is as long as that of credentials.
    #[must_use]
    pub fn new(now: Moment, term: u64, applied: u64, lease: Duration) -> Desk {
        let mut leases = Leases::new(terms(lease));
        leases.elected(now, term);
        Desk {
            now,
            leases,
            inbox: Inbox::new(term),
            streams: BTreeMap::new(),
            wanted_by: HashMap::new(),
            applied,
            interest: applied,
            fenced: VecDeque::new(),
            handovers: Handovers::default(),
            taken_over: None,
            pending_will: None,
            behind_wills: BTreeMap::new(),
            granted: Vec::new(),
            proving: None,
            silent: BTreeMap::new(),
            outputs: VecDeque::new(),
            time: 0,
        }
    }

    /// The broker nodes of the cluster. One that joins later is told of everything before it serves.
    pub fn handle_nodes(&mut self, now: Moment, nodes: impl IntoIterator<Item = NodeRow>) {
        self.advance(now);
        self.leases.rows(now, self.applied, nodes);
        self.release();
    }

    /// The setting `lease` has changed.
    pub fn handle_lease(&mut self, now: Moment, lease: Duration) {
        self.advance(now);
        self.leases.set_terms(now, self.applied, terms(lease));
    }

    /// A process of a broker node has opened its stream. An earlier stream of that node has ended.
    pub fn open(&mut self, now: Moment, process: Process) {
        self.advance(now);
        self.close(now, process.node);
        self.inbox.push_own(&Command::Greet(process));
        self.streams.insert(process.node, Stream::new(process));
        self.silent.remove(&process);
        self.outputs.push_back(Output::Announce(process.node));
    }

    /// The stream of a node has ended.
    pub fn close(&mut self, now: Moment, node: u64) {
        self.advance(now);
        let Some(stream) = self.streams.remove(&node) else { return };
        self.silent.insert(stream.process, now);
        self.inbox.forget(&stream.process);
        self.fenced.retain(|(_, answer)| answer.to != stream.process);
        self.behind_wills.retain(|_, (_, answer)| answer.to != stream.process);
        self.handovers.close(&stream.process).iter().for_each(|answer| self.give(answer));
        self.wanted_by.retain(|_, nodes| {
            nodes.retain(|other| *other != node);
            !nodes.is_empty()
        });
    }

    /// The process whose stream a node has.
    #[must_use]
    pub fn process(&self, node: u64) -> Option<Process> {
        self.streams.get(&node).map(|stream| stream.process)
    }

    /// A frame of a node's stream.
    ///
    /// # Errors
    /// It is no frame: the stream is to be ended.
    pub fn handle_frame(
        &mut self,
        now: Moment,
        node: u64,
        frame: &[u8],
    ) -> Result<(), minicbor::decode::Error> {
        self.advance(now);
        let Some(process) = self.process(node) else { return Ok(()) };
        let mut items = Items::new(frame);
        while let Some(item) = items.take::<Up<'_>>()? {
            match item {
                Up::Commands { first, count, commands } => self.inbox.push(process, first, count, commands),
                Up::Want(filters) => self.want(node, &filters),
                Up::Leave(filters) => self.leave(node, &filters),
                Up::Known(index) => self.acknowledge(process, index),
                Up::Renew(sequence) => self.renew(process, sequence),
            }
        }
        Ok(())
    }

    fn want(&mut self, node: u64, filters: &[Position]) {
        for filter in filters {
            let nodes = self.wanted_by.entry(*filter).or_default();
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        self.send(node, &Down::From(Position::end_of(self.applied)));
    }

    fn leave(&mut self, node: u64, filters: &[Position]) {
        for filter in filters {
            let Some(nodes) = self.wanted_by.get_mut(filter) else { continue };
            nodes.retain(|other| *other != node);
            if nodes.is_empty() {
                self.wanted_by.remove(filter);
            }
        }
    }

    fn acknowledge(&mut self, process: Process, index: u64) {
        let ack = Acknowledgement {
            node: process.node,
            incarnation: IncarnationId(process.incarnation),
            revision: index,
            sessions: None,
            cuts: Vec::new(),
            farewell: false,
        };
        if self.leases.acknowledge(self.now, ack) {
            self.release();
        }
    }

    fn renew(&mut self, process: Process, sequence: u64) {
        let incarnation = IncarnationId(process.incarnation);
        // One that is refused asks again.
        let _ = self.leases.renew(self.now, Renewal { node: process.node, incarnation, sequence });
        self.prove();
    }

    fn prove(&mut self) {
        if self.proving.is_none() {
            self.proving = self.leases.begin_proof();
            if self.proving.is_some() {
                self.outputs.push_back(Output::Prove);
            }
        }
    }

    /// What a quorum said to [`Output::Prove`]; `None` if it did not answer.
    pub fn proved(&mut self, now: Moment, proof: Option<Proof>) {
        self.advance(now);
        if let Some(batch) = self.proving.take() {
            match proof {
                Some(proof) => self.granted.extend(self.leases.proved(&batch, proof)),
                None => self.leases.failed(&batch),
            }
        }
        self.grant();
        self.prove();
    }

    /// A grant follows everything that was committed when the leadership was proven. A process whose stream has ended since asks again.
    fn grant(&mut self) {
        let (applied, streams) = (self.applied, &self.streams);
        let is_heard = |renewal: &Renewal| {
            let stream = streams.get(&renewal.node);
            stream.is_some_and(|stream| stream.process.incarnation == renewal.incarnation.0)
        };
        let knows_all = |renewal: &Renewal| streams.get(&renewal.node).is_some_and(Stream::is_announced);
        self.granted.retain(|granted| is_heard(&granted.renewal));
        let is_due = |granted: &Granted| granted.commit <= applied && knows_all(&granted.renewal);
        let (due, later) = self.granted.drain(..).partition(is_due);
        self.granted = later;
        for Granted { renewal, lease, .. } in due {
            let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
            // The node answers this one: a process that is granted many leases and acknowledges nothing is refused more.
            self.send(renewal.node, &Down::Announced(applied));
            let grant = Down::Grant { sequence: renewal.sequence, lease_ms, time: self.time };
            self.send(renewal.node, &grant);
        }
    }

    /// Filters that kept sessions use, as they stand at the entry `index`. With the last part `is_last`.
    pub fn announce<'a>(
        &mut self,
        node: u64,
        index: u64,
        filters: impl IntoIterator<Item = (&'a str, &'a str)>,
        is_last: bool,
    ) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        for (tenant, filter) in filters {
            stream.send(&Down::Interest { index, tenant, filter, is_wanted: true });
        }
        if is_last {
            stream.send(&Down::HeldAll(Position::end_of(index)));
            stream.announced(index);
            self.grant();
        }
    }

    /// Where connections were claimed that a node has, before the last [part](Desk::announce).
    pub fn announce_claims(&mut self, node: u64, claims: Vec<Position>) {
        self.send(node, &Down::Held(claims));
    }

    /// Shared subscriptions with members whose sessions are kept, before the last [part](Desk::announce).
    pub fn announce_groups<'a>(
        &mut self,
        node: u64,
        groups: impl IntoIterator<Item = (&'a str, &'a SharedSubscription)>,
    ) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        for (tenant, SharedSubscription { filter, members, present }) in groups {
            stream.send(&Down::Members { tenant, filter, members: *members, present: *present });
        }
    }

    /// An entry was applied, with these effects. Every entry comes here, in order.
    pub fn handle_applied(&mut self, now: Moment, index: u64, effects: &[Effect]) {
        self.advance(now);
        for effect in effects {
            self.handle_effect(index, effect);
        }
        self.applied = index;
        if self.interest == index {
            self.streams.values_mut().for_each(|stream| stream.complete(index));
        }
        self.grant();
        self.release();
    }

    fn handle_effect(&mut self, index: u64, effect: &Effect) {
        match effect {
            Effect::Answer { to: None, number, outcome, .. } => {
                (self.taken_over, self.pending_will) = (None, None);
                self.inbox.settle(*number, *outcome);
            }
            Effect::Answer { to: Some(to), number, position, outcome } => {
                self.answer(Answer { to: *to, number: *number, position: *position, outcome: *outcome });
            }
            Effect::Gap { to, expected } => {
                if self.process(to.node) == Some(*to) {
                    self.send(to.node, &Down::Gap(*expected));
                }
            }
            Effect::Stored { position, publisher, filters, message } => {
                let item = Down::Message {
                    position: *position,
                    publisher: *publisher,
                    filters: filters.clone(),
                    message,
                };
                self.deliver(filters, &item);
            }
            Effect::Interest { tenant, filter, is_wanted } => {
                self.notify(index, &Down::Interest { index, tenant, filter, is_wanted: *is_wanted });
            }
            Effect::Members { tenant, filter, members, present } => {
                let (members, present) = (*members, *present);
                self.notify(index, &Down::Members { tenant, filter, members, present });
            }
            Effect::TakenOver { from, claim } => {
                // A node can only cut a connection whose claim it knows.
                if let Some((_, answer)) = self.behind_wills.remove(claim) {
                    self.give(&answer);
                }
                if self.process(from.node) == Some(*from) {
                    self.send(from.node, &Down::TakenOver(*claim));
                    self.taken_over = Some((*from, *claim));
                }
            }
            Effect::Parted(claim) => {
                if let Some(answer) = self.handovers.parted(*claim) {
                    self.give(&Answer { position: Position::end_of(index), ..answer });
                }
            }
            Effect::Will { tenant, position, message } => self.speak(tenant, *position, message),
            Effect::WillPending(will) => self.pending_will = Some(*will),
            Effect::WillsDecided(wills) => self.release_behind(wills),
        }
    }

    /// Gives the answers that waited for these wills.
    fn release_behind(&mut self, wills: &[Position]) {
        let released = self.behind_wills.extract_if(.., |_, (will, _)| wills.contains(will));
        for (_, (_, answer)) in released.collect::<Vec<_>>() {
            self.give(&answer);
        }
    }

    /// Has a node publish a will, which reaches all others.
    fn speak(&mut self, tenant: &str, position: Position, message: &[u8]) {
        if let Some(stream) = self.streams.values_mut().next() {
            stream.send(&Down::Will { tenant, position, message });
            stream.wills.insert(position);
        }
    }

    /// Wills that nobody says to have published, in order: all up to a position. Who was to publish those that were due before a time, in Unix
    /// time, may be gone.
    pub fn handle_unspoken(&mut self, now: Moment, wills: &[Unspoken], until: Position, before: u64) {
        self.advance(now);
        let is_open =
            |of: &Position| *of > until || wills.binary_search_by_key(of, |will| will.position).is_ok();
        self.streams.values_mut().for_each(|stream| stream.wills.retain(is_open));
        for Unspoken { tenant, position, message, .. } in wills.iter().filter(|will| will.since < before) {
            if !self.streams.values().any(|stream| stream.wills.contains(position)) {
                self.speak(tenant, *position, message);
            }
        }
    }

    fn notify(&mut self, index: u64, item: &Down<'_>) {
        self.interest = index;
        self.streams.values_mut().for_each(|stream| stream.notify(index, item));
    }

    /// Once to each node, whatever number of its sessions want it.
    fn deliver(&mut self, filters: &[Position], item: &Down<'_>) {
        let mut nodes: Vec<u64> =
            filters.iter().filter_map(|filter| self.wanted_by.get(filter)).flatten().copied().collect();
        nodes.sort_unstable();
        nodes.dedup();
        for node in nodes {
            if let Some(stream) = self.streams.get_mut(&node) {
                stream.deliver(item);
            }
        }
    }

    fn answer(&mut self, answer: Answer) {
        let (taken_over, pending_will) = (self.taken_over.take(), self.pending_will.take());
        if self.process(answer.to.node) != Some(answer.to) {
            return;
        }
        if let (Outcome::Claimed { is_present: true, .. }, Some(before)) = (answer.outcome, taken_over) {
            return self.handovers.wait(self.now, before, answer);
        }
        if let (Outcome::Claimed { claim, .. }, Some(will)) = (answer.outcome, pending_will) {
            self.behind_wills.insert(claim, (will, answer));
            return;
        }
        let Outcome::Subscribed { filter: Some(filter), .. } = answer.outcome else {
            return self.give(&answer);
        };
        let nodes = self.wanted_by.entry(filter).or_default();
        if !nodes.contains(&answer.to.node) {
            nodes.push(answer.to.node);
        }
        self.fenced.push_back((self.interest, answer));
    }

    fn give(&mut self, answer: &Answer) {
        let Answer { number, position, outcome, .. } = *answer;
        self.send(answer.to.node, &Down::Answer { number, position, outcome });
    }

    /// Gives the answers whose filters every node knows, or cannot be relying on what it knew before; and those that have waited for
    /// another node for long enough.
    fn release(&mut self) {
        while let Some(answer) = self.handovers.next_late(self.now) {
            self.give(&answer);
        }
        while let Some((interest, _)) = self.fenced.front() {
            if self.leases.waiting(self.now, *interest).nodes > 0 {
                return;
            }
            if let Some((_, answer)) = self.fenced.pop_front() {
                self.give(&answer);
            }
        }
    }

    fn send(&mut self, node: u64, item: &Down<'_>) {
        if let Some(stream) = self.streams.get_mut(&node) {
            stream.send(item);
        }
    }

    /// Processes that hold connections, as [`processes`](crate::query::processes) has them. Those that are gone lose them.
    pub fn handle_holders(&mut self, now: Moment, holders: impl IntoIterator<Item = Process>) {
        self.advance(now);
        for holder in holders {
            let served = self.process(holder.node);
            if served == Some(holder) {
                continue;
            }
            // One that an earlier leader served is silent from now on, as far as this one knows.
            let since = *self.silent.entry(holder).or_insert(now);
            let is_leased = || self.leases.waits_for_one(now, u64::MAX, &mut vec![holder.node]).is_some();
            let is_lost = match served {
                Some(_) => now >= since + REPLACED_AFTER,
                None => now >= since + LOST_AFTER && !is_leased(),
            };
            if is_lost {
                self.silent.remove(&holder);
                self.inbox.push_own(&Command::Lost(holder));
            }
        }
    }

    /// Has the log do something of its own accord: for example [`Command::Tick`] or [`Command::DecideWills`].
    pub fn command(&mut self, command: &Command<'_>) {
        self.inbox.push_own(command);
    }

    /// The next entry, to be submitted behind those before it. `time` is Unix time in milliseconds.
    pub fn next_entry(&mut self, time: u64, limits: Limits) -> Option<Vec<u8>> {
        self.time = time;
        self.inbox.next_entry(self.now, time, limits)
    }

    /// It is known what became of an entry: there may be room for the next one.
    pub fn handle_landed(&mut self) {
        self.inbox.landed();
    }

    /// Bytes of commands that wait for an entry. Beyond some megabytes streams are not to be read.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.inbox.bytes()
    }

    /// Commands of the leader's own that are not done. Each may take many entries: a few at a time leave room for broker nodes.
    #[must_use]
    pub fn chores(&self) -> usize {
        self.inbox.chores()
    }

    /// What the driver is to do.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// What a node is to be sent next.
    pub fn take_frame(&mut self, node: u64) -> Option<Vec<u8>> {
        let applied = self.applied;
        self.streams.get_mut(&node)?.take_frame(applied)
    }

    /// Nodes for which [`take_frame`](Desk::take_frame) has something.
    pub fn ready(&self) -> impl Iterator<Item = u64> + '_ {
        self.streams.iter().filter(|(_, stream)| stream.has_frame()).map(|(node, _)| *node)
    }

    /// When [`handle_timeout`](Desk::handle_timeout) is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Moment> {
        let interest = self.fenced.front().map(|(interest, _)| *interest);
        let fence = interest.and_then(|interest| self.leases.waiting(self.now, interest).next);
        [fence, self.handovers.next_timeout(), self.inbox.next_timeout()].into_iter().flatten().min()
    }

    /// Time has passed.
    pub fn handle_timeout(&mut self, now: Moment) {
        self.advance(now);
        self.release();
    }

    fn advance(&mut self, now: Moment) {
        self.now = self.now.max(now);
    }
}
