//! Deliveries: messages addressed to one client, with its subscription options applied.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use revoq_mqtt::{QoS, ReasonCode, SubscribeOptions, SubscriptionId};

use crate::{Message, StreamId};

/// The parameters of a subscription, which the router stores with its topic filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionParameters {
    /// The Subscription Options, with the QoS already lowered to the granted QoS.
    pub options: SubscribeOptions,
    /// The Subscription Identifier, which is sent with each message.
    pub id: Option<SubscriptionId>,
    /// The stream on which the client subscribed, and on which its messages are sent.
    pub stream: StreamId,
    /// Whether a topic map applies, so that topics must be translated to the client's names.
    pub is_mapped: bool,
}

impl SubscriptionParameters {
    /// Returns the SUBACK reason code for a subscription that the router has accepted.
    #[must_use]
    pub fn granted(&self) -> ReasonCode {
        match self.options.qos {
            QoS::AtMostOnce => ReasonCode::Success,
            QoS::AtLeastOnce => ReasonCode::GrantedQos1,
            QoS::ExactlyOnce => ReasonCode::GrantedQos2,
        }
    }
}

/// A value that is kept alive while a message is queued or in flight to a client. It never leaves the
/// process.
#[derive(Clone)]
pub struct DeliveryGuard(pub Arc<dyn Any + Send + Sync>);

impl fmt::Debug for DeliveryGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeliveryGuard")
    }
}

impl PartialEq for DeliveryGuard {
    fn eq(&self, other: &DeliveryGuard) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for DeliveryGuard {}

/// A message for one client, with the options of its matching subscriptions applied.
///
/// This type is kept small because each subscriber's copy is moved several times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub(crate) message: Arc<Message>,
    /// Fields that few deliveries use.
    pub(crate) extras: Option<Box<DeliveryExtras>>,
    pub(crate) stream: StreamId,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) is_mapped: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryExtras {
    /// The caller's identifier for the shared subscription that matched, if any.
    pub(crate) group: Option<u64>,
    pub(crate) guard: Option<DeliveryGuard>,
    /// The position in the log that stores the message for this client.
    pub(crate) position: Option<u64>,
    pub(crate) subscription_ids: Vec<SubscriptionId>,
}

impl DeliveryExtras {
    /// Returns `None` if all fields are empty.
    pub(crate) fn boxed(self) -> Option<Box<DeliveryExtras>> {
        (self != DeliveryExtras::default()).then(|| Box::new(self))
    }
}

impl Delivery {
    /// Creates the delivery for a matching subscription. `own` is true if the subscriber and the publisher
    /// have the same client identifier. In that case, returns `None` if No Local is set ([MQTT-3.8.3-3]).
    ///
    /// The QoS is the lower of the published and the granted QoS ([MQTT-3.8.4-8]). RETAIN is preserved only
    /// if Retain As Published is set ([MQTT-3.3.1-12], [MQTT-3.3.1-13]).
    #[must_use]
    #[inline]
    pub fn new(message: &Arc<Message>, terms: &SubscriptionParameters, own: bool) -> Option<Delivery> {
        if own && terms.options.no_local {
            return None;
        }
        Some(Delivery {
            message: Arc::clone(message),
            qos: message.qos().min(terms.options.qos),
            retain: message.retain() && terms.options.retain_as_published,
            extras: subscription_id_extras(terms),
            stream: terms.stream,
            is_mapped: terms.is_mapped,
        })
    }

    /// Creates the delivery of a retained message to a new subscription, with RETAIN set ([MQTT-3.3.1-8]).
    #[must_use]
    pub fn retained(message: &Arc<Message>, terms: &SubscriptionParameters) -> Delivery {
        Delivery {
            message: Arc::clone(message),
            qos: message.qos().min(terms.options.qos),
            retain: true,
            extras: subscription_id_extras(terms),
            stream: terms.stream,
            is_mapped: terms.is_mapped,
        }
    }

    /// Creates the delivery for one member of a shared subscription.
    #[must_use]
    #[inline]
    pub fn shared(message: &Arc<Message>, terms: &SubscriptionParameters, group: u64) -> Option<Delivery> {
        let mut delivery = Delivery::new(message, terms, false)?;
        delivery.extras.get_or_insert_default().group = Some(group);
        Some(delivery)
    }

    /// Attaches a guard, which is dropped once the client has the message or it can no longer be delivered.
    #[must_use]
    #[inline]
    pub fn with_guard(mut self, guard: DeliveryGuard) -> Delivery {
        self.extras.get_or_insert_default().guard = Some(guard);
        self
    }

    /// Sets the position in the log that stores the message for this client. Positions only increase. Like a
    /// [`DeliveryGuard`], the position is not part of the wire format: the reader of the log already knows
    /// it.
    #[must_use]
    #[inline]
    pub fn with_position(mut self, position: u64) -> Delivery {
        self.extras.get_or_insert_default().position = Some(position);
        self
    }

    /// Whether the delivery is for a shared subscription and may be passed to another member if this client's
    /// session ends. That is always allowed at QoS 1, and at QoS 2 only until it is sent ([MQTT-4.8.2-5]).
    #[must_use]
    #[inline]
    pub fn is_transferable(&self) -> bool {
        self.group().is_some() && self.qos > QoS::AtMostOnce
    }

    /// Merges another matching subscription of the same client and stream. The client receives one copy, with
    /// the highest QoS ([MQTT-3.3.4-2]) and all subscription identifiers ([MQTT-3.3.4-4]).
    #[inline]
    pub fn merge(&mut self, terms: &SubscriptionParameters, own: bool) {
        if own && terms.options.no_local {
            return;
        }
        self.qos = self.qos.max(self.message.qos().min(terms.options.qos));
        self.retain |= self.message.retain() && terms.options.retain_as_published;
        if let Some(id) = terms.id {
            self.extras.get_or_insert_default().subscription_ids.push(id);
        }
    }

    /// The message.
    #[must_use]
    #[inline]
    pub fn message(&self) -> &Arc<Message> {
        &self.message
    }

    /// The QoS with which the message is sent to this client.
    #[must_use]
    #[inline]
    pub fn qos(&self) -> QoS {
        self.qos
    }

    /// The RETAIN flag with which the message is sent to this client.
    #[must_use]
    #[inline]
    pub fn retain(&self) -> bool {
        self.retain
    }

    /// The shared subscription that matched, if any.
    #[must_use]
    #[inline]
    pub fn group(&self) -> Option<u64> {
        self.extras.as_ref()?.group
    }

    /// See [`Delivery::with_guard`].
    #[must_use]
    #[inline]
    pub fn guard(&self) -> Option<&DeliveryGuard> {
        self.extras.as_ref()?.guard.as_ref()
    }

    /// The position set by [`Delivery::with_position`], or `None` if the message is not stored in a log.
    #[must_use]
    #[inline]
    pub fn position(&self) -> Option<u64> {
        self.extras.as_ref()?.position
    }

    /// The stream on which the client subscribed, and on which the message is sent.
    #[must_use]
    #[inline]
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Whether the topic must be translated by the client's topic maps.
    #[must_use]
    #[inline]
    pub fn is_mapped(&self) -> bool {
        self.is_mapped
    }

    /// Returns this delivery with `message`, the same message translated to the client's topic names.
    #[must_use]
    pub fn with_mapped_message(&self, message: Message) -> Delivery {
        Delivery { message: Arc::new(message), is_mapped: false, ..self.clone() }
    }

    /// The Subscription Identifiers of all matching subscriptions that have one.
    #[must_use]
    #[inline]
    pub fn subscription_ids(&self) -> &[SubscriptionId] {
        self.extras.as_ref().map_or(&[], |extras| &extras.subscription_ids)
    }

    /// Returns a copy for queueing, in which a small message no longer references a read buffer.
    #[must_use]
    pub fn for_queue(&self) -> Delivery {
        Delivery { message: self.message.for_queue(), ..self.clone() }
    }
}

#[inline]
fn subscription_id_extras(terms: &SubscriptionParameters) -> Option<Box<DeliveryExtras>> {
    terms.id.map(|id| Box::new(DeliveryExtras { subscription_ids: vec![id], ..DeliveryExtras::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_is_small() {
        assert_eq!(size_of::<Delivery>(), 24);
    }
}
