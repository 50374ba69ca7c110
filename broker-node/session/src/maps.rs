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
pub(crate) fn take_in(maps: &TopicMaps, publish: &mut Publish) -> bool {
    maps.is_empty() || rename(maps, &mut publish.topic, &mut publish.properties.forwarded)
}

fn rename(maps: &TopicMaps, topic: &mut Topic, forwarded: &mut Forwarded) -> bool {
    match maps.meant_topic(topic) {
        Meant::Same => {}
        Meant::Other(ours) => *topic = ours,
        Meant::Nothing => return false,
    }
    match forwarded.response_topic().map(|answer| maps.meant_topic(&answer)) {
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
pub fn meant_will(maps: &TopicMaps, will: Arc<Message>) -> Option<Arc<Message>> {
    if maps.is_empty() {
        return Some(will);
    }
    let (mut topic, mut forwarded) = (will.topic().clone(), will.properties().forwarded.clone());
    rename(maps, &mut topic, &mut forwarded).then(|| Arc::new(will.renamed(topic, forwarded).detached()))
}

/// Translates a delivery to the client's topic names.
pub(crate) fn give_out(maps: &TopicMaps, delivery: &Delivery) -> Delivery {
    let message = delivery.message();
    let topic = maps.called_topic(message.topic()).unwrap_or_else(|| message.topic().clone());
    let forwarded = &message.properties().forwarded;
    let answer = forwarded.response_topic().and_then(|answer| maps.called_topic(&answer));
    let forwarded =
        answer.map_or_else(|| forwarded.clone(), |answer| with_response_topic(forwarded, &answer));
    delivery.renamed(message.renamed(topic, forwarded))
}

fn with_response_topic(forwarded: &Forwarded, topic: &Topic) -> Forwarded {
    let renamed = forwarded.iter().map(|property| match property {
        ForwardedProperty::ResponseTopic(_) => ForwardedProperty::ResponseTopic(topic.clone()),
        other => other,
    });
    Forwarded::new(renamed).unwrap_or_default()
}
