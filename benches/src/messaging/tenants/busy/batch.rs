//! Packets that are encoded once and sent many times, which keeps the load generator cheap.

use anyhow::{Context as _, Result};
use bytes::{Bytes, BytesMut};
use revoq_mqtt::{
    Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Subscription, Version, encode,
};

/// Packets that a client sends without waiting for a response.
#[derive(Clone)]
pub(crate) struct Batch {
    pub(super) bytes: Bytes,
    /// The number of filters or messages.
    pub(super) items: u64,
    /// Whether each item gets a reason code.
    pub(super) is_acknowledged: bool,
}

impl Batch {
    /// Returns `copies` SUBSCRIBE packets, which each have all of the filters.
    pub(crate) fn subscribe(
        filters: impl Iterator<Item = String>,
        options: SubscribeOptions,
        copies: usize,
    ) -> Result<Batch> {
        let subscriptions = filters.map(|filter| Ok(Subscription { filter: filter.parse()?, options }));
        let subscriptions = subscriptions.collect::<Result<Vec<_>>>()?;
        let mut bytes = BytesMut::new();
        for n in 0..copies {
            let subscribe = Subscribe {
                packet_id: packet_id(n)?,
                subscription_id: None,
                user_properties: Default::default(),
                subscriptions: subscriptions.clone(),
            };
            encode(&Packet::Subscribe(subscribe), Version::V5, &mut bytes)?;
        }
        Ok(Batch {
            bytes: bytes.freeze(),
            items: (copies * subscriptions.len()) as u64,
            is_acknowledged: true,
        })
    }

    /// Returns the messages with this QoS, which must be 0 or 1.
    pub(crate) fn publish(messages: impl IntoIterator<Item = Publish>, qos: QoS) -> Result<Batch> {
        let is_acknowledged = qos != QoS::AtMostOnce;
        let mut bytes = BytesMut::new();
        let mut items = 0;
        for (n, message) in messages.into_iter().enumerate() {
            let packet_id = is_acknowledged.then_some(packet_id(n)?);
            encode(&Packet::Publish(Publish { qos, packet_id, ..message }), Version::V5, &mut bytes)?;
            items += 1;
        }
        Ok(Batch { bytes: bytes.freeze(), items, is_acknowledged })
    }

    /// Returns a PUBLISH without its last byte.
    pub(crate) fn unfinished(message: Publish) -> Result<Batch> {
        let mut batch = Batch::publish([message], QoS::AtMostOnce)?;
        batch.bytes.truncate(batch.bytes.len() - 1);
        Ok(batch)
    }
}

fn packet_id(index: usize) -> Result<PacketId> {
    PacketId::new(u16::try_from(index + 1)?).context("a packet identifier is not 0")
}
