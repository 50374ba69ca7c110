//! Random messages, deliveries and sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option::of;
use proptest::prelude::*;
use revoq_message::{
    Delivery, InFlightExchange, InFlightStage, Message, MonotonicMillis, SessionSnapshot, StreamId,
    SubscriptionParameters,
};
use revoq_mqtt::{PacketId, Publish, QoS, RetainHandling, SubscribeOptions, SubscriptionId, Version};

use crate::generate;

pub(crate) fn message() -> impl Strategy<Value = Arc<Message>> {
    let parts = (generate::publish(Version::V5), generate::topic(), 0..1_u64 << 40);
    parts.prop_map(|(publish, topic, tick)| {
        Arc::new(Message::new(Publish { topic, ..publish }, MonotonicMillis(tick)))
    })
}

fn terms() -> impl Strategy<Value = SubscriptionParameters> {
    let qos = prop::sample::select(vec![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]);
    let handling = [RetainHandling::Send, RetainHandling::SendIfNew, RetainHandling::DoNotSend];
    let options = (qos, any::<bool>(), any::<bool>(), prop::sample::select(handling.to_vec()));
    (options, 0..=268_435_455_u32, prop_oneof![Just(0), any::<u32>()], any::<bool>()).prop_map(
        |((qos, no_local, retain_as_published, retain_handling), id, stream, is_mapped)| {
            SubscriptionParameters {
                options: SubscribeOptions { qos, no_local, retain_as_published, retain_handling },
                id: SubscriptionId::new(id),
                stream: StreamId(stream),
                is_mapped,
            }
        },
    )
}

fn delivery() -> impl Strategy<Value = Delivery> {
    (message(), terms(), of(terms()), 0..3).prop_map(|(message, terms, more, kind)| {
        let delivery = match kind {
            0 => Some(Delivery::retained(&message, &terms)),
            1 => Delivery::shared(&message, &terms, 7),
            _ => Delivery::new(&message, &terms, false),
        };
        let mut delivery = delivery.expect("No Local does not apply");
        more.iter().for_each(|terms| delivery.merge(terms, false));
        delivery
    })
}

fn is_guaranteed(delivery: &Delivery) -> bool {
    delivery.qos() > QoS::AtMostOnce
}

pub(crate) fn session() -> impl Strategy<Value = SessionSnapshot> {
    let packet_id = || (1..=u16::MAX).prop_map(|id| PacketId::new(id).expect("not zero"));
    let in_flight = btree_map(packet_id(), of(delivery()), 0..4).prop_map(in_flight).prop_shuffle();
    let subscriptions = btree_map(generate::filter(), of(terms()), 0..4);
    let numbers = (any::<u32>(), any::<u32>());
    (numbers, subscriptions, btree_set(packet_id(), 0..4), in_flight, vec(delivery(), 0..4)).prop_map(
        |((expiry_s, streams_opened), subscriptions, received, in_flight, mut queued)| {
            queued.retain(is_guaranteed);
            SessionSnapshot { expiry_s, streams_opened, subscriptions, received, in_flight, queued }
        },
    )
}

fn in_flight(exchanges: BTreeMap<PacketId, Option<Delivery>>) -> Vec<InFlightExchange> {
    let stage = |delivery: Option<Delivery>| {
        delivery.filter(is_guaranteed).map_or(InFlightStage::Released, InFlightStage::Published)
    };
    let exchanges = exchanges.into_iter();
    exchanges.map(|(packet_id, delivery)| InFlightExchange { packet_id, stage: stage(delivery) }).collect()
}
