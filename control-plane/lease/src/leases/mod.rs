//! Lease tracking on the leader.
mod duties;
pub(crate) mod fence;
mod fencing;
pub(crate) mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use revoq_credentials::{LeaseGracePeriod, NodeFence};

use crate::incarnation::{BrokerIncarnation, RenewOutcome, TrackedLease};
use crate::messages::{BrokerNodeRow, LeadershipProof, LeaseGrant, LeaseRenewal, RevisionAck};
use crate::terms::LeaseTermsHistory;
use crate::{FenceStatus, IncarnationId, LeaseTerms, MonotonicTime, with_margin};

/// Maximum number of processes tracked per node. A new process is rejected while this many may still be
/// serving.
const INCARNATIONS_MAX: usize = 8;

/// Number of exited nodes that are remembered for fence reports. Reports omit nodes that exited earlier.
const EXITED_MAX: usize = 64;

/// The renewals that one leadership proof covers.
#[derive(Debug)]
pub struct RenewalBatch {
    pub(crate) term: u64,
    renewals: Vec<LeaseRenewal>,
}

/// The reason why a renewal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The node has no row: it was removed, or never joined.
    #[error("node {0} is not a broker node of this cluster")]
    UnknownNode(u64),
    /// The process has already announced its shutdown.
    #[error("this process of node {0} has already announced its shutdown")]
    ProcessEnded(u64),
    /// The node is fenced. It gets a lease once the reversal is committed.
    #[error("node {0} is fenced")]
    Fenced(u64),
    /// The process has too many renewals, or the node has too many processes.
    #[error("node {0} has too many renewals or processes in flight")]
    TooMany(u64),
}

#[derive(Debug)]
pub(crate) struct TrackedNode {
    pub(crate) name: String,
    /// See [`BrokerNodeRow::joined`].
    pub(crate) joined: u64,
    /// A previous leader may have granted the node a lease, to an unknown process and at an unknown revision.
    pub(crate) presumed: bool,
    /// Set once the node's row is deleted. The node is tracked for as long as it may still be serving.
    pub(crate) removed: Option<NodeRemoval>,
    /// See [`BrokerNodeRow::fence`], and when it last changed.
    pub(crate) fence: Option<NodeFence>,
    pub(crate) fence_changed: MonotonicTime,
    /// Whether the node has requested a lease since `fence_changed`.
    pub(crate) requests_lease: bool,
    /// When the node last requested a lease, or else `since`.
    pub(crate) last_request: MonotonicTime,
    /// When this leader first learned of the node.
    pub(crate) since: MonotonicTime,
    pub(crate) incarnations: Vec<BrokerIncarnation>,
}

impl TrackedNode {
    fn new(now: MonotonicTime, joined: u64, presumed: bool) -> TrackedNode {
        TrackedNode {
            name: String::new(),
            joined,
            presumed,
            removed: None,
            since: now,
            fence: None,
            fence_changed: now,
            requests_lease: false,
            last_request: now,
            incarnations: Vec::new(),
        }
    }
}

/// A node that was removed because its process provably exited.
#[derive(Debug)]
pub(crate) struct ExitedNode {
    pub(crate) id: u64,
    /// The revision of the removal.
    pub(crate) revision: u64,
    pub(crate) node: TrackedNode,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeRemoval {
    revision: u64,
    /// When this replica saw the removal.
    at: MonotonicTime,
}

#[derive(Debug)]
struct LeaderState {
    term: u64,
    elected: MonotonicTime,
    /// The commit index of the first proof, which is at or after the first entry of the term.
    floor: Option<u64>,
    /// The commit index of the latest proof.
    proven: u64,
    /// The node rows have been read at `floor` or later, so any node that appears later joined under this
    /// leader.
    settled: bool,
    batch: Vec<LeaseRenewal>,
}

/// The leader's record of all broker leases, from which fences are evaluated.
///
/// - Inputs: [`elected`](LeaseTracker::elected), [`deposed`](LeaseTracker::deposed),
///   [`rows`](LeaseTracker::rows), [`set_terms`](LeaseTracker::set_terms), [`renew`](LeaseTracker::renew) and
///   [`acknowledge`](LeaseTracker::acknowledge).
/// - To grant renewals, call [`begin_proof`](LeaseTracker::begin_proof), *then* start confirming leadership
///   with a quorum, and report the result to [`complete_proof`](LeaseTracker::complete_proof) or
///   [`fail_proof`](LeaseTracker::fail_proof).
/// - Queries: [`fence`](LeaseTracker::fence), [`pending_nodes`](LeaseTracker::pending_nodes) and
///   [`covers`](LeaseTracker::covers).
///
/// # Correctness
///
/// - A renewal blocks fences from the moment it is received. Its grant carries the commit index `c` of a
///   proof that started after that moment, and takes effect only on a view at `c` or later. The grant
///   therefore blocks the fence of revision `r` only if `c < r`. A broker that keeps renewing but never
///   acknowledges cannot delay a fence beyond its bound.
/// - Grants from later leaders require every revision that was committed at this leader's last proof. This
///   leader does not evaluate fences for later revisions (see [`covers`](LeaseTracker::covers)).
/// - Grants from earlier leaders were requested before this leader's election, so every node is presumed to
///   hold a lease from the election onwards. An acknowledgement of a revision from this term identifies a
///   process that was alive after the election, and the presumption then applies only to that process.
/// - No lease is granted to a node with a [`NodeFence`] row, so a node that is committed as fenced holds none,
///   whichever replica was the leader.
/// - **A node runs one process at a time**: the next starts only after the previous one has exited. If a
///   process acknowledges a revision that was committed after another process was seen alive, the leases of
///   that other process end. Messages may arrive in any order; a late message from a dead process only adds a
///   lease that will expire.
#[derive(Debug)]
pub struct LeaseTracker {
    pub(crate) terms: LeaseTermsHistory,
    pub(crate) nodes: BTreeMap<u64, TrackedNode>,
    /// The ids of the removed nodes in `nodes`, so that an acknowledgement need not scan every node.
    removed: BTreeSet<u64>,
    /// The most recently exited nodes. No fence waits for them.
    pub(crate) exited: VecDeque<ExitedNode>,
    leading: Option<LeaderState>,
}

impl LeaseTracker {
    /// Creates a tracker that has no nodes and is not the leader.
    pub fn new(terms: LeaseTerms) -> LeaseTracker {
        let nodes = BTreeMap::new();
        let removed = BTreeSet::new();
        LeaseTracker {
            terms: LeaseTermsHistory::new(terms),
            nodes,
            removed,
            exited: VecDeque::new(),
            leading: None,
        }
    }

    /// Records that this replica has applied `revision`, from which `terms` are in effect.
    pub fn set_terms(&mut self, now: MonotonicTime, revision: u64, terms: LeaseTerms) {
        self.terms.supersede(now, revision, terms);
    }

    /// Records that this replica became the leader of `term`, at or before `now`.
    pub fn elected(&mut self, now: MonotonicTime, term: u64) {
        if self.leading.as_ref().is_some_and(|leading| leading.term == term) {
            return;
        }
        for node in self.nodes.values_mut() {
            node.incarnations.clear();
            node.presumed = true;
            node.since = now;
            node.last_request = now;
            node.requests_lease = false;
        }
        self.leading = Some(LeaderState {
            term,
            elected: now,
            floor: None,
            proven: 0,
            settled: false,
            batch: Vec::new(),
        });
    }

    /// Records that this replica is no longer the leader.
    pub fn deposed(&mut self) {
        self.leading = None;
    }

    /// Returns whether this replica may evaluate the fence of `revision`.
    ///
    /// That requires the revision to have been committed when this replica proved its leadership in this
    /// term, so that no later leader can grant a lease to a view that lacks it. Having applied the revision
    /// is not enough, because the replica may have been deposed without noticing.
    pub fn covers(&self, revision: u64) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.settled && revision <= leading.proven)
    }

    /// Returns whether leadership has been proven in this term and the node rows have been read since.
    pub fn settled(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.settled)
    }

    /// Updates the set of nodes. `rows` must contain all broker nodes as of `revision`.
    pub fn rows(&mut self, now: MonotonicTime, revision: u64, rows: impl IntoIterator<Item = BrokerNodeRow>) {
        let settled = self.settled();
        let mut gone: BTreeSet<u64> = self.nodes.keys().copied().collect();
        for row in rows {
            gone.remove(&row.node);
            let presumed = !settled || row.fence.as_ref().is_some_and(NodeFence::has_unknown_terms);
            let node =
                self.nodes.entry(row.node).or_insert_with(|| TrackedNode::new(now, row.joined, presumed));
            node.name = row.name;
            // A removed node gets a row again when it is declared dead.
            if node.removed.take().is_some() {
                self.removed.remove(&row.node);
            }
            if node.fence != row.fence {
                node.fence = row.fence;
                node.fence_changed = now;
                node.requests_lease = false;
            }
        }
        for id in gone {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.removed.get_or_insert(NodeRemoval { revision, at: now });
                self.removed.insert(id);
            }
        }
        self.settle(now, revision);
        self.forget_removed(now);
    }

    /// Returns how long a node can serve after its removal at `revision`, or `None` if there is no bound.
    fn serving_time_max(&self, now: MonotonicTime, revision: u64) -> Option<Duration> {
        match self.terms.grace_until(revision) {
            LeaseGracePeriod::Bounded(grace) => Some(with_margin(self.terms.lease_max(now) + grace)),
            LeaseGracePeriod::Never => None,
        }
    }

    /// Forgets a node that has stopped serving and whose row is deleted. No fence waits for it, even if this
    /// replica later becomes the leader.
    pub fn end(&mut self, node: u64) {
        self.nodes.remove(&node);
        self.removed.remove(&node);
    }

    /// Like [`end`](LeaseTracker::end), for a node that was removed at `revision` because a successor proved
    /// that its process has exited. The fences of earlier revisions still list the node, to show why they
    /// stopped waiting.
    pub fn exit(&mut self, id: u64, revision: u64) {
        self.removed.remove(&id);
        let Some(node) = self.nodes.remove(&id) else { return };
        if self.exited.len() == EXITED_MAX {
            self.exited.pop_front();
        }
        self.exited.push_back(ExitedNode { id, revision, node });
    }

    fn settle(&mut self, now: MonotonicTime, revision: u64) {
        if let Some(leading) = &mut self.leading {
            leading.settled |= leading.floor.is_some_and(|floor| floor <= revision);
        }
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.lift_presumption(now, node);
        }
    }

    /// Forgets the nodes without a row that can no longer be serving. A node loses its row while it may still be
    /// serving only before [`Feature::NodeFencing`](revoq_credentials::Feature) is in use.
    pub fn forget_removed(&mut self, now: MonotonicTime) {
        if self.removed.is_empty() {
            return;
        }
        debug_assert!(
            self.removed.iter().all(|id| self.nodes.get(id).is_some_and(|node| node.removed.is_some())),
            "only nodes without a row are forgotten"
        );
        let expired = |id: &u64| {
            let Some((node, removed)) = self.nodes.get(id).and_then(|node| Some((node, node.removed?)))
            else {
                return true;
            };
            let has_run_out = || match self.serving_time_max(now, removed.revision) {
                Some(longest) => now >= removed.at + longest,
                None => now >= removed.at + with_margin(self.terms.lease_max(now)),
            };
            match self.leading.as_ref().map(|_| self.fence_status(node, removed.revision, now)) {
                Some(FenceStatus::Waiting { .. }) => false,
                Some(FenceStatus::Unconfirmed { .. }) | None => has_run_out(),
                Some(_) => true,
            }
        };
        let expired: Vec<u64> = self.removed.iter().copied().filter(expired).collect();
        for node in expired {
            self.nodes.remove(&node);
            self.removed.remove(&node);
        }
    }

    /// Queues a renewal for the next leadership proof. It counts as a lease from `now`.
    pub fn renew(&mut self, now: MonotonicTime, renewal: LeaseRenewal) -> Result<(), RenewalError> {
        let floor = self.leading.as_ref().ok_or(RenewalError::NotLeader)?.proven;
        let node = self.nodes.get_mut(&renewal.node).filter(|node| node.removed.is_none());
        let node = node.ok_or(RenewalError::UnknownNode(renewal.node))?;
        node.last_request = now;
        node.requests_lease = true;
        if node.fence.is_some() {
            return Err(RenewalError::Fenced(renewal.node));
        }
        let lease = self.terms.current().lease;
        let process = self.track_process(now, renewal.node, renewal.incarnation)?;
        if process.ended {
            return Err(RenewalError::ProcessEnded(renewal.node));
        }
        match process.renew(now, renewal.sequence, lease, floor) {
            RenewOutcome::Refused => return Err(RenewalError::TooMany(renewal.node)),
            // A renewal must be in at most one batch. Otherwise it would remain in the second batch after the
            // first proof failed. If the same renewal then arrived again, it could be granted by a proof that
            // started before that second arrival.
            RenewOutcome::Repeated => {}
            RenewOutcome::New => self.leading.iter_mut().for_each(|leading| leading.batch.push(renewal)),
        }
        Ok(())
    }

    /// Looks up a process of a node, or starts tracking it. At the limit, it evicts a process that can no
    /// longer be serving.
    fn track_process(
        &mut self,
        now: MonotonicTime,
        node: u64,
        id: IncarnationId,
    ) -> Result<&mut BrokerIncarnation, RenewalError> {
        let idle = |process: &BrokerIncarnation| {
            let grace = self.terms.grace(now, process.acknowledged);
            process.lease_ends(u64::MAX).all(|end| match grace {
                LeaseGracePeriod::Bounded(grace) => end + with_margin(grace) <= now,
                LeaseGracePeriod::Never => false,
            })
        };
        let known = &mut self.nodes.get_mut(&node).ok_or(RenewalError::UnknownNode(node))?.incarnations;
        let at = match known.iter().position(|process| process.id == id) {
            Some(at) => at,
            None => {
                if known.len() >= INCARNATIONS_MAX {
                    known.remove(known.iter().position(idle).ok_or(RenewalError::TooMany(node))?);
                }
                known.push(BrokerIncarnation::new(id));
                known.len() - 1
            }
        };
        debug_assert!(known.len() <= INCARNATIONS_MAX, "a node's processes are bounded");
        Ok(&mut known[at])
    }

    /// Records an acknowledgement. Returns whether it contained new information that may affect a fence.
    pub fn acknowledge(&mut self, now: MonotonicTime, ack: RevisionAck) -> bool {
        if self.leading.is_none() {
            return false;
        }
        let Ok(process) = self.track_process(now, ack.node, ack.incarnation) else { return false };
        let is_new = ack.revision > process.acknowledged || !ack.cuts.is_empty() || ack.farewell;
        process.sessions = ack.sessions.unwrap_or(process.sessions);
        process.acknowledge(now, ack.revision, ack.cuts);
        if ack.farewell {
            process.end();
        }
        if is_new && let Some(node) = self.nodes.get_mut(&ack.node) {
            let gone =
                |other: &BrokerIncarnation| other.registered.is_some_and(|commit| commit < ack.revision);
            node.incarnations.retain(|other| other.id == ack.incarnation || !gone(other));
            self.lift_presumption(now, ack.node);
            self.forget_removed(now);
        }
        is_new
    }

    /// Narrows a node's presumed lease once one of its processes is known to have been alive after the
    /// election.
    ///
    /// Leases that earlier leaders granted to the node's other processes have ended. The lease that this
    /// process may hold is recorded as an ordinary lease.
    fn lift_presumption(&mut self, now: MonotonicTime, node: u64) {
        let Some((floor, lease_end)) =
            self.leading.as_ref().filter(|leading| leading.settled).and_then(|leading| {
                Some((leading.floor?, leading.elected + with_margin(self.terms.lease_max(now))))
            })
        else {
            return;
        };
        let Some(node) = self.nodes.get_mut(&node).filter(|node| node.presumed) else { return };
        if let Some(process) = node.incarnations.iter_mut().find(|process| process.acknowledged >= floor) {
            node.presumed = false;
            if !process.ended {
                process.add_lease(TrackedLease { commit: 0, lease_end });
            }
        }
    }

    pub(crate) fn presumed_lease_end(&self, now: MonotonicTime, node: &TrackedNode) -> Option<MonotonicTime> {
        let leading = self.leading.as_ref().filter(|_| node.presumed)?;
        Some(leading.elected + with_margin(self.terms.lease_max(now)))
    }

    /// The longest grace period that may follow a lease from an earlier leader.
    pub(crate) fn presumed_grace(&self, now: MonotonicTime, node: &TrackedNode) -> LeaseGracePeriod {
        if node.fence.as_ref().is_some_and(NodeFence::has_unknown_terms) {
            return LeaseGracePeriod::Never;
        }
        self.terms.grace(now, node.joined)
    }

    /// Takes the queued renewals, to be covered by a leadership proof that starts after this call.
    pub fn begin_proof(&mut self) -> Option<RenewalBatch> {
        let leading = self.leading.as_mut().filter(|leading| !leading.batch.is_empty())?;
        Some(RenewalBatch { term: leading.term, renewals: std::mem::take(&mut leading.batch) })
    }

    /// Grants the renewals in `batch`. `proof` must come from a quorum that was contacted after
    /// `begin_proof`.
    pub fn complete_proof(&mut self, batch: &RenewalBatch, proof: LeadershipProof) -> Vec<LeaseGrant> {
        if self.leading.as_ref().is_none_or(|leading| leading.term != batch.term) {
            return Vec::new();
        }
        if proof.term != batch.term {
            self.fail_proof(batch);
            return Vec::new();
        }
        self.record_proof(proof);
        let settled = self.settled();
        let grant = |renewal: &LeaseRenewal| {
            // Until the leader is settled, it may not know that the node is fenced.
            if !settled || self.nodes.get(&renewal.node)?.fence.is_some() {
                self.process(renewal)?.drop_renewal(renewal.sequence);
                return None;
            }
            let lease = self.process(renewal)?.grant(renewal.sequence, proof.commit)?;
            debug_assert!(self.covers(proof.commit), "a leader grants only at revisions that it has proven");
            Some(LeaseGrant { renewal: *renewal, commit: proof.commit, lease })
        };
        batch.renewals.iter().filter_map(grant).collect()
    }

    /// Discards the renewals in `batch` without granting them.
    pub fn fail_proof(&mut self, batch: &RenewalBatch) {
        for renewal in &batch.renewals {
            if let Some(process) = self.process(renewal) {
                process.drop_renewal(renewal.sequence);
            }
        }
    }

    /// Records a leadership proof. A proof for another term is ignored, because other leaders may have
    /// granted leases between two terms of this replica.
    pub fn record_proof(&mut self, proof: LeadershipProof) {
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == proof.term) {
            leading.floor.get_or_insert(proof.commit);
            leading.proven = leading.proven.max(proof.commit);
        }
    }

    /// Returns the current term if this replica is the leader.
    pub fn term(&self) -> Option<u64> {
        self.leading.as_ref().map(|leading| leading.term)
    }

    fn process(&mut self, renewal: &LeaseRenewal) -> Option<&mut BrokerIncarnation> {
        let node = self.nodes.get_mut(&renewal.node)?;
        node.incarnations.iter_mut().find(|process| process.id == renewal.incarnation)
    }
}
