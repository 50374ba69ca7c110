//! A simulated control-plane replica: its log, state machine, leases, and streams to brokers and peers.
//!
//! It uses the real `revoq_state::apply` and `revoq_lease::LeaseTracker`, and drives them in the same
//! order as control-plane/replica. Each file names the code that it models.

mod feed;
mod fences;
mod keeper;
mod leader_requests;
mod machine;
mod notices;
mod outbound;
mod process;
mod relay;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::Fingerprint;
use revoq_lease::RenewalBatch;

pub(crate) use feed::FeedReadResult;
pub(crate) use fences::PendingFence;
use keeper::LeaseKeeper;
use leader_requests::{LeaderRequest, LeaderRequestOrigin, PendingProposal, ReadBarrier, ReplyTarget};
pub(crate) use machine::{CommandResult, SUCCESSOR_ACTOR, StateMachine, StateSnapshot};
use notices::NoticeSender;
use relay::LeaderRelay;
use watchers::BrokerWatcher;

use crate::clock::{SimulatedClock, SimulatedTime};
use crate::engine::{SimulationEngine, SimulationEvent};
use crate::fault::InjectedFault;
use crate::packet::{NetworkPacket, RpcRequest, RpcResponse, SimAddress, StreamMessage, TimerEvent};
use crate::raft::{LeadershipStatus, RaftLog, RaftMember};

#[derive(Debug)]
pub(crate) struct SimulatedReplica {
    pub(crate) slot: u8,
    pub(crate) clock: SimulatedClock,
    pub(crate) raft: RaftMember,
    pub(crate) machine: StateMachine,
    pub(crate) keeper: LeaseKeeper,
    relay: LeaderRelay,
    notices: NoticeSender,
    /// The brokers' watch streams by stream ID, and the stream ID of each node.
    watchers: BTreeMap<u64, BrokerWatcher>,
    stream_of: BTreeMap<u64, u64>,
    /// The relay streams of other replicas, while this one is the leader.
    relay_streams: BTreeSet<u64>,
    requests: BTreeMap<u64, LeaderRequest>,
    /// The ID of the request that each call to the leader belongs to.
    calls: BTreeMap<u64, u64>,
    /// Pending proposals by log index.
    proposals: BTreeMap<u64, PendingProposal>,
    read_barriers: Vec<ReadBarrier>,
    /// Leadership proofs in flight.
    reads: BTreeMap<u64, LeadershipProofPurpose>,
    /// Certificates whose use brokers have reported, but which is not in the log yet.
    used: BTreeSet<Fingerprint>,
    /// The last index that was reported to the oracle as committed.
    reported_committed: u64,
    applying: bool,
    raft_timer: SimulatedTime,
    noticed: LeadershipStatus,
    /// The address that each member last sent from. A replica that has just joined has no other way to reach
    /// the members.
    sender_addresses: BTreeMap<u64, SimAddress>,
}

/// The reason for a leadership proof.
#[derive(Debug)]
enum LeadershipProofPurpose {
    Grants(RenewalBatch),
    /// Lets the keeper serve `revision`, either for a fence or after an election.
    Settle {
        revision: u64,
        fence: Option<u64>,
    },
    Index(ReplyTarget),
    Notices {
        check: u64,
        nodes: Vec<u64>,
    },
}

impl SimulatedReplica {
    /// Creates a replica from a snapshot, with a log that starts after it.
    pub(crate) fn new(
        slot: u8,
        id: u64,
        clock: SimulatedClock,
        snapshot: &Rc<StateSnapshot>,
        engine: &SimulationEngine,
    ) -> SimulatedReplica {
        // `SkippedWrite` affects a single replica, so that its digest differs from the others.
        let fault = engine.fault.filter(|fault| *fault != InjectedFault::SkippedWrite || slot == 1);
        let log = RaftLog::new(snapshot.at, Rc::clone(&snapshot.members));
        SimulatedReplica {
            slot,
            clock,
            raft: RaftMember::new(id, log, fault),
            machine: StateMachine::new(snapshot, engine.plan.ring, engine.plan.changes_kept, fault),
            keeper: LeaseKeeper::new(&engine.plan),
            relay: LeaderRelay::default(),
            notices: NoticeSender::default(),
            watchers: BTreeMap::new(),
            stream_of: BTreeMap::new(),
            relay_streams: BTreeSet::new(),
            requests: BTreeMap::new(),
            calls: BTreeMap::new(),
            proposals: BTreeMap::new(),
            read_barriers: Vec::new(),
            reads: BTreeMap::new(),
            used: BTreeSet::new(),
            reported_committed: snapshot.at.index,
            applying: false,
            raft_timer: 0,
            noticed: LeadershipStatus::default(),
            sender_addresses: BTreeMap::new(),
        }
    }

    pub(crate) fn address(&self) -> SimAddress {
        SimAddress::Replica(self.slot)
    }

    /// Returns whether the replica has state. A replica that has just joined must receive the state first.
    pub(super) fn has_state(&self) -> bool {
        self.machine.at.index > 0
    }

    /// Returns whether the replica believes that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.leadership().is_leader
    }

    pub(crate) fn handle(&mut self, engine: &mut SimulationEngine, event: SimulationEvent) {
        match event {
            SimulationEvent::Packet { from, packet } => self.receive(engine, from, packet),
            SimulationEvent::Timer(timer) => self.wake(engine, timer),
        }
        self.drain(engine);
    }

    fn receive(&mut self, engine: &mut SimulationEngine, from: SimAddress, packet: NetworkPacket) {
        match packet {
            NetworkPacket::Raft(message) => {
                self.sender_addresses.insert(message.from, from);
                self.raft.handle(engine.now, &mut engine.rng, *message);
            }
            NetworkPacket::Call { call, request } => self.handle_call(engine, from, call, request),
            NetworkPacket::Reply { call, response } => self.handle_response(engine, call, response),
            NetworkPacket::ConnectionRefused { call } => {
                self.handle_response(engine, call, RpcResponse::NotLeader);
            }
            NetworkPacket::Open { stream, header: hello } => self.opened(engine, from, stream, &hello),
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Broker(message) } => {
                self.handle_broker_message(engine, stream, message);
            }
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Peer(message) } => {
                self.handle_peer_message(engine, stream, message);
            }
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Grant(grant) } => {
                self.handle_grant(engine, stream, grant);
            }
            NetworkPacket::StreamMessage { stream, message: StreamMessage::NoticeRequest { node } } => {
                self.handle_notice_request(engine, stream, node);
            }
            // A relay sends to the leader without waiting for its stream to be accepted.
            NetworkPacket::Accepted { .. }
            | NetworkPacket::StreamMessage {
                message: StreamMessage::Control(_) | StreamMessage::Notice,
                ..
            } => {}
            NetworkPacket::Closed { stream } => self.closed(engine, stream),
            NetworkPacket::Credit { stream } => self.add_credit(engine, stream),
        }
    }

    fn handle_call(
        &mut self,
        engine: &mut SimulationEngine,
        from: SimAddress,
        call: u64,
        request: RpcRequest,
    ) {
        if !self.has_state() && !matches!(from, SimAddress::Replica(_)) {
            // A replica without state reports that the call had no effect.
            return engine.send(self.address(), from, NetworkPacket::ConnectionRefused { call });
        }
        let reply = ReplyTarget::Peer { to: from, call };
        match request {
            RpcRequest::Propose { actor, operation } => {
                let command = self.command(engine.now, &actor, &operation);
                self.request_proposal(engine, command, LeaderRequestOrigin::Caller { to: from, call });
            }
            RpcRequest::Fence { revision } => self.request_fence(engine, revision, from, call),
            RpcRequest::LookUp { fingerprint } => self.request_lookup(engine, fingerprint, from, call),
            RpcRequest::Forward { command } => self.propose_here(engine, command, reply),
            RpcRequest::ReadIndex => self.prove(engine, LeadershipProofPurpose::Index(reply)),
            RpcRequest::PeerFence { revision } => self.fence_here(engine, revision, reply),
        }
    }

    fn wake(&mut self, engine: &mut SimulationEngine, timer: TimerEvent) {
        match timer {
            TimerEvent::Raft => self.raft.timeout(engine.now, &mut engine.rng),
            TimerEvent::Flushed { upto, generation } => self.raft.flushed(engine.now, upto, generation),
            TimerEvent::Apply => self.apply(engine),
            TimerEvent::Leadership => self.handle_leadership(engine),
            TimerEvent::Relay => self.open_relay(engine),
            TimerEvent::Serve => self.serve(engine),
            TimerEvent::Fence { fence } => self.evaluate_fence(engine, fence),
            TimerEvent::Retry { call } => self.attempt(engine, call),
            TimerEvent::CallTimeout { call } => self.handle_response(engine, call, RpcResponse::Unknown),
            TimerEvent::Barrier { barrier } => self.expire_read_barrier(engine, barrier),
            TimerEvent::Progress { stream } => self.progress_due(engine, stream),
            TimerEvent::NoticeCheck { check } => self.check_notices(engine, check),
            TimerEvent::Usage => self.record_usage(engine),
            TimerEvent::PeriodicTasks => self.run_periodic_tasks(engine),
            other => unreachable!("unexpected timer for a replica: {other:?}"),
        }
    }
}
