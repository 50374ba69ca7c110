//! The state of publishers and subscribers.

use anyhow::{Context, Result, bail};
use bytes::BytesMut;
use revoq_mqtt::{PacketType, QoS};

use super::order::SequenceTracker;
use super::wire::{ParsedPacket, PayloadStamp, PublishTemplate, put_ack, skip_properties};

pub(super) struct LoadPublisher {
    template: PublishTemplate,
    qos: QoS,
    pub(super) sent: u64,
    /// Messages that were acknowledged by PUBACK or PUBCOMP, or written off.
    acknowledged: u64,
    written_off: u64,
}

impl LoadPublisher {
    pub(super) fn new(topic: &str, qos: QoS, payload: usize) -> Result<LoadPublisher> {
        let template = PublishTemplate::new(topic.parse()?, qos, payload)?;
        Ok(LoadPublisher { template, qos, sent: 0, acknowledged: 0, written_off: 0 })
    }

    /// Appends the next message.
    pub(super) fn put(&mut self, publisher: usize, sent_ns: u64, out: &mut BytesMut) {
        let publisher = u32::try_from(publisher).expect("fewer than 2^32 publishers");
        self.template.put(PayloadStamp { publisher, sequence: self.sent, sent_ns }, out);
        self.sent += 1;
    }

    pub(super) fn receive(&mut self, frame: &ParsedPacket<'_>, out: &mut BytesMut) -> Result<()> {
        match *frame {
            ParsedPacket::Ack { kind: PacketType::PubAck | PacketType::PubComp, .. } => {
                self.acknowledged = (self.acknowledged + 1).min(self.sent);
            }
            ParsedPacket::Ack { kind: PacketType::PubRec, packet_id } => {
                put_ack(PacketType::PubRel, packet_id, out);
            }
            ref other => bail!("a publisher received an unexpected packet: {other:?}"),
        }
        Ok(())
    }

    /// Returns the number of messages that the server has yet to acknowledge.
    pub(super) fn unacknowledged(&self) -> u64 {
        if self.qos == QoS::AtMostOnce { 0 } else { self.sent - self.acknowledged }
    }

    /// Stops waiting for outstanding acknowledgements.
    pub(super) fn write_off(&mut self) {
        self.written_off += self.unacknowledged();
        self.acknowledged = self.sent;
    }

    /// Returns the number of messages whose acknowledgement did not arrive.
    pub(super) fn never_acknowledged(&self) -> u64 {
        self.written_off + self.unacknowledged()
    }
}

pub(super) struct LoadSubscriber {
    /// The publisher of the first stream. The other streams belong to consecutive publishers.
    first: usize,
    streams: Vec<SequenceTracker>,
}

impl LoadSubscriber {
    pub(super) fn new(first: usize, publishers: usize) -> LoadSubscriber {
        LoadSubscriber { first, streams: (0..publishers).map(|_| SequenceTracker::default()).collect() }
    }

    /// Returns the stream of messages from `publisher`.
    pub(super) fn stream_from(&self, publisher: usize) -> Option<&SequenceTracker> {
        self.streams.get(publisher.checked_sub(self.first)?)
    }

    pub(super) fn receive(&mut self, stamp: PayloadStamp) -> Result<()> {
        let index =
            usize::try_from(stamp.publisher).ok().and_then(|publisher| publisher.checked_sub(self.first));
        let stream = index.and_then(|index| self.streams.get_mut(index));
        stream
            .with_context(|| format!("received an unexpected message from publisher {}", stamp.publisher))?
            .record(stamp.sequence);
        Ok(())
    }

    pub(super) fn write_off(&mut self, publisher: usize, sent: u64) {
        let stream = publisher.checked_sub(self.first).and_then(|index| self.streams.get_mut(index));
        if let Some(stream) = stream {
            stream.write_off(sent);
        }
    }

    /// Appends the acknowledgement that `frame` requires, if any.
    pub(super) fn acknowledge(frame: &ParsedPacket<'_>, out: &mut BytesMut) {
        match *frame {
            ParsedPacket::Publish { qos: 1, packet_id, .. } => put_ack(PacketType::PubAck, packet_id, out),
            ParsedPacket::Publish { qos: 2, packet_id, .. } => put_ack(PacketType::PubRec, packet_id, out),
            ParsedPacket::Ack { kind: PacketType::PubRel, packet_id } => {
                put_ack(PacketType::PubComp, packet_id, out);
            }
            _ => {}
        }
    }
}

/// Returns the stamp of a PUBLISH, or `None` for a PUBREL.
pub(super) fn read_stamp(frame: &ParsedPacket<'_>, is_v5: bool) -> Result<Option<PayloadStamp>> {
    match frame {
        ParsedPacket::Publish { payload, .. } if is_v5 => {
            PayloadStamp::read(skip_properties(payload)?).map(Some)
        }
        ParsedPacket::Publish { payload, .. } => PayloadStamp::read(payload).map(Some),
        ParsedPacket::Ack { kind: PacketType::PubRel, .. } => Ok(None),
        other => bail!("a subscriber received an unexpected packet: {other:?}"),
    }
}
