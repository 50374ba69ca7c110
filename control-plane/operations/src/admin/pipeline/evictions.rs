//! Names the queued messages that rehearsed quotas would delete.

use revoq_api::view::plural;
use revoq_credentials::settings::quota::QuotaSettings;
use revoq_message_log::ClusterQuotas;
use revoq_message_log::query as log;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::query;

use super::Rehearsal;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The number of each tenant's queues that are named.
const QUEUES_NAMED: usize = 20;

impl AdminOperations {
    /// Returns a warning for each queue that would lose messages, largest first.
    pub(crate) async fn evictions(
        &self,
        permit: AuthorizationProof<'_>,
        rehearsal: &Rehearsal,
    ) -> Result<Vec<String>, Error> {
        let read = |state| {
            Ok::<_, Error>((query::quota_settings(state, None)?, query::tenant_quota_settings(state)?))
        };
        let (cluster, own) = read(rehearsal)?;
        if (cluster, own.clone()) == read(&*rehearsal.current)?
            || query::message_log_bootstrap_replica(rehearsal)?.is_none()
        {
            return Ok(Vec::new());
        }
        let messages = match self.read_messages(permit, "").await {
            Ok(states) => states.messages,
            Err(error) => {
                return Ok(vec![format!(
                    "a lower quota may delete queued messages, which cannot be counted: {error}"
                )]);
            }
        };
        let mask = self.token_mask().await;
        let scope = permit.tenant().cloned();
        let time = rehearsal.time.0;
        run_blocking(move || {
            let committed = log::quotas(&messages)?;
            let tenants = log::tenants(&messages)?;
            let usage = tenants
                .iter()
                .map(|tenant| log::tenant_usage(&messages, tenant))
                .collect::<Result<Vec<_>, _>>()?;
            // An automatic total follows the disks, and evicts nothing when it shrinks.
            let cluster = QuotaSettings {
                total_bytes: cluster.total_bytes.or(committed.map(|of| of.total_bytes)),
                ..cluster
            };
            let quotas = ClusterQuotas::derive(committed.as_ref(), &cluster, &[], &usage);
            let mut warnings = Vec::new();
            for (tenant, usage) in tenants.iter().zip(&usage) {
                if scope.as_ref().is_some_and(|scope| scope.as_str() != tenant) {
                    continue;
                }
                let quota = quotas.for_tenant(&own.get(tenant).copied().unwrap_or_default(), usage);
                let trimmed = log::trimmed_by(&messages, tenant, quota, time, QUEUES_NAMED + 1)?;
                warnings.extend(trimmed.iter().take(QUEUES_NAMED).map(|(queue, lost)| {
                    let device =
                        queue.client.as_ref().map(|(device, _)| device).filter(|device| !device.is_empty());
                    format!(
                        "this deletes about {lost} of the {} in tenant {tenant} for `{}`{}",
                        plural(queue.messages, "queued message"),
                        mask.topic(&queue.filter),
                        device.map_or_default(|device| format!(" of device {device}"))
                    )
                }));
                let more = format!(
                    "smaller queues of tenant {tenant} lose messages too: see `revoqctl session queues`"
                );
                warnings.extend((trimmed.len() > QUEUES_NAMED).then_some(more));
            }
            Ok(warnings)
        })
        .await
    }
}
