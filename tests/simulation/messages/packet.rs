//! The packets between clients, broker nodes and replicas, and the events of the simulation.

use revoq_message_log::query::{MessagePage, SessionResumeState, StoredRetainedMessage};
use revoq_message_log::{Position, Process};

/// The address of a client, broker node or replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimAddress {
    Client(usize),
    Node(u8),
    Replica(u8),
}

/// The data that a connection carries.
#[derive(Clone, Debug)]
pub(super) enum ConnectionPayload {
    /// A frame between a broker node and the leader.
    Frame(Vec<u8>),
    /// An MQTT packet between a client and its broker node.
    MqttPacket(MqttPacket),
    /// A frame between two broker nodes.
    Mesh(MeshFrame),
}

/// A frame on the link from one broker node to another.
#[derive(Clone, Copy, Debug)]
pub(super) enum MeshFrame {
    /// A message for clean sessions, with its log position if it is retained.
    Message {
        message_id: u64,
        position: Option<Position>,
    },
    /// Asks for [`MeshFrame::Flushed`] with the same number.
    Flush(u64),
    Flushed(u64),
}

/// The subset of MQTT that the simulation needs. A message is represented by the ID of its
/// [`TestMessage`](super::test_message::TestMessage).
#[derive(Clone, Copy, Debug)]
pub(super) enum MqttPacket {
    Connect(ConnectPacket),
    /// Includes the session number, which a real client does not see.
    Connack {
        is_present: bool,
        session: Position,
    },
    Refused,
    Publish {
        packet_id: u16,
        message_id: u64,
        qos: u8,
    },
    /// A PUBLISH to the client. QoS 0 stands for a delivery to a clean session, which is not resent.
    Deliver {
        packet_id: u16,
        message_id: u64,
        qos: u8,
        is_retained: bool,
    },
    Puback(u16),
    Pubrec(u16),
    Pubrel(u16),
    Pubcomp(u16),
    Subscribe {
        packet_id: u16,
        topic: u8,
    },
    /// Includes the topic and whether the subscription is new, which a real client tracks itself.
    Suback {
        packet_id: u16,
        topic: u8,
        is_new: bool,
    },
    Unsubscribe {
        packet_id: u16,
        topic: u8,
    },
    Unsuback(u16),
    Disconnect,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectPacket {
    pub(super) clean_start: bool,
    pub(super) expiry_s: u32,
    /// The index of the certificate that the client presents.
    pub(super) credential: u8,
    /// The will's message ID and its delay in seconds.
    pub(super) will: Option<(u64, u32)>,
}

/// A broker node's read request, which any replica may serve.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest {
    pub(super) node: u8,
    pub(super) generation: u32,
    pub(super) link: u64,
    pub(super) client: usize,
    pub(super) session: Position,
    /// A replica must have applied this position to serve the read.
    pub(super) least: Position,
    pub(super) query: ReadQuery,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ReadQuery {
    /// The current holder of the client ID.
    Holder,
    /// The state needed to resume the session.
    Resumed,
    /// Up to the given number of messages after a position.
    Page(Position, usize),
    /// The retained message of a topic. `is_current` asks for a read barrier.
    Retained { topic: u8, is_current: bool },
}

#[derive(Clone, Debug)]
pub(super) enum ReadResponse {
    /// The current claim on the client ID.
    Holder(Option<Position>),
    /// The state, and the copies of in-flight messages.
    Resumed(SessionResumeState, Vec<(Position, Vec<u8>)>),
    Page(MessagePage),
    /// The position of the read, and the message.
    Retained(Position, Option<StoredRetainedMessage>),
    /// The replica is too far behind or unreachable.
    Unavailable,
}

/// An event in the simulation's queue.
#[derive(Clone, Debug)]
pub(super) enum SimulationEvent {
    /// A connection reaches its accepting end. A broker node identifies its process.
    Opened {
        connection: u64,
        process: Option<Process>,
    },
    Arrived {
        connection: u64,
        to: usize,
        payload: ConnectionPayload,
    },
    Closed {
        connection: u64,
        to: usize,
    },
    /// A `Closed` event that the engine has resolved to an endpoint.
    Ended {
        connection: u64,
        address: SimAddress,
    },
    /// The next entry is committed.
    Commit,
    /// A replica applies the committed entries.
    Apply(u8),
    /// A quorum responds to a leader's request for a leadership proof.
    Proven {
        slot: u8,
        term: u64,
        commit: u64,
    },
    /// A leader learns that it was deposed.
    Deposed {
        slot: u8,
        term: u64,
    },
    /// The leader announces the remaining filters of persistent sessions.
    Announce {
        slot: u8,
        term: u64,
        /// The node and its connection.
        to: (u64, u64),
        index: u64,
        filters: Vec<(String, String)>,
    },
    Read(ReadRequest),
    ReadResponse(ReadRequest, ReadResponse),
    /// The periodic timer of a process fires.
    Tick {
        address: SimAddress,
        generation: u32,
    },
    Disrupt,
    DisruptionRepair(DisruptionRepair),
}

/// The action that ends a disruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DisruptionRepair {
    Start(u8),
    Reconnect(SimAddress, SimAddress),
}
