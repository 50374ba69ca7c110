//! The body and headers of a webhook request.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_api::view::MessagePublisher;
use revoq_credentials::Millis;
use revoq_message_log::Publisher;
use revoq_message_log::query::webhooks::{self as log, WebhookMessage};
use revoq_mqtt::ForwardedProperty;
use revoq_proto::v1;
use revoq_state::webhooks::Webhook;
use serde::Serialize;

use super::WebhookSecret;

pub struct SignedRequest {
    pub headers: [(&'static str, String); 3],
    pub body: Vec<u8>,
}

#[derive(Serialize)]
struct Body<'a> {
    r#type: &'static str,
    timestamp: String,
    data: Batch<'a>,
}

#[derive(Serialize)]
struct Batch<'a> {
    tenant: &'a str,
    webhook: &'a str,
    messages: Vec<JsonMessage<'a>>,
}

#[derive(Default, Serialize)]
struct JsonMessage<'a> {
    id: String,
    time: String,
    topic: &'a str,
    qos: u8,
    retain: bool,
    encoding: &'static str,
    payload: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<MessagePublisher>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<[String; 2]>,
}

impl SignedRequest {
    /// Requests with the same `webhook-id` have the same body: a queue gains no message between two others.
    pub fn new(
        webhook: &Webhook,
        secret: &WebhookSecret,
        messages: &[WebhookMessage],
        now: Millis,
    ) -> SignedRequest {
        let (id, time) = match messages.first().zip(messages.last()) {
            Some((first, last)) => {
                (format!("{}_{:x}_{}", message_id(first), last.position.0, messages.len()), last.received)
            }
            None => (format!("{:x}", now.0), now.0),
        };
        let id = format!("msg_{}_{id}", webhook.id.0);
        let messages = messages.iter().map(to_json).collect();
        let data = Batch { tenant: webhook.tenant.as_str(), webhook: webhook.name.as_str(), messages };
        let body = Body { r#type: "messages.published", timestamp: Millis(time).to_string(), data };
        let body = serde_json::to_vec(&body).expect("strings and numbers are valid JSON");
        let timestamp_s = now.0 / 1000;
        let signature = secret.sign(&id, timestamp_s, &body);
        let headers = [
            ("webhook-id", id),
            ("webhook-timestamp", timestamp_s.to_string()),
            ("webhook-signature", signature),
        ];
        SignedRequest { headers, body }
    }
}

/// The time keeps IDs unique if the log starts over, as after a restore.
pub fn message_id(message: &WebhookMessage) -> String {
    log::message_id(message.received, message.position)
}

/// Converts the publisher of a message to the form that webhooks and the API share.
pub fn publisher_to_wire(publisher: Publisher) -> v1::MessagePublisher {
    let Publisher { device, client_id, credentials, received_ms } = publisher;
    let [device, client_id] = [device, client_id].map(Option::unwrap_or_default);
    v1::MessagePublisher { device, client_id, credentials, received_ms }
}

fn to_json(queued: &WebhookMessage) -> JsonMessage<'_> {
    let message = &queued.message;
    let (encoding, payload) = encode_payload(message.payload());
    let mut json = JsonMessage {
        id: message_id(queued),
        time: Millis(queued.received).to_string(),
        topic: message.topic().as_str(),
        qos: message.qos() as u8,
        retain: message.retain(),
        encoding,
        payload,
        publisher: Publisher::of(message).map(|publisher| publisher_to_wire(publisher).into()),
        ..JsonMessage::default()
    };
    for property in message.properties().forwarded.iter() {
        match property {
            ForwardedProperty::PayloadFormat(_) => {}
            ForwardedProperty::ContentType(text) => json.content_type = Some(text.as_str().to_owned()),
            ForwardedProperty::ResponseTopic(topic) => json.response_topic = Some(topic.as_str().to_owned()),
            ForwardedProperty::CorrelationData(data) => json.correlation_data = Some(STANDARD.encode(data)),
            ForwardedProperty::User(name, _) if Publisher::is_reserved(name.as_bytes()) => {}
            ForwardedProperty::User(name, value) => {
                json.user_properties.push([name, value].map(|text| text.as_str().to_owned()));
            }
        }
    }
    json
}

/// Control characters count as binary, because JSON would need six bytes for each.
fn encode_payload(payload: &[u8]) -> (&'static str, Cow<'_, str>) {
    let is_text =
        |text: &&str| text.bytes().all(|byte| byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r'));
    match std::str::from_utf8(payload).ok().filter(is_text) {
        Some(text) => ("utf-8", text.into()),
        None => ("base64", STANDARD.encode(payload).into()),
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Revision, TenantName};
    use revoq_message::{Message, MonotonicMillis};
    use revoq_message_log::Position;
    use revoq_mqtt::{Publish, PublishProperties, QoS};

    use super::*;

    #[test]
    fn a_request_is_linear_in_its_messages() {
        let secret = WebhookSecret::generate().expect("a secret");
        let webhook = Webhook {
            tenant: TenantName::default(),
            name: "all".parse().expect("a name"),
            id: Revision(1),
            filter: "#".to_owned(),
            url: String::new(),
            sealed_secret: Vec::new(),
            batch_size: 1_000,
            changed: Millis(0),
            sealed_authorization: None,
        };
        let message = |number| {
            let publish = Publish {
                dup: false,
                qos: QoS::AtMostOnce,
                retain: false,
                topic: "a/b".parse().expect("a topic"),
                packet_id: None,
                properties: PublishProperties::default(),
                payload: vec![0; 100].into(),
            };
            WebhookMessage {
                position: Position(number),
                received: 0,
                message: Message::new(publish, MonotonicMillis(0)),
            }
        };
        let cost = |count: u64| {
            let messages: Vec<_> = (0..count).map(message).collect();
            allocation_counter::measure(|| drop(SignedRequest::new(&webhook, &secret, &messages, Millis(0))))
                .count_total
        };
        assert!(cost(1_000) <= 15 * cost(100));
    }
}
