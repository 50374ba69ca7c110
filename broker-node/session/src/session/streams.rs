//! Data streams: their per-stream state, and how it is swapped with that of the control stream.
//!
//! The rest of the session operates on the current stream. Between calls, that is the control stream.

use bytes::BytesMut;
use revoq_mqtt::{Packet, PacketType};

use super::connected::ConnectedState;
use super::{ConnectionState, Session, SessionCore};
use crate::acks::AckQueue;
use crate::aliases::InboundAliases;
use crate::outbound::OutboundStream;
use crate::{CloseCause, Delivery, Error, MonotonicMillis, StreamId};

/// The maximum number of concurrent data streams per connection. The driver may allow fewer.
pub const DATA_STREAMS_MAX: usize = 32;

/// The data streams of a connection.
#[derive(Debug, Default)]
pub(super) struct DataStreams {
    open: Vec<DataStream>,
    /// The index of the current stream, if it is a data stream. That entry then holds the control stream's
    /// state.
    current: Option<usize>,
}

#[derive(Debug)]
struct DataStream {
    id: StreamId,
    acks: AckQueue,
    aliases: InboundAliases,
    unread: usize,
    outbound: OutboundStream,
}

impl Session {
    /// Registers a data stream that the client opened, and returns its identifier. Returns `None` if
    /// [`DATA_STREAMS_MAX`] streams are open, or the client has not been accepted.
    pub fn open_stream(&mut self) -> Option<StreamId> {
        let ConnectionState::Connected(connected) = &mut self.state else { return None };
        connected.open(&mut self.core)
    }

    /// Like [`handle_bytes`](Session::handle_bytes), for a data stream. A packet that is allowed only on the
    /// control stream ends the session with 0x82, which is sent on the control stream.
    pub fn handle_stream_bytes(&mut self, now: MonotonicMillis, stream: StreamId, buf: &mut BytesMut) {
        if self.select_stream(stream) {
            self.handle_bytes(now, buf);
            self.select_control_stream();
        } else {
            buf.clear();
        }
    }

    /// Like [`wants_bytes`](Session::wants_bytes), for a data stream.
    pub fn wants_stream_bytes(&mut self, stream: StreamId) -> bool {
        let wants = self.select_stream(stream) && self.wants_bytes();
        self.select_control_stream();
        wants
    }

    /// Like [`wants_deliveries`](Session::wants_deliveries), for a data stream. Uses the control stream if
    /// `stream` is closed.
    pub fn wants_stream_deliveries(&mut self, stream: StreamId) -> bool {
        self.select_stream(stream);
        let wants = self.wants_deliveries();
        self.select_control_stream();
        wants
    }

    /// Takes the contents of a data stream's [`write_buffer`](Session::write_buffer).
    pub fn take_stream_bytes(&mut self, stream: StreamId) -> BytesMut {
        let bytes =
            if self.select_stream(stream) { std::mem::take(self.write_buffer()) } else { BytesMut::new() };
        self.select_control_stream();
        bytes
    }

    /// Reports that a data stream was closed by the client or failed, and returns the responses left in its
    /// write buffer. Messages for its subscriptions use the control stream from now on, and its
    /// unacknowledged messages are retransmitted on the control stream. Exchanges that the client started on
    /// the stream are discarded.
    pub fn close_stream(&mut self, now: MonotonicMillis, stream: StreamId) -> BytesMut {
        let mut rest = BytesMut::new();
        self.connected(now, |connected, core| {
            if let Some(bytes) = connected.close(core, stream) {
                rest = bytes;
                core.outbound.check_queue(&core.config)?;
            }
            Ok(())
        });
        rest
    }

    /// The number of messages queued on all streams, without those in flight.
    pub fn queue_len(&self) -> usize {
        let ConnectionState::Connected(connected) = &self.state else { return 0 };
        self.core.outbound.queue_len()
            + connected.data_streams().map(|stream| stream.queue.len()).sum::<usize>()
    }

    /// The memory of the queued and in-flight messages, in bytes, as if no other client shared them.
    #[inline]
    pub fn queue_memory(&self) -> usize {
        let ConnectionState::Connected(connected) = &self.state else { return 0 };
        self.core.outbound.queue_memory()
            + connected.data_streams().map(|stream| stream.queue.memory()).sum::<usize>()
    }

    /// The memory of the client's will and of the topic aliases that it has set, in bytes.
    #[must_use]
    #[inline]
    pub fn client_memory(&self) -> usize {
        let ConnectionState::Connected(connected) = &self.state else { return 0 };
        let streams = connected.streams.iter().flat_map(|streams| &streams.open);
        connected.will.as_ref().map_or(0, |will| will.size())
            + connected.aliases.memory()
            + streams.map(|stream| stream.aliases.memory()).sum::<usize>()
    }

    /// The bytes in the write buffers of all streams.
    #[must_use]
    #[inline]
    pub fn unwritten_bytes(&self) -> usize {
        let ConnectionState::Connected(connected) = &self.state else { return 0 };
        self.core.outbound.unwritten_bytes()
            + connected.data_streams().map(OutboundStream::unwritten_bytes).sum::<usize>()
    }

    /// Makes `stream` the current stream. If it is not open, returns false and leaves the control stream
    /// current.
    #[inline]
    pub(super) fn select_stream(&mut self, stream: StreamId) -> bool {
        if stream == StreamId::CONTROL {
            return true;
        }
        let ConnectionState::Connected(connected) = &mut self.state else { return false };
        connected.select_stream(&mut self.core, stream)
    }

    /// Makes the control stream current again.
    #[inline]
    pub(super) fn select_control_stream(&mut self) {
        if let ConnectionState::Connected(connected) = &mut self.state {
            connected.select_control_stream(&mut self.core);
        }
    }
}

impl ConnectedState {
    /// Returns the outbound state of each data stream. The control stream must be current.
    #[inline]
    pub(super) fn data_streams(&self) -> impl Iterator<Item = &OutboundStream> {
        self.streams.iter().flat_map(|streams| &streams.open).map(|stream| &stream.outbound)
    }

    fn open(&mut self, core: &mut SessionCore) -> Option<StreamId> {
        let streams = self.streams.get_or_insert_default();
        if streams.open.len() >= DATA_STREAMS_MAX {
            return None;
        }
        core.outbound.share();
        // Zero is the control stream.
        self.streams_opened = self.streams_opened.checked_add(1).unwrap_or(1);
        let id = StreamId(self.streams_opened);
        streams.open.push(DataStream {
            id,
            acks: AckQueue::for_stream(id),
            aliases: InboundAliases::default(),
            unread: 0,
            outbound: OutboundStream::for_stream(id),
        });
        Some(id)
    }

    fn select_stream(&mut self, core: &mut SessionCore, stream: StreamId) -> bool {
        let Some(streams) = &mut self.streams else { return false };
        let Some(index) = streams.open.iter().position(|open| open.id == stream) else { return false };
        streams.current = Some(index);
        self.swap(core, index);
        true
    }

    #[inline]
    pub(super) fn select_control_stream(&mut self, core: &mut SessionCore) {
        if let Some(streams) = &mut self.streams
            && let Some(index) = streams.current.take()
        {
            self.swap(core, index);
        }
    }

    fn swap(&mut self, core: &mut SessionCore, index: usize) {
        let Some(other) = self.streams.as_mut().and_then(|streams| streams.open.get_mut(index)) else {
            return;
        };
        std::mem::swap(&mut self.acks, &mut other.acks);
        std::mem::swap(&mut self.aliases, &mut other.aliases);
        std::mem::swap(&mut self.unread, &mut other.unread);
        core.outbound.swap(&mut other.outbound);
    }

    fn close(&mut self, core: &mut SessionCore, stream: StreamId) -> Option<BytesMut> {
        let open = &mut self.streams.as_mut()?.open;
        let index = open.iter().position(|open| open.id == stream)?;
        let DataStream { outbound, .. } = open.remove(index);
        self.requests.discard_stream(stream);
        Some(core.outbound.take_over(outbound))
    }

    /// Removes and returns the queued messages for which `is_allowed` returns false, from all streams.
    pub(super) fn withdraw(
        &mut self,
        core: &mut SessionCore,
        is_allowed: &dyn Fn(&Delivery) -> bool,
    ) -> Vec<Delivery> {
        let mut taken = core.outbound.withdraw(is_allowed);
        self.each_stream(core, |core| taken.extend(core.outbound.withdraw(is_allowed)));
        taken
    }

    /// Calls `each` with the outbound state of each data stream swapped in.
    #[inline]
    pub(super) fn each_stream(&mut self, core: &mut SessionCore, mut each: impl FnMut(&mut SessionCore)) {
        for stream in self.streams.iter_mut().flat_map(|streams| &mut streams.open) {
            core.outbound.swap(&mut stream.outbound);
            each(core);
            core.outbound.swap(&mut stream.outbound);
        }
    }

    /// Closes all data streams when the connection ends, and returns their pending acknowledgements.
    pub(super) fn close_all(&mut self, core: &mut SessionCore) -> Vec<AckQueue> {
        let Some(streams) = self.streams.take() else { return Vec::new() };
        let close = |DataStream { outbound, acks, .. }: DataStream| {
            core.outbound.take_over(outbound);
            acks
        };
        streams.open.into_iter().map(close).collect()
    }

    /// Checks that the packet is allowed on the current stream. The control stream allows all packets.
    #[inline]
    pub(super) fn check_allowed_on_stream(&self, packet: &Packet) -> Result<(), CloseCause> {
        if self.streams.as_ref().is_none_or(|streams| streams.current.is_none()) {
            return Ok(());
        }
        let kind = packet.packet_type();
        match kind {
            PacketType::Publish
            | PacketType::PubAck
            | PacketType::PubRec
            | PacketType::PubRel
            | PacketType::PubComp
            | PacketType::Subscribe
            | PacketType::Unsubscribe => Ok(()),
            _ => Err(CloseCause::Failed(Error::NotOnDataStream(kind))),
        }
    }
}
