//! Drives [`LeaseTracker`]: supplies it with the time, node rows, settings and leadership proofs, and routes
//! its grants. Models the `lease` module of control-plane/replica.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::Settings;
use revoq_lease::{
    BrokerNodeRow, LeadershipProof, LeaseRenewal, LeaseTerms, LeaseTracker, MonotonicTime, RenewalBatch,
    RenewalError, RevisionAck,
};
use revoq_state::{Operation, query};

use super::fences::PendingFence;
use super::{LeadershipProofPurpose, SimulatedReplica, StateMachine};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{PeerMessage, RoutedGrant, StreamMessage, TimerEvent};
use crate::plan::ScenarioPlan;
use crate::raft::{NoQuorum, NotLeader};

/// The delay between a new leader's attempts to prove its leadership.
const SETTLE_RETRY_DELAY: SimulatedTime = 50 * MILLISECOND;

/// How long to wait for the local state to reach a proof's commit index.
const SETTLE_TIMEOUT: SimulatedTime = 5 * SECOND;

/// The route by which grants reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrantRoute {
    /// A watch stream on this replica.
    Own,
    /// The relay stream with this ID, which leads to another replica.
    Peer(u64),
}

/// The lease tracker, and how much of the replicated state it has seen.
#[derive(Debug)]
pub(crate) struct LeaseKeeper {
    pub(crate) leases: LeaseTracker,
    settings: Settings,
    /// `leases` includes all setting changes up to this revision.
    settings_at: u64,
    /// The values of the change markers when they were last read.
    nodes: u64,
    restored: Option<u64>,
    routes: BTreeMap<u64, GrantRoute>,
    /// Whether a leadership proof is in flight, either for grants or after an election.
    busy: bool,
    settling: Vec<UnappliedLeadershipProof>,
    pub(crate) fences: BTreeMap<u64, PendingFence>,
    /// In true time: when this leadership began, when a proof was last slow or failed, and when the keeper
    /// last learned of new lease terms.
    pub(crate) elected: SimulatedTime,
    pub(crate) last_disturbed: SimulatedTime,
    pub(crate) terms_learned: SimulatedTime,
    /// When the proof in flight was started.
    proving: Option<SimulatedTime>,
}

/// A leadership proof that is waiting for the local state to reach its commit index.
#[derive(Debug)]
struct UnappliedLeadershipProof {
    proof: LeadershipProof,
    revision: u64,
    until: SimulatedTime,
    fence: Option<u64>,
}

impl LeaseKeeper {
    /// Creates a keeper for a follower. In production a keeper starts with the default settings, which are in
    /// effect when a cluster is bootstrapped. Here it starts with the plan's settings instead.
    pub(super) fn new(plan: &ScenarioPlan) -> LeaseKeeper {
        let mut settings = Settings::default();
        for (key, value) in [("lease", plan.lease), ("stale_grace", plan.grace)] {
            settings.set(key, Some(value)).expect("the plan's settings are valid");
        }
        LeaseKeeper {
            leases: LeaseTracker::new(LeaseTerms::from(&settings)),
            settings,
            settings_at: 0,
            nodes: 0,
            restored: None,
            routes: BTreeMap::new(),
            busy: false,
            settling: Vec::new(),
            fences: BTreeMap::new(),
            elected: 0,
            last_disturbed: 0,
            terms_learned: 0,
            proving: None,
        }
    }

    fn catch_up(&mut self, machine: &mut StateMachine, now: MonotonicTime) {
        // A replica without state would read the production defaults, not the settings of this run.
        if machine.at.index == 0 {
            return;
        }
        if self.restored != Some(machine.markers.restored) {
            // A broker may still use any earlier value of a setting, if it has not received the change.
            let after = self.settings_at.max(machine.changes_floor());
            let past: Vec<_> = machine.changes(after).into_iter().flatten().collect();
            past.iter().for_each(|event| machine.markers.note(event));
            self.take_settings(machine, now);
            let settings = query::settings(&machine.store).expect("the rows are valid");
            self.leases.set_terms(now, machine.at.index, LeaseTerms::from(&settings));
            self.settings = settings;
            self.restored = Some(machine.markers.restored);
        }
        self.take_settings(machine, now);
        for (node, revision) in std::mem::take(&mut machine.markers.exited) {
            self.leases.exit(node, revision);
        }
        if self.nodes != machine.markers.nodes {
            self.read_rows(machine, now);
            self.nodes = machine.markers.nodes;
        }
    }

    fn take_settings(&mut self, machine: &mut StateMachine, now: MonotonicTime) {
        let mut changes: Vec<_> = std::mem::take(&mut machine.markers.settings).into();
        changes.sort_by_key(|change| change.revision);
        for change in changes {
            if change.revision > self.settings_at
                && self.settings.set(&change.key, Some(&change.value)).is_ok()
            {
                self.leases.set_terms(now, change.revision, LeaseTerms::from(&self.settings));
                self.settings_at = change.revision;
            }
        }
    }

    fn read_rows(&mut self, machine: &StateMachine, now: MonotonicTime) {
        self.leases.rows(now, machine.at.index, rows(machine));
    }

    /// Returns whether these are the keeper's current settings.
    pub(crate) fn knows(&self, settings: &Settings) -> bool {
        self.settings == *settings
    }

    fn unsettled(&self) -> bool {
        self.leases.term().is_some() && !self.leases.settled()
    }

    /// Returns the time of the last event that restarts the fence deadline: an election, a pause, or a slow
    /// or failed proof.
    pub(crate) fn last_disturbed(&self, now: SimulatedTime) -> SimulatedTime {
        let proving = self.proving.filter(|began| now > began + 300 * MILLISECOND).map(|_| now);
        self.last_disturbed.max(self.elected).max(proving.unwrap_or(0))
    }
}

fn rows(machine: &StateMachine) -> Vec<BrokerNodeRow> {
    let nodes = query::nodes(&machine.store).expect("the rows are valid");
    BrokerNodeRow::all(nodes, &query::node_fences(&machine.store).expect("the rows are valid"))
}

impl SimulatedReplica {
    pub(super) fn monotonic(&self, now: SimulatedTime) -> MonotonicTime {
        self.clock.monotonic(now)
    }

    /// Returns the lease tracker after updating it from the replicated state.
    pub(super) fn leases(&mut self, now: SimulatedTime) -> &mut LeaseTracker {
        let known = (self.keeper.settings_at, self.keeper.restored);
        self.keeper.catch_up(&mut self.machine, self.clock.monotonic(now));
        if known != (self.keeper.settings_at, self.keeper.restored) {
            self.keeper.terms_learned = now;
        }
        &mut self.keeper.leases
    }

    /// Returns the commands that fence nodes or reverse that.
    pub(crate) fn due_fence_steps(&mut self, now: SimulatedTime) -> Vec<Operation> {
        let published = self.machine.feed.revision();
        let monotonic = self.monotonic(now);
        let due = self.leases(now).due_fence_steps(monotonic, published);
        due.into_iter().map(|(node, step)| Operation::FenceNode { node, step }).collect()
    }

    /// Returns the lease duration.
    pub(super) fn lease(&self) -> Duration {
        self.keeper.settings.lease
    }

    /// Proves a new leader's leadership, then serves all pending renewals with a single proof.
    pub(super) fn serve(&mut self, engine: &mut SimulationEngine) {
        self.expire_unapplied_proofs(engine);
        if self.keeper.busy {
            return;
        }
        if self.keeper.unsettled() {
            self.keeper.busy = true;
            return self.settle(engine, 0, None);
        }
        self.serve_renewals(engine);
    }

    fn serve_renewals(&mut self, engine: &mut SimulationEngine) {
        let Some(batch) = self.keeper.leases.begin_proof() else {
            self.keeper.busy = false;
            return;
        };
        self.keeper.busy = true;
        if engine.has_fault(InjectedFault::GrantWithoutProof) {
            let term = self.keeper.leases.term().unwrap_or(0);
            let commit = self.machine.at.index;
            return self.granted(engine, &batch, Ok(LeadershipProof { term, commit }));
        }
        self.keeper.proving = Some(engine.now);
        self.prove(engine, LeadershipProofPurpose::Grants(batch));
    }

    pub(super) fn granted(
        &mut self,
        engine: &mut SimulationEngine,
        batch: &RenewalBatch,
        outcome: Result<LeadershipProof, NoQuorum>,
    ) {
        self.keeper.last_disturbed = self.keeper.last_disturbed(engine.now);
        self.keeper.proving = None;
        match outcome {
            Ok(proof) => {
                for granted in self.keeper.leases.complete_proof(batch, proof) {
                    let commit = granted.commit;
                    let LeaseRenewal { node, incarnation, sequence } = granted.renewal;
                    let lease_ms = u64::try_from(granted.lease.as_millis()).expect("a lease is short");
                    self.route_grant(engine, RoutedGrant { node, incarnation, sequence, commit, lease_ms });
                }
            }
            Err(NoQuorum) => {
                self.keeper.last_disturbed = engine.now;
                self.keeper.leases.fail_proof(batch);
            }
        }
        self.evaluate_fences(engine);
        self.serve_renewals(engine);
    }

    fn route_grant(&mut self, engine: &mut SimulationEngine, grant: RoutedGrant) {
        match self.keeper.routes.get(&grant.node) {
            Some(GrantRoute::Own) => self.grant(engine, grant),
            Some(GrantRoute::Peer(stream)) => {
                engine.send_on_stream(self.address(), *stream, StreamMessage::Grant(grant));
            }
            None => {}
        }
    }

    /// Handles this replica's election in `term`.
    pub(super) fn elected(&mut self, engine: &mut SimulationEngine, term: u64) {
        let now = self.monotonic(engine.now);
        if self.keeper.leases.term() != Some(term) {
            if engine.has_fault(InjectedFault::EarlierLeasesIgnored) {
                self.ignore_earlier_leases(now, term);
            }
            self.keeper.leases.elected(now, term);
            self.keeper.routes.clear();
            self.keeper.elected = engine.now;
            self.keeper.busy = false;
        }
        engine.after(0, self.address(), TimerEvent::Serve);
        self.evaluate_fences(engine);
    }

    /// Injects `EarlierLeasesIgnored`: adds the nodes after leadership is proven, as if they had joined under
    /// this leader.
    fn ignore_earlier_leases(&mut self, now: MonotonicTime, term: u64) {
        let applied = self.machine.at.index;
        self.keeper.leases = LeaseTracker::new(LeaseTerms::from(&self.keeper.settings));
        self.keeper.leases.elected(now, term);
        self.keeper.leases.record_proof(LeadershipProof { term, commit: applied });
        self.keeper.leases.rows(now, applied, []);
        self.keeper.leases.rows(now, applied, rows(&self.machine));
    }

    /// Handles the loss of leadership.
    pub(super) fn deposed(&mut self, engine: &mut SimulationEngine) {
        self.keeper.leases.deposed();
        self.keeper.routes.clear();
        self.evaluate_fences(engine);
    }

    /// Handles a broker's message, relayed by the replica that serves the broker.
    pub(super) fn handle_relayed(
        &mut self,
        engine: &mut SimulationEngine,
        message: PeerMessage,
        route: GrantRoute,
    ) -> Result<(), NotLeader> {
        let now = self.monotonic(engine.now);
        match message {
            PeerMessage::Renewal { renewal, revision, sessions } => {
                let LeaseRenewal { node, incarnation, .. } = renewal;
                let sessions = Some(sessions);
                let ack =
                    RevisionAck { node, incarnation, revision, sessions, cuts: Vec::new(), farewell: false };
                let taken = self.leases(engine.now).renew(now, renewal);
                if taken.is_ok() {
                    self.keeper.routes.insert(node, route);
                }
                if self.keeper.leases.acknowledge(now, ack) {
                    self.evaluate_fences(engine);
                }
                match taken {
                    Ok(()) => engine.after(0, self.address(), TimerEvent::Serve),
                    Err(RenewalError::NotLeader) => return Err(NotLeader),
                    Err(_) => {}
                }
            }
            PeerMessage::Acknowledgement(ack) => {
                if self.leases(engine.now).term().is_none() {
                    return Err(NotLeader);
                }
                if self.keeper.leases.acknowledge(now, ack) {
                    self.evaluate_fences(engine);
                }
            }
        }
        Ok(())
    }

    /// Ensures that this replica is the leader, knows every node that joined before its election, and has
    /// applied `revision`.
    pub(super) fn settle(&mut self, engine: &mut SimulationEngine, revision: u64, fence: Option<u64>) {
        let covered = self.leases(engine.now).covers(revision);
        if covered && revision <= self.machine.feed.revision() {
            return self.settled(engine, fence);
        }
        self.prove(engine, LeadershipProofPurpose::Settle { revision, fence });
    }

    pub(super) fn settle_proven(
        &mut self,
        engine: &mut SimulationEngine,
        revision: u64,
        fence: Option<u64>,
        outcome: Result<LeadershipProof, NoQuorum>,
    ) {
        match outcome {
            Ok(proof) if revision <= proof.commit => {
                let until = engine.now + SETTLE_TIMEOUT;
                self.keeper.settling.push(UnappliedLeadershipProof { proof, revision, until, fence });
                engine.at(until, self.address(), TimerEvent::Serve);
                self.check_settling(engine);
            }
            _ => self.not_settled(engine, fence),
        }
    }

    /// Completes the proofs whose commit index the local state has reached.
    pub(super) fn check_settling(&mut self, engine: &mut SimulationEngine) {
        let applied = self.machine.at.index;
        let reached = |settling: &UnappliedLeadershipProof| settling.proof.commit <= applied;
        while let Some(place) = self.keeper.settling.iter().position(reached) {
            let settling = self.keeper.settling.remove(place);
            self.leases(engine.now).record_proof(settling.proof);
            let now = self.monotonic(engine.now);
            self.keeper.read_rows(&self.machine, now);
            if self.keeper.leases.covers(settling.revision) {
                self.settled(engine, settling.fence);
            } else {
                // The proof is for a different term than the tracker's.
                self.not_settled(engine, settling.fence);
            }
        }
    }

    fn expire_unapplied_proofs(&mut self, engine: &mut SimulationEngine) {
        let now = engine.now;
        let late = |settling: &UnappliedLeadershipProof| settling.until <= now;
        while let Some(place) = self.keeper.settling.iter().position(late) {
            let settling = self.keeper.settling.remove(place);
            self.not_settled(engine, settling.fence);
        }
    }

    fn settled(&mut self, engine: &mut SimulationEngine, fence: Option<u64>) {
        match fence {
            Some(fence) => self.begin_fence(engine, fence),
            None => self.serve_renewals(engine),
        }
    }

    fn not_settled(&mut self, engine: &mut SimulationEngine, fence: Option<u64>) {
        self.keeper.last_disturbed = engine.now;
        match fence {
            Some(fence) => self.refuse_fence(engine, fence),
            None => {
                engine.after(SETTLE_RETRY_DELAY, self.address(), TimerEvent::Serve);
                self.serve_renewals(engine);
            }
        }
    }
}
