//! The encoding of items in frames, version 1. Integers are big-endian.
//!
//! | item | first byte | body |
//! |---|---|---|
//! | tenant of the following messages in this frame | 1 | length (1 byte), name |
//! | message | 2 | flag, offer count (1 byte each), offers, length (4 bytes), [`Message`] |
//! | filter | 3 | tenant, shape, hash (8, 4, 8 bytes), old and new interest (1 byte each) |
//! | group | 4 | tenant, shape, hash, group (8 bytes), old and new members (4 bytes each) |
//! | settled offer | 5 | offer id (8 bytes), 1 if it was accepted, else 0 |
//! | position of the next message, which the message log retains | 6 | position (8 bytes) |
//! | traffic of a tenant | 7 | length (1 byte), name, messages and bytes (8 bytes each), debt in ms (2 bytes) |
//!
//! A message's flag is 1 if it is for non-shared subscriptions, else 0. An offer consists of a group, a
//! publisher and an offer id, 8 bytes each.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use revoq_credentials::TenantName;
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_message_log::Position;
use revoq_overload::Traffic;
use revoq_routing::{FilterKey, FilterShape, InterestNotice};

use super::outbox::{ForwardedMessage, MeshItem, OfferId, SharedSubscriptionOffer, TrafficReport};
use crate::clock::{self, ClockReading, ClusterEpoch};

const TENANT: u8 = 1;
const MESSAGE: u8 = 2;
const FILTER: u8 = 3;
const GROUP: u8 = 4;
const SETTLED: u8 = 5;
/// Sent only between nodes that support the message log. Older nodes do not know this item kind.
const POSITION: u8 = 6;
/// Sent only for a tenant with a rate quota, which needs every node to support `format-7`.
const TRAFFIC: u8 = 7;
/// The fixed overhead of a message in bytes. Each offer adds `OFFER_SIZE`.
const MESSAGE_HEADER_SIZE: usize = 7;
const OFFER_SIZE: usize = 24;

/// An error in decoding items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("a mesh frame ends in the middle of an item")]
    Truncated,
    #[error("a mesh frame has an item of unknown kind {0}")]
    UnknownKind(u8),
    #[error("a mesh frame has an invalid tenant name, or a message without a tenant")]
    InvalidTenant,
    #[error("a mesh frame has a message that cannot be decoded")]
    InvalidMessage,
}

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> DecodeError {
        DecodeError::Truncated
    }
}

/// Encodes a sequence of items.
#[derive(Debug, Default)]
pub(super) struct MeshItemEncoder {
    items: BytesMut,
    /// The tenant of the last message, and the epoch used for all receive times in this batch.
    context: Option<(TenantName, ClockEpoch)>,
}

impl MeshItemEncoder {
    /// The number of bytes written.
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn finish(self) -> Bytes {
        self.items.freeze()
    }

    pub(super) fn put_message(&mut self, publish: &ForwardedMessage, cluster: &ClusterEpoch) {
        let ForwardedMessage { tenant, message, is_for_non_shared, offers, position } = publish;
        let length = message.encoded_len();
        self.items.reserve(MESSAGE_HEADER_SIZE + OFFER_SIZE * offers.len() + length);
        let epoch = match &self.context {
            Some((last, epoch)) if last == tenant => *epoch,
            context => {
                let epoch = context.as_ref().map_or_else(|| cluster.at(clock::now()), |(_, epoch)| *epoch);
                self.context = Some((tenant.clone(), epoch));
                put_short(TENANT, tenant.as_str().as_bytes(), &mut self.items);
                epoch
            }
        };
        if *position != Position::START {
            self.items.put_u8(POSITION);
            self.items.put_u64(position.0);
        }
        self.items.put_slice(&[MESSAGE, (*is_for_non_shared).into(), count(offers)]);
        for offer in offers {
            self.items.put_u64(offer.group);
            self.items.put_u64(offer.publisher);
            self.items.put_u64(offer.id.0);
        }
        self.items.put_u32(u32::try_from(length).expect("a message is smaller than 4 GiB"));
        message.encode(epoch, &mut self.items);
    }

    pub(super) fn put_notice(&mut self, notice: &InterestNotice) {
        put_notice(notice, &mut self.items);
    }

    pub(super) fn put_report(&mut self, report: &TrafficReport) {
        put_short(TRAFFIC, report.tenant.as_str().as_bytes(), &mut self.items);
        self.items.put_u64(report.traffic.messages);
        self.items.put_u64(report.traffic.bytes);
        self.items.put_u16(report.debt_ms);
    }

    pub(super) fn put_settled(&mut self, offer: OfferId, is_taken: bool) {
        self.items.put_u8(SETTLED);
        self.items.put_u64(offer.0);
        self.items.put_u8(is_taken.into());
    }
}

fn put_short(kind: u8, bytes: &[u8], out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_u8(u8::try_from(bytes.len()).expect("a tenant name is shorter than 256 bytes"));
    out.put_slice(bytes);
}

fn count(offers: &[SharedSubscriptionOffer]) -> u8 {
    u8::try_from(offers.len()).expect("a message has at most OFFERS_MAX offers")
}

/// Encodes one interest notice.
pub(super) fn put_notice(notice: &InterestNotice, out: &mut BytesMut) {
    let put_key = |kind: u8, key: &FilterKey, out: &mut BytesMut| {
        out.put_u8(kind);
        out.put_u64(key.tenant);
        out.put_u32(key.shape.into());
        out.put_u64(key.hash);
    };
    match notice {
        InterestNotice::Filter { key, was, wants } => {
            put_key(FILTER, key, out);
            out.put_u8((*was).into());
            out.put_u8((*wants).into());
        }
        InterestNotice::Group { key, group, was, members } => {
            put_key(GROUP, key, out);
            out.put_u64(*group);
            out.put_u32(*was);
            out.put_u32(*members);
        }
    }
}

/// Decodes a sequence of items. After an error, the remaining items are meaningless.
pub(super) struct MeshItemDecoder {
    items: Bytes,
    tenant: Option<TenantName>,
    /// The log position of the next message.
    position: Position,
    now: MonotonicMillis,
    epoch: ClockEpoch,
}

impl MeshItemDecoder {
    pub(super) fn new(items: Bytes, now: ClockReading, cluster: &ClusterEpoch) -> MeshItemDecoder {
        MeshItemDecoder {
            items,
            tenant: None,
            position: Position::START,
            now: clock::tick(now),
            epoch: cluster.at(now),
        }
    }

    fn read(&mut self) -> Result<MeshItem, DecodeError> {
        loop {
            return match self.items.try_get_u8()? {
                TENANT => {
                    self.tenant = Some(self.read_tenant()?);
                    continue;
                }
                POSITION => {
                    self.position = Position(self.items.try_get_u64()?);
                    continue;
                }
                MESSAGE => self.read_message().map(MeshItem::Publish),
                FILTER => {
                    let key = self.read_key()?;
                    let was = self.items.try_get_u8()?.into();
                    let wants = self.items.try_get_u8()?.into();
                    Ok(MeshItem::Notice(InterestNotice::Filter { key, was, wants }))
                }
                GROUP => {
                    let key = self.read_key()?;
                    let group = self.items.try_get_u64()?;
                    let was = self.items.try_get_u32()?;
                    let members = self.items.try_get_u32()?;
                    Ok(MeshItem::Notice(InterestNotice::Group { key, group, was, members }))
                }
                SETTLED => {
                    let offer = OfferId(self.items.try_get_u64()?);
                    Ok(MeshItem::Settled { offer, is_taken: self.items.try_get_u8()? != 0 })
                }
                TRAFFIC => self.read_report().map(MeshItem::Traffic),
                other => Err(DecodeError::UnknownKind(other)),
            };
        }
    }

    fn split(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.items.len() { Err(DecodeError::Truncated) } else { Ok(self.items.split_to(length)) }
    }

    fn read_tenant(&mut self) -> Result<TenantName, DecodeError> {
        let length = self.items.try_get_u8()?.into();
        let name = self.split(length)?;
        let name = std::str::from_utf8(&name).map_err(|_| DecodeError::InvalidTenant)?;
        name.parse().map_err(|_| DecodeError::InvalidTenant)
    }

    fn read_report(&mut self) -> Result<TrafficReport, DecodeError> {
        let tenant = self.read_tenant()?;
        let traffic = Traffic { messages: self.items.try_get_u64()?, bytes: self.items.try_get_u64()? };
        Ok(TrafficReport { tenant, traffic, debt_ms: self.items.try_get_u16()? })
    }

    fn read_key(&mut self) -> Result<FilterKey, DecodeError> {
        let tenant = self.items.try_get_u64()?;
        let shape = FilterShape::from(self.items.try_get_u32()?);
        Ok(FilterKey { tenant, shape, hash: self.items.try_get_u64()? })
    }

    fn read_message(&mut self) -> Result<ForwardedMessage, DecodeError> {
        let is_for_non_shared = self.items.try_get_u8()? != 0;
        let mut offers = Vec::new();
        for _ in 0..self.items.try_get_u8()? {
            let group = self.items.try_get_u64()?;
            let publisher = self.items.try_get_u64()?;
            offers.push(SharedSubscriptionOffer { group, publisher, id: OfferId(self.items.try_get_u64()?) });
        }
        let length = usize::try_from(self.items.try_get_u32()?).unwrap_or(usize::MAX);
        let mut message = self.split(length)?;
        let message = Message::decode(&mut message, self.epoch)
            .map_err(|_| DecodeError::InvalidMessage)?
            .clamp_received(self.now);
        let tenant = self.tenant.clone().ok_or(DecodeError::InvalidTenant)?;
        let position = std::mem::take(&mut self.position);
        Ok(ForwardedMessage { tenant, message: message.into(), is_for_non_shared, offers, position })
    }
}

impl Iterator for MeshItemDecoder {
    type Item = Result<MeshItem, DecodeError>;

    fn next(&mut self) -> Option<Result<MeshItem, DecodeError>> {
        (!self.items.is_empty()).then(|| self.read())
    }
}
