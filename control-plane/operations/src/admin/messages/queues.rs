//! The largest queues of the message log, and the tenants' use of their quotas.

use std::cmp::Reverse;

use prost::Message as _;
use revoq_api::{AdminAction, shortened};
use revoq_message_log::Client;
use revoq_message_log::query::{self as log, ConsumerState, QueueInfo};
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;

use crate::access::AccessTarget;
use crate::admin::sessions::persistent::SESSIONS_NOT_IN_LOG;
use crate::admin::{AdminOperations, ensure_tenant_exists, pages};

const LIMIT_DEFAULT: usize = 20;
const LIMIT_MAX: usize = 1000;

impl AdminOperations {
    /// Lists up to `limit` queues and tenants, within one tenant or all that the caller may see.
    pub(crate) async fn list_queues(
        &self,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, Error> {
        let tenant = parse_optional("tenant", &request.tenant)?;
        let limit = request.limit;
        let reach = tenant.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant);
        let permit = self.permit_on(AdminAction::ListQueues, reach)?;
        let tenant = tenant.or_else(|| permit.tenant().cloned());
        if let Some(tenant) = &tenant {
            ensure_tenant_exists(&self.read(permit).await?, tenant)?;
        }
        let limit = if limit == 0 { LIMIT_DEFAULT } else { LIMIT_MAX.min(limit as usize) };
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        let now = self.now();
        let mask = self.token_mask().await;
        run_blocking(move || {
            let state = &states.messages;
            let tenants = match tenant {
                Some(tenant) => vec![tenant.to_string()],
                None => log::tenants(state)?,
            };
            let mut found = v1::ListQueuesResponse::default();
            for tenant in tenants {
                let queues = log::largest_queues(state, &tenant, now.0, limit)?;
                found.queues.extend(queues.into_iter().map(|info| queue(tenant.clone(), info)));
                found.queues.sort_by_key(|queue| Reverse(queue.bytes));
                found.queues.truncate(limit);
                let sums = log::tenant_usage(state, &tenant)?;
                let quota = log::quota(state, &tenant)?;
                found.tenants.push(v1::TenantUsage {
                    tenant,
                    queued_bytes: sums.queue_usage(),
                    quota_queue_bytes: quota.map(|quota| quota.queue_bytes),
                    retained_bytes: sums.retained_usage(),
                    quota_retained_bytes: quota.map(|quota| quota.retained_bytes),
                });
            }
            found.tenants.sort_by_key(|usage| Reverse(usage.queued_bytes));
            found.tenants.truncate(limit);
            for v1::Queue { tenant, device, client_id, filter, .. } in &mut found.queues {
                *filter = mask.topic(filter);
                if let Some(id) = client_id {
                    *id = mask.shown_id(&states, &Client { tenant, device, id })?;
                }
            }
            shorten_names(&mut found.queues);
            Ok(found)
        })
        .await
    }
}

/// Shortens the filters and client IDs of the last queues, until all queues fit in a response.
fn shorten_names(queues: &mut [v1::Queue]) {
    let mut bytes: usize = queues.iter().map(v1::Queue::encoded_len).sum();
    for queue in queues.iter_mut().rev() {
        if bytes > pages::BYTES_MAX {
            bytes -= queue.encoded_len();
            queue.filter = shortened(&queue.filter);
            queue.client_id = queue.client_id.as_deref().map(shortened);
            bytes += queue.encoded_len();
        }
    }
}

fn queue(tenant: String, queue: QueueInfo) -> v1::Queue {
    let QueueInfo { filter, is_retained, subscribers, client, consumer, messages, bytes, drops } = queue;
    let (device, client_id) = client.unzip();
    let state = match consumer {
        ConsumerState::Consuming => "consuming",
        ConsumerState::Stalled => "stalled",
        ConsumerState::Offline => "offline",
    };
    v1::Queue {
        tenant,
        filter,
        retained: is_retained,
        subscribers,
        client_id,
        device: device.unwrap_or_default(),
        state: state.to_owned(),
        messages,
        bytes,
        evicted: drops.evicted,
        rejected: drops.rejected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_filters_hide_no_queue() {
        let mut queues = vec![v1::Queue { filter: "f".repeat(65_535), ..Default::default() }; LIMIT_MAX];
        shorten_names(&mut queues);
        assert!(queues.iter().map(v1::Queue::encoded_len).sum::<usize>() <= pages::BYTES_MAX);
        assert!(queues[0].filter.ends_with('f') && queues[LIMIT_MAX - 1].filter.ends_with('…'));
    }
}
