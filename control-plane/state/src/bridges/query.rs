//! The configuration of bridges.

use revoq_credentials::TenantName;
use revoq_credentials::names::BridgeName;
use revoq_rows::{ReadError, Reader};

use super::keys;
use super::rows::Bridge;
use crate::keys::table;
use crate::read::{row, rows};

/// One bridge.
pub fn bridge(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &BridgeName,
) -> Result<Option<Bridge>, ReadError> {
    row(reader, &keys::bridge(tenant, name.as_str()))
}

/// The bridges of one tenant or of all, by tenant and name.
pub fn bridges(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<Vec<Bridge>, ReadError> {
    rows(reader, tenant.map_or_else(|| table(keys::BRIDGES), keys::bridges), usize::MAX)
}
