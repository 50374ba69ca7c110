//! The leader's state for one incarnation (one process) of a broker node.
use std::collections::VecDeque;
use std::time::Duration;

use crate::{MonotonicTime, with_margin};

/// Maximum number of grants at distinct unacknowledged revisions per process. A process that reaches this
/// limit is lagging, and its renewals are rejected until it acknowledges.
const LEASES_MAX: usize = 16;

/// Maximum number of renewals per process that await a leadership proof. A broker has at most two
/// outstanding.
const PENDING_MAX: usize = 4;

/// Number of recent acknowledgements kept per process for fence reports. The same limit applies separately to
/// acknowledgements that cut sessions.
const ACKS_MAX: usize = 64;

/// The number of revisions whose cuts are kept. While a node is down no fence is stored, so this must cover the batches
/// of a large suspension.
const CUTS_MAX: usize = 2_048;

/// A random id that each broker process generates at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationId(pub [u8; 16]);

impl TryFrom<&[u8]> for IncarnationId {
    type Error = std::array::TryFromSliceError;

    fn try_from(bytes: &[u8]) -> Result<IncarnationId, Self::Error> {
        bytes.try_into().map(IncarnationId)
    }
}

/// The sessions that one revision cut on one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionCutReport {
    /// The revision that caused the cut.
    pub revision: u64,
    /// The number of sessions cut.
    pub sessions: u64,
    /// The time from receiving the event to shutting the last gate.
    pub gate: Duration,
}

/// A lease under which the process may serve with a view that lacks the revisions after `commit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrackedLease {
    /// The process receives the grant only after all events up to this revision.
    pub(crate) commit: u64,
    /// Lease expiry on the leader's clock, including the margin but not the stale grace period.
    pub(crate) lease_end: MonotonicTime,
}

#[derive(Clone, Copy, Debug)]
struct PendingRenewal {
    sequence: u64,
    received: MonotonicTime,
    lease: Duration,
    /// A lower bound for the commit index of the proof.
    floor: u64,
}

/// The result of [`BrokerIncarnation::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewOutcome {
    /// The renewal was accepted and needs a leadership proof.
    New,
    /// The same renewal is already waiting for a proof.
    Repeated,
    /// The process has too many renewals or leases.
    Refused,
}

/// A received acknowledgement. Cuts are stored separately, because few acknowledgements have any.
#[derive(Clone, Copy, Debug)]
struct RevisionAckRecord {
    revision: u64,
    received: MonotonicTime,
}

/// One process of a broker node.
#[derive(Clone, Debug)]
pub(crate) struct BrokerIncarnation {
    pub(crate) id: IncarnationId,
    /// The process has applied and enforced all revisions up to this one.
    pub(crate) acknowledged: u64,
    /// The commit index of the first grant to this process, which shows that the process was alive before any
    /// later revision was committed. If another process of the node acknowledges a later revision, this
    /// process has exited.
    pub(crate) registered: Option<u64>,
    /// The process has announced its shutdown and will never serve again.
    pub(crate) ended: bool,
    pub(crate) sessions: u64,
    leases: VecDeque<TrackedLease>,
    pending: VecDeque<PendingRenewal>,
    acks: VecDeque<RevisionAckRecord>,
    /// The latest revisions that cut any sessions, in order.
    cuts: VecDeque<SessionCutReport>,
}

impl BrokerIncarnation {
    pub(crate) fn new(id: IncarnationId) -> BrokerIncarnation {
        BrokerIncarnation {
            id,
            acknowledged: 0,
            registered: None,
            ended: false,
            sessions: 0,
            leases: VecDeque::new(),
            pending: VecDeque::new(),
            acks: VecDeque::new(),
            cuts: VecDeque::new(),
        }
    }

    /// Records a `Renew`. It counts as a lease immediately, because a grant may be in flight from now on.
    ///
    /// The leadership proof later decides whether the renewal is granted, and at which commit index (`floor`
    /// or later).
    pub(crate) fn renew(
        &mut self,
        now: MonotonicTime,
        sequence: u64,
        lease: Duration,
        floor: u64,
    ) -> RenewOutcome {
        if self.pending.iter().any(|waiting| waiting.sequence == sequence) {
            return RenewOutcome::Repeated;
        }
        if self.pending.len() == PENDING_MAX || self.leases.len() + self.pending.len() >= LEASES_MAX {
            return RenewOutcome::Refused;
        }
        self.pending.push_back(PendingRenewal { sequence, received: now, lease, floor });
        RenewOutcome::New
    }

    /// Grants a pending renewal after a leadership proof at `commit`, and returns the lease duration.
    pub(crate) fn grant(&mut self, sequence: u64, commit: u64) -> Option<Duration> {
        let renewal = self.take_pending(sequence)?;
        self.registered.get_or_insert(commit);
        self.add_lease(TrackedLease { commit, lease_end: renewal.received + with_margin(renewal.lease) });
        Some(renewal.lease)
    }

    /// Discards a pending renewal that will not be granted.
    pub(crate) fn drop_renewal(&mut self, sequence: u64) {
        self.take_pending(sequence);
    }

    fn take_pending(&mut self, sequence: u64) -> Option<PendingRenewal> {
        let at = self.pending.iter().position(|waiting| waiting.sequence == sequence)?;
        self.pending.remove(at)
    }

    /// Adds a lease, keeping `leases` sorted by commit index with one entry per index.
    pub(crate) fn add_lease(&mut self, lease: TrackedLease) {
        debug_assert!(self.leases.len() <= LEASES_MAX, "only the presumed lease may exceed the limit");
        debug_assert!(!self.ended, "a process that has shut down gets no lease");
        let at = self.leases.partition_point(|other| other.commit < lease.commit);
        match self.leases.get_mut(at).filter(|other| other.commit == lease.commit) {
            Some(same) => same.lease_end = same.lease_end.max(lease.lease_end),
            None => self.leases.insert(at, lease),
        }
        self.merge_acknowledged();
    }

    /// Records that the process has enforced `revision`.
    pub(crate) fn acknowledge(&mut self, now: MonotonicTime, revision: u64, cuts: Vec<SessionCutReport>) {
        if revision > self.acknowledged || !cuts.is_empty() {
            if self.acks.len() == ACKS_MAX {
                self.acks.pop_front();
            }
            self.acks.push_back(RevisionAckRecord { revision, received: now });
        }
        for cut in cuts {
            if let Err(index) = self.find_cut(cut.revision) {
                self.cuts.insert(index, cut);
            }
            if self.cuts.len() > CUTS_MAX {
                self.cuts.pop_front();
            }
        }
        if revision > self.acknowledged {
            self.acknowledged = revision;
            self.merge_acknowledged();
        }
    }

    /// Merges the leases up to the acknowledged revision. They all block the same fences: those of later
    /// revisions.
    fn merge_acknowledged(&mut self) {
        let acknowledged = self.acknowledged;
        let mut merged: Option<TrackedLease> = None;
        while let Some(lease) = self.leases.front().copied().filter(|lease| lease.commit <= acknowledged) {
            self.leases.pop_front();
            let lease_end = merged.map_or(lease.lease_end, |other| other.lease_end.max(lease.lease_end));
            merged = Some(TrackedLease { commit: acknowledged, lease_end });
        }
        if let Some(lease) = merged {
            self.leases.push_front(lease);
        }
        debug_assert!(
            self.leases.iter().is_sorted_by(|a, b| a.commit < b.commit),
            "leases are in commit order"
        );
    }

    /// Records that the process has shut down, which ends all its leases.
    pub(crate) fn end(&mut self) {
        self.ended = true;
        self.sessions = 0;
        self.leases.clear();
        self.pending.clear();
    }

    /// Returns the expiry of each lease under which the process may serve with a view older than `target`.
    pub(crate) fn lease_ends(&self, target: u64) -> impl Iterator<Item = MonotonicTime> + '_ {
        let lacks = self.acknowledged < target;
        let leases = self.leases.iter().filter(move |lease| lacks && lease.commit < target);
        let pending = self.pending.iter().filter(move |renewal| lacks && renewal.floor < target);
        leases
            .map(|lease| lease.lease_end)
            .chain(pending.map(|renewal| renewal.received + with_margin(renewal.lease)))
    }

    /// Returns when the first acknowledgement of `target` or a later revision arrived.
    pub(crate) fn received(&self, target: u64) -> Option<MonotonicTime> {
        self.acks.iter().find(|record| record.revision >= target).map(|record| record.received)
    }

    /// Returns when the latest acknowledgement that told anything new arrived.
    pub(crate) fn last_acknowledged(&self) -> Option<MonotonicTime> {
        self.acks.back().map(|record| record.received)
    }

    /// Returns the sessions that `revision` cut.
    pub(crate) fn cut(&self, revision: u64) -> Option<SessionCutReport> {
        self.find_cut(revision).ok().map(|index| self.cuts[index])
    }

    fn find_cut(&self, revision: u64) -> Result<usize, usize> {
        self.cuts.binary_search_by_key(&revision, |cut| cut.revision)
    }
}
