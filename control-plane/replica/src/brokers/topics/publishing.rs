//! Publishes an administrator's message through one broker node.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_proto::client::is_unsent;
use revoq_proto::v1;
use tokio::time::timeout;
use tonic::Status;

use crate::brokers::BrokerNodes;
use crate::clock::moment;

/// The timeout for the broker node's response. It exceeds an election, which may delay the message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl BrokerNodes {
    /// Publishes a message through a broker node of any replica. Returns whether the topic has subscribers.
    #[boxed]
    pub async fn publish(&self, message: v1::PublishRequest) -> Result<v1::PublishResponse, Status> {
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
        let unknown =
            || Status::deadline_exceeded("the broker node did not respond; it may still publish the message");
        let answer = timeout(RESPONSE_TIMEOUT, published).await;
        let answer = answer.ok().and_then(Result::ok).ok_or_else(unknown)?;
        let refused = || Status::failed_precondition(format!("the message was rejected: {}", answer.problem));
        answer.response.ok_or_else(refused)
    }

    async fn publish_at(
        &self,
        address: &str,
        message: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, Status> {
        Ok(self.state.peers.client(address)?.publish(message).await?.into_inner())
    }
}
