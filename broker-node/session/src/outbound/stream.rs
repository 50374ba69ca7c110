//! The outbound state of each stream of a connection.

use bytes::BytesMut;

use super::aliases::OutboundAliases;
use super::pacer::AckPacer;
use super::queue::OutboundQueue;
use super::window::InFlightCount;
use crate::StreamId;

/// A stream's write buffer, queue and send quota. A stream that the client does not read cannot block the
/// others.
#[derive(Debug, Default)]
pub(crate) struct OutboundStream {
    pub(super) stream: StreamId,
    pub(super) buffer: BytesMut,
    /// Used only on the control stream, because clients disagree on whether an alias is per stream or per
    /// connection.
    pub(super) aliases: OutboundAliases,
    pub(crate) queue: OutboundQueue,
    /// Used only on the control stream, which carries PINGRESP.
    pub(super) pacer: AckPacer,
    /// The bytes of responses in the buffer, unless it has been emptied since. Unlike messages, responses are
    /// output that the client itself causes.
    pub(super) response_bytes: usize,
    /// The stream's in-flight count, held here while another stream is current.
    pub(super) in_flight: InFlightCount,
}

impl OutboundStream {
    pub(crate) fn for_stream(stream: StreamId) -> OutboundStream {
        OutboundStream { stream, in_flight: InFlightCount::for_stream(stream), ..OutboundStream::default() }
    }

    #[inline]
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn is_data(&self) -> bool {
        self.stream != StreamId::CONTROL
    }
}
