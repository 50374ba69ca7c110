//! The test oracle. It records the committed log, the outcomes that administrators observed and the events in
//! every process. The simulated processes cannot read it.

mod digest;
mod history;
mod truth;

use std::rc::Rc;

use revoq_credentials::{Operation, Principal, View};
use revoq_lease::NodeStanding;

pub(crate) use digest::Digest;
pub(crate) use history::{History, Known, actor};
pub(crate) use truth::Truth;

use crate::broker::Broker;
use crate::clock::Time;
use crate::engine::Engine;
use crate::raft::{Entry, Position};
use crate::replica::Replica;

/// An event that is reported to the oracle and the invariants.
#[derive(Clone, Debug)]
pub(crate) enum Fact {
    /// A leader considers an entry committed.
    Committed { index: u64, entry: Entry },
    /// A replica's state machine has reached this position.
    Applied { replica: u8, at: Position, digest: Digest },
    /// An administrator requested an operation.
    Invoked { operation: u64, what: Rc<Operation> },
    /// An administrator observed the outcome of an operation.
    Answered { operation: u64, known: Known },
    /// A broker process started.
    Began { broker: u8 },
    /// A broker now authorizes clients against this view.
    Viewed { broker: u8, view: View, seen: Seen },
    /// A broker received a lease of `lease_ms`, which it requested at the true time `asked`.
    Granted { broker: u8, asked: Time, lease_ms: u64 },
    /// A broker accepted a client.
    Admitted { broker: u8, number: u64 },
    /// A packet passed a connection's gate.
    Passed { broker: u8, number: u64, principal: Principal, direction: Direction },
    /// A broker checked its lease on a timer.
    Ticked { broker: u8 },
    /// A leader reported a fence as complete.
    Fence { revision: u64, lines: Rc<[NodeStanding]> },
}

/// The update that produced a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// Events with these revisions.
    Events(Vec<u64>),
    /// A snapshot at the view's revision.
    Snapshot,
    /// A progress message, which states that there are no further events up to the view's revision.
    Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From a client.
    In,
    /// To a client.
    Out,
}

/// The state of the whole simulation, as the invariants see it.
#[derive(Clone, Copy)]
pub(crate) struct Scene<'a> {
    pub(crate) now: Time,
    pub(crate) engine: &'a Engine,
    pub(crate) truth: &'a Truth,
    pub(crate) history: &'a History,
    pub(crate) replicas: &'a [Replica],
    pub(crate) brokers: &'a [Broker],
}

impl Scene<'_> {
    pub(crate) fn broker(&self, seat: u8) -> &Broker {
        &self.brokers[usize::from(seat)]
    }

    /// Returns the running broker process of `node`, if there is one.
    pub(crate) fn process_of(&self, node: u64) -> Option<&Broker> {
        let alive = |broker: &&Broker| broker.node == node && self.engine.alive(broker.address()).is_some();
        self.brokers.iter().find(alive)
    }
}
