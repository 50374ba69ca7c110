//! Following and publishing messages as an administrator.

mod publish_audit;
mod publishers;
mod publishing;
mod queues;
mod retained;

use std::sync::Arc;

use revoq_api::{AdminAction, ResponseStream};
use revoq_credentials::{MessageAccess, Selector, TenantName};
use revoq_mqtt::TopicFilter;
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_replica::Error;
use revoq_replica::brokers::topics::{FollowSelector, FollowTarget};
use revoq_replica::counts::LimitKind;
use revoq_replica::fence::watch::FOLLOWERS_MAX;
use revoq_rows::Reader;
use revoq_state::query;

use super::token_mask::TokenMask;
use super::{AdminOperations, ensure_tenant_exists};
pub(super) use publish_audit::PublishAudit;

impl AdminOperations {
    /// Streams the messages that clients publish from now on. The stream ends when the caller loses access or
    /// `message_access` no longer allows it.
    pub(super) async fn follow(
        &self,
        request: v1::FollowRequest,
    ) -> Result<ResponseStream<v1::FollowUpdate>, Error> {
        let followed = parse_follow_request(&request)?;
        let permit = self.permit_in(AdminAction::Follow, &followed.tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &followed.tenant)?;
        check_allowed(&reader, &followed.tenant)?;
        let mask = self.token_mask().await;
        let (subject, detail) = subject(&reader, &followed, &mask)?;
        let Some((tap, tapped)) = self.fencing.taps().open(self.caller().bound_to()) else {
            self.state.counts.limit(LimitKind::Followers, 1);
            let name = "the number of message followers";
            let remedy = "a tenant gets only its share, so stop another follower first";
            return Err(Error::Limit { name, limit: FOLLOWERS_MAX as u64, remedy });
        };
        self.audit(permit, "message.follow", subject, Some(&followed.tenant), detail).await?;
        let access = Arc::clone(&self.access);
        let caller = self.caller().clone();
        let state = Arc::clone(&self.state);
        let tenant = followed.tenant.clone();
        let check = move || {
            access.recheck(&caller)?;
            Ok(check_allowed(&state.stale_read()?, &tenant)?)
        };
        Ok(ResponseStream::new(self.brokers.follow(&followed, tap, tapped, check)))
    }
}

fn check_allowed(reader: &dyn Reader, tenant: &TenantName) -> Result<(), Error> {
    match query::message_access(reader, Some(tenant))? {
        MessageAccess::Allow => Ok(()),
        MessageAccess::Refuse | MessageAccess::Withhold => Err(Error::Precondition(format!(
            "administrators have no access to the messages of tenant {tenant}; a cluster administrator can grant it \
             with `revoqctl setting set message_access allow --tenant {tenant}`"
        ))),
    }
}

/// Validates a follow request, and returns the subject and detail of its audit entry.
fn subject(
    reader: &dyn Reader,
    FollowSelector { tenant, of }: &FollowSelector,
    mask: &TokenMask,
) -> Result<(String, String), Error> {
    match of {
        FollowTarget::Device(name) => {
            if query::device(reader, tenant, name)?.is_none() {
                return Err(Error::NotFound { what: "device".into(), value: format!("{tenant}/{name}") });
            }
            let device = Selector::Device { tenant: tenant.clone(), name: name.clone() };
            Ok((device.to_string(), String::new()))
        }
        FollowTarget::Topics(filter) if filter.is_shared() => {
            Err(Error::invalid("filter", filter.as_str(), "remove the $share/NAME/ prefix"))
        }
        FollowTarget::Topics(filter) => {
            Ok((format!("tenant {tenant}"), format!("of {}", mask.topic(filter.as_str()))))
        }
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
