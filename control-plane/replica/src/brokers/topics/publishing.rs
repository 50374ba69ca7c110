//! Publishes an administrator's message through one broker node.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use prost::Message as _;
use revoq_api::{ApiError, ErrorCode};
use revoq_credentials::TenantName;
use revoq_proto::v1::relayed_result::Result as Relayed;
use revoq_proto::{OVER_RATE_QUOTA, v1};
use tokio::time::timeout;
use tonic::Status;

use crate::brokers::BrokerNodes;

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
            Relayed::Unavailable(why) => Err(Status::unavailable(why).into()),
        }
    }
}

fn unknown() -> Status {
    Status::deadline_exceeded("the broker node did not respond; the message may or may not be published")
}

fn rejected(problem: &str) -> Status {
    Status::failed_precondition(format!("the message was rejected: {problem}"))
}
