//! What travels between clients, broker nodes and replicas, and what happens without travelling.

use revoq_message_log::query::{Page, Resumed};
use revoq_message_log::{Position, Process};

/// Who has connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Client(usize),
    Node(u8),
    Replica(u8),
}

/// What a connection carries. The first end opened it.
#[derive(Clone, Debug)]
pub(super) enum Load {
    /// Between a broker node and the leader.
    Frame(Vec<u8>),
    /// Between a client and its broker node.
    Packet(Packet),
}

/// MQTT, as far as it matters here. Messages are named by the number of their [`Letter`](super::letter::Letter).
#[derive(Clone, Copy, Debug)]
pub(super) enum Packet {
    Connect(Connect),
    /// With the number of the session, which no real client sees.
    Connack {
        is_present: bool,
        session: Position,
    },
    Refused,
    Publish {
        packet_id: u16,
        letter: u64,
        qos: u8,
    },
    Puback(u16),
    Pubrec(u16),
    Pubrel(u16),
    Pubcomp(u16),
    Subscribe {
        packet_id: u16,
        topic: u8,
    },
    Suback(u16),
    Unsubscribe {
        packet_id: u16,
        topic: u8,
    },
    Unsuback(u16),
    Disconnect,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Connect {
    pub(super) clean_start: bool,
    pub(super) expiry_s: u32,
    /// Which of the client's certificates, one after the other.
    pub(super) credential: u8,
    /// The letter to publish, and after how many seconds.
    pub(super) will: Option<(u64, u32)>,
}

/// What a broker node reads of the rows, at some replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) node: u8,
    pub(super) life: u32,
    pub(super) link: u64,
    pub(super) client: usize,
    pub(super) session: Position,
    /// A replica that stands before this does not answer.
    pub(super) least: Position,
    pub(super) wanted: Wanted,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    /// Whose the client id is.
    Holder,
    /// What the session needs to go on.
    Resumed,
    /// Messages after a position, so many at most.
    Page(Position, usize),
}

#[derive(Clone, Debug)]
pub(super) enum Found {
    /// The claim that stands.
    Holder(Option<Position>),
    Resumed(Resumed),
    Page(Page),
    /// The replica has not come far enough, or is not reached.
    Nothing,
}

/// Something that happens.
#[derive(Clone, Debug)]
pub(super) enum What {
    /// A connection reaches its second end; a broker node says which process it is.
    Opened {
        wire: u64,
        process: Option<Process>,
    },
    Arrived {
        wire: u64,
        to: usize,
        load: Load,
    },
    Closed {
        wire: u64,
        to: usize,
    },
    /// The same, as its end hears it.
    Ended {
        wire: u64,
        place: Place,
    },
    /// The next entry is committed.
    Commit,
    /// A replica applies what is committed.
    Apply(u8),
    /// What a quorum says to a leader.
    Proven {
        seat: u8,
        term: u64,
        commit: u64,
    },
    /// A replica hears that another one leads.
    Deposed {
        seat: u8,
        term: u64,
    },
    /// The rest of what kept sessions want.
    Announce {
        seat: u8,
        term: u64,
        to: revoq_message_log::leader::Output,
        index: u64,
        filters: Vec<(String, String)>,
    },
    Read(Reading),
    Found(Reading, Found),
    /// A process looks after what time brings.
    Duty {
        place: Place,
        life: u32,
    },
    Trouble,
    Undo(Undo),
}

/// How a trouble ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Undo {
    Start(u8),
    Join(Place, Place),
}
