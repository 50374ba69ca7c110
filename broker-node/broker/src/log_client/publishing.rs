//! Submits published messages to the message log, if it must store them.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use revoq_credentials::TenantName;
use revoq_lease::LeaseState;
use revoq_message_log::{LogCommand, Outcome, Position, PublishCommand, SharedPublishCommand};
use revoq_mqtt::{PacketId, QoS, ReasonCode};
use revoq_session::{Message, PublishAckToken};
use tokio::time::timeout;

use super::pending_publish::PendingLogResult;
use super::{
    EncodedCommand, LogClient, LogCommandResult, PendingAcknowledgement, PendingPublish, PublishStage,
    SessionClaim,
};
use crate::clock;
use crate::mesh::{GroupOwners, GroupStoreResponse, SharedSubscriptionStore};
use crate::metrics::GaugeGuard;
use crate::router::{PublisherIdentity, Retention, TenantRouter};

/// The longest that a QoS 0 message waits for the log. Its publisher is not told the outcome anyway.
const QOS_0_LOG_TIMEOUT: Duration = Duration::from_secs(1);

impl SessionClaim {
    /// Submits a client's message to the log if it must be stored.
    #[inline]
    pub(crate) fn submit(
        &self,
        router: &TenantRouter,
        from: PublisherIdentity,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
        must_retain: bool,
    ) -> PendingPublish {
        let log_client = self.log_client();
        let owners = log_client.select_owners(router, &message, from.key);
        let store = || self.store(&message, token, owners.as_ref(), must_retain);
        let stage = if message.retain() || (message.qos() == QoS::ExactlyOnce && self.is_persistent()) {
            PublishStage::LogFirst(store())
        } else {
            log_client.offer_to_webhooks(self.tenant(), &message);
            let is_wanted = log_client.must_queue(self.tenant(), router, &message, owners.as_ref());
            PublishStage::RouteFirst(is_wanted.then(store))
        };
        PendingPublish { message, token, stage, owners }
    }

    /// Stores a message, also for the shared subscriptions that `owners` assigns to the log.
    fn store(
        &self,
        message: &Message,
        token: Option<PublishAckToken>,
        owners: Option<&GroupOwners>,
        must_retain: bool,
    ) -> PendingLogResult {
        if token.is_none() {
            // The publisher waits for no acknowledgement, so its next action could overtake a delayed message.
            self.stop_gathering();
        }
        let session = self.is_persistent().then(|| self.session());
        let packet_id = token.and_then(|token| token.packet_id()).filter(|_| session.is_some());
        let is_fenced = session.is_none() && message.retain() && self.claim != Position::START;
        let publish = LogCommand::Publish(PublishCommand {
            tenant: self.tenant(),
            session,
            packet_id: packet_id.map_or(0, PacketId::get),
            message: &self.log_client().epoch.encode(message),
            groups: owners.map_or_default(GroupOwners::of_log),
            claimant: is_fenced.then(|| (self.client(), self.claim)),
            routed_groups: owners.and_then(GroupOwners::skipped_by_log),
            must_retain: must_retain.then_some(true),
        });
        let log_result =
            self.command_with_work(&publish, self.log_client().matching_work(self.tenant(), message));
        if token.is_none() {
            return timeout(QOS_0_LOG_TIMEOUT, log_result).map(|log_result| log_result.ok()?.ok()).boxed();
        }
        let withheld = GaugeGuard::new(&self.log_client().metrics.log.withheld);
        let on_response = move |log_result: Result<LogCommandResult, _>| {
            drop(withheld);
            Some(log_result.unwrap_or(LogCommandResult::LOG_REPLACED))
        };
        log_result.map(on_response).boxed()
    }
}

impl LogClient {
    /// Selects the first owner of each shared subscription. Returns `None` for QoS 0, which the log never stores
    /// for a member.
    #[inline]
    pub(super) fn select_owners(
        &self,
        router: &TenantRouter,
        message: &Message,
        publisher: u64,
    ) -> Option<GroupOwners> {
        (message.qos() > QoS::AtMostOnce)
            .then(|| router.select_owners(message, publisher, || self.has_lease()))
    }

    /// Whether the log must queue a message for anyone. The table is read before the lease is checked: if a
    /// subscription is missing from the table, the log does not confirm it until this node's lease has expired.
    #[inline]
    fn must_queue(
        &self,
        tenant: &str,
        router: &TenantRouter,
        message: &Message,
        owners: Option<&GroupOwners>,
    ) -> bool {
        owners.is_some_and(|owners| {
            owners.includes_log()
                || router.is_wanted_by_log(message)
                || self.webhooks.wants(tenant, message.topic())
                || !self.has_lease()
        })
    }

    /// Estimates the work of adding a message to the queues of persistent sessions, if other tenants could wait for it.
    fn matching_work(&self, tenant: &str, message: &Message) -> usize {
        let is_counted = self.mesh.tenancy().is_shared() && message.qos() > QoS::AtMostOnce;
        if is_counted { self.shapes.read().work(tenant, message.topic()) } else { 0 }
    }

    /// Whether the interest table has every acknowledged subscription of a persistent session.
    #[inline]
    pub(super) fn has_lease(&self) -> bool {
        self.freshness.state(clock::now()) == LeaseState::Fresh
    }

    /// Publishes a message that did not come from a client, as if from a client without a persistent session.
    ///
    /// Returns the acknowledgement's reason code once the message is accepted. That may take long if the log
    /// must store the message and has no leader.
    pub(crate) async fn publish(&self, tenant: &TenantName, message: Arc<Message>) -> Option<ReasonCode> {
        let router = self.router.for_tenant(tenant);
        let from = PublisherIdentity::default();
        router.copy_to_taps(&message, None);
        let (stage, owners) = if self.is_enabled() {
            let owners = self.select_owners(&router, &message, from.key);
            (self.store_anonymous(tenant.as_str(), &router, &message, owners.as_ref()), owners)
        } else {
            (PublishStage::OnNode(Retention::OnNodeOrRefuse), None)
        };
        let mut publish = PendingPublish { message, token: None, stage, owners };
        poll_fn(|cx| publish.poll_ready(cx)).await;
        match publish.route(&router, from).0 {
            PendingAcknowledgement::Now(acknowledgement) => acknowledgement.reason(),
            PendingAcknowledgement::Later(acknowledgement) => acknowledgement.await.reason(),
        }
    }

    /// Submits a message that has no session, if the log must store it. It is routed only after the log has
    /// accepted it.
    fn store_anonymous(
        &self,
        tenant: &str,
        router: &TenantRouter,
        message: &Message,
        owners: Option<&GroupOwners>,
    ) -> PublishStage {
        if !message.retain() && !self.must_queue(tenant, router, message, owners) {
            let outcome = Outcome::Published(self.offer_to_webhooks(tenant, message));
            return PublishStage::Logged(Some(LogCommandResult { position: Position::START, outcome }));
        }
        self.ensure_started();
        let mut command = EncodedCommand::new(&LogCommand::Publish(PublishCommand {
            tenant,
            session: None,
            packet_id: 0,
            message: &self.epoch.encode(message),
            groups: owners.map_or_default(GroupOwners::of_log),
            claimant: None,
            routed_groups: owners.and_then(GroupOwners::skipped_by_log),
            must_retain: message.retain().then_some(true),
        }));
        command.work += self.matching_work(tenant, message);
        let log_result = self.command_in_generation(None, command);
        PublishStage::LogFirst(
            log_result.map(|result| Some(result.unwrap_or(LogCommandResult::LOG_REPLACED))).boxed(),
        )
    }
}

impl SharedSubscriptionStore for LogClient {
    fn may_have_unknown_groups(&self) -> bool {
        self.is_enabled() && !self.has_lease()
    }

    fn store_for_group(&self, tenant: &TenantName, message: &Message, group: u64) -> GroupStoreResponse {
        let log_result = self.command(&LogCommand::PublishShared(SharedPublishCommand {
            tenant: tenant.as_str(),
            message: &self.epoch.encode(message),
            groups: vec![group],
            routed_groups: None,
        }));
        let is_response = |result: &LogCommandResult| *result != LogCommandResult::LOG_REPLACED;
        log_result.map(move |result| Some(result.ok().filter(is_response)?.outcome)).boxed()
    }
}
