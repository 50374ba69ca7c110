//! Following and publishing messages as an administrator.

mod publishers;
mod queues;
mod retained;

use std::sync::Arc;

use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, ResponseStream};
use revoq_credentials::{MessageAccess, Selector};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_replica::Error;
use revoq_replica::brokers::topics::{FollowSelector, FollowTarget};
use revoq_replica::counts::LimitKind;
use revoq_replica::fence::watch::FOLLOWERS_MAX;
use revoq_rows::Reader;
use revoq_state::query;

use super::{AdminOperations, ensure_tenant_exists};

/// The maximum size of a payload that an administrator publishes.
///
/// The payload must fit in a single request to a broker node.
const PAYLOAD_BYTES_MAX: usize = 256 * 1024; // limit: inspection
/// The topic prefix under which only broker nodes may publish.
const RESERVED_TOPIC_PREFIX: &str = "$SYS/";

impl AdminOperations {
    /// Streams the messages that clients publish from now on. The stream ends when the caller loses access or
    /// `message_access` no longer allows it.
    pub(super) async fn follow(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::FollowRequest,
    ) -> Result<ResponseStream<v1::FollowUpdate>, Error> {
        let followed = parse_follow_request(&request)?;
        let permit = self.access.permit_in(caller, AdminAction::Follow, &followed.tenant)?;
        let reader = self.read(permit).await?;
        check_allowed(&reader)?;
        ensure_tenant_exists(&reader, &followed.tenant)?;
        let (subject, detail) = subject(&reader, &followed)?;
        let Some((tap, tapped)) = self.fencing.taps().open() else {
            self.state.counts.limit(LimitKind::Followers, 1);
            let (name, remedy) = ("the number of message followers", "stop another follower first");
            return Err(Error::Limit { name, limit: FOLLOWERS_MAX as u64, remedy });
        };
        self.audit(permit, "message.follow", (subject, Some(&followed.tenant)), detail).await?;
        let (access, caller, state) = (Arc::clone(&self.access), caller.clone(), Arc::clone(&self.state));
        let check = move || {
            access.recheck(&caller)?;
            Ok(check_allowed(&state.stale_read()?)?)
        };
        Ok(ResponseStream::new(self.brokers.follow(&followed, (tap, tapped), check)))
    }

    /// Publishes a message as a client of the tenant would. Returns whether it has subscribers.
    pub(super) async fn publish(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, ApiError> {
        let v1::PublishRequest { topic, payload, qos, .. } = &request;
        let tenant = parse("tenant", &request.tenant)?;
        topic.parse::<Topic>().map_err(|error| Error::invalid("topic", topic, error.to_string()))?;
        let permit = self.access.permit_in(caller, AdminAction::Publish, &tenant)?;
        let reader = self.read(permit).await?;
        check_allowed(&reader)?;
        ensure_tenant_exists(&reader, &tenant)?;
        if topic.starts_with(RESERVED_TOPIC_PREFIX) {
            return Err(Error::invalid("topic", topic, "only broker nodes may publish under $SYS").into());
        }
        if topic.parse::<Topic>().is_ok_and(|topic| topic.is_renewal()) {
            return Err(Error::invalid("topic", topic, "$revoq/certificate/ is reserved for renewal").into());
        }
        if topic.parse::<Topic>().is_ok_and(|topic| topic.is_event()) {
            return Err(Error::invalid("topic", topic, "$revoq/events/ is reserved for events").into());
        }
        if payload.len() > PAYLOAD_BYTES_MAX {
            let remedy = format!("at most {PAYLOAD_BYTES_MAX} bytes");
            return Err(Error::invalid("payload", format!("of {} bytes", payload.len()), remedy).into());
        }
        if *qos > 1 {
            return Err(Error::invalid("qos", qos, "use 0 or 1").into());
        }
        self.audit(
            permit,
            "message.publish",
            (format!("tenant {tenant}"), Some(&tenant)),
            format!("to {topic}"),
        )
        .await?;
        Ok(self.brokers.publish(request).await?)
    }
}

fn check_allowed(reader: &dyn Reader) -> Result<(), Error> {
    match query::settings(reader)?.message_access {
        MessageAccess::Allow => Ok(()),
        MessageAccess::Refuse | MessageAccess::Withhold => Err(Error::Precondition(
            "administrators have no access to messages in this cluster; to grant operators access, run \
             `revoqctl setting set message_access allow`"
                .to_owned(),
        )),
    }
}

/// Validates a follow request, and returns the subject and detail of its audit entry.
fn subject(
    reader: &dyn Reader,
    FollowSelector { tenant, of }: &FollowSelector,
) -> Result<(String, String), Error> {
    match of {
        FollowTarget::Device(name) => {
            if query::device(reader, tenant, name)?.is_none() {
                return Err(Error::NotFound { what: "device", value: format!("{tenant}/{name}") });
            }
            let device = Selector::Device { tenant: tenant.clone(), name: name.clone() };
            Ok((device.to_string(), String::new()))
        }
        FollowTarget::Topics(filter) if filter.is_shared() => {
            Err(Error::invalid("filter", filter.as_str(), "remove the $share/NAME/ prefix"))
        }
        FollowTarget::Topics(filter) => Ok((format!("tenant {tenant}"), format!("of {}", filter.as_str()))),
    }
}

fn parse_follow_request(wire: &v1::FollowRequest) -> Result<FollowSelector, Error> {
    let of = match wire.of.as_ref().ok_or(ConvertError::missing("device or filter"))? {
        Of::Device(device) => FollowTarget::Device(parse("device", device)?),
        Of::Filter(filter) => {
            let parsed = filter.parse::<TopicFilter>();
            FollowTarget::Topics(parsed.map_err(|error| Error::invalid("filter", filter, error.to_string()))?)
        }
    };
    Ok(FollowSelector { tenant: parse("tenant", &wire.tenant)?, of })
}
