//! Creating, updating and deleting webhooks.

use revoq_credentials::{Refusal, TenantName};
use revoq_rows::{ReadError, Reader as _};

use super::command::{WebhookOperation, WebhookOptions, WebhookStep};
use super::rows::Webhook;
use super::{keys, query};
use crate::cluster::apply::share::{Holdings, SharedLimit};
use crate::cluster::key_rotation::SealedValue;
use crate::error::Error;
use crate::limits::{
    SEALED_BYTES_MAX, URL_BYTES_MAX, WEBHOOK_BATCH_MAX, WEBHOOK_FILTER_BYTES_MAX, WEBHOOKS_MAX,
    WEBHOOKS_PER_TENANT_MAX,
};
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{cluster, origin, read, tenants};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    operation: &WebhookOperation,
) -> Result<OperationResult, Error> {
    let WebhookOperation { tenant, name, step } = operation;
    let stored = query::webhook(transaction, tenant, name)?;
    let full_name = format!("{tenant}/{name}");
    let detail = match step {
        WebhookStep::Create(..) if stored.is_some() => {
            return Err(Refusal::exists("webhook", &full_name, "give another name, or update it").into());
        }
        WebhookStep::Create(filter, options) => {
            let webhook = create(transaction, operation, filter)?;
            store(transaction, webhook, options)?
        }
        WebhookStep::Update(options) => {
            store(transaction, expect_found(stored, "webhook", full_name.as_str())?, options)?
        }
        WebhookStep::Delete => {
            transaction.delete(keys::webhook(tenant, name.as_str()));
            describe(&expect_found(stored, "webhook", full_name.as_str())?)
        }
    };
    transaction.audit(operation.subject()).detail(detail);
    Ok(OperationResult::one())
}

/// Returns a new webhook without options.
fn create(
    transaction: &CommandTransaction<'_>,
    WebhookOperation { tenant, name, .. }: &WebhookOperation,
    filter: &str,
) -> Result<Webhook, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    check_length("filter", filter.len(), WEBHOOK_FILTER_BYTES_MAX)?;
    let all = query::webhooks(transaction, None)?;
    let remedy = "delete webhooks that are not used";
    let holdings = Holdings::count(Some(tenant), all.iter().map(|webhook| Some(&webhook.tenant)));
    check_limit("webhooks_per_tenant_max", holdings.own.unwrap_or(0), WEBHOOKS_PER_TENANT_MAX, remedy)?;
    let limit = SharedLimit { name: "webhooks_max", capacity: WEBHOOKS_MAX, has_cluster_rows: false, remedy };
    limit.check(transaction, &holdings)?;
    Ok(Webhook {
        tenant: tenant.clone(),
        name: name.clone(),
        id: transaction.revision,
        filter: filter.to_owned(),
        url: String::new(),
        sealed_secret: Vec::new(),
        batch_size: 0,
        changed: transaction.time,
        sealed_authorization: None,
    })
}

/// Writes a webhook with new options, and returns the detail of the audit entry.
fn store(
    transaction: &mut CommandTransaction<'_>,
    mut webhook: Webhook,
    options: &WebhookOptions,
) -> Result<String, Error> {
    let header_note = set_authorization(transaction, &mut webhook, options)?;
    if let Some(url) = &options.url {
        check_length("url", url.len(), URL_BYTES_MAX)?;
        webhook.url.clone_from(url);
    }
    if let Some(sealed) = &options.sealed_secret {
        check_length("sealed secret", sealed.len(), SEALED_BYTES_MAX)?;
        cluster::apply::check_sealed(transaction, sealed)?;
        webhook.sealed_secret = sealed.to_vec();
    }
    webhook.batch_size = options.batch_size.unwrap_or(webhook.batch_size);
    if !(1..=WEBHOOK_BATCH_MAX).contains(&webhook.batch_size) {
        let remedy = format!("give 1 to {WEBHOOK_BATCH_MAX}");
        return Err(Refusal::invalid("batch_size", &webhook.batch_size, remedy).into());
    }
    webhook.changed = transaction.time;
    transaction.put(keys::webhook(&webhook.tenant, webhook.name.as_str()), &webhook);
    Ok(describe(&webhook) + header_note + if options.sealed_secret.is_some() { ", new secret" } else { "" })
}

/// Must be called before the URL changes. Returns a note for the audit entry.
fn set_authorization(
    transaction: &CommandTransaction<'_>,
    webhook: &mut Webhook,
    options: &WebhookOptions,
) -> Result<&'static str, Error> {
    let Some(sealed) = &options.sealed_authorization else {
        if let (Some(_), Some(url)) = (&webhook.sealed_authorization, &options.url) {
            origin::check_same(&webhook.url, url)?;
        }
        return Ok("");
    };
    if sealed.is_empty() {
        webhook.sealed_authorization = None;
        return Ok(", no Authorization header");
    }
    check_length("sealed header", sealed.len(), SEALED_BYTES_MAX)?;
    cluster::apply::check_sealed(transaction, sealed)?;
    webhook.sealed_authorization = Some(sealed.clone());
    Ok(", new Authorization header")
}

fn describe(webhook: &Webhook) -> String {
    format!("to {}, batches of {}, filter {}", webhook.origin(), webhook.batch_size, webhook.filter)
}

/// Replaces a sealed secret or header, unless it has changed.
pub(crate) fn reseal(
    transaction: &mut CommandTransaction<'_>,
    value: &SealedValue,
    new: &[u8],
) -> Result<(), ReadError> {
    let key = keys::webhook(&value.tenant, value.name.as_str());
    let Some(row) = read::row::<Webhook>(transaction, &key)? else { return Ok(()) };
    if row.sealed_secret == value.sealed {
        transaction.put(key, &Webhook { sealed_secret: new.to_vec(), ..row });
    } else if row.sealed_authorization.as_deref() == Some(&value.sealed) {
        transaction.put(key, &Webhook { sealed_authorization: Some(new.to_vec().into()), ..row });
    }
    Ok(())
}

pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for (key, _) in transaction.scan_prefix(keys::webhooks(tenant), usize::MAX)? {
        transaction.delete(key);
    }
    Ok(())
}
