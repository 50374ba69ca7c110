use bytes::{BufMut, BytesMut};

use crate::error::EncodeError;
use crate::fault::Fault;
use crate::ids::{PacketId, SubscriptionId};
use crate::properties::{PropertyId, PropertyReader, PropertyWriter, RangeCollector, UserProperties};
use crate::qos::QoS;
use crate::topic::TopicFilter;
use crate::version::Version;
use crate::wire::{FrameReader, put_prefixed, put_string};

/// SUBSCRIBE (MQTT 3.8). Contains at least one filter ([MQTT-3.8.3-2]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// Packet Identifier, echoed in SUBACK.
    pub packet_id: PacketId,
    /// Subscription Identifier, which applies to every subscription in the packet. MQTT 5.0 only.
    pub subscription_id: Option<SubscriptionId>,
    /// User Properties. MQTT 5.0 only.
    pub user_properties: UserProperties,
    /// The requested subscriptions. SUBACK lists their reason codes in the same order.
    pub subscriptions: Vec<Subscription>,
}

/// A topic filter and its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Topic Filter.
    pub filter: TopicFilter,
    /// Subscription Options.
    pub options: SubscribeOptions,
}

/// Subscription Options (MQTT 3.8.3.1). Before MQTT 5.0, the only option is the QoS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SubscribeOptions {
    /// The highest QoS at which messages are sent to the subscriber.
    pub qos: QoS,
    /// No Local: do not deliver messages that this client published.
    pub no_local: bool,
    /// Retain As Published: preserve the publisher's RETAIN flag.
    pub retain_as_published: bool,
    /// Whether retained messages are sent on subscribing.
    pub retain_handling: RetainHandling,
}

/// Retain Handling (MQTT 3.8.3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RetainHandling {
    /// Send retained messages on every SUBSCRIBE.
    #[default]
    Send = 0,
    /// Send retained messages only if the subscription is new.
    SendIfNew = 1,
    /// Do not send retained messages on SUBSCRIBE.
    DoNotSend = 2,
}

impl RetainHandling {
    /// Returns whether to send retained messages ([MQTT-3.3.1-9] to [MQTT-3.3.1-11]). `is_new` is false if
    /// the subscription replaces an existing one.
    #[must_use]
    pub fn sends(self, is_new: bool) -> bool {
        match self {
            RetainHandling::Send => true,
            RetainHandling::SendIfNew => is_new,
            RetainHandling::DoNotSend => false,
        }
    }
}

/// UNSUBSCRIBE (MQTT 3.10). Contains at least one filter ([MQTT-3.10.3-2]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsubscribe {
    /// Packet Identifier, echoed in UNSUBACK.
    pub packet_id: PacketId,
    /// User Properties. MQTT 5.0 only.
    pub user_properties: UserProperties,
    /// The filters to remove. In MQTT 5.0, UNSUBACK lists their reason codes in the same order.
    pub filters: Vec<TopicFilter>,
}

impl Subscribe {
    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<Subscribe, Fault> {
        let packet_id = PacketId::read(reader)?;
        let (subscription_id, user_properties) = match version {
            Version::V5 => read_properties(reader, true)?,
            _ => (None, UserProperties::default()),
        };
        let mut subscriptions = Vec::new();
        while !reader.is_empty() {
            let filter: TopicFilter = reader.string()?;
            let options = SubscribeOptions::read(reader.u8()?, version)?;
            if options.no_local && filter.share().is_some() {
                return Err(Fault::NoLocalShared);
            }
            subscriptions.push(Subscription { filter, options });
        }
        if subscriptions.is_empty() {
            return Err(Fault::Empty);
        }
        Ok(Subscribe { packet_id, subscription_id, user_properties, subscriptions })
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        out.put_u16(self.packet_id.get());
        if version.is_v5() {
            write_properties(self.subscription_id, &self.user_properties, out)?;
        }
        if self.subscriptions.is_empty() {
            return Err(EncodeError::Contradiction("SUBSCRIBE without a filter"));
        }
        for Subscription { filter, options } in &self.subscriptions {
            if options.no_local && filter.share().is_some() {
                return Err(EncodeError::Contradiction("No Local on a shared subscription"));
            }
            put_string(out, filter);
            out.put_u8(options.bits(version));
        }
        Ok(())
    }
}

impl SubscribeOptions {
    fn read(bits: u8, version: Version) -> Result<SubscribeOptions, Fault> {
        let qos = QoS::try_from(bits & 0x03)?;
        match version {
            Version::V5 if bits & 0xC0 != 0 => return Err(Fault::SubscriptionOptions),
            Version::V5 => {}
            // See MQTT 3.1.1 [MQTT-3.8.3-4]. MQTT 3.1 calls these bits unused.
            Version::V311 if bits & 0xFC != 0 => return Err(Fault::SubscriptionOptions),
            Version::V311 | Version::V31 => return Ok(SubscribeOptions { qos, ..Default::default() }),
        }
        let retain_handling = match bits >> 4 {
            0 => RetainHandling::Send,
            1 => RetainHandling::SendIfNew,
            2 => RetainHandling::DoNotSend,
            _ => return Err(Fault::RetainHandling),
        };
        Ok(SubscribeOptions {
            qos,
            no_local: bits & 0x04 != 0,
            retain_as_published: bits & 0x08 != 0,
            retain_handling,
        })
    }

    fn bits(self, version: Version) -> u8 {
        let qos = self.qos as u8;
        if !version.is_v5() {
            return qos;
        }
        let flags = u8::from(self.no_local) << 2 | u8::from(self.retain_as_published) << 3;
        qos | flags | (self.retain_handling as u8) << 4
    }
}

impl Unsubscribe {
    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<Unsubscribe, Fault> {
        let packet_id = PacketId::read(reader)?;
        let user_properties = match version {
            Version::V5 => read_properties(reader, false)?.1,
            _ => UserProperties::default(),
        };
        let mut filters = Vec::new();
        while !reader.is_empty() {
            filters.push(reader.string()?);
        }
        if filters.is_empty() {
            return Err(Fault::Empty);
        }
        Ok(Unsubscribe { packet_id, user_properties, filters })
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        out.put_u16(self.packet_id.get());
        if version.is_v5() {
            write_properties(None, &self.user_properties, out)?;
        }
        if self.filters.is_empty() {
            return Err(EncodeError::Contradiction("UNSUBSCRIBE without a filter"));
        }
        for filter in &self.filters {
            put_string(out, filter);
        }
        Ok(())
    }
}

fn read_properties(
    reader: &mut FrameReader<'_>,
    allow_subscription_id: bool,
) -> Result<(Option<SubscriptionId>, UserProperties), Fault> {
    let mut list = PropertyReader::new(reader)?;
    let mut users = RangeCollector::new(list.frame());
    let mut subscription_id = None;
    while let Some(id) = list.next()? {
        match id {
            // This property may repeat in PUBLISH, but not here (3.8.2.1.2).
            PropertyId::SubscriptionIdentifier if subscription_id.is_some() => {
                return Err(Fault::PropertyRepeated);
            }
            PropertyId::SubscriptionIdentifier if allow_subscription_id => {
                subscription_id = Some(list.subscription_id()?);
            }
            PropertyId::UserProperty => users.add(list.user_property()?),
            _ => return Err(Fault::Property),
        }
    }
    Ok((subscription_id, UserProperties::from_ranges(users)))
}

fn write_properties(
    id: Option<SubscriptionId>,
    users: &UserProperties,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    put_prefixed(out, |out| {
        let mut list = PropertyWriter::new(out);
        if let Some(id) = id {
            list.subscription_id(id);
        }
        users.write(&mut list);
        Ok(())
    })
}
