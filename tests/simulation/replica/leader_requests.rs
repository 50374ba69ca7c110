//! Requests that only the leader can serve. They are handled locally on the leader and forwarded otherwise.
//! Models `forward.rs` of control-plane/consensus and `progress.rs` of control-plane/replica.

use std::rc::Rc;

use revoq_credentials::{Fingerprint, Millis, Outcome, Principal, Revision, TransportCredential};
use revoq_state::query;

use super::machine::CommandResult;
use super::{LeadershipProofPurpose, SimulatedReplica};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{CertificateLookup, NetworkPacket, RpcRequest, RpcResponse, SimAddress, TimerEvent};
use crate::raft::EntryPayload;

/// How long a request is retried while there is no leader.
const RETRY_TIMEOUT: SimulatedTime = 500 * MILLISECOND;
const FENCE_RETRY_TIMEOUT: SimulatedTime = 30 * SECOND;

/// The delay between retries.
const RETRY_DELAY: SimulatedTime = 5 * MILLISECOND;
const FENCE_RETRY_DELAY: SimulatedTime = 50 * MILLISECOND;

/// After this time, the outcome of a forwarded proposal is unknown.
const PROPOSE_TIMEOUT: SimulatedTime = 10 * SECOND;
/// After this time, a forwarded read has failed.
const READ_TIMEOUT: SimulatedTime = 2 * SECOND;
/// How long a read waits for the local state to reach its read index.
const APPLIED_TIMEOUT: SimulatedTime = 5 * SECOND;

/// A pending request to the current leader.
#[derive(Debug)]
pub(super) struct LeaderRequest {
    kind: LeaderRequestKind,
    deadline: SimulatedTime,
    requester: LeaderRequestOrigin,
}

#[derive(Clone, Debug)]
enum LeaderRequestKind {
    Propose(Rc<[u8]>),
    ReadIndex,
    Fence(u64),
}

/// The party on whose behalf a request is made.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeaderRequestOrigin {
    Nobody,
    Caller {
        to: SimAddress,
        call: u64,
    },
    LookUp {
        to: SimAddress,
        call: u64,
        fingerprint: Fingerprint,
    },
    /// A watch stream whose resume revision is ahead of this replica.
    Opening {
        stream: u64,
    },
}

/// The destination of the leader's response.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReplyTarget {
    /// The request came from this replica.
    Own(u64),
    Peer {
        to: SimAddress,
        call: u64,
    },
}

/// A proposal that is in the log but has not been applied yet.
#[derive(Debug)]
pub(super) struct PendingProposal {
    term: u64,
    reply: ReplyTarget,
}

/// A read that is waiting for the local state to reach its read index.
#[derive(Debug)]
pub(super) struct ReadBarrier {
    barrier: u64,
    index: u64,
    requester: LeaderRequestOrigin,
}

impl SimulatedReplica {
    pub(super) fn request_proposal(
        &mut self,
        engine: &mut SimulationEngine,
        command: Rc<[u8]>,
        requester: LeaderRequestOrigin,
    ) {
        self.request_from_leader(engine, LeaderRequestKind::Propose(command), requester);
    }

    pub(super) fn request_fence(
        &mut self,
        engine: &mut SimulationEngine,
        revision: u64,
        to: SimAddress,
        call: u64,
    ) {
        self.request_from_leader(
            engine,
            LeaderRequestKind::Fence(revision),
            LeaderRequestOrigin::Caller { to, call },
        );
    }

    pub(super) fn request_lookup(
        &mut self,
        engine: &mut SimulationEngine,
        fingerprint: Fingerprint,
        to: SimAddress,
        call: u64,
    ) {
        self.request_from_leader(
            engine,
            LeaderRequestKind::ReadIndex,
            LeaderRequestOrigin::LookUp { to, call, fingerprint },
        );
    }

    pub(super) fn request_resume_check(&mut self, engine: &mut SimulationEngine, stream: u64) {
        self.request_from_leader(
            engine,
            LeaderRequestKind::ReadIndex,
            LeaderRequestOrigin::Opening { stream },
        );
    }

    fn request_from_leader(
        &mut self,
        engine: &mut SimulationEngine,
        kind: LeaderRequestKind,
        requester: LeaderRequestOrigin,
    ) {
        let retry_timeout =
            if matches!(kind, LeaderRequestKind::Fence(_)) { FENCE_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
        let ask = engine.next_id();
        self.requests.insert(ask, LeaderRequest { kind, deadline: engine.now + retry_timeout, requester });
        self.attempt(engine, ask);
    }

    /// Sends a request to the leader, or retries shortly if no leader is known.
    pub(super) fn attempt(&mut self, engine: &mut SimulationEngine, ask: u64) {
        let Some(pending) = self.requests.get(&ask) else { return };
        let kind = pending.kind.clone();
        let leadership = self.raft.leadership();
        if leadership.is_leader {
            match kind {
                LeaderRequestKind::Propose(command) => {
                    self.propose_here(engine, command, ReplyTarget::Own(ask));
                }
                LeaderRequestKind::ReadIndex => {
                    self.prove(engine, LeadershipProofPurpose::Index(ReplyTarget::Own(ask)));
                }
                LeaderRequestKind::Fence(revision) => {
                    self.fence_here(engine, revision, ReplyTarget::Own(ask));
                }
            }
            return;
        }
        let slots = &self.raft.log().members().slots;
        let Some(slot) = leadership.leader.and_then(|leader| slots.get(&leader)).copied() else {
            return self.resolve(engine, ask, RpcResponse::NotLeader);
        };
        let (request, timeout) = match kind {
            LeaderRequestKind::Propose(command) => (RpcRequest::Forward { command }, PROPOSE_TIMEOUT),
            LeaderRequestKind::ReadIndex => (RpcRequest::ReadIndex, READ_TIMEOUT),
            LeaderRequestKind::Fence(revision) => (RpcRequest::PeerFence { revision }, READ_TIMEOUT),
        };
        let call = engine.next_id();
        self.calls.insert(call, ask);
        engine.send(self.address(), SimAddress::Replica(slot), NetworkPacket::Call { call, request });
        engine.after(timeout, self.address(), TimerEvent::CallTimeout { call });
    }

    /// Handles the leader's response, or the timeout of the call.
    pub(super) fn handle_response(
        &mut self,
        engine: &mut SimulationEngine,
        call: u64,
        response: RpcResponse,
    ) {
        if let Some(ask) = self.calls.remove(&call) {
            self.resolve(engine, ask, response);
        }
    }

    fn resolve(&mut self, engine: &mut SimulationEngine, ask: u64, response: RpcResponse) {
        let Some(pending) = self.requests.get(&ask) else { return };
        let is_fence = matches!(pending.kind, LeaderRequestKind::Fence(_));
        let again = match response {
            RpcResponse::NotLeader => true,
            // An unanswered read or fence can be retried safely, but a proposal cannot.
            RpcResponse::Unknown => !matches!(pending.kind, LeaderRequestKind::Propose(_)),
            _ => false,
        };
        if again && engine.now < pending.deadline {
            let retry = if is_fence { FENCE_RETRY_DELAY } else { RETRY_DELAY };
            engine.after(retry, self.address(), TimerEvent::Retry { call: ask });
            return;
        }
        let response = if again { RpcResponse::NotDone } else { response };
        if let Some(pending) = self.requests.remove(&ask) {
            self.finish(engine, ask, pending.requester, response);
        }
    }

    fn finish(
        &mut self,
        engine: &mut SimulationEngine,
        ask: u64,
        requester: LeaderRequestOrigin,
        response: RpcResponse,
    ) {
        match (requester, response) {
            (LeaderRequestOrigin::Nobody, _) => {}
            (LeaderRequestOrigin::Caller { to, call }, response) => {
                engine.send(self.address(), to, NetworkPacket::Reply { call, response });
            }
            (
                LeaderRequestOrigin::LookUp { .. } | LeaderRequestOrigin::Opening { .. },
                RpcResponse::Index(index),
            ) => {
                self.read_barriers.push(ReadBarrier { barrier: ask, index, requester });
                engine.after(APPLIED_TIMEOUT, self.address(), TimerEvent::Barrier { barrier: ask });
                self.check_read_barriers(engine);
            }
            // Without a quorum, fall back to this replica's own state.
            (LeaderRequestOrigin::LookUp { to, call, fingerprint }, _) => {
                self.serve_lookup(engine, to, call, fingerprint);
            }
            (LeaderRequestOrigin::Opening { stream }, _) => self.begin(engine, stream, None),
        }
    }

    /// Completes the reads whose index the local state has reached.
    pub(super) fn check_read_barriers(&mut self, engine: &mut SimulationEngine) {
        let applied = self.machine.at.index;
        let (ready, waiting) = std::mem::take(&mut self.read_barriers)
            .into_iter()
            .partition(|read: &ReadBarrier| read.index <= applied);
        self.read_barriers = waiting;
        let ready: Vec<ReadBarrier> = ready;
        for read in ready {
            match read.requester {
                LeaderRequestOrigin::LookUp { to, call, fingerprint } => {
                    self.serve_lookup(engine, to, call, fingerprint);
                }
                LeaderRequestOrigin::Opening { stream } => self.begin(engine, stream, Some(read.index)),
                LeaderRequestOrigin::Nobody | LeaderRequestOrigin::Caller { .. } => {}
            }
        }
    }

    pub(super) fn expire_read_barrier(&mut self, engine: &mut SimulationEngine, barrier: u64) {
        let Some(place) = self.read_barriers.iter().position(|read| read.barrier == barrier) else { return };
        let read = self.read_barriers.remove(place);
        self.finish(engine, barrier, read.requester, RpcResponse::NotDone);
    }

    /// Models the replica's `look_up_certificate` and the broker's decoding of its response in
    /// `lookup/mod.rs`.
    fn serve_lookup(
        &mut self,
        engine: &mut SimulationEngine,
        to: SimAddress,
        call: u64,
        fingerprint: Fingerprint,
    ) {
        let store = &self.machine.store;
        let found = query::certificate_by_fingerprint(store, &fingerprint).expect("the rows are valid");
        let found = found.map_or(CertificateLookup::Unknown, |certificate| {
            let standing =
                query::certificate_statuses(store, &certificate).expect("the rows are valid").worst();
            if standing.is_denied() {
                return CertificateLookup::Denied(standing);
            }
            let authority = certificate.authority;
            let not_after = certificate.not_after;
            let credential = TransportCredential::Certificate {
                fingerprint,
                twin: None,
                authority,
                chain: None,
                position: None,
                not_before: Millis(0),
                not_after,
            };
            CertificateLookup::Registered(Box::new(Principal {
                tenant: certificate.tenant,
                device: Some(certificate.device),
                credential,
                secret: None,
            }))
        });
        engine.send(
            self.address(),
            to,
            NetworkPacket::Reply { call, response: RpcResponse::CertificateLookup(found) },
        );
    }

    /// Proposes a command on this replica, which should be the leader.
    pub(super) fn propose_here(
        &mut self,
        engine: &mut SimulationEngine,
        command: Rc<[u8]>,
        reply: ReplyTarget,
    ) {
        match self.raft.propose(engine.now, EntryPayload::Command(command)) {
            Ok(at) => {
                if let Some(discarded) =
                    self.proposals.insert(at.index, PendingProposal { term: at.term, reply })
                {
                    self.reply(engine, discarded.reply, RpcResponse::Unknown);
                }
            }
            Err(_) => self.reply(engine, reply, RpcResponse::NotLeader),
        }
    }

    /// Responds to the proposal at `index`, if there is one, after that entry was applied.
    pub(super) fn complete_proposal(
        &mut self,
        engine: &mut SimulationEngine,
        index: u64,
        term: u64,
        answer: Option<CommandResult>,
    ) {
        let Some(waiting) = self.proposals.remove(&index) else { return };
        let response = match answer {
            Some(answer) if waiting.term == term => RpcResponse::Proposed { index, answer: Box::new(answer) },
            // Another leader's entry has replaced the proposal.
            _ if engine.has_fault(InjectedFault::UnknownIsDone) => false_success(index),
            _ => RpcResponse::Unknown,
        };
        self.reply(engine, waiting.reply, response);
    }

    /// Reports an unknown outcome for all proposals up to `index`.
    pub(super) fn abandon_proposals(&mut self, engine: &mut SimulationEngine, index: u64) {
        let kept = self.proposals.split_off(&(index + 1));
        for waiting in std::mem::replace(&mut self.proposals, kept).into_values() {
            self.reply(engine, waiting.reply, RpcResponse::Unknown);
        }
    }

    pub(super) fn reply(&mut self, engine: &mut SimulationEngine, reply: ReplyTarget, response: RpcResponse) {
        match reply {
            ReplyTarget::Own(ask) => self.resolve(engine, ask, response),
            ReplyTarget::Peer { to, call } => {
                engine.send(self.address(), to, NetworkPacket::Reply { call, response });
            }
        }
    }
}

/// Returns the false success that the `UnknownIsDone` fault reports.
fn false_success(index: u64) -> RpcResponse {
    let outcome = Outcome { revision: Revision(index), changed: 1, ..Outcome::default() };
    RpcResponse::Proposed { index, answer: Box::new(Ok(outcome)) }
}
