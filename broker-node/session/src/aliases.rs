//! Topic aliases that the client sets (MQTT 3.3.2.3.4).

use revoq_mqtt::{Publish, Topic, TopicAlias};

use crate::Error;

/// Maps aliases to topics. Aliases last as long as the connection ([MQTT-3.3.2-7]).
#[derive(Debug, Default)]
pub(crate) struct InboundAliases {
    /// Alias n is at index n - 1. Grows to the highest alias in use.
    topics: Vec<Option<Topic>>,
    /// The total length of the topics.
    topic_bytes: usize,
}

impl InboundAliases {
    /// In bytes.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.topic_bytes + self.topics.capacity() * size_of::<Option<Topic>>()
    }

    /// Fills in the topic of `publish` from its alias, or records the alias that it sets.
    pub(crate) fn resolve(&mut self, publish: &mut Publish, maximum: u16) -> Result<(), Error> {
        let Some(alias) = publish.properties.topic_alias.map(TopicAlias::get) else { return Ok(()) };
        if alias > maximum {
            return Err(Error::TopicAliasInvalid { alias, maximum });
        }
        let index = usize::from(alias) - 1;
        if publish.topic.is_empty() {
            let known = self.topics.get(index).and_then(Option::as_ref);
            publish.topic = known.ok_or(Error::TopicAliasUnknown(alias))?.clone();
            return Ok(());
        }
        if self.topics.len() <= index {
            self.topics.resize(index + 1, None);
        }
        let replaced = self.topics[index].replace(publish.topic.detached());
        self.topic_bytes += publish.topic.len();
        self.topic_bytes -= replaced.map_or(0, |topic| topic.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_mqtt::{PublishProperties, QoS};

    use super::*;

    fn publish(topic: &str, alias: u16) -> Publish {
        let topic = if topic.is_empty() { Topic::unnamed() } else { topic.parse().expect("a topic") };
        let properties = PublishProperties { topic_alias: TopicAlias::new(alias), ..Default::default() };
        let qos = QoS::AtMostOnce;
        Publish { dup: false, qos, retain: false, topic, packet_id: None, properties, payload: Bytes::new() }
    }

    #[test]
    fn aliases_are_set_replaced_and_resolved() {
        let mut aliases = InboundAliases::default();
        aliases.resolve(&mut publish("a", 2), 2).expect("sets the alias");
        let mut short = publish("", 2);
        aliases.resolve(&mut short, 2).expect("resolves");
        assert_eq!(short.topic.as_str(), "a");
        aliases.resolve(&mut publish("b", 2), 2).expect("replaces");
        let mut short = publish("", 2);
        aliases.resolve(&mut short, 2).expect("resolves");
        assert_eq!(short.topic.as_str(), "b");
    }

    #[test]
    fn an_unknown_or_too_high_alias_is_rejected() {
        let mut aliases = InboundAliases::default();
        assert_eq!(aliases.resolve(&mut publish("", 1), 2), Err(Error::TopicAliasUnknown(1)));
        let expected = Error::TopicAliasInvalid { alias: 3, maximum: 2 };
        assert_eq!(aliases.resolve(&mut publish("a", 3), 2), Err(expected));
    }
}
