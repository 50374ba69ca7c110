//! The leader's lease tracker. Models `revoq_lease::LeaseTracker` (leases.rs, incarnation.rs, fence.rs).
use crate::config::{Config, Fault, SmallInt};

/// Maximum number of distinct revisions. All revisions before the last fence count as one.
pub(crate) const REVISIONS: usize = 5;
pub(crate) const BROKERS_MAX: usize = 2;
pub(crate) const RENEWALS_MAX: usize = 2;

/// Identifies a renewal by broker, process (0 is the current one, 1 its predecessor) and slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RenewalId {
    pub(crate) broker: usize,
    pub(crate) process: usize,
    pub(crate) slot: usize,
}

impl RenewalId {
    pub(crate) fn all() -> impl Iterator<Item = RenewalId> {
        let at = |number: usize| {
            let broker = number / (2 * RENEWALS_MAX);
            let process = number / RENEWALS_MAX % 2;
            RenewalId { broker, process, slot: number % RENEWALS_MAX }
        };
        (0..BROKERS_MAX * 2 * RENEWALS_MAX).map(at)
    }

    /// Returns the renewal's bit in a batch mask.
    pub(crate) fn bit(self) -> u8 {
        1 << (self.broker * 2 * RENEWALS_MAX + self.process * RENEWALS_MAX + self.slot)
    }
}

/// The leader's state for one process of a node: `incarnation::Incarnation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TrackedProcess {
    /// `Incarnation::acknowledged`.
    pub(crate) acked: SmallInt,
    /// `Incarnation::registered`.
    pub(crate) registered: Option<SmallInt>,
    /// `Incarnation::ended`.
    pub(crate) ended: bool,
    /// `Incarnation::leases`: the remaining ticks of lease, margin and grace, by commit index.
    pub(crate) leases: [SmallInt; REVISIONS],
    /// `Incarnation::pending`: the remaining ticks of each renewal, counted from its receipt, or 0 if it has
    /// not been received.
    pub(crate) pending: [SmallInt; RENEWALS_MAX],
}

impl TrackedProcess {
    /// `Incarnation::add_lease`.
    pub(crate) fn add_lease(&mut self, commit: SmallInt, left: SmallInt) {
        let lease = &mut self.leases[usize::from(commit)];
        *lease = (*lease).max(left);
        self.merge(self.acked);
    }

    /// `Incarnation::merge_acknowledged`: leases up to `revision` block the same fences. Also drops any lease
    /// that blocks no more fences than an earlier lease.
    pub(crate) fn merge(&mut self, revision: SmallInt) {
        let at = usize::from(revision);
        let upto = self.leases[..=at].iter().copied().max().unwrap_or(0);
        self.leases[..at].fill(0);
        self.leases[at] = upto;
        let mut longest = 0;
        for lease in &mut self.leases {
            if *lease <= longest {
                *lease = 0;
            }
            longest = longest.max(*lease);
        }
    }

    /// `Incarnation::end`.
    fn end(&mut self) {
        self.ended = true;
        self.leases = [0; REVISIONS];
        self.pending = [0; RENEWALS_MAX];
    }

    /// `Incarnation::lease_ends` and `LeaseTracker::fence_status`: whether the process may serve with a view
    /// that lacks `revision`.
    fn blocks(&self, revision: SmallInt, config: &Config) -> bool {
        let pending = self.pending.iter().any(|left| *left > 0) && !config.has(Fault::UnprovenForgotten);
        let held = self.leases[..usize::from(revision)].iter().any(|left| *left > 0);
        self.acked < revision && (pending || held)
    }

    fn tick(&mut self, config: &Config) {
        self.leases = self.leases.map(|left| config.count_down(left));
        self.pending = self.pending.map(|left| config.count_down(left));
        self.merge(self.acked);
    }
}

/// A tracked node: `leases::TrackedNode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TrackedNode {
    /// `TrackedNode::presumed` and `LeaseTracker::presumed_lease_end`: the remaining ticks of the presumed
    /// lease.
    pub(crate) presumed: SmallInt,
    /// `TrackedNode::incarnations`: the node's current process and its predecessor.
    pub(crate) processes: [TrackedProcess; 2],
}

impl TrackedNode {
    /// `LeaseTracker::has_expired`.
    pub(crate) fn has_expired(&self) -> bool {
        let is_idle =
            |process: &TrackedProcess| process.leases.iter().chain(&process.pending).all(|left| *left == 0);
        self.presumed == 0 && self.processes.iter().all(is_idle)
    }
}

/// A leadership proof in progress, with its renewals: `leases::RenewalBatch` in `LeaseKeeper::serve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PendingProof {
    pub(crate) batch: u8,
    /// The commit index when the proof started, as returned by `Group::prove_leadership`.
    pub(crate) commit: SmallInt,
    /// A quorum has responded.
    pub(crate) confirmed: bool,
}

/// The tracker for one term of leadership: `leases::LeaseTracker` while `leading` is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelLeaseTracker {
    /// `LeaderState::term` is out of date, because `LeaseKeeper` has not yet learned of a leadership change.
    pub(crate) stale: bool,
    /// `LeaderState::floor`.
    pub(crate) floor: SmallInt,
    /// `LeaderState::proven`.
    pub(crate) proven: SmallInt,
    /// `LeaderState::batch`: the renewals queued for the next proof.
    pub(crate) queue: u8,
    pub(crate) proof: Option<PendingProof>,
    pub(crate) nodes: [TrackedNode; BROKERS_MAX],
}

impl ModelLeaseTracker {
    /// `LeaseTracker::elected`, followed by the first proof at commit index `floor`.
    pub(crate) fn elected(floor: SmallInt, config: &Config) -> ModelLeaseTracker {
        let mut tracker = ModelLeaseTracker { floor, proven: floor, ..ModelLeaseTracker::default() };
        if !config.has(Fault::OldLeasesForgotten) {
            for node in &mut tracker.nodes[..config.brokers] {
                node.presumed = config.leader_ticks();
            }
        }
        tracker
    }

    /// Handles a broker restart: the current process becomes the predecessor.
    pub(crate) fn next_process(&mut self, broker: usize) {
        let [current, previous] = &mut self.nodes[broker].processes;
        *previous = std::mem::take(current);
        let next = |batch: u8| {
            let nibble = 0b1111 << (4 * broker);
            let shift = RENEWALS_MAX;
            batch & !nibble | (batch & nibble) << shift & nibble
        };
        self.queue = next(self.queue);
        self.proof.iter_mut().for_each(|proof| proof.batch = next(proof.batch));
    }

    pub(crate) fn process(&mut self, id: RenewalId) -> &mut TrackedProcess {
        &mut self.nodes[id.broker].processes[id.process]
    }

    /// `LeaseTracker::renew`.
    pub(crate) fn renew(&mut self, id: RenewalId, config: &Config) {
        let process = self.process(id);
        if process.ended {
            return;
        }
        let waits = process.pending[id.slot] > 0;
        if !waits {
            process.pending[id.slot] = config.leader_ticks();
        }
        if config.proofs_late && (!waits || config.has(Fault::DuplicateQueued)) {
            self.queue |= id.bit();
        }
    }

    /// `LeaseTracker::complete_proof`, for one renewal. Returns whether it is granted.
    pub(crate) fn proved(&mut self, id: RenewalId, commit: SmallInt) -> bool {
        let process = self.process(id);
        let left = std::mem::take(&mut process.pending[id.slot]);
        if left > 0 {
            process.registered = process.registered.or(Some(commit));
            process.add_lease(commit, left);
        }
        left > 0
    }

    /// `LeaseTracker::acknowledge`, from a broker's current process (0) or its predecessor (1). Even a repeated
    /// ack counts as new, because it may carry cuts.
    pub(crate) fn acknowledge(
        &mut self,
        broker: usize,
        process: usize,
        revision: SmallInt,
        farewell: bool,
        config: &Config,
    ) {
        let node = &mut self.nodes[broker];
        let acked = &mut node.processes[process];
        acked.acked = acked.acked.max(revision);
        acked.merge(acked.acked);
        if farewell {
            acked.end();
        }
        let other = &mut node.processes[1 - process];
        let gone = other.registered.is_some_and(|then| then < revision);
        if gone || config.has(Fault::AckEndsAnyOther) {
            *other = TrackedProcess::default();
        }
        self.lift_presumption(broker, process);
    }

    /// `LeaseTracker::lift_presumption`.
    fn lift_presumption(&mut self, broker: usize, process: usize) {
        let node = &mut self.nodes[broker];
        if node.processes[process].acked >= self.floor {
            let left = std::mem::take(&mut node.presumed);
            if !node.processes[process].ended {
                node.processes[process].add_lease(0, left);
            }
        }
    }

    /// Returns whether the fence is complete: `LeaseTracker::pending_nodes` finds no node, and no node is
    /// `Unconfirmed`.
    pub(crate) fn completes(&self, revision: SmallInt, config: &Config) -> bool {
        let blocks = |node: &TrackedNode| {
            node.presumed > 0 || node.processes.iter().any(|p| p.blocks(revision, config))
        };
        !self.nodes[..config.brokers].iter().any(blocks)
    }

    pub(crate) fn tick(&mut self, config: &Config) {
        for node in &mut self.nodes {
            node.presumed = config.count_down(node.presumed);
            node.processes.iter_mut().for_each(|process| process.tick(config));
        }
    }
}
