//! The model's state.
use crate::config::{Config, Fault, SmallInt};
use crate::tracker::{BROKERS_MAX, ModelLeaseTracker, RENEWALS_MAX, TrackedNode};

pub(crate) const REPLICAS: usize = 3;

/// A `Renew` that has been sent, and its grant if one is in flight: `Stream::renewals` on the broker, and
/// `BrokerWatcher` on the relaying replica. It stays in the network, so it may arrive at any replica, at any
/// time, repeatedly or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SentRenewal {
    /// Remaining ticks of the lease and grace period, measured from when the renewal was sent.
    pub(crate) left: SmallInt,
    /// The commit index of the grant, `LeaseGrant::commit`. If there are several grants, this is the lowest
    /// of their indexes.
    pub(crate) grant: Option<SmallInt>,
}

/// A broker's history, recorded if `Config::track` is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum BrokerHistory {
    #[default]
    Nothing,
    /// The broker has served clients.
    Served,
    /// The broker has served clients, and was then fenced by expiry while partitioned.
    Fenced,
    /// After being fenced, the broker caught up and serves again.
    Healed,
}

/// A node's `NodeFence` row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ModelFencing {
    #[default]
    Unfenced,
    /// Since this revision.
    Pending(SmallInt),
    Fenced,
}

/// A broker node and its current process: `broker::node::Node`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelBroker {
    /// `View::revision`.
    pub(crate) view: SmallInt,
    /// The gates are shut for all revisions up to this one: `apply::events` has swept the registry.
    pub(crate) swept: SmallInt,
    /// `LeaseFreshness`: the remaining ticks of the lease and grace period. While any remain, the next device
    /// to be denied is assumed to have a session, since it has had time to open one.
    pub(crate) fresh: SmallInt,
    /// The renewals of the current process and of its predecessor.
    pub(crate) renewals: [[Option<SentRenewal>; RENEWALS_MAX]; 2],
    /// The predecessor's last ack, and whether it was a farewell. It may arrive late.
    pub(crate) last_ack: Option<(SmallInt, bool)>,
    /// Fault only: sessions stay open after `fresh` has expired, until the timer notices.
    pub(crate) unnoticed: bool,
    /// Fault only: the `swept` and `fresh` values of a predecessor that is still running.
    pub(crate) overlap: (SmallInt, SmallInt),
    /// The process has exited, and no other process will run as this node.
    pub(crate) exited: bool,
    /// The node's removal with an exit proof is committed.
    pub(crate) removed: bool,
    pub(crate) fencing: ModelFencing,
    /// A leader has proposed `NodeFenceStep::Complete`, which may be committed at any later time.
    pub(crate) is_completion_proposed: bool,
    pub(crate) history: BrokerHistory,
}

impl ModelBroker {
    /// Returns the `swept` revision of each process that is serving. Such a process may serve clients that
    /// later revisions deny.
    ///
    /// `Node::is_lapsed` is checked for every packet, so a process that was paused checks its clock before it
    /// serves.
    pub(crate) fn serves_at(&self) -> impl Iterator<Item = SmallInt> {
        let current = (self.fresh > 0 || self.unnoticed).then_some(self.swept);
        let overlap = (self.overlap.1 > 0).then_some(self.overlap.0);
        current.into_iter().chain(overlap)
    }
}

impl ModelBroker {
    fn track(&mut self, fenced: SmallInt) {
        self.history = match self.history {
            BrokerHistory::Nothing if self.fresh > 0 => BrokerHistory::Served,
            BrokerHistory::Served if self.fresh == 0 && self.swept < fenced => BrokerHistory::Fenced,
            BrokerHistory::Fenced if self.fresh > 0 => BrokerHistory::Healed,
            history => history,
        };
    }
}

/// A replica of the control plane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelReplica {
    /// The rank of the replica's Raft term among the three replicas. It rejects leaders of earlier terms.
    pub(crate) term: SmallInt,
    /// The replica's Raft state is leader in `term`: `Leadership::is_leader`.
    pub(crate) leads: bool,
    /// The tracker in `LeaseKeeper`, while the keeper believes that this replica is the leader.
    pub(crate) tracker: Option<ModelLeaseTracker>,
    /// Fault only: the commit index of a proof that `LeaseKeeper::settle` has not recorded yet.
    pub(crate) settling: Option<SmallInt>,
}

/// The complete state of the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelState {
    /// The commit index. Every log entry denies some client.
    pub(crate) log: SmallInt,
    /// The last revision whose fence has completed.
    pub(crate) fenced: SmallInt,
    pub(crate) replicas: [ModelReplica; REPLICAS],
    pub(crate) brokers: [ModelBroker; BROKERS_MAX],
    /// The number of elections, saturating at 3. Counted only if `Config::track` is set.
    pub(crate) elections: SmallInt,
}

impl ModelState {
    /// Returns how many replicas, including itself, would confirm `replica` as the leader.
    fn confirmations(&self, replica: usize) -> usize {
        let leader = &self.replicas[replica];
        self.replicas.iter().filter(|other| other.term <= leader.term).count()
    }

    /// Returns whether `Group::prove_leadership` would succeed.
    pub(crate) fn can_prove(&self, replica: usize) -> bool {
        self.replicas[replica].leads && self.confirmations(replica) > REPLICAS / 2
    }

    /// Returns whether `Group::prove_leadership` would succeed in the tracker's term.
    pub(crate) fn is_current(&self, replica: usize) -> bool {
        self.can_prove(replica) && self.replicas[replica].tracker.is_some_and(|tracker| !tracker.stale)
    }

    /// Returns whether a broker serves a client that the last completed fence reported as cut.
    pub(crate) fn is_violated(&self) -> bool {
        self.brokers.iter().flat_map(ModelBroker::serves_at).any(|swept| swept < self.fenced)
    }

    pub(crate) fn trackers(&mut self) -> impl Iterator<Item = &mut ModelLeaseTracker> {
        self.replicas.iter_mut().filter_map(|replica| replica.tracker.as_mut())
    }

    /// Applies the immediate consequences of a step: possible leadership proofs, instant acks, and fences.
    /// Each happens as early as possible, because a delay would only complete fewer fences.
    pub(crate) fn settle(&mut self, config: &Config) {
        for replica in 0..REPLICAS {
            let later_proof = config.has(Fault::LaterProofCounts) && self.can_prove(replica);
            if self.is_current(replica) || later_proof {
                let log = self.log;
                if let Some(tracker) = &mut self.replicas[replica].tracker {
                    tracker.proven = log;
                }
            }
        }
        if !config.acks_late {
            for (at, broker) in self.brokers.into_iter().enumerate().take(config.brokers) {
                let swept = if config.has(Fault::AckBeforeSweep) { broker.view } else { broker.swept };
                self.trackers().for_each(|tracker| tracker.acknowledge(at, 0, swept, false, config));
            }
        }
        // `LeaseTracker::exit` and `is_fenced`, on every replica as soon as the change is committed.
        let is_ignored = |broker: &ModelBroker| broker.removed || broker.fencing == ModelFencing::Fenced;
        for (at, _) in self.brokers.into_iter().enumerate().filter(|(_, broker)| is_ignored(broker)) {
            self.trackers().for_each(|tracker| tracker.nodes[at] = TrackedNode::default());
        }
        self.fence(config);
        if config.track {
            let fenced = self.fenced;
            self.brokers.iter_mut().for_each(|broker| broker.track(fenced));
        }
    }

    /// `Watched::look`, on every replica that believes it is the leader and for every revision that it
    /// covers.
    fn fence(&mut self, config: &Config) {
        for replica in self.replicas {
            let Some(tracker) = replica.tracker else { continue };
            let covered = if config.has(Fault::DeposedAnswers) { self.log } else { tracker.proven };
            while self.fenced < covered && tracker.completes(self.fenced + 1, config) {
                self.fenced += 1;
            }
        }
    }
}
