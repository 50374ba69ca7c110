//! The streams of one connection.

/// Identifies a stream of a connection. Every transport has the control stream, and only multi-stream QUIC
/// also has data streams. Identifiers are not reused within a session, so the state of a closed stream is
/// never attributed to a later stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u32);

impl StreamId {
    /// The stream on which CONNECT was received.
    pub const CONTROL: StreamId = StreamId(0);
}
