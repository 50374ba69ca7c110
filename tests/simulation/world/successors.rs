//! Brokers that report the exit of their predecessors. Models `identity/predecessors.rs` of
//! broker-node/broker and `Api::remove_exited` of control-plane/control.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::{NodeId, Operation};

use super::World;
use crate::clients::broker_name;
use crate::clock::{SECOND, Time};
use crate::fault::Fault;
use crate::packet::{Address, Packet, Request, Response, Timer};
use crate::replica::SUCCESSOR;

const ANSWER_TIMEOUT: Time = SECOND;

/// The runtime directories of all brokers. They survive crashes, so a report that fails is repeated by a
/// later process.
#[derive(Debug, Default)]
pub(super) struct Successors {
    is_enabled: bool,
    /// The slot and the node of each unlocked exit proof.
    proofs: BTreeSet<(u8, u64)>,
    /// The proofs that are being reported, by call.
    calls: BTreeMap<u64, (u8, u64)>,
}

impl Successors {
    /// Brokers have runtime directories in one seed out of three.
    pub(super) fn new(seed: u64) -> Successors {
        Successors { is_enabled: seed.is_multiple_of(3), ..Successors::default() }
    }

    /// Records that the last process of `node` has exited.
    pub(super) fn unlock(&mut self, seat: u8, node: u64) {
        if self.is_enabled {
            self.proofs.insert((seat, node));
        }
    }

    /// Handles the outcome of a call, if it was a report.
    pub(super) fn answered(&mut self, call: u64, response: Option<&Response>) {
        if let Some(proof) = self.calls.remove(&call)
            && !matches!(response, Some(Response::Proposed { .. }))
        {
            self.proofs.insert(proof);
        }
    }
}

impl World {
    /// Injects `TrustsNames`: a broker that has joined treats every node with its name as a predecessor.
    pub(super) fn trust_names(&mut self, seat: u8) {
        if self.engine.has(Fault::TrustsNames) && !self.nemesis.retired {
            let others = self.brokers.iter().filter(|other| other.seat != seat);
            let namesakes = others.filter(|other| broker_name(other.seat) == broker_name(seat));
            self.successors.proofs.extend(namesakes.map(|other| (seat, other.node)));
        }
    }

    /// Each running broker reports the proofs in its directory.
    pub(super) fn report_exits(&mut self) {
        for (seat, node) in self.successors.proofs.clone() {
            let address = Address::Broker(seat);
            if self.engine.alive(address).is_none() || self.engine.is_paused(address) {
                continue;
            }
            let call = self.engine.name();
            self.successors.proofs.remove(&(seat, node));
            self.successors.calls.insert(call, (seat, node));
            let operation = Rc::new(Operation::RemoveNode { node: NodeId(node) });
            let request = Request::Propose { actor: SUCCESSOR.into(), operation };
            let replica = u8::try_from(self.engine.chance.index(self.replicas.len())).expect("few replicas");
            self.engine.send(Address::World, Address::Replica(replica), Packet::Call { call, request });
            self.engine.after(ANSWER_TIMEOUT, Address::World, Timer::GiveUp { call });
        }
    }
}
