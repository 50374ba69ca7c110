//! The brokers' watch streams and their inbound messages. Models `watch/watcher.rs`, `watch/watchers.rs` and
//! `watch/inbound.rs` of control-plane/replica.

use std::collections::VecDeque;
use std::time::Duration;

use revoq_credentials::NodeId;
use revoq_lease::{IncarnationId, LeaseRenewal, RevisionAck, SessionCutReport};
use revoq_state::query;

use super::SimulatedReplica;
use super::keeper::LeaseKeeper;
use super::notices::NoticeSender;
use super::outbound::OutgoingSnapshot;
use super::relay::revision_ack;
use crate::clock::{SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{
    BrokerMessage, PeerMessage, RenewalRequest, RoutedGrant, SimAddress, StreamHeader, TimerEvent,
};
use crate::plan::ScenarioPlan;

/// The maximum number of grants that can wait for their events to be sent.
const GRANTS_MAX: usize = 4;

/// A broker's stream is closed after it has been silent for the lease duration plus this time.
const SILENCE_TIMEOUT: SimulatedTime = 10 * SECOND;

/// The number of messages that the transport buffers before the broker reads them.
const INITIAL_CREDIT: u32 = 3;

/// How often a broker is sent a progress message for revisions without events.
pub(super) const PROGRESS_INTERVAL: SimulatedTime = SECOND;

/// The replica's side of a broker's watch stream.
#[derive(Debug)]
pub(super) struct BrokerWatcher {
    pub(super) node: u64,
    incarnation: IncarnationId,
    pub(super) acknowledged: u64,
    renewals: VecDeque<RenewalRequest>,
    grants: VecDeque<RoutedGrant>,
    cuts: Vec<SessionCutReport>,
    farewell: bool,
    last_heard: SimulatedTime,
    /// Set while the replica checks whether the resume revision belongs to this cluster's history.
    pub(super) opening: bool,
    /// All events up to this revision have been sent.
    pub(super) cursor: u64,
    /// The revision up to which the broker knows that it has all events.
    pub(super) announced: u64,
    pub(super) progress_due: bool,
    pub(super) wants_snapshot: bool,
    pub(super) sending: Option<OutgoingSnapshot>,
    /// A grant to send next. The progress message that must precede it has been sent.
    pub(super) granted: Option<RoutedGrant>,
    /// If the node was removed: the revision of the removal, and the deadline for closing the stream.
    pub(super) removed: Option<(u64, SimulatedTime)>,
    pub(super) credit: u32,
}

impl BrokerWatcher {
    /// Returns the messages that bring a new leader up to date on this broker.
    pub(super) fn messages_for_new_leader(&self) -> Vec<PeerMessage> {
        let ack = RevisionAck {
            cuts: self.cuts.clone(),
            farewell: self.farewell,
            ..revision_ack(self.node, self.incarnation, self.acknowledged)
        };
        let renewals = self.renewals.iter().map(|renew| self.renewal(renew));
        [PeerMessage::Acknowledgement(ack)].into_iter().chain(renewals).collect()
    }

    fn renewal(&self, renew: &RenewalRequest) -> PeerMessage {
        let RenewalRequest { sequence, revision, sessions } = *renew;
        let renewal = LeaseRenewal { node: self.node, incarnation: self.incarnation, sequence };
        PeerMessage::Renewal { renewal, revision, sessions }
    }

    fn handle_message(&mut self, message: BrokerMessage) -> Option<PeerMessage> {
        match message {
            BrokerMessage::Renew(renew) => {
                self.acknowledged = self.acknowledged.max(renew.revision);
                if self.renewals.len() == GRANTS_MAX {
                    self.renewals.pop_front();
                }
                self.renewals.push_back(renew);
                Some(self.renewal(&renew))
            }
            BrokerMessage::Ack { revision, cuts } => {
                self.acknowledged = self.acknowledged.max(revision);
                let cut =
                    |(revision, sessions)| SessionCutReport { revision, sessions, gate: Duration::ZERO };
                let cuts: Vec<SessionCutReport> = cuts.into_iter().map(cut).collect();
                self.cuts.extend(cuts.iter().copied());
                let ack = RevisionAck { cuts, ..revision_ack(self.node, self.incarnation, revision) };
                Some(PeerMessage::Acknowledgement(ack))
            }
            BrokerMessage::Farewell => {
                self.farewell = true;
                self.messages_for_new_leader().into_iter().next()
            }
            BrokerMessage::Usage(_) => None,
        }
    }

    /// Queues a grant. Returns false if it does not match a pending renewal of this process.
    fn queue_grant(&mut self, grant: RoutedGrant) -> bool {
        let asked = self.renewals.iter().any(|renew| renew.sequence == grant.sequence);
        if !asked || grant.incarnation != self.incarnation {
            return false;
        }
        self.renewals.retain(|renew| renew.sequence > grant.sequence);
        if self.grants.len() == GRANTS_MAX {
            self.grants.pop_back();
        }
        self.grants.push_back(grant);
        true
    }

    /// Takes the next grant that depends on no event after revision `sent`.
    pub(super) fn next_grant(&mut self, sent: u64) -> Option<RoutedGrant> {
        let ready = self.grants.iter().position(|grant| grant.commit <= sent)?;
        self.grants.remove(ready)
    }
}

impl SimulatedReplica {
    /// Handles a newly opened stream.
    pub(super) fn opened(
        &mut self,
        engine: &mut SimulationEngine,
        _from: SimAddress,
        stream: u64,
        header: &StreamHeader,
    ) {
        let (node, incarnation, revision) = match *header {
            StreamHeader::Watch { node, incarnation, revision } => (node, incarnation, revision),
            StreamHeader::Relay => return self.accept_relay(engine, stream),
            StreamHeader::Notices => return,
        };
        // As in `access/mod.rs`, authorize the node against this replica's own state.
        if query::node(&self.machine.store, NodeId(node)).expect("the rows are valid").is_none() {
            return engine.close_stream(self.address(), stream);
        }
        let cursor = if engine.has_fault(InjectedFault::ResumeSkips) && revision > 0 {
            revision + 1
        } else {
            revision
        };
        let ahead = revision > self.machine.feed.revision();
        let watcher = BrokerWatcher {
            node,
            incarnation,
            acknowledged: 0,
            renewals: VecDeque::new(),
            grants: VecDeque::new(),
            cuts: Vec::new(),
            farewell: false,
            last_heard: engine.now,
            opening: ahead,
            cursor,
            announced: cursor,
            progress_due: false,
            wants_snapshot: revision == 0,
            sending: None,
            granted: None,
            removed: None,
            credit: INITIAL_CREDIT,
        };
        self.watchers.insert(stream, watcher);
        if let Some(earlier) = self.stream_of.insert(node, stream) {
            self.close(engine, earlier);
        }
        engine.accept(self.address(), stream);
        engine.after(PROGRESS_INTERVAL, self.address(), TimerEvent::Progress { stream });
        if ahead {
            return self.request_resume_check(engine, stream);
        }
        self.pump(engine, stream);
    }

    /// Starts a stream whose resume revision was ahead of this replica. If that revision is also ahead of the
    /// read index `barrier`, the broker gets a snapshot. Without a read index, the revision is trusted.
    pub(super) fn begin(&mut self, engine: &mut SimulationEngine, stream: u64, barrier: Option<u64>) {
        let Some(watcher) = self.watchers.get_mut(&stream) else { return };
        watcher.opening = false;
        watcher.wants_snapshot |= barrier.is_some_and(|index| watcher.cursor > index);
        self.pump(engine, stream);
    }

    pub(super) fn handle_broker_message(
        &mut self,
        engine: &mut SimulationEngine,
        stream: u64,
        message: BrokerMessage,
    ) {
        let Some(watcher) = self.watchers.get_mut(&stream) else { return };
        watcher.last_heard = engine.now;
        if let BrokerMessage::Usage(used) = message {
            self.used.extend(used);
            return;
        }
        if let Some(message) = watcher.handle_message(message) {
            self.send_to_leader(engine, message);
        }
        self.end_if_removed(engine, stream);
    }

    /// Delivers a grant to a broker that this replica serves.
    pub(super) fn grant(&mut self, engine: &mut SimulationEngine, grant: RoutedGrant) {
        let Some(stream) = self.stream_of.get(&grant.node).copied() else { return };
        if self.watchers.get_mut(&stream).is_some_and(|watcher| watcher.queue_grant(grant)) {
            self.pump(engine, stream);
        }
    }

    pub(super) fn add_credit(&mut self, engine: &mut SimulationEngine, stream: u64) {
        if let Some(watcher) = self.watchers.get_mut(&stream) {
            watcher.credit += 1;
            self.pump(engine, stream);
        }
    }

    pub(super) fn progress_due(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let lease = u64::try_from(self.lease().as_micros()).expect("a lease is short");
        let Some(watcher) = self.watchers.get_mut(&stream) else { return };
        if engine.now > watcher.last_heard + lease + SILENCE_TIMEOUT {
            return self.close(engine, stream);
        }
        watcher.progress_due = true;
        engine.after(PROGRESS_INTERVAL, self.address(), TimerEvent::Progress { stream });
        self.pump(engine, stream);
    }

    /// Closes a broker's stream.
    pub(super) fn close(&mut self, engine: &mut SimulationEngine, stream: u64) {
        engine.close_stream(self.address(), stream);
        self.forget_watcher(stream);
    }

    fn forget_watcher(&mut self, stream: u64) {
        if let Some(watcher) = self.watchers.remove(&stream)
            && self.stream_of.get(&watcher.node) == Some(&stream)
        {
            self.stream_of.remove(&watcher.node);
        }
    }

    /// Handles a stream that broke or that the other side closed.
    pub(super) fn closed(&mut self, engine: &mut SimulationEngine, stream: u64) {
        self.forget_watcher(stream);
        self.relay_closed(engine, stream);
        self.notices.closed(stream);
    }

    /// Discards the in-memory state of a crashed process.
    pub(super) fn forget_streams(&mut self, plan: &ScenarioPlan) {
        self.watchers.clear();
        self.stream_of.clear();
        self.reset_relay();
        self.notices = NoticeSender::default();
        self.requests.clear();
        self.calls.clear();
        self.proposals.clear();
        self.read_barriers.clear();
        self.reads.clear();
        self.used.clear();
        self.keeper = LeaseKeeper::new(plan);
    }
}
