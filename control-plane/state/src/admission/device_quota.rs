//! Enforces `quota_devices`. It can be set only in format 7, so no replica of an earlier release sees a refusal.

use revoq_credentials::settings::table::QUOTA_DEVICES;
use revoq_credentials::{Refusal, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::cluster::query::limit;
use crate::tenants::query::tenant_counts;

/// Returns the refusal for a tenant that exceeds its quota with `more` devices than it has.
pub(crate) fn refusal(
    reader: &dyn Reader,
    tenant: &TenantName,
    more: u64,
) -> Result<Option<Refusal>, ReadError> {
    let Some(quota) = limit(reader, &QUOTA_DEVICES, tenant)? else { return Ok(None) };
    if tenant_counts(reader, tenant)?.devices + more <= quota {
        return Ok(None);
    }
    let remedy =
        format!("delete devices of tenant {tenant}, or ask a cluster administrator to raise its quota");
    Ok(Some(Refusal::limit("quota_devices", quota, remedy)))
}
