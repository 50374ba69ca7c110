//! Quota settings.

use std::collections::BTreeMap;

use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::{row, tenant};
use crate::keys;
use crate::names::TenantName;
use crate::settings::quota::QuotaSettings;

/// Returns the values that are set for a tenant, or for the cluster.
pub fn quota_settings(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<QuotaSettings, ReadError> {
    Ok(row(reader, &keys::quota(tenant))?.unwrap_or_default())
}

/// Returns the quota settings of each existing tenant that overrides the cluster's settings.
pub fn tenant_quota_settings(reader: &dyn Reader) -> Result<BTreeMap<String, QuotaSettings>, ReadError> {
    let (from, to) = prefix(keys::table(keys::QUOTAS));
    let mut all = BTreeMap::new();
    for (key, bytes) in reader.scan(&from, &to, usize::MAX)? {
        // The cluster's row has an empty name, which does not parse.
        let name = String::from_utf8_lossy(&key[from.len()..key.len() - 1]).parse::<TenantName>();
        if let Ok(name) = name
            && tenant(reader, &name)?.is_some()
        {
            all.insert(name.to_string(), decode_row(&key, &bytes)?);
        }
    }
    Ok(all)
}
