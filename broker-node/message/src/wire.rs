//! The wire format in which messages, deliveries, subscription terms and sessions are sent to other nodes and
//! stored.
//!
//! The first byte is the [`VERSION`]. These fields follow, in order:
//!
//! - **Message**: flags (QoS, RETAIN, whether it expires, whether its publisher is recorded); the receive time
//!   in Unix milliseconds (8 bytes); the expiry interval in seconds, if it expires; topic; forwarded properties, as
//!   in PUBLISH; payload. The last flag needs the feature `publisher-identity`.
//!
//! - **Delivery**: flags (QoS, RETAIN, whether it is shared, whether its topic is mapped); the group (8
//!   bytes), if it is shared; stream; subscription identifiers; message.
//!
//! - **Terms**: Subscription Options (MQTT 3.8.3.1, 1 byte), with bit 6 (`0x40`) set if the topics are
//!   mapped; the subscription identifier, or 0; stream.
//!
//! - **Session**: expiry in seconds; the number of data streams opened; for each subscription, its filter
//!   followed by either 1 and the terms, or 0; received packet identifiers; for each in-flight exchange, its
//!   packet identifier followed by either 1 and the delivery, or 0; queued deliveries.
//!
//! Numbers are Variable Byte Integers (MQTT 1.5.5) of up to five bytes. Byte strings are prefixed with their
//! length, and lists with their count. The encoding is canonical: a decoded value encodes to the same bytes,
//! except that a message without a recorded publisher loses its reserved user properties.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use revoq_mqtt::{
    Fault, Forwarded, PacketId, Publish, PublishProperties, QoS, RetainHandling, SubscribeOptions,
    SubscriptionId, Topic, TopicFilter,
};

use crate::delivery::DeliveryExtras;
use crate::message::publisher::remove_reserved;
use crate::{
    ClockEpoch, Delivery, InFlightExchange, InFlightStage, Message, MonotonicMillis, SessionSnapshot,
    StreamId, SubscriptionParameters,
};

/// The wire format version. A new format gets a new number, and is written only once every node can read it.
const VERSION: u8 = 1;

/// The maximum length of an encoded number in bytes, which is enough for 32 bits.
const NUMBER_LEN_MAX: u32 = 5;

/// An error in decoding the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The bytes were written by a newer node, or are not in this format.
    #[error("unknown wire format version {0}")]
    Version(u8),
    /// The input ends in the middle of a value.
    #[error("unexpected end of input")]
    Truncated,
    /// A number exceeds 32 bits, or is not minimally encoded.
    #[error("a number exceeds 32 bits or is not minimally encoded")]
    Number,
    /// Undefined flags are set.
    #[error("unknown flags")]
    Flags,
    /// Entries are duplicated or out of order, or a QoS 0 message is queued or in flight.
    #[error("the session has duplicate or unordered entries, or a QoS 0 message")]
    Session,
    /// A field is not valid in MQTT.
    #[error("a field is not valid in MQTT")]
    Field(#[from] Fault),
}

impl From<TryGetError> for WireError {
    fn from(_: TryGetError) -> WireError {
        WireError::Truncated
    }
}

impl Message {
    /// Appends the encoded message. `epoch` is the epoch of the clock that timestamped it.
    ///
    /// # Panics
    /// Panics if `out` has a fixed size and less room than [`encoded_len`](Message::encoded_len).
    pub fn encode(&self, epoch: ClockEpoch, out: &mut impl BufMut) {
        out.put_u8(VERSION);
        self.put(epoch, out);
    }

    /// Returns the number of bytes that [`encode`](Message::encode) appends.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let topic = self.topic();
        let properties = self.properties();
        let payload = self.payload();
        let expiry = properties.expiry_s.map_or(0, |expiry_s| number_len(expiry_s.into()));
        let parts = [topic.len(), properties.forwarded.bytes().len(), payload.len()];
        // Version, flags and time come first.
        10 + expiry + parts.into_iter().map(|len| number_len(len as u64) + len).sum::<usize>()
    }

    /// Decodes a message from the front of `from`. The topic, properties and payload are slices of that
    /// buffer, so a caller that keeps them for long should make a [detached](Message::detached) copy.
    ///
    /// `epoch` is the epoch of the local clock that measures the message's age. If the sender's clock is
    /// ahead, the receive time may be in the future: see [`clamp_received`](Message::clamp_received).
    ///
    /// # Errors
    /// Returns the first error found. The rest of `from` is then unusable.
    pub fn decode(from: &mut Bytes, epoch: ClockEpoch) -> Result<Message, WireError> {
        check_version(from)?;
        Message::take(from, epoch, remove_reserved)
    }

    /// Like [`Message::decode`], but keeps forged publisher properties, as earlier releases do. It is for state
    /// machines that must write the same bytes as those releases.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn decode_verbatim(from: &mut Bytes, epoch: ClockEpoch) -> Result<Message, WireError> {
        check_version(from)?;
        Message::take(from, epoch, |_| {})
    }

    fn put(&self, epoch: ClockEpoch, out: &mut impl BufMut) {
        let properties = self.properties();
        let received_ms = epoch.0.saturating_add(self.received.0).saturating_sub(self.waited_ms);
        put_flags(self.qos(), self.retain(), [properties.expiry_s.is_some(), self.has_publisher], out);
        out.put_u64(received_ms);
        if let Some(expiry_s) = properties.expiry_s {
            put_number(expiry_s.into(), out);
        }
        put_bytes(self.topic().as_bytes(), out);
        put_bytes(properties.forwarded.bytes(), out);
        put_bytes(self.payload(), out);
    }

    /// Calls `sanitize` unless the publisher is recorded.
    fn take(
        from: &mut Bytes,
        epoch: ClockEpoch,
        sanitize: impl FnOnce(&mut Forwarded),
    ) -> Result<Message, WireError> {
        let (qos, retain, [expires, has_publisher]) = take_flags(from)?;
        let received_ms = from.try_get_u64()?;
        let expiry_s = if expires { Some(take_number(from)?) } else { None };
        let topic = Topic::try_from(take_bytes(from)?)?;
        let mut forwarded = Forwarded::parse(take_bytes(from)?).map_err(|error| error.fault)?;
        if !has_publisher {
            sanitize(&mut forwarded);
        }
        let payload = take_bytes(from)?;
        let properties = PublishProperties { expiry_s, forwarded, ..PublishProperties::default() };
        let publish = Publish { dup: false, qos, retain, topic, packet_id: None, properties, payload };
        let received = MonotonicMillis(received_ms.saturating_sub(epoch.0));
        let mut message = Message::verbatim(publish, received, has_publisher);
        message.waited_ms = epoch.0.saturating_sub(received_ms);
        Ok(message)
    }
}

impl Delivery {
    /// Appends the delivery and its message, as [`Message::encode`] does.
    pub fn encode(&self, epoch: ClockEpoch, out: &mut impl BufMut) {
        out.put_u8(VERSION);
        self.put(epoch, out);
    }

    /// Decodes a delivery from the front of `from`, as [`Message::decode`] does.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn decode(from: &mut Bytes, epoch: ClockEpoch) -> Result<Delivery, WireError> {
        check_version(from)?;
        Delivery::take(from, epoch)
    }

    fn put(&self, epoch: ClockEpoch, out: &mut impl BufMut) {
        put_flags(self.qos, self.retain, [self.group().is_some(), self.is_mapped], out);
        if let Some(group) = self.group() {
            out.put_u64(group);
        }
        put_number(self.stream.0.into(), out);
        put_number(self.subscription_ids().len() as u64, out);
        for id in self.subscription_ids() {
            put_number(id.get().into(), out);
        }
        self.message.put(epoch, out);
    }

    fn take(from: &mut Bytes, epoch: ClockEpoch) -> Result<Delivery, WireError> {
        let (qos, retain, [is_shared, is_mapped]) = take_flags(from)?;
        let group = if is_shared { Some(from.try_get_u64()?) } else { None };
        let stream = StreamId(take_number(from)?);
        let mut subscription_ids = Vec::new();
        for _ in 0..take_number(from)? {
            subscription_ids.push(SubscriptionId::new(take_number(from)?).ok_or(Fault::PropertyValue)?);
        }
        let message = Arc::new(Message::take(from, epoch, remove_reserved)?);
        let extras = DeliveryExtras { group, subscription_ids, ..DeliveryExtras::default() }.boxed();
        Ok(Delivery { message, extras, stream, qos, retain, is_mapped })
    }
}

impl SubscriptionParameters {
    /// Appends the terms.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(VERSION);
        self.put(out);
    }

    /// Decodes terms from the front of `from`.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn decode(from: &mut Bytes) -> Result<SubscriptionParameters, WireError> {
        check_version(from)?;
        SubscriptionParameters::take(from)
    }

    fn put(&self, out: &mut impl BufMut) {
        let SubscribeOptions { qos, no_local, retain_as_published, retain_handling } = self.options;
        let flags = u8::from(no_local) << 2 | u8::from(retain_as_published) << 3;
        out.put_u8(qos as u8 | flags | (retain_handling as u8) << 4 | u8::from(self.is_mapped) << 6);
        put_number(self.id.map_or(0, SubscriptionId::get).into(), out);
        put_number(self.stream.0.into(), out);
    }

    fn take(from: &mut Bytes) -> Result<SubscriptionParameters, WireError> {
        let bits = from.try_get_u8()?;
        let is_mapped = bits & 0x40 != 0;
        let retain_handling = match (bits & !0x40) >> 4 {
            0 => RetainHandling::Send,
            1 => RetainHandling::SendIfNew,
            2 => RetainHandling::DoNotSend,
            _ => return Err(WireError::Flags),
        };
        let options = SubscribeOptions {
            qos: QoS::try_from(bits & 0x03)?,
            no_local: bits & 0x04 != 0,
            retain_as_published: bits & 0x08 != 0,
            retain_handling,
        };
        let id = match take_number(from)? {
            0 => None,
            id => Some(SubscriptionId::new(id).ok_or(Fault::PropertyValue)?),
        };
        Ok(SubscriptionParameters { options, id, stream: StreamId(take_number(from)?), is_mapped })
    }
}

impl SessionSnapshot {
    /// Appends the session with its messages, as [`Message::encode`] does.
    pub fn encode(&self, epoch: ClockEpoch, out: &mut impl BufMut) {
        out.put_u8(VERSION);
        put_number(self.expiry_s.into(), out);
        put_number(self.streams_opened.into(), out);
        put_number(self.subscriptions.len() as u64, out);
        for (filter, terms) in &self.subscriptions {
            put_bytes(filter.as_bytes(), out);
            out.put_u8(terms.is_some().into());
            if let Some(terms) = terms {
                terms.put(out);
            }
        }
        put_number(self.received.len() as u64, out);
        for packet_id in &self.received {
            out.put_u16(packet_id.get());
        }
        put_number(self.in_flight.len() as u64, out);
        for InFlightExchange { packet_id, stage } in &self.in_flight {
            out.put_u16(packet_id.get());
            out.put_u8(matches!(stage, InFlightStage::Published(_)).into());
            if let InFlightStage::Published(delivery) = stage {
                delivery.put(epoch, out);
            }
        }
        put_number(self.queued.len() as u64, out);
        for delivery in &self.queued {
            delivery.put(epoch, out);
        }
    }

    /// Decodes a session from the front of `from`, as [`Message::decode`] does.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn decode(from: &mut Bytes, epoch: ClockEpoch) -> Result<SessionSnapshot, WireError> {
        check_version(from)?;
        Ok(SessionSnapshot {
            expiry_s: take_number(from)?,
            streams_opened: take_number(from)?,
            subscriptions: take_subscriptions(from)?,
            received: take_received(from)?,
            in_flight: take_in_flight(from, epoch)?,
            queued: take_queued(from, epoch)?,
        })
    }
}

fn take_subscriptions(
    from: &mut Bytes,
) -> Result<BTreeMap<TopicFilter, Option<SubscriptionParameters>>, WireError> {
    let mut subscriptions = BTreeMap::new();
    for _ in 0..take_number(from)? {
        let filter = TopicFilter::try_from(take_bytes(from)?)?;
        let terms = if take_bool(from)? { Some(SubscriptionParameters::take(from)?) } else { None };
        if subscriptions.last_key_value().is_some_and(|(last, _)| *last >= filter) {
            return Err(WireError::Session);
        }
        subscriptions.insert(filter, terms);
    }
    Ok(subscriptions)
}

fn take_received(from: &mut Bytes) -> Result<BTreeSet<PacketId>, WireError> {
    let mut received = BTreeSet::new();
    for _ in 0..take_number(from)? {
        let packet_id = take_packet_id(from)?;
        if received.last().is_some_and(|last| *last >= packet_id) {
            return Err(WireError::Session);
        }
        received.insert(packet_id);
    }
    Ok(received)
}

fn take_in_flight(from: &mut Bytes, epoch: ClockEpoch) -> Result<Vec<InFlightExchange>, WireError> {
    let mut in_flight = Vec::new();
    let mut packet_ids = BTreeSet::new();
    for _ in 0..take_number(from)? {
        let packet_id = take_packet_id(from)?;
        let stage = if take_bool(from)? {
            InFlightStage::Published(take_guaranteed(from, epoch)?)
        } else {
            InFlightStage::Released
        };
        if !packet_ids.insert(packet_id) {
            return Err(WireError::Session);
        }
        in_flight.push(InFlightExchange { packet_id, stage });
    }
    Ok(in_flight)
}

fn take_queued(from: &mut Bytes, epoch: ClockEpoch) -> Result<Vec<Delivery>, WireError> {
    let mut queued = Vec::new();
    for _ in 0..take_number(from)? {
        queued.push(take_guaranteed(from, epoch)?);
    }
    Ok(queued)
}

/// Decodes a delivery at QoS 1 or 2. QoS 0 does not outlive a connection.
fn take_guaranteed(from: &mut Bytes, epoch: ClockEpoch) -> Result<Delivery, WireError> {
    let delivery = Delivery::take(from, epoch)?;
    if delivery.qos == QoS::AtMostOnce { Err(WireError::Session) } else { Ok(delivery) }
}

fn check_version(from: &mut Bytes) -> Result<(), WireError> {
    match from.try_get_u8()? {
        VERSION => Ok(()),
        other => Err(WireError::Version(other)),
    }
}

/// Writes the QoS in the lowest two bits, followed by RETAIN and the two other flags.
#[inline]
fn put_flags(qos: QoS, retain: bool, others: [bool; 2], out: &mut impl BufMut) {
    let others = u8::from(others[0]) << 3 | u8::from(others[1]) << 4;
    out.put_u8(qos as u8 | u8::from(retain) << 2 | others);
}

#[inline]
fn take_flags(from: &mut Bytes) -> Result<(QoS, bool, [bool; 2]), WireError> {
    let flags = from.try_get_u8()?;
    if flags > 0x1F {
        return Err(WireError::Flags);
    }
    Ok((QoS::try_from(flags & 0x03)?, flags & 0x04 != 0, [flags & 0x08 != 0, flags & 0x10 != 0]))
}

fn take_bool(from: &mut Bytes) -> Result<bool, WireError> {
    match from.try_get_u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(WireError::Flags),
    }
}

fn take_packet_id(from: &mut Bytes) -> Result<PacketId, WireError> {
    Ok(PacketId::new(from.try_get_u16()?).ok_or(Fault::PacketId)?)
}

#[inline]
fn put_bytes(bytes: &[u8], out: &mut impl BufMut) {
    put_number(bytes.len() as u64, out);
    out.put_slice(bytes);
}

#[inline]
fn take_bytes(from: &mut Bytes) -> Result<Bytes, WireError> {
    let len = take_number(from)? as usize;
    if len > from.len() {
        return Err(WireError::Truncated);
    }
    Ok(from.split_to(len))
}

/// Returns the encoded length of a number, at seven bits per byte.
#[inline]
fn number_len(value: u64) -> usize {
    let bits = u64::BITS - (value | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

#[inline]
fn put_number(mut value: u64, out: &mut impl BufMut) {
    while value > 0x7F {
        out.put_u8((value & 0x7F) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8((value & 0x7F) as u8);
}

#[inline]
fn take_number(from: &mut Bytes) -> Result<u32, WireError> {
    let mut value = 0;
    for index in 0..NUMBER_LEN_MAX {
        let byte = from.try_get_u8()?;
        value |= u64::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            // In a minimal encoding of more than one byte, the last byte is not 0.
            let is_shortest = byte != 0 || index == 0;
            return u32::try_from(value).ok().filter(|_| is_shortest).ok_or(WireError::Number);
        }
    }
    Err(WireError::Number)
}
