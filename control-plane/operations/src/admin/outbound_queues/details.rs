//! The parts of the status of bridges and webhooks for which their released messages have no fields.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::bridge::BridgeOptions;
use revoq_credentials::{Revision, TenantName};
use revoq_message_log::QueueRef;
use revoq_message_log::bridge::LossCause;
use revoq_message_log::query::webhooks as log;
use revoq_message_log::webhook::WebhookId;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query;

use super::NEEDS_LOG;
use crate::admin::AdminOperations;

impl AdminOperations {
    pub(in crate::admin) async fn describe_forwarding(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DescribeForwardingRequest,
    ) -> Result<v1::ForwardingDetails, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.access.permit_in(caller, AdminAction::DescribeForwarding, &tenant)?;
        let reader = self.read(permit).await?;
        let bridges = query::bridges(&reader, Some(&tenant))?;
        let webhooks = query::webhooks(&reader, Some(&tenant))?;
        drop(reader);
        let mut all = v1::ForwardingDetails::default();
        if bridges.is_empty() && webhooks.is_empty() {
            return Ok(all);
        }
        let states = self.read_messages(permit, NEEDS_LOG).await?;
        run_blocking(move || {
            for webhook in webhooks {
                all.webhooks.push(describe(&states.messages, &tenant, webhook.id, webhook.name.as_str())?);
            }
            for bridge in bridges {
                let details = describe(&states.messages, &tenant, bridge.id, bridge.name.as_str())?;
                let options = Some(options_to_wire(bridge.config.options.unwrap_or_default()));
                all.bridges.push(v1::ForwarderDetails { options, ..details });
            }
            Ok(all)
        })
        .await
    }
}

fn describe(
    messages: &dyn Reader,
    tenant: &TenantName,
    id: Revision,
    name: &str,
) -> Result<v1::ForwarderDetails, Error> {
    let mut details = v1::ForwarderDetails { name: name.to_owned(), ..Default::default() };
    let id = WebhookId { tenant: tenant.to_string(), revision: id.0 };
    if let Some(subscription) = log::subscription(messages, &id)? {
        let totals =
            log::set_aside_totals(messages, QueueRef { tenant: &id.tenant, number: subscription.queue })?;
        details.set_aside = totals.messages;
        details.set_aside_evicted = totals.evicted;
        let losses = subscription.progress.bridge.and_then(|bridge| bridge.possible_losses);
        details.possible_losses = losses
            .into_iter()
            .flatten()
            .map(|(cause, (count, last_ms))| loss_to_wire(cause, count, last_ms))
            .collect();
    }
    Ok(details)
}

fn options_to_wire(options: BridgeOptions) -> v1::BridgeOptions {
    v1::BridgeOptions {
        clean_session: Some(options.clean_session),
        retain: Some(!options.omits_retain),
        rate: options.rate,
        alpn: options.alpn,
        state_topic: options.state_topic,
        offline_queue: Some(options.offline_queue.to_string()),
    }
}

fn loss_to_wire(cause: LossCause, count: u64, last_ms: u64) -> v1::PossibleLoss {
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
