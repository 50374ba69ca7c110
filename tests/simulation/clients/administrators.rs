//! Simulated administrators. Each requests one change at a time and waits for the fences of some of its
//! changes. Models `revoqctl`: an unknown outcome is reported as unknown, and a change is retried only if it
//! certainly had no effect.

use std::rc::Rc;

use revoq_lease::FenceStatus;
use revoq_state::Operation;

use super::devices::SimulatedDevice;
use super::inventory::{AdminInventory, HeldCertificate, handshake_identity};
use super::operations::OperationGenerator;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::engine::{SimulationEngine, SimulationEvent};
use crate::oracle::{ObservedClusterEvent, ObservedOutcome, actor};
use crate::packet::{NetworkPacket, RpcRequest, RpcResponse, SimAddress, TimerEvent};

/// The delay before a failed fence request is retried.
const FENCE_RETRY_DELAY: SimulatedTime = 200 * MILLISECOND;

/// A fence request that gets no response within this time is sent to another replica.
const FENCE_TIMEOUT: SimulatedTime = 8 * SECOND;

#[derive(Debug)]
pub(crate) struct AdminClient {
    slot: u8,
    /// The replica to try first.
    preferred: u8,
    state: AdminClientState,
    /// Set once the administrator must not start new operations.
    pub(crate) retired: bool,
}

#[derive(Debug)]
enum AdminClientState {
    Idle,
    Changing { operation: u64, asked: u8, what: Rc<Operation>, certificate: Option<Box<HeldCertificate>> },
    Fencing { revision: u64, call: u64 },
}

impl AdminClient {
    pub(crate) fn new(slot: u8, engine: &SimulationEngine) -> AdminClient {
        AdminClient {
            slot,
            preferred: slot % engine.plan.replicas,
            state: AdminClientState::Idle,
            retired: false,
        }
    }

    fn address(&self) -> SimAddress {
        SimAddress::Administrator(self.slot)
    }

    pub(crate) fn start(&mut self, engine: &mut SimulationEngine) {
        engine.start(self.address());
        self.schedule_next(engine);
    }

    /// Returns whether the administrator is waiting for a response.
    pub(crate) fn is_waiting(&self) -> bool {
        !matches!(self.state, AdminClientState::Idle)
    }

    fn schedule_next(&mut self, engine: &mut SimulationEngine) {
        self.state = AdminClientState::Idle;
        let (least, most) = engine.plan.think_time;
        let delay = engine.rng.between(least, most);
        engine.after(delay, self.address(), TimerEvent::NextOperation);
    }

    pub(crate) fn handle(
        &mut self,
        engine: &mut SimulationEngine,
        inventory: &mut AdminInventory,
        devices: &mut [SimulatedDevice],
        what: SimulationEvent,
    ) {
        match what {
            SimulationEvent::Timer(TimerEvent::NextOperation) => self.decide(engine, inventory),
            SimulationEvent::Timer(TimerEvent::CallTimeout { call }) => {
                self.handle_response(engine, devices, call, RpcResponse::Unknown);
            }
            SimulationEvent::Packet { packet: NetworkPacket::Reply { call, response }, .. } => {
                self.handle_response(engine, devices, call, response);
            }
            SimulationEvent::Packet { packet: NetworkPacket::ConnectionRefused { call }, .. } => {
                self.handle_refused(engine, devices, call);
            }
            other => unreachable!("unexpected event for an administrator: {other:?}"),
        }
    }

    fn decide(&mut self, engine: &mut SimulationEngine, inventory: &mut AdminInventory) {
        if let AdminClientState::Fencing { revision, .. } = self.state {
            return self.fence(engine, revision);
        }
        if self.retired || self.is_waiting() {
            return;
        }
        let mut generator = OperationGenerator { inventory, rng: &mut engine.rng, plan: &engine.plan };
        let (operation, certificate) = generator.next();
        self.request_change(engine, inventory, operation, certificate);
    }

    /// Requests a change.
    pub(crate) fn request_change(
        &mut self,
        engine: &mut SimulationEngine,
        inventory: &mut AdminInventory,
        what: Operation,
        certificate: Option<HeldCertificate>,
    ) {
        inventory.certificates.extend(certificate.clone());
        let operation = engine.next_id();
        let what = Rc::new(what);
        engine.totals.operations += 1;
        engine.observe(ObservedClusterEvent::Invoked { operation, what: Rc::clone(&what) });
        self.send(engine, operation, Rc::clone(&what));
        self.state =
            AdminClientState::Changing { operation, asked: 0, what, certificate: certificate.map(Box::new) };
        let timeout = engine.rng.pick(&[SECOND, 3 * SECOND, 12 * SECOND]);
        engine.after(timeout, self.address(), TimerEvent::CallTimeout { call: operation });
    }

    fn send(&self, engine: &mut SimulationEngine, call: u64, operation: Rc<Operation>) {
        let actor = actor(&format!("operator-{}", self.slot), call);
        let request = RpcRequest::Propose { actor, operation };
        engine.send(
            self.address(),
            SimAddress::Replica(self.preferred),
            NetworkPacket::Call { call, request },
        );
    }

    /// Handles a refused connection by trying the next replica. Each replica is tried once.
    fn handle_refused(&mut self, engine: &mut SimulationEngine, devices: &mut [SimulatedDevice], call: u64) {
        self.preferred = (self.preferred + 1) % engine.plan.replicas;
        match &mut self.state {
            AdminClientState::Changing { operation, asked, what, .. } if *operation == call => {
                *asked += 1;
                if *asked < engine.plan.replicas {
                    let what = Rc::clone(what);
                    return self.send(engine, call, what);
                }
                self.handle_response(engine, devices, call, RpcResponse::NotDone);
            }
            _ => self.handle_response(engine, devices, call, RpcResponse::NotDone),
        }
    }

    fn handle_response(
        &mut self,
        engine: &mut SimulationEngine,
        devices: &mut [SimulatedDevice],
        call: u64,
        response: RpcResponse,
    ) {
        match &self.state {
            AdminClientState::Changing { operation, .. } if *operation == call => {
                self.handle_change_response(engine, devices, call, response);
            }
            AdminClientState::Fencing { revision, call: asked } if *asked == call => {
                let revision = *revision;
                self.handle_fence_response(engine, revision, &response);
            }
            _ => {}
        }
    }

    fn handle_change_response(
        &mut self,
        engine: &mut SimulationEngine,
        devices: &mut [SimulatedDevice],
        operation: u64,
        response: RpcResponse,
    ) {
        let known = match response {
            RpcResponse::Proposed { answer, .. } if answer.is_ok() => {
                ObservedOutcome::Done(answer.expect("is Ok"))
            }
            RpcResponse::Proposed { index, .. } => ObservedOutcome::Refused { index },
            RpcResponse::NotDone | RpcResponse::NotLeader => ObservedOutcome::NotDone,
            _ => ObservedOutcome::Unknown,
        };
        engine.observe(ObservedClusterEvent::Answered { operation, outcome: known });
        let AdminClientState::Changing { certificate, .. } =
            std::mem::replace(&mut self.state, AdminClientState::Idle)
        else {
            return;
        };
        let totals = &mut engine.totals;
        match known {
            ObservedOutcome::Done(_) => totals.acknowledged += 1,
            ObservedOutcome::Refused { .. } => totals.refused += 1,
            ObservedOutcome::NotDone => totals.not_done += 1,
            ObservedOutcome::Unknown => totals.unknown += 1,
        }
        if !matches!(known, ObservedOutcome::Done(_)) {
            self.preferred = (self.preferred + 1) % engine.plan.replicas;
        }
        if let (ObservedOutcome::Done(_), Some(held)) = (known, certificate) {
            devices[held.holder].credentials.push(handshake_identity(&held.certificate));
        }
        match known {
            ObservedOutcome::Done(outcome) if engine.rng.percent(65) => {
                self.fence(engine, outcome.revision.0);
            }
            _ => self.schedule_next(engine),
        }
    }

    /// Requests the fence of a revision from the preferred replica.
    fn fence(&mut self, engine: &mut SimulationEngine, revision: u64) {
        let call = engine.next_id();
        self.state = AdminClientState::Fencing { revision, call };
        let request = RpcRequest::Fence { revision };
        engine.send(
            self.address(),
            SimAddress::Replica(self.preferred),
            NetworkPacket::Call { call, request },
        );
        engine.after(FENCE_TIMEOUT, self.address(), TimerEvent::CallTimeout { call });
    }

    fn handle_fence_response(
        &mut self,
        engine: &mut SimulationEngine,
        revision: u64,
        response: &RpcResponse,
    ) {
        let RpcResponse::Fenced(lines) = response else {
            self.preferred = (self.preferred + 1) % engine.plan.replicas;
            // Clear the call ID, so that a late response to the abandoned call is ignored.
            self.state = AdminClientState::Fencing { revision, call: 0 };
            engine.after(FENCE_RETRY_DELAY, self.address(), TimerEvent::NextOperation);
            return;
        };
        engine.totals.fences += 1;
        for line in lines.iter() {
            match line.status {
                FenceStatus::Confirmed => engine.totals.confirmed += 1,
                FenceStatus::Fenced { .. } => engine.totals.fenced += 1,
                FenceStatus::Exited | FenceStatus::DeclaredDead => engine.totals.exited += 1,
                FenceStatus::Unconfirmed { .. } | FenceStatus::Waiting { .. } => {
                    engine.totals.unconfirmed += 1;
                }
            }
        }
        self.schedule_next(engine);
    }
}
