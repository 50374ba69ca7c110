//! A randomized model of brokers and leaders. The network loses, delays and reorders messages, and clocks
//! drift within the margin.
//!
//! The invariant: once the fence of a revision is complete, no process whose view lacks that revision may
//! serve. In addition, a serving node that delays a fence is due a notice, and a node that owes nothing is not.
//!
//! The model runs the real code in `leases.rs`, `incarnation.rs`, `terms.rs`, `fence.rs` and `notices.rs`, and
//! simulates the brokers.
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use revoq_credentials::LeaseGracePeriod;

use super::{
    BrokerNodeRow, FenceStatus, IncarnationId, LeadershipProof, LeaseGrant, LeaseRenewal, LeaseTerms,
    LeaseTracker, MonotonicTime, NOTICE_DELAY_MAX, NoticeSchedule, RenewalBatch, RevisionAck,
    SessionCutReport,
};

const REPLICAS: usize = 3;
const BROKERS: usize = 2;

/// One step of a random walk.
#[derive(Clone, Copy, Debug)]
pub(super) enum ModelAction {
    AdvanceTime(u16),
    Commit,
    ChangeTerms(u8, u8),
    Apply(usize),
    Elect(usize),
    /// A process exits, with or without a farewell, and the next one starts.
    Restart(usize, bool),
    /// A new broker joins the cluster.
    Join(usize),
    Events(usize, u8),
    Renew(usize),
    /// With cuts, even a repeated acknowledgement counts as new.
    Acknowledge(usize, bool),
    Deliver(u8, usize),
    BeginProof(usize),
    Prove(u8),
    FinishProof(u8),
    Grant(u8),
    /// A renewal is sent, proven and granted without delay.
    Lease(usize, usize),
    /// The leader proves its leadership and reads the node rows.
    Settle(usize),
    Fence(usize, u8),
}

/// Generates random walks.
pub(super) fn actions() -> impl Strategy<Value = Vec<ModelAction>> {
    let broker = || 0..BROKERS;
    let replica = || 0..REPLICAS;
    let action = prop_oneof![
        5 => (1..6_000_u16).prop_map(ModelAction::AdvanceTime),
        3 => Just(ModelAction::Commit),
        1 => (1..5_u8, 0..8_u8).prop_map(|(lease, grace)| ModelAction::ChangeTerms(lease, grace)),
        3 => replica().prop_map(ModelAction::Apply),
        1 => replica().prop_map(ModelAction::Elect),
        1 => (broker(), any::<bool>()).prop_map(|(b, farewell)| ModelAction::Restart(b, farewell)),
        2 => broker().prop_map(ModelAction::Join),
        3 => (broker(), any::<u8>()).prop_map(|(b, n)| ModelAction::Events(b, n)),
        4 => broker().prop_map(ModelAction::Renew),
        3 => (broker(), any::<bool>()).prop_map(|(b, has_cuts)| ModelAction::Acknowledge(b, has_cuts)),
        6 => (any::<u8>(), replica()).prop_map(|(n, r)| ModelAction::Deliver(n, r)),
        5 => replica().prop_map(ModelAction::BeginProof),
        5 => any::<u8>().prop_map(ModelAction::Prove),
        5 => any::<u8>().prop_map(ModelAction::FinishProof),
        5 => any::<u8>().prop_map(ModelAction::Grant),
        4 => (broker(), replica()).prop_map(|(b, r)| ModelAction::Lease(b, r)),
        3 => replica().prop_map(ModelAction::Settle),
        6 => (replica(), any::<u8>()).prop_map(|(r, n)| ModelAction::Fence(r, n)),
    ];
    vec(action, 20..220)
}

/// A deliberately injected bug, to show that the walks would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedFault {
    None,
    /// Leases are granted without a quorum.
    NoProof,
    /// A grant is delivered before the events that it requires.
    GrantOvertakes,
    /// A new leader does not presume that nodes hold leases.
    NothingPresumed,
    /// The broker's clock runs slow by more than the margin.
    SlowClock,
    /// A deposed leader evaluates fences for revisions that it applied after losing leadership.
    LateDeposed,
    /// The leader forgets the past terms that brokers with an old view still use.
    TermsForgotten,
    /// A node's row overstates the revision at which it joined.
    JoinedTooLate,
}

/// A clock that starts at `offset` milliseconds and runs at `rate` thousandths of real time.
#[derive(Clone, Copy, Debug)]
struct DriftingClock {
    offset: u64,
    rate: u64,
}

impl DriftingClock {
    fn read(self, true_ms: u64) -> MonotonicTime {
        Duration::from_micros(self.offset * 1_000 + true_ms * self.rate)
    }
}

#[derive(Debug)]
struct ModelBroker {
    clock: DriftingClock,
    /// The revision at which the broker joined. The first broker exists from the start.
    joined: Option<u64>,
    incarnation: u8,
    view: u64,
    sequence: u64,
    /// When each `Renew` was sent.
    sent: Vec<MonotonicTime>,
    fresh_until: Option<MonotonicTime>,
}

#[derive(Clone, Debug)]
enum BrokerMessage {
    Renewal(LeaseRenewal),
    Ack(RevisionAck),
}

struct ModelReplica {
    clock: DriftingClock,
    leases: LeaseTracker,
    notices: NoticeSchedule,
    applied: u64,
    is_leader: bool,
}

pub(super) struct ModelState {
    fault: InjectedFault,
    now: u64,
    term: u64,
    /// The leader of `term`.
    leader: Option<usize>,
    /// The lease terms in effect at each revision. The length is the commit index.
    log: Vec<LeaseTerms>,
    replicas: Vec<ModelReplica>,
    brokers: Vec<ModelBroker>,
    network: Vec<BrokerMessage>,
    proofs: Vec<(usize, RenewalBatch, Option<LeadershipProof>)>,
    grants: Vec<LeaseGrant>,
    pub(super) fenced: u64,
    /// How often a node had to be due a notice, and how often it had to be spared.
    pub(super) noticed: u32,
    pub(super) spared: u32,
}

fn terms(lease: u8, grace: u8) -> LeaseTerms {
    let grace = if grace == 7 {
        LeaseGracePeriod::Never
    } else {
        LeaseGracePeriod::Bounded(Duration::from_secs(grace.into()))
    };
    LeaseTerms { lease: Duration::from_secs(lease.into()), grace }
}

impl ModelState {
    pub(super) fn new(fault: InjectedFault) -> ModelState {
        let first = terms(2, 3);
        let clock = |n: usize, rate| DriftingClock { offset: 1_000 * n as u64, rate };
        let replica = |n: usize| ModelReplica {
            clock: clock(n + 5, 995 + 5 * n as u64),
            leases: LeaseTracker::new(first),
            notices: NoticeSchedule::default(),
            applied: 1,
            is_leader: false,
        };
        let slow = if fault == InjectedFault::SlowClock { 800 } else { 996 };
        let broker = |n: usize| ModelBroker {
            clock: clock(n, if n == 0 { slow } else { 1_004 }),
            joined: (n == 0).then_some(1),
            incarnation: 0,
            view: 0,
            sequence: 0,
            sent: Vec::new(),
            fresh_until: None,
        };
        ModelState {
            fault,
            now: 0,
            term: 0,
            leader: None,
            log: vec![first],
            replicas: (0..REPLICAS).map(replica).collect(),
            brokers: (0..BROKERS).map(broker).collect(),
            network: Vec::new(),
            proofs: Vec::new(),
            grants: Vec::new(),
            fenced: 0,
            noticed: 0,
            spared: 0,
        }
    }

    fn commit(&self) -> u64 {
        self.log.len() as u64
    }

    fn terms_at(&self, revision: u64) -> LeaseTerms {
        let at = usize::try_from(revision.max(1)).expect("fits in usize") - 1;
        self.log[at]
    }

    fn append(&mut self, terms: LeaseTerms) {
        if self.leader.is_some() {
            self.log.push(terms);
        }
    }

    pub(super) fn step(&mut self, action: ModelAction) {
        match action {
            ModelAction::AdvanceTime(ms) => self.now += u64::from(ms),
            ModelAction::Commit => self.append(self.terms_at(self.commit())),
            ModelAction::ChangeTerms(lease, grace) => self.append(terms(lease, grace)),
            ModelAction::Apply(replica) => self.apply(replica),
            ModelAction::Elect(replica) => self.elect(replica),
            ModelAction::Restart(broker, farewell) => {
                if farewell {
                    self.network
                        .push(BrokerMessage::Ack(RevisionAck { farewell, ..self.ack(broker, false) }));
                }
                let broker = &mut self.brokers[broker];
                broker.incarnation += 1;
                broker.view = 0;
                broker.sequence = 0;
                broker.sent = Vec::new();
                broker.fresh_until = None;
            }
            ModelAction::Join(broker) => self.join(broker),
            ModelAction::Events(broker, n) => {
                let upto = 1 + u64::from(n) % self.commit();
                let broker = &mut self.brokers[broker];
                broker.view = broker.view.max(upto);
            }
            ModelAction::Renew(broker) => self.renew(broker),
            ModelAction::Acknowledge(broker, has_cuts) => {
                self.network.push(BrokerMessage::Ack(self.ack(broker, has_cuts)));
            }
            ModelAction::Deliver(n, replica) => self.deliver(n, replica),
            ModelAction::BeginProof(replica) => {
                if let Some(batch) = self.replicas[replica].leases.begin_proof() {
                    self.proofs.push((replica, batch, None));
                }
            }
            ModelAction::Prove(n) => self.prove(n),
            ModelAction::FinishProof(n) => self.finish_proof(n),
            ModelAction::Grant(n) => self.grant(n),
            ModelAction::Lease(broker, replica) => self.lease(broker, replica),
            ModelAction::Settle(replica) => self.settle(replica),
            ModelAction::Fence(replica, n) => self.fence(replica, n),
        }
        if let Some(leader) = self.leader {
            self.check_notices(leader, self.replicas[leader].applied);
        }
    }

    fn apply(&mut self, replica: usize) {
        let log = &self.log;
        let now = self.now;
        let replica = &mut self.replicas[replica];
        let now = replica.clock.read(now);
        while replica.applied < log.len() as u64 {
            let terms = log[usize::try_from(replica.applied).expect("fits in usize")];
            replica.applied += 1;
            if self.fault != InjectedFault::TermsForgotten {
                replica.leases.set_terms(now, replica.applied, terms);
            } else if replica.leases.terms.current() != terms {
                replica.leases.terms = super::terms::LeaseTermsHistory::new(terms);
            }
        }
        let late = if self.fault == InjectedFault::JoinedTooLate { 20 } else { 0 };
        let row = |(node, broker): (usize, &ModelBroker)| {
            let joined = broker.joined.filter(|joined| *joined <= replica.applied)?;
            Some(BrokerNodeRow {
                node: node as u64,
                name: node.to_string(),
                joined: joined + late,
                fence: None,
            })
        };
        let rows: Vec<BrokerNodeRow> = self.brokers.iter().enumerate().filter_map(row).collect();
        replica.leases.rows(now, replica.applied, rows);
    }

    fn elect(&mut self, replica: usize) {
        let unchanged = self.terms_at(self.commit());
        self.term += 1;
        self.leader = Some(replica);
        self.log.push(unchanged);
        let elected = &mut self.replicas[replica];
        elected.is_leader = true;
        let now = elected.clock.read(self.now);
        elected.leases.elected(now, self.term);
        if self.fault == InjectedFault::NothingPresumed {
            elected.leases.nodes.values_mut().for_each(|node| node.presumed = false);
        }
    }

    fn join(&mut self, number: usize) {
        if self.leader.is_some() && self.brokers[number].joined.is_none() {
            self.append(self.terms_at(self.commit()));
            self.brokers[number].joined = Some(self.commit());
        }
    }

    fn renew(&mut self, number: usize) {
        let broker = &mut self.brokers[number];
        let incarnation = IncarnationId([broker.incarnation; 16]);
        self.network.push(BrokerMessage::Renewal(LeaseRenewal {
            node: number as u64,
            incarnation,
            sequence: broker.sequence,
        }));
        broker.sent.push(broker.clock.read(self.now));
        broker.sequence += 1;
    }

    fn ack(&self, number: usize, has_cuts: bool) -> RevisionAck {
        let broker = &self.brokers[number];
        let cut = SessionCutReport { revision: broker.view, sessions: 1, gate: Duration::ZERO };
        RevisionAck {
            node: number as u64,
            incarnation: IncarnationId([broker.incarnation; 16]),
            revision: broker.view,
            sessions: None,
            cuts: has_cuts.then_some(cut).into_iter().collect(),
            farewell: false,
        }
    }

    /// Delivers a message to a replica. The message stays in the network, so it can be delivered again later.
    fn deliver(&mut self, n: u8, replica: usize) {
        if self.network.is_empty() {
            return;
        }
        let message = self.network[usize::from(n) % self.network.len()].clone();
        let replica = &mut self.replicas[replica];
        let now = replica.clock.read(self.now);
        match message {
            BrokerMessage::Renewal(renewal) => _ = replica.leases.renew(now, renewal),
            BrokerMessage::Ack(ack) => _ = replica.leases.acknowledge(now, ack),
        }
    }

    fn prove(&mut self, n: u8) {
        let count = self.proofs.len();
        let commit = self.commit();
        let leader = self.leader;
        let Some((replica, batch, proof)) = self.proofs.get_mut(usize::from(n) % count.max(1)) else {
            return;
        };
        let is_leader = leader == Some(*replica) && batch.term == self.term;
        if is_leader {
            *proof = Some(LeadershipProof { term: batch.term, commit });
        } else if self.fault == InjectedFault::NoProof {
            *proof = Some(LeadershipProof { term: batch.term, commit: self.replicas[*replica].applied });
        }
    }

    fn finish_proof(&mut self, n: u8) {
        if self.proofs.is_empty() {
            return;
        }
        let (replica, batch, proof) = self.proofs.swap_remove(usize::from(n) % self.proofs.len());
        let leases = &mut self.replicas[replica].leases;
        match proof {
            Some(proof) => self.grants.extend(leases.complete_proof(&batch, proof)),
            None => leases.fail_proof(&batch),
        }
    }

    fn grant(&mut self, n: u8) {
        if self.grants.is_empty() {
            return;
        }
        let grant = self.grants[usize::from(n) % self.grants.len()];
        let number = usize::try_from(grant.renewal.node).expect("fits in usize");
        let broker = &mut self.brokers[number];
        let same = grant.renewal.incarnation == IncarnationId([broker.incarnation; 16]);
        let events_first = broker.view >= grant.commit || self.fault == InjectedFault::GrantOvertakes;
        if same && events_first {
            let sent = broker.sent[usize::try_from(grant.renewal.sequence).expect("fits in usize")];
            broker.fresh_until = broker.fresh_until.max(Some(sent + grant.lease));
        }
    }

    fn lease(&mut self, broker: usize, replica: usize) {
        self.renew(broker);
        let last = |len: usize| u8::try_from(len.saturating_sub(1) % 256).expect("below 256");
        if self.network.len() > 256 {
            return;
        }
        self.deliver(last(self.network.len()), replica);
        let Some(batch) = self.replicas[replica].leases.begin_proof() else { return };
        self.proofs.push((replica, batch, None));
        self.prove(last(self.proofs.len()));
        self.finish_proof(last(self.proofs.len()));
        if self.grants.len() <= 256 {
            self.grant(last(self.grants.len()));
        }
    }

    fn settle(&mut self, replica: usize) {
        if self.leader == Some(replica) {
            let proof = LeadershipProof { term: self.term, commit: self.commit() };
            self.replicas[replica].leases.record_proof(proof);
            self.apply(replica);
        }
    }

    fn fence(&mut self, number: usize, n: u8) {
        let replica = &self.replicas[number];
        let revision = if n.is_multiple_of(2) { replica.applied } else { 1 + u64::from(n) % replica.applied };
        let now = replica.clock.read(self.now);
        let bounded = replica
            .leases
            .fence(now, revision, revision)
            .iter()
            .all(|line| !matches!(line.status, FenceStatus::Unconfirmed { .. }));
        let covers = match self.fault {
            InjectedFault::LateDeposed => replica.leases.settled(),
            _ => replica.leases.covers(revision),
        };
        if replica.is_leader && covers && bounded && replica.leases.pending_nodes(now, revision).nodes == 0 {
            self.fenced = self.fenced.max(revision);
        }
        self.check_notices(number, revision);
    }

    /// Compares a settled leader's notices with its fence of `target`, if nothing further arrives.
    fn check_notices(&mut self, replica: usize, target: u64) {
        if self.fault != InjectedFault::None || !self.replicas[replica].leases.settled() {
            return;
        }
        let serving: Vec<bool> = self.brokers.iter().map(|broker| self.is_serving(broker)).collect();
        let ModelReplica { clock, leases, notices, .. } = &mut self.replicas[replica];
        let now = clock.read(self.now);
        let due_now = notices.check(now, leases, target, |_| Some(Duration::ZERO)).nodes;
        let due_later = notices.clone().check(now + NOTICE_DELAY_MAX, leases, target, |_| Some(now)).nodes;
        for line in leases.fence(now, target, target) {
            let number = usize::try_from(line.node).expect("fits in usize");
            let node = &leases.nodes[&line.node];
            // Otherwise the fence waits for the lease of an earlier process, or for a proof.
            let owes_ack = node.presumed || line.received.is_none() || self.brokers[number].view < target;
            let has_renewed = now <= node.last_request + leases.terms.current().lease / 3;
            if matches!(line.status, FenceStatus::Waiting { .. }) && serving[number] && owes_ack {
                assert!(due_later.contains(&line.node), "no notice for {target}: {node:?}");
                self.noticed += 1;
            } else if line.status == FenceStatus::Confirmed && !node.presumed && has_renewed {
                assert!(!due_now.contains(&line.node), "a needless notice for {target}: {node:?}");
                self.spared += 1;
            }
        }
    }

    fn is_serving(&self, broker: &ModelBroker) -> bool {
        broker.fresh_until.is_some_and(|end| match self.terms_at(broker.view).grace {
            LeaseGracePeriod::Bounded(grace) => broker.clock.read(self.now) < end + grace,
            LeaseGracePeriod::Never => true,
        })
    }

    /// Returns a broker that may still serve a client that a completed fence reported as cut.
    pub(super) fn violation(&self) -> Option<usize> {
        self.brokers.iter().position(|broker| self.is_serving(broker) && broker.view < self.fenced)
    }
}
