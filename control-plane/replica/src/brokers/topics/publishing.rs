//! Publishes an administrator's message through one broker node.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use prost::Message as _;
use revoq_api::{ApiError, ErrorCode};
use revoq_credentials::{Feature, TenantName};
use revoq_proto::client::is_unsent;
use revoq_proto::v1::relayed_result::Result as Relayed;
use revoq_proto::{OVER_RATE_QUOTA, v1};
use tokio::time::timeout;
use tonic::Status;

use crate::brokers::BrokerNodes;
use crate::clock::moment;

/// The timeout for the broker node's response. It exceeds an election, which may delay the message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl BrokerNodes {
    /// Publishes a valid message through a broker node of any replica, and waits for its reply if it asks for that.
    #[boxed]
    pub async fn publish(
        &self,
        holder: Option<TenantName>,
        request: v1::PublishMessageRequest,
    ) -> Result<v1::PublishMessageResponse, ApiError> {
        let slot = self.open_requests.acquire(holder.as_ref(), request.encoded_len())?;
        let limit = RESPONSE_TIMEOUT + Duration::from_millis(request.wait_ms);
        match timeout(limit, self.relay(&request, slot)).await.ok().flatten().ok_or_else(unknown)? {
            Relayed::Response(response) => Ok(response),
            Relayed::Rejected(problem) if problem == OVER_RATE_QUOTA => {
                let text =
                    format!("{problem}; try again later, or ask a cluster administrator for a higher quota");
                Err(ApiError::new(ErrorCode::ResourceExhausted, text).with_retry_after(1))
            }
            Relayed::Rejected(problem) => Err(rejected(&problem).into()),
            Relayed::Unavailable(why) if self.state.is_in_use(Feature::Format6) => {
                Err(Status::unavailable(why).into())
            }
            Relayed::Unavailable(why) => {
                let outdated =
                    || Status::unavailable(format!("{why}; properties and replies need release 0.6.0"));
                Ok(self.publish_on_watch(request.to_plain().ok_or_else(outdated)?).await?.into())
            }
        }
    }

    /// Uses the watch stream, which is all that a node of release 0.5.0 has.
    async fn publish_on_watch(&self, message: v1::PublishRequest) -> Result<v1::PublishResponse, Status> {
        let status = self.state.group.status();
        let others = status.members.iter().filter(|member| member.node != status.node);
        let mut answer = self.publish_here(message.clone()).await;
        for member in others {
            // After any other error, the message may already have been published.
            if answer.as_ref().is_err_and(is_unsent) {
                answer = self.publish_at(&member.address, message.clone()).await;
            }
        }
        answer
    }

    /// Publishes through a broker node that this replica serves. Fails with `UNAVAILABLE` if there is none.
    pub(crate) async fn publish_here(
        &self,
        message: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, Status> {
        let watchers = self.fencing.watchers.all();
        let now = moment();
        let nearest = watchers.iter().min_by_key(|watcher| watcher.silent(now));
        let published = nearest.and_then(|watcher| watcher.publish(message));
        let published =
            published.ok_or_else(|| Status::unavailable("no broker node is available to publish"))?;
        let answer = timeout(RESPONSE_TIMEOUT, published).await;
        let answer = answer.ok().and_then(Result::ok).ok_or_else(unknown)?;
        answer.response.ok_or_else(|| rejected(&answer.problem))
    }

    async fn publish_at(
        &self,
        address: &str,
        message: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, Status> {
        Ok(self.state.peers.client(address)?.publish(message).await?.into_inner())
    }
}

fn unknown() -> Status {
    Status::deadline_exceeded("the broker node did not respond; the message may or may not be published")
}

fn rejected(problem: &str) -> Status {
    Status::failed_precondition(format!("the message was rejected: {problem}"))
}
