//! The leader's sans-IO state machine, which handles input from broker nodes and the effects of applied
//! entries.
//!
//! ```text
//!  broker nodes ── commands ──▶ EntryBatcher ──▶ MessageLogEntry ──▶ log
//!       ▲                                                             │
//!       └── responses, messages, interest ◀── LogLeader ◀─────────────┘ effects
//! ```
//!
//! Commands are packed as received, without being decoded. The `batcher` module decides when an entry is due.

mod batcher;
mod budget;
mod handovers;
mod stream;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use revoq_credentials::LeaseGracePeriod;
use revoq_lease::{
    BrokerNodeRow, IncarnationId, LeadershipProof, LeaseGrant, LeaseRenewal, LeaseTerms, LeaseTracker,
    MonotonicTime, RenewalBatch, RevisionAck,
};

use crate::query::{SharedSubscription, UnconfirmedWill};
use crate::webhook::WebhookCommand;
use crate::wire::{FrameDecoder, LeaderToNode, NodeToLeader};
use crate::{
    COMMAND_BYTES_PORTABLE, ChangeHistory, ClientKey, Effect, LogCommand, Outcome, Position, Process,
    Takeover, TenantLimits,
};
use batcher::{EntryBatcher, ReceivedBatch};
use budget::CommandBudget;
use handovers::PendingHandovers;
use stream::NodeStream;

/// A process is lost once it has had no stream for this long and holds no lease, or has provably stopped. Its
/// clients are then offline, and their wills are due.
const LOST_AFTER: Duration = Duration::from_secs(7);
/// The timeout that replaces [`LOST_AFTER`] when another process of the same node has a stream. That stream
/// may have opened late, in which case the displaced process reopens its own stream.
const REPLACED_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of [`LogCommand::EndTakeovers`] in flight.
const ENDING_TAKEOVERS_MAX: usize = 16;

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderAction {
    /// Read every filter that persistent sessions use, and pass them to [`LogLeader::announce`] for this
    /// node. Pass none if its stream was [resumed](LogLeader::resume).
    Announce(u64),
    /// Confirm leadership with a quorum, then call [`LogLeader::handle_proof`].
    ConfirmLeadership,
}

/// The leader's side of the streams of all broker nodes. It is created when a replica becomes leader, and
/// dropped when the replica steps down. Broker nodes then resend their unanswered commands.
///
/// # Contract
///
/// `handle_*` and similar methods take an event and a monotonic time. The driver then drains the outputs: it
/// calls [`LogLeader::next_entry`] until `None` and submits the entries in order, calls
/// [`LogLeader::poll`] until `None`, and calls [`LogLeader::take_frame`] for each node that has room.
/// [`LogLeader::next_timeout`] returns when to call [`LogLeader::handle_timeout`].
#[derive(Debug)]
pub struct LogLeader {
    now: MonotonicTime,
    leases: LeaseTracker,
    batcher: EntryBatcher,
    budget: CommandBudget,
    /// Keyed by node number. Each node has one current process.
    streams: BTreeMap<u64, NodeStream>,
    /// For each filter, the nodes with connected sessions that subscribe to it.
    wanted_by: HashMap<Position, Vec<u64>>,
    /// The index of the last entry that stored a message for any queue with each [`queue_slot`].
    queues_changed: Vec<u64>,
    /// The nodes that have resumed, and may not have requested all their queues again yet.
    resuming: Vec<u64>,
    /// The index of the last entry whose effects were handled.
    applied: u64,
    /// The index of the last entry that changed the interest of persistent sessions.
    interest: u64,
    /// The applied index at the election.
    elected_at: u64,
    /// Subscription responses that are held until every node knows the filter, by the index that the nodes
    /// must acknowledge.
    fenced: BTreeMap<u64, Vec<CommandResponse>>,
    /// As `fenced`, for the position of the latest subscription of a webhook.
    fenced_webhooks: BTreeMap<u64, Position>,
    handovers: PendingHandovers,
    /// The connection taken over by the command whose response comes next.
    taken_over: Option<(Process, Position)>,
    /// Set if the response that comes next must wait for this client's handover.
    handover: Option<ClientKey>,
    /// The sequence numbers of the [`LogCommand::EndTakeovers`] in flight.
    ending_takeovers: Vec<u64>,
    takeover_timeouts: u64,
    /// The sequence numbers of the commands in flight from [`LogLeader::urgent_command`].
    urgent: Vec<u64>,
    /// Grants that are held until the state has reached the index of their leadership proof.
    granted: Vec<LeaseGrant>,
    proving: Option<RenewalBatch>,
    /// When each process without a stream was last heard from.
    silent: BTreeMap<Process, MonotonicTime>,
    outputs: VecDeque<LeaderAction>,
    /// The log time at the last call to `next_entry`, in ms.
    time: u64,
}

#[derive(Debug)]
struct CommandResponse {
    to: Process,
    number: u64,
    position: Position,
    outcome: Outcome,
}

/// A multiplicative hash of 16 bits.
fn queue_slot(queue: Position) -> usize {
    usize::from((queue.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16)
}

/// These leases have no grace period: without a lease, a node must not rely on the interest that it has
/// received.
fn terms(lease: Duration) -> LeaseTerms {
    LeaseTerms { lease, grace: LeaseGracePeriod::Bounded(Duration::ZERO) }
}

impl LogLeader {
    /// Creates the state for the leader of `term`, whose applied index is `applied`. That index must include
    /// the first entry of the term, or nodes would be sent older state than they already have. `nodes` must
    /// include every node to which an earlier leader may have granted a lease. `lease` is the same duration as
    /// the credential lease.
    #[must_use]
    pub fn new(
        now: MonotonicTime,
        term: u64,
        applied: u64,
        lease: Duration,
        nodes: impl IntoIterator<Item = BrokerNodeRow>,
    ) -> LogLeader {
        let mut leases = LeaseTracker::new(terms(lease));
        leases.elected(now, term);
        leases.record_proof(LeadershipProof { term, commit: applied });
        leases.rows(now, applied, nodes);
        LogLeader {
            now,
            leases,
            batcher: EntryBatcher::new(term),
            budget: CommandBudget::default(),
            streams: BTreeMap::new(),
            wanted_by: HashMap::new(),
            queues_changed: vec![0; 1 << u16::BITS],
            resuming: Vec::new(),
            applied,
            interest: applied,
            elected_at: applied,
            fenced: BTreeMap::new(),
            fenced_webhooks: BTreeMap::new(),
            handovers: PendingHandovers::default(),
            taken_over: None,
            handover: None,
            ending_takeovers: Vec::new(),
            takeover_timeouts: 0,
            urgent: Vec::new(),
            granted: Vec::new(),
            proving: None,
            silent: BTreeMap::new(),
            outputs: VecDeque::new(),
            time: 0,
        }
    }

    /// Sets the broker nodes of the cluster. A node that joins later receives the full state before it
    /// serves. A node keeps its row until it has provably stopped serving, so nothing waits for one without a
    /// row, whatever lease it was granted.
    pub fn handle_nodes(&mut self, now: MonotonicTime, nodes: impl IntoIterator<Item = BrokerNodeRow>) {
        self.advance(now);
        let nodes: Vec<_> = nodes.into_iter().collect();
        let members: BTreeSet<_> = nodes.iter().map(|row| row.node).collect();
        let stopped: Vec<_> = self.leases.node_ids().filter(|node| !members.contains(node)).collect();
        stopped.into_iter().for_each(|node| self.leases.end(node));
        self.leases.rows(now, self.applied, nodes);
        // A node whose fence was reversed would otherwise be without a lease until its next renewal.
        let rejected = |stream: &mut NodeStream| Some((stream.process, stream.rejected_renewal.take()?));
        let renewals: Vec<_> = self.streams.values_mut().filter_map(rejected).collect();
        renewals.into_iter().for_each(|(process, sequence)| self.renew(process, sequence));
        self.release();
    }

    /// Whether this node had a row when the leader last read them.
    #[must_use]
    pub fn knows_node(&self, node: u64) -> bool {
        self.leases.node_ids().any(|known| known == node)
    }

    /// Whether a node has stopped serving, and can send no further report.
    fn has_stopped(&self, node: u64) -> bool {
        !self.streams.contains_key(&node) && !self.knows_node(node)
    }

    /// Handles a change to the `lease` setting.
    pub fn handle_lease(&mut self, now: MonotonicTime, lease: Duration) {
        self.advance(now);
        self.leases.set_terms(now, self.applied, terms(lease));
    }

    /// Handles a new stream from a broker process, and closes any earlier stream of its node.
    pub fn open(&mut self, now: MonotonicTime, process: Process) {
        self.advance(now);
        self.close(now, process.node);
        self.batcher.push_own(&LogCommand::RegisterProcess(process));
        self.streams.insert(process.node, NodeStream::new(process, self.now));
        self.silent.remove(&process);
        self.outputs.push_back(LeaderAction::Announce(process.node));
    }

    /// Resumes a stream if its first frame requests that, and the history reaches back far enough. Returns
    /// whether it was resumed. Call directly after [`LogLeader::open`], and then handle the frame as usual.
    pub fn resume(&mut self, node: u64, first_frame: &[u8], history: &ChangeHistory) -> bool {
        if let Ok(Some(NodeToLeader::Resume(point))) = FrameDecoder::new(first_frame).take()
            && let Some(changes) = history.since(point, self.applied)
            && let Some(stream) = self.streams.get_mut(&node)
        {
            stream.resume(changes, self.applied);
            self.resuming.push(node);
            return true;
        }
        false
    }

    /// Tells the nodes from where they can resume. Call before taking frames.
    pub fn checkpoint(&mut self, history: &ChangeHistory) {
        if let Some(point) = history.point_at(self.applied) {
            self.streams.values_mut().for_each(|stream| stream.checkpoint(point, self.applied));
        }
    }

    /// Handles a [`NodeToLeader::UrgentRenew`].
    pub fn handle_urgent_renewal(&mut self, now: MonotonicTime, process: Process, sequence: u64) {
        self.advance(now);
        if self.process(process.node) == Some(process) {
            self.renew(process, sequence);
        }
    }

    /// Handles the end of a node's stream.
    pub fn close(&mut self, now: MonotonicTime, node: u64) {
        self.advance(now);
        let Some(stream) = self.streams.remove(&node) else { return };
        self.silent.insert(stream.process, now);
        self.resuming.retain(|other| *other != node);
        self.batcher.drop_commands_of(&stream.process);
        self.budget.remove(node);
        self.fenced.retain(|_, responses| {
            responses.retain(|response| response.to != stream.process);
            !responses.is_empty()
        });
        self.handovers.close(&stream.process);
        self.wanted_by.retain(|_, nodes| {
            nodes.retain(|other| *other != node);
            !nodes.is_empty()
        });
    }

    /// Returns the process that owns a node's stream.
    #[must_use]
    pub fn process(&self, node: u64) -> Option<Process> {
        self.streams.get(&node).map(|stream| stream.process)
    }

    /// Handles a frame from a node's stream.
    ///
    /// # Errors
    /// Fails if the frame is malformed. The caller must then close the stream.
    pub fn handle_frame(
        &mut self,
        now: MonotonicTime,
        node: u64,
        frame: &Bytes,
    ) -> Result<(), minicbor::decode::Error> {
        self.advance(now);
        let Some(stream) = self.streams.get_mut(&node) else { return Ok(()) };
        stream.heard = self.now;
        let process = stream.process;
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take::<NodeToLeader<'_>>()? {
            match item {
                NodeToLeader::Commands { first, count, commands, deferrable, work } => {
                    let commands = revoq_rows::share_if_large(frame, commands);
                    let deferrable = deferrable.unwrap_or(0);
                    let work = work.unwrap_or(0);
                    let batch = ReceivedBatch { from: process, first, count, deferrable, work, commands };
                    self.batcher.push(self.now, batch);
                }
                NodeToLeader::StartDelivery(filters) => self.start_delivery(node, &filters),
                NodeToLeader::StopDelivery(filters) => self.stop_delivery(node, &filters),
                NodeToLeader::AckInterest(index) => self.acknowledge(process, index),
                NodeToLeader::Renew(sequence) => self.renew(process, sequence),
                NodeToLeader::RequestCredit { is_waiting } => {
                    self.budget.request(node, is_waiting);
                    self.send_shares();
                }
                NodeToLeader::Resume(_) | NodeToLeader::UrgentRenew { .. } => {}
            }
        }
        Ok(())
    }

    fn send_shares(&mut self) {
        while let Some((node, share)) = self.budget.poll_change() {
            self.send(node, &LeaderToNode::Share(share));
        }
    }

    fn start_delivery(&mut self, node: u64, filters: &[Position]) {
        for filter in filters {
            let nodes = self.wanted_by.entry(*filter).or_default();
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let changed = filters
            .iter()
            .map(|queue| self.queues_changed[queue_slot(*queue)])
            .fold(self.elected_at, u64::max);
        self.send(
            node,
            &LeaderToNode::DeliveryStarted(Position::end_of(self.applied), Some(Position::end_of(changed))),
        );
    }

    fn stop_delivery(&mut self, node: u64, filters: &[Position]) {
        for filter in filters {
            let Some(nodes) = self.wanted_by.get_mut(filter) else { continue };
            nodes.retain(|other| *other != node);
            if nodes.is_empty() {
                self.wanted_by.remove(filter);
            }
        }
    }

    fn acknowledge(&mut self, process: Process, index: u64) {
        self.resuming.retain(|node| *node != process.node);
        self.streams.entry(process.node).and_modify(|stream| stream.is_delivering = true);
        let ack = RevisionAck {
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
        let renewed = self.leases.renew(self.now, LeaseRenewal { node: process.node, incarnation, sequence });
        if let Some(stream) = self.streams.get_mut(&process.node) {
            stream.rejected_renewal = renewed.is_err().then_some(sequence);
        }
        self.prove();
    }

    fn prove(&mut self) {
        if self.proving.is_none() {
            self.proving = self.leases.begin_proof();
            if self.proving.is_some() {
                self.outputs.push_back(LeaderAction::ConfirmLeadership);
            }
        }
    }

    /// Handles the result of [`LeaderAction::ConfirmLeadership`]. `proof` is `None` if no quorum responded.
    pub fn handle_proof(&mut self, now: MonotonicTime, proof: Option<LeadershipProof>) {
        self.advance(now);
        if let Some(batch) = self.proving.take() {
            match proof {
                Some(proof) => self.granted.extend(self.leases.complete_proof(&batch, proof)),
                None => self.leases.fail_proof(&batch),
            }
        }
        self.grant();
        self.prove();
    }

    /// Sends each grant after everything that was committed when leadership was confirmed. A process whose
    /// stream has since ended must request a lease again.
    fn grant(&mut self) {
        let applied = self.applied;
        let streams = &self.streams;
        let has_stream = |renewal: &LeaseRenewal| {
            let stream = streams.get(&renewal.node);
            stream.is_some_and(|stream| stream.process.incarnation == renewal.incarnation.0)
        };
        let is_announced =
            |renewal: &LeaseRenewal| streams.get(&renewal.node).is_some_and(NodeStream::is_announced);
        self.granted.retain(|granted| has_stream(&granted.renewal));
        let is_due = |granted: &LeaseGrant| granted.commit <= applied && is_announced(&granted.renewal);
        let (due, later) = self.granted.drain(..).partition(is_due);
        self.granted = later;
        for LeaseGrant { renewal, lease, .. } in due {
            let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
            // Prompt an acknowledgement: a process that is granted many leases without acknowledging anything
            // is denied further leases.
            self.send(renewal.node, &LeaderToNode::Announced(applied));
            let grant = LeaderToNode::Grant { sequence: renewal.sequence, lease_ms, time: self.time };
            self.send(renewal.node, &grant);
        }
    }

    /// Sends a node the filters of persistent sessions as of entry `index`. Set `is_last` for the final part.
    pub fn announce<'a>(
        &mut self,
        node: u64,
        index: u64,
        filters: impl IntoIterator<Item = (&'a str, &'a str)>,
        is_last: bool,
    ) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        for (tenant, filter) in filters {
            stream.send(&LeaderToNode::Interest { index, tenant, filter, is_wanted: true });
        }
        if is_last {
            stream.send(&LeaderToNode::HeldClaimsEnd(Position::end_of(index)));
            stream.announced(index);
            self.grant();
        }
    }

    /// Sends a node the claims of the connections that it holds. Call before the final
    /// [`LogLeader::announce`].
    pub fn announce_claims(&mut self, node: u64, claims: Vec<Position>) {
        self.send(node, &LeaderToNode::HeldClaims(claims));
    }

    /// Sends a node the shared subscriptions with persistent members. Call before the final
    /// [`LogLeader::announce`].
    pub fn announce_groups<'a>(
        &mut self,
        node: u64,
        groups: impl IntoIterator<Item = (&'a str, &'a SharedSubscription)>,
    ) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        for (tenant, SharedSubscription { filter, members, present }) in groups {
            stream.send(&LeaderToNode::Members { tenant, filter, members: *members, present: *present });
        }
    }

    /// Handles the effects of an applied entry. Must be called for every entry, in order.
    pub fn handle_applied(&mut self, now: MonotonicTime, index: u64, effects: &[Effect]) {
        self.advance(now);
        // The effects of a command end with its answer.
        for effects in effects.split_inclusive(|effect| matches!(effect, Effect::Answer { .. })) {
            let sender = if let Some(Effect::Answer { to, .. }) = effects.last() { *to } else { None };
            effects.iter().for_each(|effect| self.handle_effect(index, sender, effect));
        }
        self.applied = index;
        if self.interest == index {
            self.streams.values_mut().for_each(|stream| stream.complete(index));
        }
        self.grant();
        self.release();
    }

    fn handle_effect(&mut self, index: u64, sender: Option<Process>, effect: &Effect) {
        match effect {
            Effect::Answer { to: None, number, outcome, .. } => {
                self.taken_over = None;
                self.handle_own_outcome(*number, *outcome);
            }
            Effect::Answer { to: Some(to), number, position, outcome } => {
                self.respond(CommandResponse {
                    to: *to,
                    number: *number,
                    position: *position,
                    outcome: *outcome,
                });
            }
            Effect::Gap { to, expected } => {
                if self.process(to.node) == Some(*to) {
                    self.send(to.node, &LeaderToNode::Gap(*expected));
                }
            }
            Effect::Stored { position, publisher, filters, message } => {
                let item = LeaderToNode::Message {
                    position: *position,
                    publisher: *publisher,
                    filters: filters.clone(),
                    message: if message.len() > COMMAND_BYTES_PORTABLE { &[] } else { &message[..] },
                };
                filters.iter().for_each(|queue| self.queues_changed[queue_slot(*queue)] = index);
                self.deliver(filters, *position, &item);
            }
            Effect::Interest { .. } | Effect::Members { .. } => {
                LeaderToNode::interest_change(index, effect).iter().for_each(|item| self.notify(index, item));
            }
            Effect::TakenOver { from, claim } => {
                // A node can only cut a connection whose claim it knows.
                if let Some(response) = self.handovers.release_claim(*claim) {
                    self.send_response(&response);
                }
                if self.process(from.node) == Some(*from) {
                    self.send(from.node, &LeaderToNode::TakenOver(*claim));
                }
                self.taken_over = Some((*from, *claim));
            }
            Effect::Parted(claim) => self.handovers.end_takeover(*claim),
            Effect::HandoverPending(client) => self.handover = Some(client.clone()),
            Effect::HandoverEnded(client) => {
                if let Some(response) = self.handovers.release(client) {
                    // The node must read the session as the previous node has reported it.
                    self.send_response(&CommandResponse { position: Position::end_of(index), ..response });
                }
            }
            Effect::Will { tenant, author, position, message } => {
                let claimant = author.as_ref().and_then(|author| self.handovers.claimant(author));
                // In a storm, each node pays for the confirmations that it causes, or they would pile up at one.
                let sender = sender.map(|sender| sender.node).filter(|node| self.budget.is_waiting(*node));
                self.dispatch_will(claimant.or(sender), tenant, *position, message);
            }
            Effect::WillPending(_) | Effect::Dropped { .. } => {}
        }
    }

    fn handle_own_outcome(&mut self, number: u64, outcome: Outcome) {
        self.batcher.handle_own_outcome(number, outcome);
        self.ending_takeovers.retain(|number| self.batcher.is_pending(*number));
        self.urgent.retain(|number| self.batcher.is_pending(*number));
        if let Outcome::Subscribed { since, .. } = outcome {
            let latest = self.fenced_webhooks.entry(self.interest).or_default();
            *latest = since.max(*latest);
        }
    }

    /// Asks one node to publish a will, which that node forwards to all others. The node is the preferred one,
    /// or else the one that is most likely to publish it at once.
    fn dispatch_will(&mut self, preferred: Option<u64>, tenant: &str, position: Position, message: &[u8]) {
        let rank = |stream: &NodeStream| (stream.is_announced(), stream.heard);
        let last_heard = || self.streams.iter().max_by_key(|(_, stream)| rank(stream)).map(|(node, _)| *node);
        let node = preferred.filter(|node| self.streams.contains_key(node)).or_else(last_heard);
        if let Some(stream) = node.and_then(|node| self.streams.get_mut(&node)) {
            stream.send_will(tenant, position, message);
        }
    }

    /// Handles unconfirmed wills. `wills` must list all of them up to `until`, in order. A will that was due
    /// before the Unix time `before` is reassigned if the node that was to publish it is gone.
    pub fn handle_unconfirmed_wills(
        &mut self,
        now: MonotonicTime,
        wills: &[UnconfirmedWill],
        until: Position,
        before: u64,
    ) {
        self.advance(now);
        let is_unconfirmed =
            |of: &Position| *of > until || wills.binary_search_by_key(of, |will| will.position).is_ok();
        self.streams.values_mut().for_each(|stream| stream.wills.retain(is_unconfirmed));
        for UnconfirmedWill { tenant, position, message, .. } in
            wills.iter().filter(|will| will.since < before)
        {
            if !self.streams.values().any(|stream| stream.wills.contains(position)) {
                self.dispatch_will(None, tenant, *position, message);
            }
        }
    }

    fn notify(&mut self, index: u64, item: &LeaderToNode<'_>) {
        self.interest = index;
        let item = revoq_rows::encode(item);
        self.streams.values_mut().for_each(|stream| stream.notify(index, &item));
    }

    /// Sends a message once to each node, however many of its sessions subscribe to it.
    fn deliver(&mut self, filters: &[Position], position: Position, item: &LeaderToNode<'_>) {
        for node in &self.resuming {
            if let Some(stream) = self.streams.get_mut(node) {
                stream.deliver(&LeaderToNode::QueuesChanged { queues: filters.to_vec(), until: position });
            }
        }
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

    fn respond(&mut self, response: CommandResponse) {
        let taken_over = self.taken_over.take();
        let handover = self.handover.take();
        if let (Some((from, claim)), Some(client)) = (taken_over, handover.clone()) {
            // A process that has stopped, or has long been without a stream, is not waited for.
            let since = self.silent.get(&from).copied().filter(|since| *since + REPLACED_AFTER <= self.now);
            let since =
                if self.has_stopped(from.node) { MonotonicTime::ZERO } else { since.unwrap_or(self.now) };
            self.handovers.begin_takeover(Takeover { client, claim }, from, since);
        }
        if self.process(response.to.node) != Some(response.to) {
            return;
        }
        if let (Outcome::Claimed { claim, .. }, Some(client)) = (response.outcome, handover) {
            let earlier = self.handovers.hold(client, claim, response);
            return earlier.iter().for_each(|earlier| self.send_response(earlier));
        }
        let Outcome::Subscribed { filter: Some(filter), is_new, since } = response.outcome else {
            return self.send_response(&response);
        };
        let nodes = self.wanted_by.entry(filter).or_default();
        if !nodes.contains(&response.to.node) {
            nodes.push(response.to.node);
        }
        // The filter of a repeated subscription was announced by the time of the original. The clients of a
        // dead node must not wait for that node to acknowledge later changes.
        let index =
            if is_new { self.interest } else { since.index().max(self.elected_at).min(self.interest) };
        self.fenced.entry(index).or_default().push(response);
    }

    fn send_response(&mut self, response: &CommandResponse) {
        let CommandResponse { number, position, outcome, .. } = *response;
        self.send(response.to.node, &LeaderToNode::Response { number, position, outcome });
    }

    /// Ends the takeovers that have timed out. Also sends each subscription response once every
    /// node has either acknowledged the filter or lost the lease under which it relied on the earlier
    /// interest.
    fn release(&mut self) {
        // Takeovers that time out while others are being ended wait, so that they share a command.
        if self.ending_takeovers.is_empty() {
            let streams = &self.streams;
            let stream =
                |process: &Process| streams.get(&process.node).filter(|stream| stream.process == *process);
            while self.ending_takeovers.len() < ENDING_TAKEOVERS_MAX
                && let expired = self.handovers.take_expired(self.now, |process| Some(stream(process)?.heard))
                && !expired.is_empty()
            {
                self.takeover_timeouts += expired.len() as u64;
                self.ending_takeovers.push(self.batcher.push_own(&LogCommand::EndTakeovers(expired)));
            }
        }
        while let Some(first) = self.fenced_webhooks.first_entry()
            && self.leases.pending_nodes(self.now, *first.key()).nodes == 0
        {
            self.batcher.push_own(&LogCommand::Webhook(WebhookCommand::Confirm(first.remove())));
        }
        while let Some(first) = self.fenced.first_entry()
            && self.leases.pending_nodes(self.now, *first.key()).nodes == 0
        {
            for response in first.remove() {
                self.send_response(&response);
            }
        }
    }

    fn send(&mut self, node: u64, item: &LeaderToNode<'_>) {
        if let Some(stream) = self.streams.get_mut(&node) {
            stream.send(item);
        }
    }

    /// Checks the processes that hold connections, as returned by [`crate::query::processes`].
    /// The clients of lost processes are marked offline.
    pub fn handle_holders(&mut self, now: MonotonicTime, holders: impl IntoIterator<Item = Process>) {
        self.advance(now);
        for holder in holders {
            let served = self.process(holder.node);
            if served == Some(holder) {
                continue;
            }
            // A process that an earlier leader served counts as silent from now.
            let since = *self.silent.entry(holder).or_insert(now);
            let is_leased =
                || self.leases.next_pending_deadline(now, u64::MAX, &mut vec![holder.node]).is_some();
            let is_lost = match served {
                Some(_) => now >= since + REPLACED_AFTER,
                None => self.has_stopped(holder.node) || (now >= since + LOST_AFTER && !is_leased()),
            };
            if is_lost && !self.batcher.has_own(&LogCommand::ProcessLost(holder)) {
                self.silent.remove(&holder);
                self.batcher.push_own(&LogCommand::ProcessLost(holder));
            }
        }
    }

    /// Enqueues one of the leader's own commands, such as [`LogCommand::Purge`]. Long commands take turns step by step,
    /// so they do not keep others out. A tick is ignored while another is unfinished.
    pub fn command(&mut self, command: &LogCommand<'_>) {
        if *command != LogCommand::Tick {
            self.batcher.push_in_turn(command);
        } else if !self.batcher.has_own(command) {
            self.batcher.push_own(command);
        }
    }

    /// Whether the driver may pass a further command, other than a tick, to [`LogLeader::command`].
    #[must_use]
    pub fn accepts_command(&self) -> bool {
        self.batcher.has_free_turn()
    }

    /// Like [`LogLeader::command`], for a single-step command that connections wait for. It is counted
    /// separately, so that long-running commands cannot keep it out.
    pub fn urgent_command(&mut self, command: &LogCommand<'_>) {
        self.urgent.push(self.batcher.push_own(command));
    }

    /// The number of unfinished commands from [`LogLeader::urgent_command`].
    #[must_use]
    pub fn urgent_commands_pending(&self) -> usize {
        self.urgent.len()
    }

    /// Returns the next entry, which must be submitted after the earlier ones. `time` is Unix time in
    /// milliseconds.
    pub fn next_entry(&mut self, time: u64, limits: TenantLimits) -> Option<Vec<u8>> {
        self.time = time;
        let queued = self.batcher.commands();
        let entry = self.batcher.next_entry(self.now, time, limits)?;
        self.budget.entry_submitted(self.now, queued - self.batcher.commands());
        Some(entry)
    }

    /// Records that the outcome of an entry is known, which may make room for the next one.
    pub fn handle_entry_completed(&mut self, now: MonotonicTime) {
        self.advance(now);
        self.batcher.entry_completed();
        self.budget.entry_completed(self.now);
        self.send_shares();
    }

    /// The total size of the queued commands, in bytes. Beyond a few megabytes, the driver should stop
    /// reading from streams.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.batcher.bytes()
    }

    /// The number of the leader's ordinary commands that are unfinished.
    #[must_use]
    pub fn own_commands_pending(&self) -> usize {
        self.batcher.own_commands_pending() - self.urgent.len() - self.ending_takeovers.len()
    }

    /// Returns how many takeovers have timed out since the last call.
    pub fn take_takeover_timeouts(&mut self) -> u64 {
        std::mem::take(&mut self.takeover_timeouts)
    }

    /// Returns the next action for the driver.
    pub fn poll(&mut self) -> Option<LeaderAction> {
        self.outputs.pop_front()
    }

    /// Returns the next frame to send to a node.
    pub fn take_frame(&mut self, node: u64) -> Option<Vec<u8>> {
        let applied = self.applied;
        self.streams.get_mut(&node)?.take_frame(applied)
    }

    /// Whether [`LogLeader::take_frame`] has a frame for a node.
    #[must_use]
    pub fn has_frame(&self, node: u64) -> bool {
        self.streams.get(&node).is_some_and(NodeStream::has_frame)
    }

    /// Returns the nodes for which [`LogLeader::take_frame`] has a frame.
    pub fn ready(&self) -> impl Iterator<Item = u64> + '_ {
        self.streams.iter().filter(|(_, stream)| stream.has_frame()).map(|(node, _)| *node)
    }

    /// When [`handle_timeout`](LogLeader::handle_timeout) is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<MonotonicTime> {
        let interest = self.fenced.keys().take(1).chain(self.fenced_webhooks.keys().take(1)).min().copied();
        let fence = interest.and_then(|interest| self.leases.pending_nodes(self.now, interest).next);
        let takeover = self.handovers.next_timeout().filter(|_| self.ending_takeovers.is_empty());
        [fence, takeover, self.batcher.next_timeout()].into_iter().flatten().min()
    }

    /// Advances the time, and sends the responses that are due.
    pub fn handle_timeout(&mut self, now: MonotonicTime) {
        self.advance(now);
        self.release();
    }

    fn advance(&mut self, now: MonotonicTime) {
        self.now = self.now.max(now);
    }
}
