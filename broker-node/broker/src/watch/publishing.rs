//! Publishes the messages of API requests, and waits for their replies. They have their own stream, so that no
//! acknowledgement queues behind a reply. The replicas limit the number and size of the open requests.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_credentials::TenantName;
use revoq_credentials::settings::table;
use revoq_message::{Message, PublisherStamp};
use revoq_mqtt::{
    Forwarded, ForwardedProperty, PayloadFormat, Publish, PublishProperties, QoS, ReasonCode, TopicFilter,
};
use revoq_proto::v1::PublishOutcome;
use revoq_proto::v1::publish_relay_client::PublishRelayClient;
use revoq_proto::v1::relayed_result::Result as Relayed;
use revoq_proto::{OVER_RATE_QUOTA, PUBLISH_PAYLOAD_BYTES_MAX, PUBLISH_PROPERTIES_BYTES_MAX, v1};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::WatchContext;
use crate::clock;
use crate::router::ReplySubscription;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a message from the API waits for its turn under the tenant's rate quota. It is then rejected.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(2); // limit: client-input
/// The capacity of the queues from and to the stream.
const QUEUED_MAX: usize = 32;
/// The encoding of a user property adds an identifier and two lengths.
const USER_PROPERTY_OVERHEAD: usize = 5;

/// Keeps a stream to one replica open. Never returns.
pub(super) async fn serve(context: Arc<WatchContext>, replica: Channel) {
    loop {
        if let Err(status) = serve_stream(context.clone(), replica.clone()).await {
            tracing::debug!(reason = status.message(), "the stream for publishing ended");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn serve_stream(context: Arc<WatchContext>, replica: Channel) -> Result<(), Status> {
    let (results, outbound) = mpsc::channel(QUEUED_MAX);
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    let mut messages =
        PublishRelayClient::new(replica).serve(ReceiverStream::new(outbound)).await?.into_inner();
    let execute = move |v1::RelayedMessage { number, request }| {
        let context = context.clone();
        let results = results.clone();
        async move {
            let result = publish(&context, request.unwrap_or_default()).await;
            // If the stream has closed, the caller is told that the outcome is unknown.
            let _ = results.send(v1::RelayedResult { number, result }).await;
        }
    };
    // One task keeps the messages in order. It outlives the stream, because a stored message must be routed too.
    tokio::spawn(ReceiverStream::new(queued).for_each_concurrent(None, execute));
    while let Some(message) = messages.message().await?
        && queue.send(message).await.is_ok()
    {}
    Ok(())
}

/// Returns `None` if the outcome is unknown.
async fn publish(context: &WatchContext, request: v1::PublishMessageRequest) -> Option<Relayed> {
    if let Some(why) = context.access.not_ready_reason() {
        return Some(Relayed::Unavailable(why.to_owned()));
    }
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms);
    let Some((tenant, publish, response_topic)) = decode(&request) else {
        return Some(Relayed::Rejected("the broker node cannot decode it".to_owned()));
    };
    let router = context.router.for_tenant(&tenant);
    let topic = publish.topic.clone();
    if timeout(QUOTA_TIMEOUT, router.until_turn()).await.is_err() {
        return Some(Relayed::Rejected(OVER_RATE_QUOTA.to_owned()));
    }
    let mut subscription = match response_topic {
        Some(response_topic) => Some(ReplySubscription::open(router.clone(), response_topic).await),
        None => None,
    };
    let correlation = request.properties.and_then(|of| of.correlation_data).unwrap_or_default();
    let reply = subscription.as_mut().map(|subscription| subscription.expect_reply(correlation));
    // A client may connect or disconnect while the message is being stored.
    let was_connected = router.has_connected_subscriber(&topic);
    let message = stamp(context, &tenant, publish);
    router.stats.count_submitted(&message);
    let reason = context.log_client.publish(&tenant, message).await?;
    let is_live = was_connected
        || router.has_connected_subscriber(&topic)
        || context.log_client.is_forwarded(tenant.as_str(), &topic);
    let (outcome, reply) = match (reason, reply) {
        (ReasonCode::NoMatchingSubscribers, _) => (PublishOutcome::NoSubscribers, None),
        (ReasonCode::Success, _) if !is_live && request.qos > 0 => (PublishOutcome::Queued, None),
        (ReasonCode::Success, None) => (PublishOutcome::Sent, None),
        (ReasonCode::Success, Some(reply)) => match timeout_at(deadline, reply).await {
            Ok(Ok(reply)) => (PublishOutcome::Replied, Some(encode(&reply))),
            _ => (PublishOutcome::TimedOut, None),
        },
        (reason, _) => return Some(Relayed::Rejected(reason.to_string())),
    };
    Some(Relayed::Response(v1::PublishMessageResponse { outcome: outcome.into(), reply }))
}

fn stamp(context: &WatchContext, tenant: &TenantName, publish: Publish) -> Arc<Message> {
    let now = clock::now();
    let mut message = Message::new(publish, clock::tick(now));
    if context.access.view.load().is_on(&table::PUBLISHER_IDENTITY, tenant) {
        PublisherStamp::of_operator().apply(&mut message, context.epoch.time_ms(now));
    }
    Arc::new(message)
}

/// Also returns the response topic, if the request waits for a reply.
fn decode(request: &v1::PublishMessageRequest) -> Option<(TenantName, Publish, Option<TopicFilter>)> {
    let wire = request.properties.clone().unwrap_or_default();
    let mut forwarded = Vec::new();
    if wire.payload_format_indicator {
        forwarded.push(ForwardedProperty::PayloadFormat(PayloadFormat::Utf8));
    }
    if let Some(content_type) = &wire.content_type {
        forwarded.push(ForwardedProperty::ContentType(content_type.parse().ok()?));
    }
    if let Some(topic) = &wire.response_topic {
        forwarded.push(ForwardedProperty::ResponseTopic(topic.parse().ok()?));
    }
    forwarded.extend(wire.correlation_data.map(ForwardedProperty::CorrelationData));
    for v1::UserProperty { name, value } in &wire.user_properties {
        forwarded.push(ForwardedProperty::User(name.parse().ok()?, value.parse().ok()?));
    }
    let expiry_s = wire.message_expiry_interval;
    let forwarded = Forwarded::new(forwarded).ok()?;
    let publish = Publish {
        dup: false,
        qos: if request.qos == 0 { QoS::AtMostOnce } else { QoS::AtLeastOnce },
        retain: request.retain,
        topic: request.topic.parse().ok()?,
        packet_id: None,
        properties: PublishProperties { expiry_s, forwarded, ..PublishProperties::default() },
        payload: request.payload.clone(),
    };
    let response_topic = if request.wait_ms > 0 { Some(wire.response_topic?.parse().ok()?) } else { None };
    Some((request.tenant.parse().ok()?, publish, response_topic))
}

/// Converts a reply. It is truncated, because a larger one than gRPC accepts would end the stream.
fn encode(reply: &Message) -> v1::MessageReply {
    let message_expiry_interval = reply.properties().expiry_s;
    let mut wire = v1::MessageProperties { message_expiry_interval, ..Default::default() };
    let mut user_bytes = 0;
    for property in reply.properties().forwarded.iter() {
        match property {
            ForwardedProperty::PayloadFormat(format) => {
                wire.payload_format_indicator = format == PayloadFormat::Utf8;
            }
            ForwardedProperty::ContentType(text) => wire.content_type = Some(text.to_string()),
            ForwardedProperty::ResponseTopic(topic) => wire.response_topic = Some(topic.to_string()),
            ForwardedProperty::CorrelationData(data) => wire.correlation_data = Some(data.to_vec().into()),
            ForwardedProperty::User(name, value) => {
                user_bytes += USER_PROPERTY_OVERHEAD + name.len() + value.len();
                if user_bytes <= PUBLISH_PROPERTIES_BYTES_MAX {
                    wire.user_properties
                        .push(v1::UserProperty { name: name.to_string(), value: value.to_string() });
                }
            }
        }
    }
    let payload = reply.payload();
    v1::MessageReply {
        topic: reply.topic().to_string(),
        // Copy the payload, because a slice would keep the whole read buffer alive until it has been sent.
        payload: payload[..payload.len().min(PUBLISH_PAYLOAD_BYTES_MAX)].to_vec().into(),
        properties: Some(wire),
        truncated: payload.len() > PUBLISH_PAYLOAD_BYTES_MAX || user_bytes > PUBLISH_PROPERTIES_BYTES_MAX,
    }
}
