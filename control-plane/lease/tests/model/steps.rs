//! The model's state transitions.
use crate::config::{Config, Fault, SmallInt};
use crate::tracker::{ModelLeaseTracker, PendingProof, RenewalId};
use crate::world::{ModelFencing, ModelState, REPLICAS, SentRenewal};

/// A new node's evidence about an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitEvidence {
    /// Both nodes have the same name.
    Name,
    /// The new node has a copy of the older node's runtime directory, in which nothing is locked.
    Copy,
    /// The new node has the older node's runtime directory.
    Original,
}

/// One state transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelStep {
    /// Time passes.
    Tick,
    /// An administrator's change is committed: `Group::propose`.
    Deny,
    /// A replica wins an election with `voter`'s vote, and commits the first entry of its term (openraft).
    Elect { replica: usize, voter: usize },
    /// A replica's Raft state learns of the last election.
    LearnTerm(usize),
    /// `LeaderRelay::follow` reports a leadership change to `LeaseKeeper`: `elected` or `deposed`.
    NotifyKeeper(usize),
    /// The leader's process crashes and restarts.
    Crash(usize),
    /// A broker receives and applies the next event: `Outbound::next_events`, `apply::events`.
    Event(usize),
    /// Fault only: the broker shuts its gates after it has sent the ack.
    Sweep(usize),
    /// An ack reaches a leader: `Stream::acknowledge`, `BrokerWatcher::acknowledge`, or later
    /// `BrokerWatcher::standing`.
    Ack { broker: usize, replica: usize },
    /// `Stream::renew`, on a clock that will lag by `lag` ticks. Replaces the oldest renewal if there are too
    /// many.
    Renew { broker: usize, lag: SmallInt },
    /// A renewal reaches a leader: `LeaseKeeper::renew`.
    Receive { replica: usize, id: RenewalId },
    /// An instant proof grants a renewal: `LeaseKeeper::serve`.
    Prove { replica: usize, id: RenewalId },
    /// A slow proof starts: `LeaseTracker::begin_proof`, `Group::prove_leadership`.
    Begin(usize),
    /// A quorum confirms the proof.
    Confirm(usize),
    /// `LeaseTracker::complete_proof`. The grants are now in flight.
    Finish(usize),
    /// `LeaseTracker::fail_proof`.
    Fail(usize),
    /// A grant reaches the broker: `BrokerWatcher::next_grant`, `Stream::handle_grant`,
    /// `LeaseFreshness::grant`.
    Grant { broker: usize, slot: usize },
    /// Fault only: `lease::watch` notices that the lease and grace period have expired.
    Lapse(usize),
    /// The broker's process exits, with or without a farewell, and its successor starts.
    Restart { broker: usize, farewell: bool },
    /// The predecessor's last ack or farewell reaches a leader: `BrokerWatcher::standing`.
    LastAck { broker: usize, replica: usize },
    /// The broker's process is killed, and its node never runs again.
    Exit(usize),
    /// A new node examines its evidence and reports the broker as exited: `RuntimeDirectory::examine`,
    /// `NodeOperations::remove_exited`.
    ReportExit { broker: usize, evidence: ExitEvidence },
    /// `NodeFenceStep::Begin` is committed. It may have been proposed at any time.
    BeginFence(usize),
    /// A leader proposes to complete a node's fence: `LeaseTracker::due_fence_steps`.
    ProposeCompletion { broker: usize, replica: usize },
    /// `NodeFenceStep::Complete` is committed.
    CompleteFence(usize),
    /// `NodeFenceStep::Reverse` is committed.
    ReverseFence(usize),
    /// Fault only: `LeaseKeeper::settle` obtains its proof.
    Settle(usize),
    /// Fault only: `LeaseKeeper::settle` records its proof.
    RecordProof(usize),
}

impl ModelState {
    /// Returns the state after `step`, or `None` if the step is not enabled.
    pub(crate) fn step(mut self, step: ModelStep, config: &Config) -> Option<ModelState> {
        match step {
            ModelStep::Tick => self.tick(config),
            ModelStep::Deny => self.deny(config)?,
            ModelStep::Elect { replica, voter } => self.elect(replica, voter, config)?,
            ModelStep::LearnTerm(replica) => self.learn_term(replica)?,
            ModelStep::NotifyKeeper(replica) => self.notify_keeper(replica, config)?,
            ModelStep::Crash(replica) => self.crash(replica)?,
            ModelStep::Event(broker) => self.event(broker, config)?,
            ModelStep::Sweep(broker) => self.sweep(broker)?,
            ModelStep::Ack { broker, replica } => self.ack(broker, replica, config)?,
            ModelStep::Renew { broker, lag } => self.renew(broker, lag, config),
            ModelStep::Receive { replica, id } => self.receive(replica, id, config)?,
            ModelStep::Prove { replica, id } => self.prove(replica, id, config)?,
            ModelStep::Begin(replica) => self.begin(replica)?,
            ModelStep::Confirm(replica) => self.confirm(replica)?,
            ModelStep::Finish(replica) => self.finish(replica)?,
            ModelStep::Fail(replica) => self.fail(replica)?,
            ModelStep::Grant { broker, slot } => self.grant(broker, slot, config)?,
            ModelStep::Lapse(broker) => self.lapse(broker)?,
            ModelStep::Restart { broker, farewell } => self.restart(broker, farewell, config),
            ModelStep::LastAck { broker, replica } => self.last_ack(broker, replica, config)?,
            ModelStep::Exit(broker) => self.exit(broker),
            ModelStep::ReportExit { broker, evidence } => self.report_exit(broker, evidence, config)?,
            ModelStep::BeginFence(broker) => self.begin_fence(broker, config)?,
            ModelStep::ProposeCompletion { broker, replica } => {
                self.propose_completion(broker, replica, config)?;
            }
            ModelStep::CompleteFence(broker) => self.complete_fence(broker)?,
            ModelStep::ReverseFence(broker) => self.reverse_fence(broker, config),
            ModelStep::Settle(replica) => self.begin_settling(replica)?,
            ModelStep::RecordProof(replica) => self.record_proof(replica)?,
        }
        Some(self)
    }

    fn tick(&mut self, config: &Config) {
        for broker in &mut self.brokers {
            broker.fresh = config.count_down(broker.fresh);
            broker.overlap.1 = config.count_down(broker.overlap.1);
            for renewal in broker.renewals.iter_mut().flatten().flatten() {
                renewal.left = config.count_down(renewal.left);
            }
        }
        self.trackers().for_each(|tracker| tracker.tick(config));
    }

    /// Returns whether the window allows another entry to be committed.
    fn has_room(&self, config: &Config) -> bool {
        self.log < self.fenced + config.window
    }

    pub(crate) fn deny(&mut self, config: &Config) -> Option<()> {
        let leads = (0..REPLICAS).any(|replica| self.can_prove(replica));
        (leads && self.has_room(config)).then(|| self.log += 1)
    }

    fn elect(&mut self, replica: usize, voter: usize, config: &Config) -> Option<()> {
        if !self.has_room(config) {
            return None;
        }
        self.log += 1;
        if config.track {
            self.elections = (self.elections + 1).min(3);
        }
        let term = 1 + self.replicas.iter().map(|replica| replica.term).max()?;
        for (at, other) in self.replicas.iter_mut().enumerate() {
            if at == replica || at == voter || !config.votes {
                other.term = term;
                other.leads = at == replica;
                other.tracker.iter_mut().for_each(|tracker| tracker.stale = true);
            }
        }
        let log = self.log;
        self.replicas[replica].tracker.get_or_insert_with(|| ModelLeaseTracker::elected(log, config));
        Some(())
    }

    fn learn_term(&mut self, replica: usize) -> Option<()> {
        let term = self.replicas.iter().map(|replica| replica.term).max()?;
        let replica = &mut self.replicas[replica];
        if replica.term == term {
            return None;
        }
        replica.term = term;
        replica.leads = false;
        replica.tracker.iter_mut().for_each(|tracker| tracker.stale = true);
        Some(())
    }

    fn notify_keeper(&mut self, replica: usize, config: &Config) -> Option<()> {
        let replica = &mut self.replicas[replica];
        let unaware = match replica.tracker {
            Some(tracker) => tracker.stale,
            None => replica.leads,
        };
        let log = self.log;
        unaware.then(|| replica.tracker = replica.leads.then(|| ModelLeaseTracker::elected(log, config)))
    }

    fn crash(&mut self, replica: usize) -> Option<()> {
        let replica = &mut self.replicas[replica];
        replica.leads.then(|| {
            replica.leads = false;
            replica.tracker = None;
            replica.settling = None;
        })
    }

    /// The broker updates its view and then sweeps the registry, on one thread and without awaiting in
    /// between, so this is one step. Until the sweep, the gates are unchanged.
    fn event(&mut self, broker: usize, config: &Config) -> Option<()> {
        let broker = &mut self.brokers[broker];
        if broker.view >= self.log {
            return None;
        }
        broker.view += 1;
        if !config.has(Fault::AckBeforeSweep) {
            broker.swept = broker.view;
        }
        Some(())
    }

    fn sweep(&mut self, broker: usize) -> Option<()> {
        let broker = &mut self.brokers[broker];
        (broker.swept < broker.view).then(|| broker.swept = broker.view)
    }

    fn ack(&mut self, broker: usize, replica: usize, config: &Config) -> Option<()> {
        let swept = self.brokers[broker].swept;
        let tracker = self.replicas[replica].tracker.as_mut()?;
        tracker.acknowledge(broker, 0, swept, false, config);
        Some(())
    }

    fn renew(&mut self, broker: usize, lag: SmallInt, config: &Config) {
        let slots = &mut self.brokers[broker].renewals[0][..config.renewals];
        let oldest =
            (0..config.renewals).min_by_key(|slot| slots[*slot].map_or(0, |renewal| renewal.left + 1));
        let slot = oldest.unwrap_or(0);
        let left = config.broker_ticks(lag);
        // The new renewal reuses the id of an old one that the control plane may still know.
        let reuses_id = config.has(Fault::SequenceOfStream) || config.has(Fault::GrantOfAnotherProcess);
        if let (true, Some(renewal)) = (reuses_id, &mut slots[slot]) {
            renewal.left = left;
            return;
        }
        slots[slot] = Some(SentRenewal { left, grant: None });
        self.forget(RenewalId { broker, process: 0, slot });
    }

    /// Drops a renewal that no broker is waiting for. Keeping it would only make a leader wait longer.
    pub(crate) fn forget(&mut self, id: RenewalId) {
        for tracker in self.trackers() {
            tracker.process(id).pending[id.slot] = 0;
            tracker.queue &= !id.bit();
            tracker.proof.iter_mut().for_each(|proof| proof.batch &= !id.bit());
        }
    }

    fn renewal(&mut self, id: RenewalId) -> &mut Option<SentRenewal> {
        &mut self.brokers[id.broker].renewals[id.process][id.slot]
    }

    fn receive(&mut self, replica: usize, id: RenewalId, config: &Config) -> Option<()> {
        let renewal = (*self.renewal(id))?;
        // A leader that cannot prove its leadership would only track a lease that it never grants.
        let may_grant = self.is_current(replica) || config.fault.empowers_deposed_leader();
        let tracker = self.replicas[replica].tracker.as_mut()?;
        let before = *tracker;
        if may_grant && (renewal.grant.is_none() || config.proofs_late) {
            tracker.renew(id, config);
        }
        (*tracker != before).then_some(())
    }

    fn prove(&mut self, replica: usize, id: RenewalId, config: &Config) -> Option<()> {
        let skips_quorum = config.has(Fault::NoQuorum);
        let early = config.has(Fault::LaterProofCounts) && self.can_prove(replica);
        if config.proofs_late || !(self.is_current(replica) || skips_quorum || early) {
            return None;
        }
        let is_fenced = self.brokers[id.broker].fencing != ModelFencing::Unfenced;
        if is_fenced && !config.has(Fault::FencedNodeGetsLease) {
            return None;
        }
        let tracker = self.replicas[replica].tracker.as_mut()?;
        let commit = tracker.proven;
        let granted = tracker.proved(id, commit);
        granted.then(|| self.granted(id, commit))
    }

    /// Puts a grant in flight to the broker.
    fn granted(&mut self, id: RenewalId, commit: SmallInt) {
        let renewal = self.renewal(id);
        match renewal {
            Some(renewal) if id.process == 0 => {
                renewal.grant = Some(renewal.grant.map_or(commit, |other| other.min(commit)));
            }
            // No process is waiting for this grant.
            _ => *renewal = None,
        }
    }

    fn begin(&mut self, replica: usize) -> Option<()> {
        let leads = self.replicas[replica].leads;
        let tracker = self.replicas[replica].tracker.as_mut()?;
        if !leads || tracker.stale || tracker.proof.is_some() || tracker.queue == 0 {
            return None;
        }
        let batch = std::mem::take(&mut tracker.queue);
        tracker.proof = Some(PendingProof { batch, commit: tracker.proven, confirmed: false });
        Some(())
    }

    fn confirm(&mut self, replica: usize) -> Option<()> {
        let can_prove = self.is_current(replica);
        let proof = self.replicas[replica].tracker.as_mut()?.proof.as_mut()?;
        (can_prove && !proof.confirmed).then(|| proof.confirmed = true)
    }

    fn finish(&mut self, replica: usize) -> Option<()> {
        let tracker = self.replicas[replica].tracker.as_mut()?;
        let proof = tracker.proof.take_if(|proof| proof.confirmed)?;
        for id in RenewalId::all().filter(|id| proof.batch & id.bit() != 0) {
            let tracker = self.replicas[replica].tracker.as_mut()?;
            if tracker.proved(id, proof.commit) {
                self.granted(id, proof.commit);
            }
        }
        Some(())
    }

    fn fail(&mut self, replica: usize) -> Option<()> {
        let tracker = self.replicas[replica].tracker.as_mut()?;
        let batch = match tracker.proof {
            Some(proof) if proof.confirmed => return None,
            Some(proof) => proof.batch,
            None if tracker.queue == 0 => return None,
            None => std::mem::take(&mut tracker.queue),
        };
        tracker.proof = None;
        for id in RenewalId::all().filter(|id| batch & id.bit() != 0) {
            tracker.process(id).pending[id.slot] = 0;
        }
        Some(())
    }

    fn grant(&mut self, at: usize, slot: usize, config: &Config) -> Option<()> {
        let broker = &mut self.brokers[at];
        let renewal = broker.renewals[0][slot]?;
        if renewal.grant? > broker.view && !config.has(Fault::GrantOvertakes) {
            return None;
        }
        let left = match config.fault {
            Fault::FreshFromReceipt => config.broker_ticks(config.lag_max),
            _ => renewal.left,
        };
        broker.fresh = broker.fresh.max(left);
        broker.unnoticed = config.has(Fault::TimerOnly);
        broker.renewals[0][slot] = None;
        self.forget(RenewalId { broker: at, process: 0, slot });
        Some(())
    }

    fn lapse(&mut self, broker: usize) -> Option<()> {
        let broker = &mut self.brokers[broker];
        (broker.unnoticed && broker.fresh == 0).then(|| broker.unnoticed = false)
    }

    fn restart(&mut self, at: usize, farewell: bool, config: &Config) {
        let before = self.brokers[at];
        let broker = &mut self.brokers[at];
        *broker = Default::default();
        broker.history = before.history;
        broker.last_ack = Some((before.swept, farewell));
        broker.renewals[1] = before.renewals[0];
        if config.has(Fault::ProcessesOverlap) {
            broker.overlap = (before.swept, before.fresh);
        }
        if config.has(Fault::GrantOfAnotherProcess) {
            // The new process has not sent this renewal yet.
            let unsent = |renewal: SentRenewal| SentRenewal { left: 0, ..renewal };
            broker.renewals[0] = before.renewals[0].map(|renewal| renewal.map(unsent));
        }
        self.trackers().for_each(|tracker| tracker.next_process(at));
    }

    fn last_ack(&mut self, broker: usize, replica: usize, config: &Config) -> Option<()> {
        let (acked, farewell) = self.brokers[broker].last_ack?;
        let tracker = self.replicas[replica].tracker.as_mut()?;
        tracker.acknowledge(broker, 1, acked, farewell, config);
        Some(())
    }

    fn exit(&mut self, broker: usize) {
        let broker = &mut self.brokers[broker];
        broker.exited = true;
        broker.fresh = 0;
    }

    fn report_exit(&mut self, broker: usize, evidence: ExitEvidence, config: &Config) -> Option<()> {
        let is_accepted = match evidence {
            ExitEvidence::Name => config.has(Fault::TrustsNames),
            ExitEvidence::Copy => config.has(Fault::TrustsCopies),
            ExitEvidence::Original => self.brokers[broker].exited || config.has(Fault::LockReleasedEarly),
        };
        let can_commit = (0..REPLICAS).any(|replica| self.can_prove(replica));
        (is_accepted && can_commit).then(|| self.brokers[broker].removed = true)
    }

    fn begin_settling(&mut self, replica: usize) -> Option<()> {
        let can_prove = self.can_prove(replica);
        let settling = &mut self.replicas[replica].settling;
        (can_prove && settling.is_none()).then(|| *settling = Some(self.log))
    }

    fn record_proof(&mut self, replica: usize) -> Option<()> {
        let replica = &mut self.replicas[replica];
        let tracker = replica.tracker.as_mut()?;
        tracker.floor = tracker.floor.min(replica.settling.take()?);
        Some(())
    }
}
