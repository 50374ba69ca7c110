//! Following and publishing messages as an administrator.

use revoq_api::{ApiError, AuthenticatedCaller, ResponseStream};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Nodes;
use revoq_replica::Error;
use revoq_replica::brokers::topics::{
    ClientMessage, FollowSelector, FollowTarget, FollowerUpdate, NewMessage,
};
use tokio_stream::StreamExt;

use super::Handlers;

impl Handlers {
    pub(super) async fn follow(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::FollowRequest,
    ) -> Result<ResponseStream<v1::FollowUpdate>, Error> {
        let updates = self.operations.follow(caller, parse_follow_request(&request)?).await?;
        Ok(ResponseStream::new(updates.map(|update| update.map(follow_update))))
    }

    pub(super) async fn publish(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, ApiError> {
        let v1::PublishRequest { tenant, topic, payload, qos, retain } = request;
        let tenant = parse("tenant", &tenant)?;
        let parsed = topic.parse::<Topic>();
        let topic = parsed.map_err(|error| Error::invalid("topic", &topic, error.to_string()))?;
        let message = NewMessage { tenant, topic, payload, qos, retain };
        let has_subscribers = self.operations.publish(caller, message).await?;
        Ok(v1::PublishResponse { has_subscribers })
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

fn follow_update(update: FollowerUpdate) -> v1::FollowUpdate {
    use v1::follow_update::Update as Wire;
    let update = match update {
        FollowerUpdate::Message(message) => Wire::Message(followed_message(message)),
        FollowerUpdate::LeftOut(count) => Wire::LeftOut(count),
        FollowerUpdate::Missing(missing) => Wire::Nodes(Nodes { missing }),
    };
    v1::FollowUpdate { update: Some(update) }
}

fn followed_message(message: ClientMessage) -> v1::FollowedMessage {
    let ClientMessage { time, topic, device, client_id, qos, retain, size, payload } = message;
    v1::FollowedMessage { time_ms: time.0, topic, device, client_id, qos, retain, size, payload }
}
