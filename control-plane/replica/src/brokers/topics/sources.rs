//! Collects copies of messages from the broker nodes of this replica and of the other replicas.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::TenantName;
use revoq_proto::v1::control_message;
use revoq_proto::{TENANT_SCOPE, v1};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};
use tracing::debug;

use super::FollowSelector;
use super::follower::MessageFollower;
use crate::brokers::BrokerNodes;
use crate::fence::watch::MessageTap;

/// The interval at which taps are renewed and the list of replicas is refreshed.
const INTERVAL: Duration = Duration::from_secs(1);

impl BrokerNodes {
    /// Streams the messages that clients publish on all broker nodes, until the stream is dropped. `check`
    /// reauthorizes the follower before each batch and every second.
    pub fn follow<C>(
        self: &Arc<BrokerNodes>,
        followed: &FollowSelector,
        tap: MessageTap,
        tapped: mpsc::Receiver<v1::PeerTapped>,
        check: C,
    ) -> ReceiverStream<Result<v1::FollowUpdate, Status>>
    where
        C: Fn() -> Result<(), Status> + Send + 'static,
    {
        let of = v1::FollowRequest::from(followed);
        let holder = tap.slot.holder().clone();
        self.tasks.spawn(Arc::clone(self).tap_elsewhere(of.clone(), holder, tap.copies.clone()));
        self.tasks.spawn(Arc::clone(self).tap_here(tap, of));
        let (follower, updates) = MessageFollower::new();
        self.tasks.spawn(follower.run(Arc::clone(&self.fencing), tapped, check));
        ReceiverStream::new(updates)
    }

    /// Fills a tap from the broker nodes that this replica serves, until the receiver is dropped.
    pub(crate) async fn tap_here(self: Arc<BrokerNodes>, tap: MessageTap, of: v1::FollowRequest) {
        let order = control_message::Tap { tap: tap.number, of: Some(of) };
        loop {
            for watcher in self.fencing.watchers.all() {
                watcher.tap(order.clone());
            }
            tokio::select! {
                () = sleep(INTERVAL) => {}
                () = tap.copies.closed() => return,
            }
        }
    }

    /// Fills a tap from the broker nodes that the other replicas serve.
    async fn tap_elsewhere(
        self: Arc<BrokerNodes>,
        of: v1::FollowRequest,
        holder: Option<TenantName>,
        copies: mpsc::Sender<v1::PeerTapped>,
    ) {
        let mut tasks = JoinSet::new();
        let mut asked = HashMap::<u64, AbortHandle>::new();
        loop {
            // Retry replicas whose stream has ended. Their address may have changed.
            asked.retain(|_, task| !task.is_finished());
            while tasks.try_join_next().is_some() {}
            let status = self.state.group.status();
            for member in status.members.into_iter().filter(|member| member.node != status.node) {
                let ask =
                    || Arc::clone(&self).tap_at(member.address, of.clone(), holder.clone(), copies.clone());
                asked.entry(member.node).or_insert_with(|| tasks.spawn(ask()));
            }
            tokio::select! {
                () = sleep(INTERVAL) => {}
                () = copies.closed() => return,
            }
        }
    }

    async fn tap_at(
        self: Arc<BrokerNodes>,
        address: String,
        of: v1::FollowRequest,
        holder: Option<TenantName>,
        copies: mpsc::Sender<v1::PeerTapped>,
    ) {
        let mut request = Request::new(of);
        // The other replica counts the tap towards the share of the tenant that the call is limited to.
        if let Some(tenant) = holder.and_then(|tenant| tenant.as_str().parse().ok()) {
            request.metadata_mut().insert(TENANT_SCOPE, tenant);
        }
        let passed = async {
            let mut tapped = self.state.peers.client(&address)?.tap(request).await?.into_inner();
            while let Some(tapped) = tapped.message().await? {
                if copies.send(tapped).await.is_err() {
                    break;
                }
            }
            Ok::<_, Status>(())
        };
        if let Err(status) = passed.await {
            debug!(address, reason = status.message(), "cannot follow the broker nodes of a replica");
        }
    }
}
