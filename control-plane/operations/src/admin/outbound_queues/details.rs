//! The refused messages of bridges and webhooks, and the options and possible losses of bridges, as the API shows them.

use revoq_credentials::TenantName;
use revoq_credentials::bridge::BridgeOptions;
use revoq_message_log::QueueRef;
use revoq_message_log::bridge::LossCause;
use revoq_message_log::query::webhooks as log;
use revoq_message_log::webhook::WebhookSubscription;
use revoq_proto::v1;
use revoq_rows::{ReadError, Reader};

#[derive(Clone, Copy, Default)]
pub(crate) struct SetAsideCounts {
    pub(crate) messages: u64,
    pub(crate) evicted: u64,
}

pub(crate) fn set_aside(
    messages: &dyn Reader,
    tenant: &TenantName,
    subscription: Option<&WebhookSubscription>,
) -> Result<SetAsideCounts, ReadError> {
    let Some(subscription) = subscription else { return Ok(SetAsideCounts::default()) };
    let totals =
        log::set_aside_totals(messages, QueueRef { tenant: tenant.as_str(), number: subscription.queue })?;
    Ok(SetAsideCounts { messages: totals.messages, evicted: totals.evicted })
}

pub(crate) fn options_to_wire(options: BridgeOptions) -> v1::BridgeOptions {
    v1::BridgeOptions {
        clean_session: Some(options.clean_session),
        retain: Some(!options.omits_retain),
        rate: options.rate,
        alpn: options.alpn,
        state_topic: options.state_topic,
        offline_queue: Some(options.offline_queue.to_string()),
    }
}

pub(crate) fn loss_to_wire(cause: LossCause, count: u64, last_ms: u64) -> v1::PossibleLoss {
    let (direction, cause, description) = match cause {
        LossCause::OutboundQos0 => {
            ("out", "qos_0", "messages sent with QoS 0, which the peer does not confirm")
        }
        LossCause::Mqtt3 => (
            "out",
            "mqtt_3",
            "messages sent with MQTT 3.1.1, in which a peer can acknowledge those that it drops",
        ),
        LossCause::InboundQos0 => (
            "in",
            "qos_0",
            "messages published with QoS 0, which a policy or a quota can drop without notice",
        ),
        LossCause::Outage => (
            "in",
            "outage",
            "reconnects, before which the peer kept only what its session and queue limit allow",
        ),
        LossCause::SessionLost => {
            ("in", "session_lost", "sessions that the peer lost, with their queued messages")
        }
        LossCause::Downgraded => ("in", "downgraded", "subscriptions for which the peer granted only QoS 0"),
    };
    let [direction, cause, description] = [direction, cause, description].map(str::to_owned);
    v1::PossibleLoss { direction, cause, count, last_ms, description }
}
