//! Publishes the wills that the log has fired to the subscribers that the log does not serve.

use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::TenantName;
use revoq_credentials::admission::will::WillDenial;
use revoq_message_log::{LogCommand, Pacing, Position, SharedPublishCommand};
use revoq_overload::Share;

use super::LogClient;
use crate::router::{PublisherIdentity, Retention};

impl LogClient {
    pub(super) fn publish_will(&self, tenant: &str, position: Position, will: Bytes) {
        let (Ok(tenant), Some(will)) = (tenant.parse::<TenantName>(), self.epoch.decode(will)) else {
            return tracing::error!(tenant, "the log sent a will that cannot be read");
        };
        // Until the log authorizes wills, it forwards whatever a node of an earlier release stored.
        if will.topic().is_system() && will.topic().bridge_id().is_none() {
            self.metrics.dropped_wills(WillDenial::ReservedTopic).inc();
            return;
        }

        let tenant_router = self.router.for_tenant(&tenant);
        // The log has already queued the will for every other persistent session.
        let owners = self.select_owners(&tenant_router, &will, 0);
        if let Some(owners) = owners.as_ref().filter(|owners| owners.includes_log()) {
            self.submit_no_wait(&LogCommand::PublishShared(SharedPublishCommand {
                tenant: tenant.as_str(),
                message: &self.epoch.encode(&will),
                groups: owners.of_log(),
                routed_groups: owners.skipped_by_log(),
            }));
        }
        let will = Arc::new(will);
        tenant_router.stats.count_submitted(&will);
        tenant_router.copy_to_taps(&will, None);
        tenant_router.route(&will, Retention::InLog(position), owners, PublisherIdentity::default());
    }

    /// Confirms wills once every node has them. The log then lets their clients connect again.
    pub(super) fn confirm_wills(self: &Arc<LogClient>, wills: Vec<(Share, Position)>) {
        let log_client = self.clone();
        let flushed = self.mesh.flush();
        self.deferred.spawn(async move {
            if let Some(flushed) = flushed {
                flushed.await;
            }
            for (tenant, will) in wills {
                let mut confirmation = log_client.gathered(&LogCommand::ConfirmWill(will));
                // It must not overtake the will's copies for shared subscriptions.
                confirmation.tenant = Some(tenant);
                log_client.submit(None, confirmation.paced(Pacing::Confirmation), None);
            }
        });
    }
}
