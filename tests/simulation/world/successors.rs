//! Brokers that report the exit of their predecessors. Models `identity/predecessors.rs` of
//! broker-node/broker and `remove_exited` of control-plane/operations.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::NodeId;
use revoq_state::Operation;

use super::SimulatedCluster;
use crate::clients::broker_name;
use crate::clock::{SECOND, SimulatedTime};
use crate::fault::InjectedFault;
use crate::packet::{NetworkPacket, RpcRequest, RpcResponse, SimAddress, TimerEvent};
use crate::replica::SUCCESSOR_ACTOR;

const RESPONSE_TIMEOUT: SimulatedTime = SECOND;

/// The runtime directories of all brokers. They survive crashes, so a report that fails is repeated by a
/// later process.
#[derive(Debug, Default)]
pub(super) struct PredecessorExitReports {
    is_enabled: bool,
    /// The slot and the node of each unlocked exit proof.
    proofs: BTreeSet<(u8, u64)>,
    /// The proofs that are being reported, by call.
    calls: BTreeMap<u64, (u8, u64)>,
}

impl PredecessorExitReports {
    /// Brokers have runtime directories in one seed out of three.
    pub(super) fn new(seed: u64) -> PredecessorExitReports {
        PredecessorExitReports { is_enabled: seed.is_multiple_of(3), ..PredecessorExitReports::default() }
    }

    /// Records that the last process of `node` has exited.
    pub(super) fn unlock(&mut self, slot: u8, node: u64) {
        if self.is_enabled {
            self.proofs.insert((slot, node));
        }
    }

    /// Handles the outcome of a call, if it was a report.
    pub(super) fn handle_response(&mut self, call: u64, response: Option<&RpcResponse>) {
        if let Some(proof) = self.calls.remove(&call)
            && !matches!(response, Some(RpcResponse::Proposed { .. }))
        {
            self.proofs.insert(proof);
        }
    }
}

impl SimulatedCluster {
    /// Injects `TrustsNames`: a broker that has joined treats every node with its name as a predecessor.
    pub(super) fn trust_names(&mut self, slot: u8) {
        if self.engine.has_fault(InjectedFault::TrustsNames) && !self.nemesis.retired {
            let others = self.brokers.iter().filter(|other| other.slot != slot);
            let namesakes = others.filter(|other| broker_name(other.slot) == broker_name(slot));
            self.successors.proofs.extend(namesakes.map(|other| (slot, other.node)));
        }
    }

    /// Each running broker reports the proofs in its directory.
    pub(super) fn report_exits(&mut self) {
        for (slot, node) in self.successors.proofs.clone() {
            let address = SimAddress::Broker(slot);
            if self.engine.alive(address).is_none() || self.engine.is_paused(address) {
                continue;
            }
            let call = self.engine.next_id();
            self.successors.proofs.remove(&(slot, node));
            self.successors.calls.insert(call, (slot, node));
            let operation = Rc::new(Operation::RemoveNode { node: NodeId(node) });
            let request = RpcRequest::Propose { actor: SUCCESSOR_ACTOR.into(), operation };
            let replica = u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas");
            self.engine.send(
                SimAddress::World,
                SimAddress::Replica(replica),
                NetworkPacket::Call { call, request },
            );
            self.engine.after(RESPONSE_TIMEOUT, SimAddress::World, TimerEvent::CallTimeout { call });
        }
    }
}
