//! Publishes the wills that the log has fired to the subscribers that the log does not serve.

use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::TenantName;
use revoq_credentials::admission::will::WillDenial;
use revoq_message_log::{LogCommand, Pacing, Position, SharedPublishCommand};
use revoq_overload::Share;

use super::LogClient;
use crate::router::{PublisherIdentity, Retention};
use crate::scheduler::{Owner, is_slice_over, requeue};

/// A will that the log has fired.
pub(super) struct LoggedWill {
    pub(super) position: Position,
    pub(super) message: Bytes,
}

impl LogClient {
    /// Publishes wills in their tenant's turn, and confirms them once every node has them. The log then lets their
    /// clients connect again.
    pub(super) fn publish_wills(self: &Arc<LogClient>, tenant: &str, wills: Vec<LoggedWill>) {
        let log_client = self.clone();
        let share = Share::of(tenant);
        let tenant = tenant.to_owned();
        let publish = async move {
            for LoggedWill { position, message } in &wills {
                log_client.publish_will(&tenant, *position, message.clone());
                if is_slice_over() {
                    requeue().await;
                }
            }
            if let Some(flushed) = log_client.mesh.flush() {
                flushed.await;
            }
            for will in wills {
                let mut confirmation = log_client.gathered(&LogCommand::ConfirmWill(will.position));
                // It must not overtake the will's copies for shared subscriptions.
                confirmation.tenant = Some(share);
                log_client.submit(None, confirmation.paced(Pacing::Confirmation), None);
            }
        };
        self.router.scheduler().spawn(Owner::of(share), self.deferred.track_future(publish));
    }

    fn publish_will(&self, tenant: &str, position: Position, will: Bytes) {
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
}
