//! Leaders that commit which nodes are fenced. Models `node_fencing.rs` of control-plane/replica.

use std::rc::Rc;

use super::SimulatedCluster;
use crate::packet::{NetworkPacket, RpcRequest, SimAddress};

impl SimulatedCluster {
    /// Sends each step through a random replica, so that it may be delayed or committed by another leader.
    pub(super) fn propose_fence_steps(&mut self) {
        for slot in 0..self.replicas.len() {
            let address = self.replicas[slot].address();
            if !self.fences_nodes || self.engine.alive(address).is_none() || self.engine.is_paused(address) {
                continue;
            }
            for operation in self.replicas[slot].due_fence_steps(self.engine.now) {
                let request =
                    RpcRequest::Propose { actor: "control-plane".into(), operation: Rc::new(operation) };
                let replica = u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas");
                let call = NetworkPacket::Call { call: self.engine.next_id(), request };
                self.engine.send(SimAddress::World, SimAddress::Replica(replica), call);
            }
        }
    }
}
