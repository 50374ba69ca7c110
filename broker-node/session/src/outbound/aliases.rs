//! Topic aliases for outgoing messages (MQTT 3.3.2.3.4).

use std::collections::HashMap;

use revoq_mqtt::{Topic, TopicAlias};

/// Assigns aliases to the first topics sent, up to the client's maximum. Aliases are never reassigned during
/// the connection.
#[derive(Debug, Default)]
pub(crate) struct OutboundAliases {
    topics: HashMap<Topic, TopicAlias>,
    maximum: u16,
}

impl OutboundAliases {
    pub(crate) fn new(maximum: u16) -> OutboundAliases {
        OutboundAliases { topics: HashMap::new(), maximum }
    }

    /// Returns the alias for a topic, and whether the client already knows it.
    pub(crate) fn find(&self, topic: &Topic) -> (Option<TopicAlias>, bool) {
        if self.maximum == 0 {
            return (None, false);
        }
        match self.topics.get(topic) {
            Some(alias) => (Some(*alias), true),
            None => (self.next(), false),
        }
    }

    /// Records that the alias from [`OutboundAliases::find`] was sent to the client.
    pub(crate) fn record(&mut self, topic: &Topic) {
        debug_assert!(!self.topics.contains_key(topic), "a topic keeps its alias");
        if let Some(alias) = self.next() {
            self.topics.insert(topic.detached(), alias);
        }
    }

    fn next(&self) -> Option<TopicAlias> {
        let next = u16::try_from(self.topics.len() + 1).ok().filter(|next| *next <= self.maximum);
        next.and_then(TopicAlias::new)
    }
}
