//! A randomized model of brokers and leaders. The network loses, delays and reorders messages, and clocks
//! drift within the margin.
//!
//! The invariant: once the fence of a revision is complete, no process whose view lacks that revision may
//! serve.
//!
//! The model runs the real code in `leases.rs`, `incarnation.rs`, `terms.rs` and `fence.rs`, and simulates
//! the brokers.
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use revoq_credentials::StaleGrace;

use super::{Acknowledgement, Batch, Granted, IncarnationId, Leases, Moment, NodeRow, Proof, Renewal, Terms};

const REPLICAS: usize = 3;
const BROKERS: usize = 2;

/// One step of a random walk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    AdvanceTime(u16),
    Commit,
    ChangeTerms(u8, u8),
    Apply(usize),
    Elect(usize),
    Restart(usize),
    /// A new broker joins the cluster.
    Join(usize),
    Events(usize, u8),
    Renew(usize),
    Acknowledge(usize),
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
pub(super) fn actions() -> impl Strategy<Value = Vec<Action>> {
    let broker = || 0..BROKERS;
    let replica = || 0..REPLICAS;
    let action = prop_oneof![
        5 => (1..6_000_u16).prop_map(Action::AdvanceTime),
        3 => Just(Action::Commit),
        1 => (1..5_u8, 0..8_u8).prop_map(|(lease, grace)| Action::ChangeTerms(lease, grace)),
        3 => replica().prop_map(Action::Apply),
        1 => replica().prop_map(Action::Elect),
        1 => broker().prop_map(Action::Restart),
        2 => broker().prop_map(Action::Join),
        3 => (broker(), any::<u8>()).prop_map(|(b, n)| Action::Events(b, n)),
        4 => broker().prop_map(Action::Renew),
        3 => broker().prop_map(Action::Acknowledge),
        6 => (any::<u8>(), replica()).prop_map(|(n, r)| Action::Deliver(n, r)),
        5 => replica().prop_map(Action::BeginProof),
        5 => any::<u8>().prop_map(Action::Prove),
        5 => any::<u8>().prop_map(Action::FinishProof),
        5 => any::<u8>().prop_map(Action::Grant),
        4 => (broker(), replica()).prop_map(|(b, r)| Action::Lease(b, r)),
        3 => replica().prop_map(Action::Settle),
        6 => (replica(), any::<u8>()).prop_map(|(r, n)| Action::Fence(r, n)),
    ];
    vec(action, 20..220)
}

/// A deliberately injected bug, to show that the walks would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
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
struct Clock {
    offset: u64,
    rate: u64,
}

impl Clock {
    fn read(self, true_ms: u64) -> Moment {
        Duration::from_micros(self.offset * 1_000 + true_ms * self.rate)
    }
}

#[derive(Debug)]
struct Broker {
    clock: Clock,
    /// The revision at which the broker joined. The first broker exists from the start.
    joined: Option<u64>,
    incarnation: u8,
    view: u64,
    sequence: u64,
    /// When each `Renew` was sent.
    sent: Vec<Moment>,
    fresh_until: Option<Moment>,
}

#[derive(Clone, Debug)]
enum Message {
    Renewal(Renewal),
    Ack(Acknowledgement),
}

struct Replica {
    clock: Clock,
    leases: Leases,
    applied: u64,
    is_leader: bool,
}

pub(super) struct World {
    fault: Fault,
    now: u64,
    term: u64,
    /// The leader of `term`.
    leader: Option<usize>,
    /// The lease terms in effect at each revision. The length is the commit index.
    log: Vec<Terms>,
    replicas: Vec<Replica>,
    brokers: Vec<Broker>,
    network: Vec<Message>,
    proofs: Vec<(usize, Batch, Option<Proof>)>,
    grants: Vec<Granted>,
    pub(super) fenced: u64,
}

fn terms(lease: u8, grace: u8) -> Terms {
    let grace =
        if grace == 7 { StaleGrace::Never } else { StaleGrace::Bounded(Duration::from_secs(grace.into())) };
    Terms { lease: Duration::from_secs(lease.into()), grace }
}

impl World {
    pub(super) fn new(fault: Fault) -> World {
        let first = terms(2, 3);
        let clock = |n: usize, rate| Clock { offset: 1_000 * n as u64, rate };
        let replica = |n: usize| Replica {
            clock: clock(n + 5, 995 + 5 * n as u64),
            leases: Leases::new(first),
            applied: 1,
            is_leader: false,
        };
        let slow = if fault == Fault::SlowClock { 800 } else { 996 };
        let broker = |n: usize| Broker {
            clock: clock(n, if n == 0 { slow } else { 1_004 }),
            joined: (n == 0).then_some(1),
            incarnation: 0,
            view: 0,
            sequence: 0,
            sent: Vec::new(),
            fresh_until: None,
        };
        World {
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
        }
    }

    fn commit(&self) -> u64 {
        self.log.len() as u64
    }

    fn terms_at(&self, revision: u64) -> Terms {
        let at = usize::try_from(revision.max(1)).expect("fits in usize") - 1;
        self.log[at]
    }

    fn append(&mut self, terms: Terms) {
        if self.leader.is_some() {
            self.log.push(terms);
        }
    }

    pub(super) fn step(&mut self, action: Action) {
        match action {
            Action::AdvanceTime(ms) => self.now += u64::from(ms),
            Action::Commit => self.append(self.terms_at(self.commit())),
            Action::ChangeTerms(lease, grace) => self.append(terms(lease, grace)),
            Action::Apply(replica) => self.apply(replica),
            Action::Elect(replica) => self.elect(replica),
            Action::Restart(broker) => {
                let broker = &mut self.brokers[broker];
                (broker.incarnation, broker.view, broker.sequence) = (broker.incarnation + 1, 0, 0);
                (broker.sent, broker.fresh_until) = (Vec::new(), None);
            }
            Action::Join(broker) => self.join(broker),
            Action::Events(broker, n) => {
                let upto = 1 + u64::from(n) % self.commit();
                let broker = &mut self.brokers[broker];
                broker.view = broker.view.max(upto);
            }
            Action::Renew(broker) => self.renew(broker),
            Action::Acknowledge(broker) => self.acknowledge(broker),
            Action::Deliver(n, replica) => self.deliver(n, replica),
            Action::BeginProof(replica) => {
                if let Some(batch) = self.replicas[replica].leases.begin_proof() {
                    self.proofs.push((replica, batch, None));
                }
            }
            Action::Prove(n) => self.prove(n),
            Action::FinishProof(n) => self.finish_proof(n),
            Action::Grant(n) => self.grant(n),
            Action::Lease(broker, replica) => self.lease(broker, replica),
            Action::Settle(replica) => self.settle(replica),
            Action::Fence(replica, n) => self.fence(replica, n),
        }
    }

    fn apply(&mut self, replica: usize) {
        let (log, now) = (&self.log, self.now);
        let replica = &mut self.replicas[replica];
        let now = replica.clock.read(now);
        while replica.applied < log.len() as u64 {
            let terms = log[usize::try_from(replica.applied).expect("fits in usize")];
            replica.applied += 1;
            if self.fault != Fault::TermsForgotten {
                replica.leases.set_terms(now, replica.applied, terms);
            } else if replica.leases.terms.current() != terms {
                replica.leases.terms = super::terms::TermsHistory::new(terms);
            }
        }
        let late = if self.fault == Fault::JoinedTooLate { 20 } else { 0 };
        let row = |(node, broker): (usize, &Broker)| {
            let joined = broker.joined.filter(|joined| *joined <= replica.applied)?;
            Some(NodeRow { node: node as u64, name: node.to_string(), joined: joined + late })
        };
        let rows: Vec<NodeRow> = self.brokers.iter().enumerate().filter_map(row).collect();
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
        if self.fault == Fault::NothingPresumed {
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
        self.network.push(Message::Renewal(Renewal {
            node: number as u64,
            incarnation,
            sequence: broker.sequence,
        }));
        broker.sent.push(broker.clock.read(self.now));
        broker.sequence += 1;
    }

    fn acknowledge(&mut self, number: usize) {
        let broker = &self.brokers[number];
        self.network.push(Message::Ack(Acknowledgement {
            node: number as u64,
            incarnation: IncarnationId([broker.incarnation; 16]),
            revision: broker.view,
            sessions: None,
            cuts: Vec::new(),
            farewell: false,
        }));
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
            Message::Renewal(renewal) => _ = replica.leases.renew(now, renewal),
            Message::Ack(ack) => _ = replica.leases.acknowledge(now, ack),
        }
    }

    fn prove(&mut self, n: u8) {
        let (count, commit, leader) = (self.proofs.len(), self.commit(), self.leader);
        let Some((replica, batch, proof)) = self.proofs.get_mut(usize::from(n) % count.max(1)) else {
            return;
        };
        let is_leader = leader == Some(*replica) && batch.term == self.term;
        if is_leader {
            *proof = Some(Proof { term: batch.term, commit });
        } else if self.fault == Fault::NoProof {
            *proof = Some(Proof { term: batch.term, commit: self.replicas[*replica].applied });
        }
    }

    fn finish_proof(&mut self, n: u8) {
        if self.proofs.is_empty() {
            return;
        }
        let (replica, batch, proof) = self.proofs.swap_remove(usize::from(n) % self.proofs.len());
        let leases = &mut self.replicas[replica].leases;
        match proof {
            Some(proof) => self.grants.extend(leases.proved(&batch, proof)),
            None => leases.failed(&batch),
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
        let events_first = broker.view >= grant.commit || self.fault == Fault::GrantOvertakes;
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
            let proof = Proof { term: self.term, commit: self.commit() };
            self.replicas[replica].leases.led(proof);
            self.apply(replica);
        }
    }

    fn fence(&mut self, replica: usize, n: u8) {
        let replica = &self.replicas[replica];
        let revision = if n.is_multiple_of(2) { replica.applied } else { 1 + u64::from(n) % replica.applied };
        let now = replica.clock.read(self.now);
        let bounded = replica
            .leases
            .fence(now, revision, revision)
            .iter()
            .all(|line| !matches!(line.standing, super::Standing::Unconfirmed { .. }));
        let covers = match self.fault {
            Fault::LateDeposed => replica.leases.settled(),
            _ => replica.leases.covers(revision),
        };
        if replica.is_leader && covers && bounded && replica.leases.waiting(now, revision).nodes == 0 {
            self.fenced = self.fenced.max(revision);
        }
    }

    /// Returns a broker that may still serve a client that a completed fence reported as cut.
    pub(super) fn violation(&self) -> Option<usize> {
        self.brokers.iter().position(|broker| {
            let now = broker.clock.read(self.now);
            let serving = broker.fresh_until.is_some_and(|end| match self.terms_at(broker.view).grace {
                StaleGrace::Bounded(grace) => now < end + grace,
                StaleGrace::Never => true,
            });
            serving && broker.view < self.fenced
        })
    }
}
