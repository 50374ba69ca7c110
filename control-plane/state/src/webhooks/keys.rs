//! [Row keys](crate::keys) for webhooks.
//!
//! | table | key | row |
//! |---|---|---|
//! | `wh` | tenant, webhook | [`Webhook`](crate::webhooks::Webhook) |

use revoq_credentials::TenantName;

use crate::keys::RowKeyBuilder;

pub(crate) const WEBHOOKS: [u8; 2] = *b"wh";

pub(crate) fn webhooks(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&WEBHOOKS).text(tenant).end()
}

pub(crate) fn webhook(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(webhooks(tenant)).text(name).end()
}
