//! Recognizes this cluster's own retained messages in the response to a subscription. MQTT 3.1.1 has no loop mark.

use std::collections::BTreeMap;

use revoq_message_log::bridge::digest;
use revoq_mqtt::Publish;

/// The retained topics whose echo a bridge with MQTT 3.1.1 recognizes. Others are published here again.
const ECHOED_TOPICS_MAX: usize = 1_000_000; // limit: bridges

/// The digest of each payload, by that of its topic at the peer.
#[derive(Default)]
pub(crate) struct Echoes(BTreeMap<u64, u64>);

impl Echoes {
    pub(crate) fn record(&mut self, sent: &Publish) {
        if sent.retain {
            self.0.remove(&hash(sent.topic.as_bytes()));
            if !sent.payload.is_empty() && self.0.len() < ECHOED_TOPICS_MAX {
                self.0.insert(hash(sent.topic.as_bytes()), hash(&sent.payload));
            }
        }
    }

    /// Only the first retained message of a topic can be an echo.
    pub(crate) fn take(&mut self, received: &Publish) -> bool {
        received.retain
            && self
                .0
                .remove(&hash(received.topic.as_bytes()))
                .is_some_and(|own| own == hash(&received.payload))
    }
}

fn hash(bytes: &[u8]) -> u64 {
    digest(bytes.iter().copied())
}

#[cfg(test)]
mod tests {
    use revoq_mqtt::{PublishProperties, QoS};

    use super::*;

    fn retained(number: usize) -> Publish {
        Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: true,
            topic: number.to_string().parse().expect("a number is a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: "online".into(),
        }
    }

    #[test]
    fn topics_beyond_the_limit_are_not_recognized() {
        let mut echoes = Echoes::default();
        for number in 0..=ECHOED_TOPICS_MAX {
            echoes.record(&retained(number));
        }
        assert_eq!(echoes.0.len(), ECHOED_TOPICS_MAX);
        assert!(echoes.take(&retained(ECHOED_TOPICS_MAX - 1)));
        assert!(!echoes.take(&retained(ECHOED_TOPICS_MAX)));
    }
}
