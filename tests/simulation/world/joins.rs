//! Models the broker's `identity` module: a process that starts without a stored certificate joins as a new
//! node.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::{SimulatedCluster, clock};
use crate::broker::SimulatedBroker;
use crate::clients::join;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::oracle::{ObservedClusterEvent, ObservedOutcome, actor};
use crate::packet::{NetworkPacket, RpcRequest, RpcResponse, SimAddress, TimerEvent};

/// The delay between join attempts.
const RETRY_DELAY: SimulatedTime = 200 * MILLISECOND;

const JOIN_TIMEOUT: SimulatedTime = 3 * SECOND;

/// The join calls in flight, each with the slot of the broker that made it.
#[derive(Debug, Default)]
pub(super) struct PendingJoins {
    calls: BTreeMap<u64, u8>,
}

impl SimulatedCluster {
    /// Records that the broker process at `slot` has exited and that its node will never return.
    pub(super) fn retire_node(&mut self, slot: u8) {
        let node = self.brokers[usize::from(slot)].node;
        self.inventory.nodes.retain(|known| *known != node);
        self.inventory.gone.push(node);
        self.successors.unlock(slot, node);
    }

    /// Sends a join request for a broker. Its process starts once the join succeeds.
    pub(super) fn join(&mut self, slot: u8) {
        let what = Rc::new(join(slot, self.inventory.number()));
        let call = self.engine.next_id();
        self.joins.calls.insert(call, slot);
        self.engine.totals.operations += 1;
        self.engine.observe(ObservedClusterEvent::Invoked { operation: call, what: Rc::clone(&what) });
        let request = RpcRequest::Propose { actor: actor("joining", call), operation: what };
        let replica = u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas");
        self.engine.send(
            SimAddress::World,
            SimAddress::Replica(replica),
            NetworkPacket::Call { call, request },
        );
        self.engine.after(JOIN_TIMEOUT, SimAddress::World, TimerEvent::CallTimeout { call });
    }

    pub(super) fn handle_join_refused(&mut self, call: u64) {
        self.handle_join_response(call, Some(RpcResponse::NotDone));
    }

    /// Handles the response to a join. `None` means that the call timed out.
    pub(super) fn handle_join_response(&mut self, call: u64, response: Option<RpcResponse>) {
        self.successors.handle_response(call, response.as_ref());
        let Some(slot) = self.joins.calls.remove(&call) else { return };
        let known = match response {
            Some(RpcResponse::Proposed { index, answer }) => {
                answer.map_or(ObservedOutcome::Refused { index }, ObservedOutcome::Done)
            }
            Some(RpcResponse::NotDone | RpcResponse::NotLeader) => ObservedOutcome::NotDone,
            _ => ObservedOutcome::Unknown,
        };
        self.engine.observe(ObservedClusterEvent::Answered { operation: call, outcome: known });
        let totals = &mut self.engine.totals;
        match known {
            ObservedOutcome::Done(outcome) => {
                totals.acknowledged += 1;
                return self.begin_broker(slot, outcome.node.expect("a join assigns a node ID").0);
            }
            ObservedOutcome::Refused { .. } => totals.refused += 1,
            ObservedOutcome::NotDone => totals.not_done += 1,
            ObservedOutcome::Unknown => totals.unknown += 1,
        }
        self.engine.after(RETRY_DELAY, SimAddress::World, TimerEvent::Join { broker: slot });
    }

    fn begin_broker(&mut self, slot: u8, node: u64) {
        self.inventory.nodes.push(node);
        self.trust_names(slot);
        let clock = clock(&mut self.engine);
        self.brokers[usize::from(slot)] = SimulatedBroker::new(slot, node, clock, &mut self.engine);
        self.start_broker(slot);
    }

    /// Restarts a broker process with its previous node identity.
    pub(super) fn restart_broker(&mut self, slot: u8) {
        let (node, clock) = {
            let before = &self.brokers[usize::from(slot)];
            (before.node, before.clock.clone())
        };
        self.brokers[usize::from(slot)] = SimulatedBroker::new(slot, node, clock, &mut self.engine);
        self.start_broker(slot);
    }

    fn start_broker(&mut self, slot: u8) {
        self.engine.observe(ObservedClusterEvent::BrokerStarted { broker: slot });
        self.brokers[usize::from(slot)].start(&mut self.engine);
    }

    /// Stops the brokers that have learned of their removal, and makes them join as new nodes.
    pub(super) fn rejoin_removed(&mut self) {
        for slot in 0..self.engine.plan.brokers {
            let broker = &self.brokers[usize::from(slot)];
            if broker.removed && self.engine.alive(broker.address()).is_some() {
                self.engine.stop(SimAddress::Broker(slot), false);
                self.end_pause(SimAddress::Broker(slot));
                self.retire_node(slot);
                self.engine.after(RETRY_DELAY, SimAddress::World, TimerEvent::Join { broker: slot });
            }
        }
    }
}
