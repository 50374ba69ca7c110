//! State normalization: maps equivalent states to one representative.
use crate::config::{Config, Fault, SmallInt};
use crate::tracker::{ModelLeaseTracker, RenewalId, TrackedProcess};
use crate::world::{ModelBroker, ModelFencing, ModelState, REPLICAS};

impl ModelState {
    /// Returns the canonical representative of all states that behave like this one.
    pub(crate) fn normalized(mut self, config: &Config) -> ModelState {
        self.rank_terms();
        self.drop_useless(config);
        self.renumber();
        self.sorted(config)
    }

    /// Replaces terms with their ranks, since terms are only compared.
    fn rank_terms(&mut self) {
        let terms = self.replicas.map(|replica| replica.term);
        if terms == [0; REPLICAS] {
            return;
        }
        for replica in &mut self.replicas {
            let mut below = [false; REPLICAS];
            for (at, term) in terms.iter().enumerate() {
                below[at] = *term < replica.term && !terms[..at].contains(term);
            }
            replica.term = below.iter().map(|below| SmallInt::from(*below)).sum();
        }
    }

    fn drop_useless(&mut self, config: &Config) {
        for at in 0..config.brokers {
            for id in RenewalId::all().filter(|id| id.broker == at) {
                if self.brokers[at].renewals[id.process][id.slot].is_none() {
                    continue;
                }
                if self.brokers[at].drop_useless(id, config) && !config.restarts {
                    self.forget(id);
                }
            }
        }
        for replica in 0..REPLICAS {
            let is_current = self.is_current(replica);
            let fenced = self.fenced;
            let Some(tracker) = &mut self.replicas[replica].tracker else { continue };
            tracker.drop_useless(fenced, config);
            if !is_current && !config.fault.empowers_deposed_leader() {
                tracker.drop_grants();
                if tracker.proven <= fenced && tracker.proof.is_none() {
                    self.replicas[replica].tracker = None;
                }
            }
        }
    }

    /// Renumbers revisions. They are only compared, and those before the last fenced one are
    /// indistinguishable.
    fn renumber(&mut self) {
        let base = self.fenced.saturating_sub(1);
        if base == 0 {
            return;
        }
        let lower = |revision: &mut SmallInt| *revision = revision.saturating_sub(base);
        lower(&mut self.log);
        lower(&mut self.fenced);
        for broker in &mut self.brokers {
            broker.revisions().for_each(lower);
        }
        for replica in &mut self.replicas {
            replica.settling.iter_mut().for_each(lower);
            replica.tracker.iter_mut().for_each(|tracker| tracker.lower(base));
        }
    }

    /// Symmetry reduction: replicas are interchangeable, and so are brokers.
    fn sorted(mut self, config: &Config) -> ModelState {
        self.replicas.sort_unstable();
        if config.brokers < 2 {
            return self;
        }
        let mut swapped = self;
        swapped.brokers.swap(0, 1);
        swapped.trackers().for_each(ModelLeaseTracker::swap_nodes);
        swapped.replicas.sort_unstable();
        self.min(swapped)
    }
}

impl ModelBroker {
    /// Drops a renewal that can no longer extend the lease, and returns whether it did.
    fn drop_useless(&mut self, id: RenewalId, config: &Config) -> bool {
        let swept = self.swept;
        let Some(renewal) = &mut self.renewals[id.process][id.slot] else { return false };
        // The broker can already accept this grant, so its commit index no longer matters.
        renewal.grant.iter_mut().filter(|commit| **commit <= swept).for_each(|commit| *commit = 0);
        let useless = match config.fault {
            Fault::FreshFromReceipt | Fault::SequenceOfStream | Fault::GrantOfAnotherProcess => false,
            _ => renewal.left <= if id.process == 0 { self.fresh } else { 0 },
        };
        if useless {
            self.renewals[id.process][id.slot] = None;
        }
        useless
    }

    fn revisions(&mut self) -> impl Iterator<Item = &mut SmallInt> {
        let grants =
            self.renewals.iter_mut().flatten().flatten().filter_map(|renewal| renewal.grant.as_mut());
        let fencing =
            if let ModelFencing::Pending(revision) = &mut self.fencing { Some(revision) } else { None };
        let last_ack = self.last_ack.iter_mut().map(|(acked, _)| acked);
        [&mut self.view, &mut self.swept, &mut self.overlap.0]
            .into_iter()
            .chain(grants)
            .chain(last_ack)
            .chain(fencing)
    }
}

impl ModelLeaseTracker {
    fn drop_useless(&mut self, fenced: SmallInt, config: &Config) {
        for process in self.nodes.iter_mut().flat_map(|node| &mut node.processes) {
            process.merge(process.acked.max(fenced));
            if !config.restarts {
                process.registered = None;
            }
        }
        if self.nodes.iter().all(|node| node.presumed == 0) {
            self.floor = 0;
        }
    }

    /// Simplifies the tracker of a deposed leader, which grants nothing and evaluates no fence beyond its
    /// last proof.
    fn drop_grants(&mut self) {
        self.queue = 0;
        self.proof = self.proof.filter(|proof| proof.confirmed);
        let batch = self.proof.map_or(0, |proof| proof.batch);
        for id in RenewalId::all().filter(|id| batch & id.bit() == 0) {
            self.process(id).pending[id.slot] = 0;
        }
        for process in self.nodes.iter_mut().flat_map(|node| &mut node.processes) {
            process.leases[usize::from(self.proven)..].fill(0);
        }
    }

    fn lower(&mut self, base: SmallInt) {
        self.floor = self.floor.saturating_sub(base);
        self.proven = self.proven.saturating_sub(base);
        self.proof.iter_mut().for_each(|proof| proof.commit = proof.commit.saturating_sub(base));
        for process in self.nodes.iter_mut().flat_map(|node| &mut node.processes) {
            process.lower(base);
        }
    }

    fn swap_nodes(&mut self) {
        self.nodes.swap(0, 1);
        let swap = |batch: u8| batch.rotate_left(4);
        self.queue = swap(self.queue);
        self.proof.iter_mut().for_each(|proof| proof.batch = swap(proof.batch));
    }
}

impl TrackedProcess {
    fn lower(&mut self, base: SmallInt) {
        self.acked = self.acked.saturating_sub(base);
        self.registered.iter_mut().for_each(|then| *then = then.saturating_sub(base));
        self.merge(base);
        self.leases.rotate_left(usize::from(base));
    }
}
