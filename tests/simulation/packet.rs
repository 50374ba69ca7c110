//! Network packets and timer events.

use std::rc::Rc;

use revoq_credentials::{Change, Event, Fingerprint, Operation, Principal, State};
use revoq_lease::{Acknowledgement, IncarnationId, NodeStanding, Renewal};

use crate::raft::RaftMessage;
use crate::replica::Answered;

/// The network address of a simulated process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    /// The simulation itself, which runs the devices and the disruptions.
    World,
    Replica(u8),
    Broker(u8),
    /// An administrator's client.
    Operator(u8),
}

/// A packet on the simulated network.
#[derive(Clone, Debug)]
pub(crate) enum Packet {
    Raft(Box<RaftMessage>),
    /// A unary RPC request.
    Call {
        call: u64,
        request: Request,
    },
    Answer {
        call: u64,
        response: Response,
    },
    /// The target is not listening, so the call had no effect.
    Unsent {
        call: u64,
    },
    /// Opens a stream.
    Open {
        stream: u64,
        hello: Hello,
    },
    Accepted {
        stream: u64,
    },
    Said {
        stream: u64,
        said: Said,
    },
    Closed {
        stream: u64,
    },
    /// Flow control: the receiver consumed a message, so the sender may send another.
    Room {
        stream: u64,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// Sent by an administrator or a broker to any replica.
    Propose {
        actor: Rc<str>,
        operation: Rc<Operation>,
    },
    /// Sent by a replica to the leader.
    Forward {
        command: Rc<[u8]>,
    },
    ReadIndex,
    /// Sent by an administrator to any replica, which forwards it to the leader as `PeerFence`.
    Fence {
        revision: u64,
    },
    PeerFence {
        revision: u64,
    },
    LookUp {
        fingerprint: Fingerprint,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum Response {
    Proposed {
        index: u64,
        answer: Box<Answered>,
    },
    /// No leader was found. The request had no effect and never will.
    NotDone,
    /// The request may have taken effect, or may still do so.
    Unknown,
    /// The replica is not the leader, or cannot prove that it is.
    NotLeading,
    Index(u64),
    /// The fence is complete.
    Fenced(Rc<[NodeStanding]>),
    Found(Found),
}

/// The control plane's response to a certificate lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Registered(Principal),
    Denied(State),
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) enum Hello {
    /// A broker watches for events after `revision`.
    Watch { node: u64, incarnation: IncarnationId, revision: u64 },
    /// A replica relays its brokers' messages to the leader.
    Liaise,
}

/// A message on a stream.
#[derive(Clone, Debug)]
pub(crate) enum Said {
    Broker(BrokerSays),
    Control(ControlSays),
    Peer(PeerSays),
    Grant(Grant),
}

/// Models the protocol's `BrokerMessage`.
#[derive(Clone, Debug)]
pub(crate) enum BrokerSays {
    Renew(Renew),
    Ack { revision: u64, cuts: Vec<(u64, u64)> },
    Farewell,
    Usage(Vec<Fingerprint>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Renew {
    pub(crate) sequence: u64,
    pub(crate) revision: u64,
    pub(crate) sessions: u64,
}

/// Models the protocol's `ControlMessage`.
#[derive(Clone, Debug)]
pub(crate) enum ControlSays {
    Events(Vec<Rc<Event>>),
    Snapshot { revision: u64, changes: Vec<Change>, first: bool, last: bool },
    Progress { revision: u64 },
    Grant { sequence: u64, lease_ms: u64 },
}

/// Models the protocol's `PeerMessage`: a broker's message that a replica relays to the leader.
#[derive(Clone, Debug)]
pub(crate) enum PeerSays {
    Renewal { renewal: Renewal, revision: u64, sessions: u64 },
    Acknowledgement(Acknowledgement),
}

/// The leader's response to a renewal, addressed to the replica that serves the broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) node: u64,
    pub(crate) incarnation: IncarnationId,
    pub(crate) sequence: u64,
    pub(crate) commit: u64,
    pub(crate) lease_ms: u64,
}

/// An action that a process has scheduled for later.
#[derive(Clone, Debug)]
pub(crate) enum Timer {
    // Replica timers.
    Raft,
    Flushed { upto: u64, generation: u64 },
    Apply,
    Leadership,
    Liaise,
    Serve,
    Fence { fence: u64 },
    Retry { call: u64 },
    GiveUp { call: u64 },
    Barrier { barrier: u64 },
    Progress { stream: u64 },
    Usage,
    Duties,
    // Broker timers.
    Watch,
    Work,
    Renew { stream: u64 },
    Opening { stream: u64 },
    LeaseTick,
    Attempt { attempt: u64 },
    Publish { number: u64 },
    Deliver { number: u64 },
    Left { attempt: u64 },
    // Administrator timers.
    Think,
    // Timers of the simulation itself.
    Device(usize),
    Told { device: usize, attempt: u64, told: Told },
    Nemesis,
    Undo { trouble: u64 },
    Join { broker: u8 },
    Survey,
}

/// A connection event that a broker reports to a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    Accepted { number: u64 },
    Refused,
    Closed,
}
