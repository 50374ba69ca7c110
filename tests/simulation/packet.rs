//! Network packets and timer events.

use std::rc::Rc;

use revoq_credentials::{Change, Event, Fingerprint, Principal, State};
use revoq_lease::{IncarnationId, LeaseRenewal, NodeFenceStatus, RevisionAck};
use revoq_state::Operation;

use crate::raft::RaftMessage;
use crate::replica::CommandResult;

/// The network address of a simulated process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimAddress {
    /// The simulation itself, which runs the devices and the disruptions.
    World,
    Replica(u8),
    Broker(u8),
    /// An administrator's client.
    Administrator(u8),
}

/// A packet on the simulated network.
#[derive(Clone, Debug)]
pub(crate) enum NetworkPacket {
    Raft(Box<RaftMessage>),
    /// A unary RPC request.
    Call {
        call: u64,
        request: RpcRequest,
    },
    Reply {
        call: u64,
        response: RpcResponse,
    },
    /// The target is not listening, so the call had no effect.
    ConnectionRefused {
        call: u64,
    },
    /// Opens a stream.
    Open {
        stream: u64,
        header: StreamHeader,
    },
    Accepted {
        stream: u64,
    },
    StreamMessage {
        stream: u64,
        message: StreamMessage,
    },
    Closed {
        stream: u64,
    },
    /// Flow control: the receiver consumed a message, so the sender may send another.
    Credit {
        stream: u64,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum RpcRequest {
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
pub(crate) enum RpcResponse {
    Proposed {
        index: u64,
        answer: Box<CommandResult>,
    },
    /// No leader was found. The request had no effect and never will.
    NotDone,
    /// The request may have taken effect, or may still do so.
    Unknown,
    /// The replica is not the leader, or cannot prove that it is.
    NotLeader,
    Index(u64),
    /// The fence is complete.
    Fenced(Rc<[NodeFenceStatus]>),
    CertificateLookup(CertificateLookup),
}

/// The control plane's response to a certificate lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateLookup {
    Registered(Box<Principal>),
    Denied(State),
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) enum StreamHeader {
    /// A broker watches for events after `revision`.
    Watch { node: u64, incarnation: IncarnationId, revision: u64 },
    /// A replica relays its brokers' messages to the leader.
    Relay,
    /// A broker requests notices, one at a time.
    Notices,
}

/// A message on a stream.
#[derive(Clone, Debug)]
pub(crate) enum StreamMessage {
    Broker(BrokerMessage),
    Control(ControlMessage),
    Peer(PeerMessage),
    Grant(RoutedGrant),
    NoticeRequest { node: u64 },
    Notice,
}

/// Models the protocol's `BrokerMessage`.
#[derive(Clone, Debug)]
pub(crate) enum BrokerMessage {
    Renew(RenewalRequest),
    Ack { revision: u64, cuts: Vec<(u64, u64)> },
    Farewell,
    Usage(Vec<Fingerprint>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RenewalRequest {
    pub(crate) sequence: u64,
    pub(crate) revision: u64,
    pub(crate) sessions: u64,
}

/// Models the protocol's `ControlMessage`.
#[derive(Clone, Debug)]
pub(crate) enum ControlMessage {
    Events(Vec<Rc<Event>>),
    Snapshot { revision: u64, changes: Vec<Change>, first: bool, last: bool },
    Progress { revision: u64 },
    Grant { sequence: u64, lease_ms: u64 },
}

/// Models the protocol's `PeerMessage`: a broker's message that a replica relays to the leader.
#[derive(Clone, Debug)]
pub(crate) enum PeerMessage {
    Renewal { renewal: LeaseRenewal, revision: u64, sessions: u64 },
    Acknowledgement(RevisionAck),
}

/// The leader's response to a renewal, addressed to the replica that serves the broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutedGrant {
    pub(crate) node: u64,
    pub(crate) incarnation: IncarnationId,
    pub(crate) sequence: u64,
    pub(crate) commit: u64,
    pub(crate) lease_ms: u64,
}

/// An action that a process has scheduled for later.
#[derive(Clone, Debug)]
pub(crate) enum TimerEvent {
    // Replica timers.
    Raft,
    Flushed { upto: u64, generation: u64 },
    Apply,
    Leadership,
    Relay,
    Serve,
    Fence { fence: u64 },
    Retry { call: u64 },
    CallTimeout { call: u64 },
    Barrier { barrier: u64 },
    Progress { stream: u64 },
    NoticeCheck { check: u64 },
    Usage,
    PeriodicTasks,
    // Broker timers.
    Watch,
    OpenNotices { replica: u8 },
    Work,
    Renew { stream: u64 },
    OpenTimeout { stream: u64 },
    LeaseTick,
    Attempt { attempt: u64 },
    Publish { number: u64 },
    Deliver { number: u64 },
    ClientDisconnected { attempt: u64 },
    // Administrator timers.
    NextOperation,
    // Timers of the simulation itself.
    Device(usize),
    DeviceNotification { device: usize, attempt: u64, notification: DeviceNotification },
    Disrupt,
    Repair { disruption: u64 },
    Join { broker: u8 },
    PeriodicCheck,
}

/// A connection event that a broker reports to a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeviceNotification {
    Accepted { number: u64 },
    Refused,
    Closed,
}
