//! Submits published messages to the message log, if it must store them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use revoq_credentials::TenantName;
use revoq_lease::LeaseState;
use revoq_message_log::{LogCommand, Outcome, Position, PublishCommand};
use revoq_mqtt::{PacketId, QoS, ReasonCode};
use revoq_session::{Message, PublishAckToken};
use tokio::time::timeout;

use super::pending_publish::PendingLogResult;
use super::{
    LogClient, LogCommandResult, PendingPublish, PublishAcknowledgement, PublishStage, SessionClaim,
};
use crate::clock;
use crate::mesh::LogGroups;
use crate::metrics::GaugeGuard;
use crate::router::{PublisherIdentity, Retention, TenantRouter};

/// The longest that a QoS 0 message waits for the log. Its publisher is not told the outcome anyway.
const QOS_0_LOG_TIMEOUT: Duration = Duration::from_secs(1);

impl SessionClaim {
    /// Submits a client's message to the log if it must be stored.
    #[inline]
    pub(crate) fn submit(
        &self,
        (router, from): (&TenantRouter, PublisherIdentity),
        message: Arc<Message>,
        token: Option<PublishAckToken>,
        must_retain: bool,
    ) -> PendingPublish {
        let groups = self.log_client().select_groups(router, &message, from.key);
        let stage = if message.retain() || (message.qos() == QoS::ExactlyOnce && self.is_persistent()) {
            PublishStage::LogFirst(self.store(&message, token, &groups, must_retain))
        } else {
            self.log_client().offer_to_webhooks(self.tenant(), &message);
            let is_wanted =
                !groups.is_empty() || self.log_client().is_wanted(self.tenant(), router, &message);
            PublishStage::RouteFirst(is_wanted.then(|| self.store(&message, token, &groups, must_retain)))
        };
        PendingPublish { message, token, stage, groups }
    }

    /// Stores a message, also for members of the shared subscriptions in `groups`.
    fn store(
        &self,
        message: &Message,
        token: Option<PublishAckToken>,
        groups: &LogGroups,
        must_retain: bool,
    ) -> PendingLogResult {
        if token.is_none() {
            // The publisher waits for no acknowledgement, so its next action could overtake a delayed message.
            self.stop_gathering();
        }
        let session = self.is_persistent().then(|| self.session());
        let packet_id = token.and_then(|token| token.packet_id()).filter(|_| session.is_some());
        let is_fenced = session.is_none() && message.retain() && self.claim != Position::START;
        let log_result = self.command(&LogCommand::Publish(PublishCommand {
            tenant: self.tenant(),
            session,
            packet_id: packet_id.map_or(0, PacketId::get),
            message: &self.log_client().epoch.encode(message),
            groups: groups.selected.clone(),
            claimant: is_fenced.then(|| (self.client(), self.claim)),
            routed_groups: groups.routed.clone(),
            must_retain: must_retain.then_some(true),
        }));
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
    /// Returns the shared subscriptions for which the log should store a message.
    #[inline]
    pub(super) fn select_groups(
        &self,
        router: &TenantRouter,
        message: &Message,
        publisher: u64,
    ) -> LogGroups {
        router.groups_for_log(message, publisher, || self.freshness.state(clock::now()) == LeaseState::Fresh)
    }

    /// Publishes a message that did not come from a client, as if from a client without a persistent session.
    ///
    /// Returns the acknowledgement's reason code once the message is accepted. That may take long if the log
    /// must store the message and has no leader.
    pub(crate) async fn publish(&self, tenant: &TenantName, message: Arc<Message>) -> Option<ReasonCode> {
        let (tenant_router, from) = (self.router.for_tenant(tenant), PublisherIdentity::default());
        tenant_router.copy_to_taps(&message, None);
        if !self.is_enabled() {
            let published =
                tenant_router.route((&message, Retention::OnNodeOrRefuse), &LogGroups::default(), from);
            if published.is_refused {
                return Some(ReasonCode::QuotaExceeded);
            }
            return PublishAcknowledgement::accepted(published.is_wanted).reason();
        }
        let groups = self.select_groups(&tenant_router, &message, from.key);
        let mut log_result =
            LogCommandResult { position: Position::START, outcome: Outcome::Published(false) };
        if message.retain() || !groups.is_empty() || self.is_wanted(tenant.as_str(), &tenant_router, &message)
        {
            self.ensure_started();
            let stored = self.epoch.encode(&message);
            let publish = PublishCommand {
                tenant: tenant.as_str(),
                session: None,
                packet_id: 0,
                message: &stored,
                groups: groups.selected.clone(),
                claimant: None,
                routed_groups: groups.routed.clone(),
                must_retain: message.retain().then_some(true),
            };
            log_result = self.command(&LogCommand::Publish(publish)).await.ok()?;
        } else {
            log_result.outcome = Outcome::Published(self.offer_to_webhooks(tenant.as_str(), &message));
        }

        let is_accepted = matches!(log_result.outcome, Outcome::Published(_));
        let is_wanted = is_accepted
            && tenant_router
                .route((&message, Retention::InLog(log_result.position)), &groups, from)
                .is_wanted;
        PublishAcknowledgement::new(log_result, is_wanted).reason()
    }
}
