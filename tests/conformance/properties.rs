//! Message properties reach every subscriber unaltered.

use anyhow::{Result, ensure};
use revoq_mqtt::{QoS, Version};

use crate::context::{QOS, TestCaseContext};
use crate::wire::{frame, no_properties, properties, text, user_property};

crate::cases!(
    every_property_is_forwarded,
    user_properties_keep_their_order,
    the_payload_format_is_forwarded,
    a_request_and_its_response,
    user_properties_are_accepted_in_client_packets,
    mqtt_3_subscribers_get_no_properties,
);

const V5: Version = Version::V5;

fn string_property(id: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    [&[id][..], &text(value)].concat()
}

/// Checks that subscribers receive a PUBLISH byte for byte as it was sent.
async fn unaltered(context: &TestCaseContext, list: &[&[u8]], payload: &[u8]) -> Result<()> {
    for qos in QOS {
        let topic = context.topic("t");
        let mut subscribers =
            [context.subscriber(V5, &topic, qos).await?, context.subscriber(V5, &topic, qos).await?];
        let mut publisher = context.on_last_node().client(V5).await?;
        let id: &[u8] = if qos == QoS::AtMostOnce { &[] } else { &[0, 1] };
        let bytes = frame(0x30 | (qos as u8) << 1, &[&text(&topic), id, &properties(list), payload]);
        publisher.send(&bytes).await?;
        for subscriber in &mut subscribers {
            // The broker's first packet identifier on a connection is also 1.
            subscriber.expect(&bytes).await?;
        }
    }
    Ok(())
}

async fn every_property_is_forwarded(context: TestCaseContext) -> Result<()> {
    let list = [
        vec![0x01, 1],
        string_property(0x08, "answers/here"),
        string_property(0x09, [0, 1, 0xFF, 0xFE]),
        user_property("name", "value"),
        string_property(0x03, "text/plain; charset=utf-8"),
    ];
    unaltered(&context, &list.each_ref().map(Vec::as_slice), "grüße".as_bytes()).await
}

async fn user_properties_keep_their_order(context: TestCaseContext) -> Result<()> {
    let list = [
        user_property("b", "1"),
        user_property("a", "2"),
        user_property("b", "1"),
        user_property("", ""),
        user_property("a", "3"),
        user_property("B", "ü"),
    ];
    unaltered(&context, &list.each_ref().map(Vec::as_slice), b"x").await?;
    // User Properties keep their order even if other properties lie between them.
    let list = [
        user_property("z", "1"),
        vec![0x01, 0],
        user_property("y", "2"),
        string_property(0x03, "a"),
        user_property("z", "3"),
    ];
    unaltered(&context, &list.each_ref().map(Vec::as_slice), b"x").await
}

async fn the_payload_format_is_forwarded(context: TestCaseContext) -> Result<()> {
    for format in [0, 1] {
        unaltered(&context, &[&[0x01, format]], b"text").await?;
    }
    Ok(())
}

async fn a_request_and_its_response(context: TestCaseContext) -> Result<()> {
    let requests = context.topic("requests");
    let answers = context.topic("answers");
    let mut responder = context.subscriber(V5, &requests, QoS::AtMostOnce).await?;
    let mut requester = context.on_last_node().subscriber(V5, &answers, QoS::AtMostOnce).await?;
    let list = properties(&[&string_property(0x08, &answers), &string_property(0x09, "17")]);
    requester.send(frame(0x30, &[&text(&requests), &list, b"question"])).await?;
    let request = responder.take("question").await?;
    let answer_to = request.properties.forwarded.response_topic();
    ensure!(answer_to.is_some_and(|topic| topic.as_str() == answers), responder.failed("bad response topic"));
    let bytes = frame(0x30, &[&text(&answers), &properties(&[&string_property(0x09, "17")]), b"answer"]);
    responder.send(&bytes).await?;
    requester.expect(&bytes).await
}

/// User Properties are allowed in every packet with properties, even if the broker ignores them.
async fn user_properties_are_accepted_in_client_packets(context: TestCaseContext) -> Result<()> {
    let id = text(context.id().to_string());
    let topic = context.topic("t");
    let users = properties(&[&user_property("a", "1"), &user_property("a", "1")]);
    let mut client = context.open_connection(V5).await?;
    client.send(crate::wire::connect_as("MQTT", 5, 0x02, &users, &[&id])).await?;
    client.packet().await?;
    client.send(frame(0x82, &[&[0, 1], &users, &text(&topic), &[2]])).await?;
    client.expect([0x90, 4, 0, 1, 0, 2]).await?;
    client.send(frame(0x34, &[&text(&topic), &[0, 1], no_properties(V5), b"x"])).await?;
    let one = client.packet().await?;
    let two = client.packet().await?;
    let acknowledged = |packet: &revoq_mqtt::Packet| matches!(packet, revoq_mqtt::Packet::PubRec(_));
    ensure!(acknowledged(&one) != acknowledged(&two), client.failed("PUBREC and PUBLISH were expected"));
    client.send(frame(0x62, &[&[0, 1], &[0], &users])).await?;
    client.expect([0x70, 2, 0, 1]).await?;
    client.send(frame(0x50, &[&[0, 1], &[0], &users])).await?;
    client.expect([0x62, 2, 0, 1]).await?;
    client.send(frame(0x70, &[&[0, 1], &[0], &users])).await?;
    client.send(frame(0xA2, &[&[0, 2], &users, &text(&topic)])).await?;
    client.expect([0xB0, 4, 0, 2, 0, 0]).await?;
    client.send(frame(0xE0, &[&[0], &users])).await?;
    client.ended().await
}

async fn mqtt_3_subscribers_get_no_properties(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut subscriber = context.subscriber(Version::V311, &topic, QoS::AtMostOnce).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    let list = properties(&[&[0x01, 1], &user_property("a", "1"), &[0x02, 0, 0, 1, 0]]);
    publisher.send(frame(0x30, &[&text(&topic), &list, b"x"])).await?;
    subscriber.expect(crate::wire::publish(Version::V311, &topic, "x")).await
}
