//! The configuration of webhooks.

use revoq_rows::{ReadError, Reader};

use super::{row, rows};
use crate::keys;
use crate::names::{TenantName, WebhookName};
use crate::webhook::Webhook;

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
    rows(reader, tenant.map_or_else(|| keys::table(keys::WEBHOOKS), keys::webhooks), usize::MAX)
}
