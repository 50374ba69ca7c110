//! Publishes a message, and waits for its reply.

use std::time::Duration;

use aws_lc_rs::rand;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use prost::Message as _;
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::TenantName;
use revoq_credentials::settings::format_duration;
use revoq_message_log::{Client, query as log};
use revoq_mqtt::{Text, Topic, TopicFilter};
use revoq_proto::convert::parse;
use revoq_proto::{PUBLISH_PAYLOAD_BYTES_MAX, PUBLISH_PROPERTIES_BYTES_MAX, v1};
use revoq_replica::Error;
use revoq_rows::Reader;

use super::check_allowed;
use crate::admin::{AdminOperations, ensure_tenant_exists};

/// The longest that a request waits for a reply.
const WAIT_MAX: Duration = Duration::from_secs(300); // limit: inspection
/// The number of offline subscribers whose queues are checked after a timeout.
const OFFLINE_CHECKED_MAX: usize = 16;
/// The prefix of the user properties that name a message's publisher.
const RESERVED_PROPERTY_PREFIX: &str = "revoq-";

impl AdminOperations {
    pub(in crate::admin) async fn publish_message(
        &self,
        mut request: v1::PublishMessageRequest,
    ) -> Result<v1::PublishMessageResponse, ApiError> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::PublishMessage, &tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        check_allowed(&reader, &tenant)?;
        drop(reader);
        let topic = unreserved_topic("topic", &request.topic)?;
        if request.wait_ms > 0 {
            prepare_wait(&mut request)?;
        }
        check_message(&request)?;
        let audited = self.token_mask().await.topic(&request.topic);
        self.audit_publish(permit, &tenant, &audited).await?;
        let expiry_s = request.properties.as_ref().and_then(|of| of.message_expiry_interval);
        let outlasts_wait =
            request.qos > 0 && expiry_s.is_none_or(|s| u64::from(s) * 1_000 > request.wait_ms);
        let mut response = self.brokers.publish(self.caller().bound_to().cloned(), request).await?;
        if response.reply.is_some() {
            self.check_may_read_reply(&tenant).map_err(|error| ApiError::from(error).despite_effect())?;
        }
        // The connected subscriber may be a backend that observes the topic, while the device is offline.
        if response.outcome() == v1::PublishOutcome::TimedOut && outlasts_wait {
            let is_queued =
                self.read_log(permit, move |states| has_offline_queue(&states.messages, &tenant, &topic));
            if is_queued.await == Some(true) {
                response.set_outcome(v1::PublishOutcome::Queued);
            }
        }
        self.access.metrics.publish_request(response.outcome());
        Ok(response)
    }

    /// The caller may have lost its access while it waited.
    fn check_may_read_reply(&self, tenant: &TenantName) -> Result<(), Error> {
        let checked = self
            .access
            .recheck(self.caller())
            .and_then(|()| check_allowed(&self.state.stale_read()?, tenant));
        // `UNAVAILABLE` would invite a retry.
        checked.map_err(|error| {
            Error::Forbidden(format!("the message was published, but its reply is withheld: {error}"))
        })
    }
}

/// Whether an offline client has its own subscription to the topic, and queued messages.
fn has_offline_queue(messages: &dyn Reader, tenant: &TenantName, topic: &Topic) -> Result<bool, Error> {
    let tenant = tenant.as_str();
    let is_own = |filter: &str| filter.parse::<TopicFilter>().is_ok_and(|filter| !filter.is_shared());
    for offline in log::offline_subscribers(messages, tenant, topic, OFFLINE_CHECKED_MAX)?.0 {
        let client = Client { tenant, device: &offline.device, id: &offline.client_id };
        if offline.subscriptions.iter().any(|subscription| is_own(&subscription.filter))
            && let Some(session) = log::persistent_session(messages, &client)?
            && log::queued_count(messages, tenant, session.number)? > 0
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn unreserved_topic(field: &'static str, text: &str) -> Result<Topic, Error> {
    let topic = text.parse::<Topic>().map_err(|error| Error::invalid(field, text, error.to_string()))?;
    let remedy = match () {
        () if topic.is_system() => "only broker nodes may publish under $SYS",
        () if topic.is_renewal() => "$revoq/certificate/ is reserved for renewal",
        () if topic.is_event() => "$revoq/events/ is reserved for events",
        () => return Ok(topic),
    };
    Err(Error::invalid(field, text, remedy))
}

/// Fills in the response topic and the correlation data.
fn prepare_wait(request: &mut v1::PublishMessageRequest) -> Result<(), Error> {
    let wait = Duration::from_millis(request.wait_ms);
    if wait > WAIT_MAX {
        let remedy = format!("use at most {}", format_duration(WAIT_MAX));
        return Err(Error::invalid("wait", format_duration(wait), remedy));
    }
    let properties = request.properties.get_or_insert_default();
    let topic = properties.response_topic.get_or_insert_with(|| format!("{}/reply", request.topic));
    if *topic == request.topic {
        return Err(Error::invalid("response_topic", topic, "it must differ from the topic of the message"));
    }
    if !topic.parse::<TopicFilter>().is_ok_and(|filter| !filter.is_shared()) {
        return Err(Error::invalid(
            "response_topic",
            topic,
            "give a topic, without wildcards or a share name",
        ));
    }
    if properties.correlation_data.is_none() {
        let mut random = [0; 12];
        rand::fill(&mut random).map_err(|_| Error::Randomness)?;
        // Text, because devices log it or copy it into JSON.
        properties.correlation_data = Some(BASE64_URL_SAFE_NO_PAD.encode(random).into());
    }
    Ok(())
}

fn check_message(request: &v1::PublishMessageRequest) -> Result<(), Error> {
    let check_size = |field, size: usize, most: usize| match size <= most {
        true => Ok(()),
        false => Err(Error::invalid(field, format!("of {size} bytes"), format!("at most {most} bytes"))),
    };
    check_size("payload", request.payload.len(), PUBLISH_PAYLOAD_BYTES_MAX)?;
    if request.qos > 1 {
        return Err(Error::invalid("qos", request.qos, "use 0 or 1"));
    }
    let Some(properties) = &request.properties else { return Ok(()) };
    check_size("properties", properties.encoded_len(), PUBLISH_PROPERTIES_BYTES_MAX)?;
    if properties.payload_format_indicator && std::str::from_utf8(&request.payload).is_err() {
        return Err(Error::invalid("payload_format_indicator", true, "the payload is not UTF-8"));
    }
    if let Some(topic) = &properties.response_topic {
        unreserved_topic("response_topic", topic)?;
    }
    let check_text = |field, text: &String| match text.parse::<Text>() {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::invalid(field, text, error.to_string())),
    };
    properties.content_type.iter().try_for_each(|text| check_text("content_type", text))?;
    for v1::UserProperty { name, value } in &properties.user_properties {
        check_text("user_properties", name).and(check_text("user_properties", value))?;
        if name.to_ascii_lowercase().starts_with(RESERVED_PROPERTY_PREFIX) {
            return Err(Error::invalid("user_properties", name, "names that begin with revoq- are reserved"));
        }
    }
    Ok(())
}
