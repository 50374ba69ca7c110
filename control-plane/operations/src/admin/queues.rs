//! The largest queues of the message log, and the tenants' use of their quotas.

use std::cmp::Reverse;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::TenantName;
use revoq_message_log::TenantQuota;
use revoq_message_log::query::{self as log, QueueInfo, TenantUsage};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;

use super::persistent_sessions::SESSIONS_NOT_IN_LOG;
use super::{AdminOperations, ensure_tenant_exists};
use crate::access::AccessTarget;

const LIMIT_DEFAULT: usize = 20;
const LIMIT_MAX: usize = 1000;

/// The largest queues, and the tenants that have the most queued bytes.
#[derive(Default)]
pub(crate) struct QueueUsageReport {
    /// Each queue with its tenant, largest first.
    pub(crate) queues: Vec<(String, QueueInfo)>,
    /// The tenants with the most queued bytes, largest first. The quota is `None` until quotas are enabled.
    pub(crate) tenants: Vec<(String, TenantUsage, Option<TenantQuota>)>,
}

impl AdminOperations {
    /// Lists up to `limit` queues and tenants, within one tenant or all that the caller may see.
    pub(crate) async fn list_queues(
        &self,
        caller: &AuthenticatedCaller,
        tenant: Option<TenantName>,
        limit: u32,
    ) -> Result<QueueUsageReport, Error> {
        let reach = tenant.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant);
        let permit = self.access.permit_on(caller, AdminAction::ListQueues, reach)?;
        let tenant = tenant.or_else(|| permit.tenant().cloned());
        if let Some(tenant) = &tenant {
            ensure_tenant_exists(&self.read(permit).await?, tenant)?;
        }
        let limit = if limit == 0 { LIMIT_DEFAULT } else { LIMIT_MAX.min(limit as usize) };
        let (state, now) = (self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?.messages, self.now());
        run_blocking(move || {
            let tenants = match tenant {
                Some(tenant) => vec![tenant.to_string()],
                None => log::tenants(&state)?,
            };
            let mut found = QueueUsageReport::default();
            for tenant in tenants {
                let queues = log::largest_queues(&state, &tenant, now.0, limit)?;
                found.queues.extend(queues.into_iter().map(|queue| (tenant.clone(), queue)));
                found.queues.sort_by_key(|(_, queue)| Reverse(queue.bytes));
                found.queues.truncate(limit);
                let (sums, quota) = (log::tenant_usage(&state, &tenant)?, log::quota(&state, &tenant)?);
                found.tenants.push((tenant, sums, quota));
            }
            found.tenants.sort_by_key(|(_, sums, _)| Reverse(sums.queue_usage()));
            found.tenants.truncate(limit);
            Ok(found)
        })
        .await
    }
}
