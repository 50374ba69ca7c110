//! Topic aliases for outgoing messages (MQTT 3.3.2.3.4).

use std::collections::HashMap;

use revoq_mqtt::{Topic, TopicAlias};

/// The total length of the topics to which the node assigns aliases for one client. Further topics are sent in full.
const TOPIC_BYTES_MAX: usize = 4 * 1024; // limit: outbound

/// Assigns aliases to the first topics sent, up to the client's maximum. Aliases are never reassigned during
/// the connection.
#[derive(Debug, Default)]
pub(crate) struct OutboundAliases {
    topics: HashMap<Topic, TopicAlias>,
    maximum: u16,
    /// The total length of the topics.
    topic_bytes: usize,
}

impl OutboundAliases {
    pub(crate) fn new(maximum: u16) -> OutboundAliases {
        OutboundAliases { topics: HashMap::new(), maximum, topic_bytes: 0 }
    }

    /// Returns the alias for a topic, and whether the client already knows it.
    pub(crate) fn find(&self, topic: &Topic) -> (Option<TopicAlias>, bool) {
        if self.maximum == 0 {
            return (None, false);
        }
        match self.topics.get(topic) {
            Some(alias) => (Some(*alias), true),
            None => (self.next(topic), false),
        }
    }

    /// Records that the alias from [`OutboundAliases::find`] was sent to the client.
    pub(crate) fn record(&mut self, topic: &Topic) {
        debug_assert!(!self.topics.contains_key(topic), "a topic keeps its alias");
        if let Some(alias) = self.next(topic) {
            self.topic_bytes += topic.len();
            self.topics.insert(topic.detached(), alias);
        }
    }

    fn next(&self, topic: &Topic) -> Option<TopicAlias> {
        let next = u16::try_from(self.topics.len() + 1).ok().filter(|next| *next <= self.maximum);
        next.filter(|_| self.topic_bytes + topic.len() <= TOPIC_BYTES_MAX).and_then(TopicAlias::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_does_not_fit_gets_no_alias() {
        let mut aliases = OutboundAliases::new(16);
        let topic = |length| "t".repeat(length).parse::<Topic>().expect("a topic");
        aliases.record(&topic(TOPIC_BYTES_MAX - 1));
        assert_eq!(aliases.find(&topic(2)), (None, false));
        assert_eq!(aliases.find(&topic(1)), (TopicAlias::new(2), false));
    }
}
