//! Applies the rules of one direction to messages.

use bytes::Bytes;
use revoq_credentials::bridge::BridgeRule;
use revoq_message_log::bridge::{LoopMark, digest};
use revoq_message_log::webhook::WebhookSubscription;
use revoq_mqtt::{Publish, PublishProperties, QoS, Topic, TopicFilter, matches};

use crate::connection::Side;
use crate::window::{Mapped, OnDenial, Outcome};

/// One direction of a rule.
pub(crate) struct Route {
    /// The whole filter at the source.
    pub(crate) filter: TopicFilter,
    pub(crate) qos: QoS,
    /// Whether the rule was removed. It still maps the messages that were queued for it.
    pub(crate) is_removed: bool,
    /// Identifies the topics of the route at one peer.
    pub(crate) id: u64,
    source_prefix: String,
    destination_prefix: String,
}

impl Route {
    fn new(rule: &BridgeRule, to: Side, peer: &str, is_removed: bool) -> Option<Route> {
        let (source, destination) = match to {
            Side::Peer => rule.is_outbound().then_some((&rule.local_prefix, &rule.remote_prefix))?,
            Side::Local => rule.is_inbound().then_some((&rule.remote_prefix, &rule.local_prefix))?,
        };
        Some(Route {
            filter: format!("{source}{}", rule.filter).parse().ok()?,
            qos: if rule.qos == 0 { QoS::AtMostOnce } else { QoS::AtLeastOnce },
            is_removed,
            id: digest(format!("{peer}\0{source}\0{}\0{destination}", rule.filter).bytes()),
            source_prefix: source.clone(),
            destination_prefix: destination.clone(),
        })
    }

    fn rename(&self, topic: &Topic) -> Option<Topic> {
        if self.source_prefix == self.destination_prefix {
            return Some(topic.clone());
        }
        match topic.as_bytes().strip_prefix(self.source_prefix.as_bytes()) {
            Some(rest) => {
                Topic::try_from(Bytes::from([self.destination_prefix.as_bytes(), rest].concat())).ok()
            }
            // `a/#` also matches `a`.
            None => self.destination_prefix.strip_suffix('/')?.parse().ok(),
        }
    }
}

pub(crate) struct Mapping {
    to: Side,
    /// The routes of removed rules come last.
    pub(crate) routes: Vec<Route>,
    /// The filter of the bridge's queue, from which its mark is derived.
    queue_filter: String,
}

impl Mapping {
    pub(crate) fn new(subscription: &WebhookSubscription, to: Side, peer: &str) -> Mapping {
        let mut routes = Vec::new();
        if let Some(rules) = &subscription.rules {
            routes.extend(rules.current.iter().filter_map(|rule| Route::new(rule, to, peer, false)));
            routes.extend(rules.removed.iter().filter_map(|rule| Route::new(rule, to, peer, true)));
        }
        Mapping { to, routes, queue_filter: subscription.filter.clone() }
    }

    pub(crate) fn route(&self, topic: &Topic) -> Option<&Route> {
        self.routes.iter().find(|route| matches(&route.filter, topic))
    }

    pub(crate) fn map(&self, publish: Publish) -> Mapped {
        let mark = LoopMark::of(&self.queue_filter);
        let forwarded = &publish.properties.forwarded;
        if mark.is_on(forwarded, &publish.payload) {
            return Err(Outcome::Passed);
        }
        let skipped = |cause: &str| Outcome::skipped(&publish, cause);
        let route = self.route(&publish.topic).ok_or_else(|| skipped("it matches no rule"))?;
        let topic =
            route.rename(&publish.topic).filter(|topic| self.to == Side::Peer || !topic.is_reserved_for(b""));
        let topic = topic.ok_or_else(|| skipped("its mapped topic is empty, too long or reserved"))?;
        // A lost change of a retained message would leave the peer with an outdated value for good.
        let qos =
            if publish.retain && self.to == Side::Peer { route.qos } else { route.qos.min(publish.qos) };
        let on_denial = match self.to {
            _ if route.is_removed => OnDenial::Skip,
            Side::Peer => OnDenial::Retry,
            Side::Local => OnDenial::AwaitSuccess(route.id),
        };
        let expiry_s = publish.properties.expiry_s;
        let forwarded = mark.add_to(forwarded, &publish.payload);
        let properties = PublishProperties { expiry_s, forwarded, ..PublishProperties::default() };
        Ok((Publish { dup: false, packet_id: None, qos, topic, properties, ..publish }, on_denial))
    }
}
