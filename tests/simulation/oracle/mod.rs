//! The test oracle. It records the committed log, the outcomes that administrators observed and the events in
//! every process. The simulated processes cannot read it.

mod digest;
mod history;
mod reference;

use std::rc::Rc;

use revoq_credentials::{Principal, View};
use revoq_lease::NodeFenceStatus;
use revoq_state::Operation;

pub(crate) use digest::StoreDigest;
pub(crate) use history::{ObservedOutcome, OperationHistory, actor};
pub(crate) use reference::ReferenceModel;

use crate::broker::SimulatedBroker;
use crate::clock::SimulatedTime;
use crate::engine::SimulationEngine;
use crate::raft::{LogEntry, LogPosition};
use crate::replica::SimulatedReplica;

/// An event that is reported to the oracle and the invariants.
#[derive(Clone, Debug)]
pub(crate) enum ObservedClusterEvent {
    /// A leader considers an entry committed.
    Committed { index: u64, entry: LogEntry },
    /// A replica's state machine has reached this position.
    Applied { replica: u8, at: LogPosition, digest: StoreDigest },
    /// An administrator requested an operation.
    Invoked { operation: u64, what: Rc<Operation> },
    /// An administrator observed the outcome of an operation.
    Answered { operation: u64, outcome: ObservedOutcome },
    /// A broker process started.
    BrokerStarted { broker: u8 },
    /// A broker now authorizes clients against this view.
    ViewUpdated { broker: u8, view: Box<View>, seen: ViewUpdate },
    /// A broker received a lease of `lease_ms`, which it requested at the true time `asked`.
    Granted { broker: u8, asked: SimulatedTime, lease_ms: u64 },
    /// A broker accepted a client.
    Admitted { broker: u8, number: u64 },
    /// A packet passed a connection's gate.
    Passed { broker: u8, number: u64, principal: Principal, direction: PacketDirection },
    /// A broker checked its lease on a timer.
    LeaseChecked { broker: u8 },
    /// A leader reported a fence as complete.
    Fence { revision: u64, statuses: Rc<[NodeFenceStatus]> },
}

/// The update that produced a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ViewUpdate {
    /// Events with these revisions.
    Events(Vec<u64>),
    /// A snapshot at the view's revision.
    Snapshot,
    /// A progress message, which states that there are no further events up to the view's revision.
    Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketDirection {
    /// From a client.
    In,
    /// To a client.
    Out,
}

/// The state of the whole simulation, as the invariants see it.
#[derive(Clone, Copy)]
pub(crate) struct InvariantContext<'a> {
    pub(crate) now: SimulatedTime,
    pub(crate) engine: &'a SimulationEngine,
    pub(crate) reference: &'a ReferenceModel,
    pub(crate) history: &'a OperationHistory,
    pub(crate) replicas: &'a [SimulatedReplica],
    pub(crate) brokers: &'a [SimulatedBroker],
}

impl InvariantContext<'_> {
    pub(crate) fn broker(&self, slot: u8) -> &SimulatedBroker {
        &self.brokers[usize::from(slot)]
    }

    /// Returns the running broker process of `node`, if there is one.
    pub(crate) fn process_of(&self, node: u64) -> Option<&SimulatedBroker> {
        let alive =
            |broker: &&SimulatedBroker| broker.node == node && self.engine.alive(broker.address()).is_some();
        self.brokers.iter().find(alive)
    }
}
