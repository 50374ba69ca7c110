//! [Row keys](crate::keys) for bridges.
//!
//! | table | key | row |
//! |---|---|---|
//! | `br` | tenant, bridge | [`Bridge`](crate::bridges::Bridge) |

use revoq_credentials::TenantName;

use crate::keys::RowKeyBuilder;

pub(crate) const BRIDGES: [u8; 2] = *b"br";

pub(crate) fn bridges(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&BRIDGES).text(tenant).end()
}

pub(crate) fn bridge(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(bridges(tenant)).text(name).end()
}
