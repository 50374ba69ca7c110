//! Builds the packets of a script's steps, in a namespace that isolates one run from all others.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use bytes::Bytes;
use revoq_mqtt::{
    Connect, Forwarded, ForwardedProperty, Packet, PacketId, Publish, PublishProperties, Subscribe,
    SubscriptionId, Topic, TopicFilter, Unsubscribe, UserProperties, Will,
};

use crate::script::{ConnectOptions, ScriptMessage, ScriptSubscription};

/// The topic of the runner's own messages. No filter of a script matches it.
pub(crate) const SENTINEL_TOPIC: &str = "$sentinel";

/// The prefix of one run's client identifiers and topics.
#[derive(Clone, Copy)]
pub(crate) struct TopicNamespace(u64);

impl TopicNamespace {
    pub(crate) fn unique() -> TopicNamespace {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        TopicNamespace(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    fn qualify(self, name: &str) -> String {
        if name == SENTINEL_TOPIC { format!("sentinel/{}", self.0) } else { format!("run/{}/{name}", self.0) }
    }

    /// The script's name for a topic. A topic from another namespace is returned unchanged.
    pub(crate) fn local(self, topic: &Topic) -> &str {
        let topic = topic.as_str();
        if topic == self.qualify(SENTINEL_TOPIC) {
            return SENTINEL_TOPIC;
        }
        topic.strip_prefix(&self.qualify("")).unwrap_or(topic)
    }

    fn filter(self, filter: &TopicFilter) -> Result<TopicFilter> {
        let qualified = match filter.share() {
            Some((group, filter)) => format!("$share/{}/{}", group.as_str(), self.qualify(filter.as_str())),
            None => self.qualify(filter.as_str()),
        };
        Ok(qualified.parse()?)
    }

    pub(crate) fn connect(self, client: &str, login: &ConnectOptions) -> Result<Packet> {
        let mut connect = Connect::new(login.version, format!("{}-{client}", self.0).parse()?);
        connect.clean_start = !login.resume;
        connect.properties.session_expiry_s = (login.expiry_s > 0).then_some(login.expiry_s);
        if let Some(will) = &login.will {
            let Publish { qos, retain, topic, payload, properties, .. } = self.publish(client, will, None)?;
            connect.will =
                Some(Will { qos, retain, topic, payload, delay_s: login.will_delay_s, properties });
        }
        Ok(Packet::Connect(Box::new(connect)))
    }

    /// Builds a PUBLISH. A non-empty payload is prefixed with the publisher's name.
    pub(crate) fn publish(
        self,
        client: &str,
        message: &ScriptMessage,
        packet_id: Option<PacketId>,
    ) -> Result<Publish> {
        let mut properties = PublishProperties { expiry_s: message.expiry_s, ..PublishProperties::default() };
        let mut forwarded = Vec::new();
        if message.has_properties {
            forwarded.extend([
                ForwardedProperty::ResponseTopic("reply".parse()?),
                ForwardedProperty::CorrelationData(Bytes::from_static(b"7")),
                ForwardedProperty::User("from".parse()?, client.parse()?),
            ]);
        }
        for number in 0..message.user_properties {
            // Names may repeat (3.3.2.3.7).
            forwarded.push(ForwardedProperty::User(
                (number % 7).to_string().parse()?,
                number.to_string().parse()?,
            ));
        }
        properties.forwarded = Forwarded::new(forwarded)?;
        let payload = if message.payload.is_empty() {
            Bytes::new()
        } else {
            format!("{client}:{}", message.payload).into()
        };
        let topic = self.qualify(message.topic.as_str()).parse()?;
        Ok(Publish {
            dup: false,
            qos: message.qos,
            retain: message.retain,
            topic,
            packet_id,
            properties,
            payload,
        })
    }

    pub(crate) fn subscribe(self, subscription: &ScriptSubscription, packet_id: PacketId) -> Result<Packet> {
        let filter = self.filter(&subscription.filter)?;
        let options = subscription.options;
        Ok(Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: subscription.id.and_then(SubscriptionId::new),
            user_properties: UserProperties::default(),
            subscriptions: vec![revoq_mqtt::Subscription { filter, options }],
        }))
    }

    pub(crate) fn unsubscribe(self, filter: &TopicFilter, packet_id: PacketId) -> Result<Packet> {
        let filters = vec![self.filter(filter)?];
        Ok(Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user_properties: UserProperties::default(),
            filters,
        }))
    }
}
