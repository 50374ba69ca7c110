//! Applies topic maps, which translate between a client's topic names and the broker's.
//!
//! Incoming messages are translated when they are received, and outgoing messages when they are sent.
//! Everything in between, and everything that is stored, uses the broker's names.

use std::sync::Arc;

use revoq_message::{Delivery, Message};
use revoq_mqtt::{Forwarded, ForwardedProperty, Meant, Publish, Topic, TopicMaps};

/// Translates an incoming message to the broker's topic names. Returns false if its topic or response topic
/// has no translation for this client.
#[inline]
pub(crate) fn map_inbound(maps: &TopicMaps, publish: &mut Publish) -> bool {
    maps.is_empty() || map_topics(maps, &mut publish.topic, &mut publish.properties.forwarded)
}

fn map_topics(maps: &TopicMaps, topic: &mut Topic, forwarded: &mut Forwarded) -> bool {
    match maps.meant_topic(topic) {
        Meant::Same => {}
        Meant::Other(ours) => *topic = ours,
        Meant::Nothing => return false,
    }
    match forwarded.response_topic().map(|response_topic| maps.meant_topic(&response_topic)) {
        None | Some(Meant::Same) => true,
        Some(Meant::Other(ours)) => {
            *forwarded = with_response_topic(forwarded, &ours);
            true
        }
        Some(Meant::Nothing) => false,
    }
}

/// Translates a client's will to the broker's topic names. Returns `None` if its topic or response topic has
/// no translation for this client.
#[must_use]
pub fn map_will(maps: &TopicMaps, will: Arc<Message>) -> Option<Arc<Message>> {
    if maps.is_empty() {
        return Some(will);
    }
    let mut topic = will.topic().clone();
    let mut forwarded = will.properties().forwarded.clone();
    map_topics(maps, &mut topic, &mut forwarded)
        .then(|| Arc::new(will.with_topic(topic, forwarded).detached()))
}

/// Translates a delivery to the client's topic names.
pub(crate) fn map_outbound(maps: &TopicMaps, delivery: &Delivery) -> Delivery {
    let message = delivery.message();
    let topic = maps.called_topic(message.topic()).unwrap_or_else(|| message.topic().clone());
    let forwarded = &message.properties().forwarded;
    let response_topic =
        forwarded.response_topic().and_then(|response_topic| maps.called_topic(&response_topic));
    let forwarded = response_topic
        .map_or_else(|| forwarded.clone(), |response_topic| with_response_topic(forwarded, &response_topic));
    delivery.with_mapped_message(message.with_topic(topic, forwarded))
}

fn with_response_topic(forwarded: &Forwarded, topic: &Topic) -> Forwarded {
    let renamed = forwarded.iter().map(|property| match property {
        ForwardedProperty::ResponseTopic(_) => ForwardedProperty::ResponseTopic(topic.clone()),
        other => other,
    });
    Forwarded::new(renamed).unwrap_or_default()
}
