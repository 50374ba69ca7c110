//! The part of a tenant's usage that the replicas store, and its quotas.

use revoq_credentials::TenantName;
use revoq_credentials::settings::table::{
    QUOTA_BYTE_RATE, QUOTA_CHANGE_RATE, QUOTA_DEVICES, QUOTA_MESSAGE_RATE,
};
use revoq_message_log::query as log;
use revoq_proto::v1;
use revoq_rows::{ReadError, Reader};
use revoq_state::low_disk::device_bytes;
use revoq_state::query;

/// Returns a tenant's report without its traffic. The cost does not depend on the tenant's size.
pub fn stored_usage(
    credentials: &dyn Reader,
    messages: Option<&dyn Reader>,
    tenant: &TenantName,
) -> Result<v1::UsageReport, ReadError> {
    let mut report = v1::UsageReport {
        tenant: tenant.to_string(),
        devices: query::tenant_counts(credentials, tenant)?.devices,
        device_bytes: device_bytes(credentials, tenant)?,
        ..Default::default()
    };
    let mut quotas = Vec::new();
    for setting in [&QUOTA_DEVICES, &QUOTA_CHANGE_RATE, &QUOTA_MESSAGE_RATE, &QUOTA_BYTE_RATE] {
        quotas.extend(query::limit(credentials, setting, tenant)?.map(|limit| (setting.key, limit)));
    }
    if let Some(messages) = messages {
        let usage = log::tenant_usage(messages, tenant.as_str())?;
        report.message_log = Some(v1::MessageLogUsage {
            sessions: usage.sessions,
            queued_bytes: usage.queue_usage(),
            retained_bytes: usage.retained_usage(),
        });
        if let Some(quota) = log::quota(messages, tenant.as_str())? {
            quotas.push(("quota_sessions", quota.sessions));
            quotas.push(("quota_queue_bytes", quota.queue_bytes));
            quotas.push(("quota_retained_bytes", quota.retained_bytes));
        }
    }
    let limited = quotas.into_iter().filter(|(_, limit)| *limit != u64::MAX);
    report.quotas = limited.map(|(key, limit)| (key.to_owned(), limit)).collect();
    Ok(report)
}
