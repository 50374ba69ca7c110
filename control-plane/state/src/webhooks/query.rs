//! The configuration of webhooks.

use revoq_credentials::TenantName;
use revoq_credentials::names::WebhookName;
use revoq_rows::{ReadError, Reader};

use super::keys;
use super::rows::Webhook;
use crate::keys::table;
use crate::read::{row, rows};

/// One webhook.
pub fn webhook(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &WebhookName,
) -> Result<Option<Webhook>, ReadError> {
    row(reader, &keys::webhook(tenant, name.as_str()))
}

/// The webhooks of one tenant or of all, by tenant and name.
pub fn webhooks(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<Vec<Webhook>, ReadError> {
    rows(reader, tenant.map_or_else(|| table(keys::WEBHOOKS), keys::webhooks), usize::MAX)
}
