//! The outbound state of each stream of a connection.

use bytes::BytesMut;

use super::aliases::Aliases;
use super::queue::Queue;
use super::window::Flight;
use crate::StreamId;

/// A stream's write buffer, queue and send quota. A stream that the client does not read cannot block the
/// others.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(super) stream: StreamId,
    pub(super) buffer: BytesMut,
    /// Used only on the control stream, because clients disagree on whether an alias is per stream or per
    /// connection.
    pub(super) aliases: Aliases,
    pub(crate) queue: Queue,
    /// The bytes of responses appended since the buffer was last seen empty. Unlike messages, responses are
    /// output that the client itself causes.
    pub(super) answer_bytes: usize,
    /// The stream's in-flight count, held here while another stream is current.
    pub(super) flight: Flight,
}

impl Lane {
    pub(crate) fn of(stream: StreamId) -> Lane {
        Lane { stream, flight: Flight::of(stream), ..Lane::default() }
    }

    pub(super) fn is_data(&self) -> bool {
        self.stream != StreamId::CONTROL
    }
}
