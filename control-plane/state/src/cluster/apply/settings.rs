//! Settings and ticket keys.

use revoq_credentials::settings::{EnforcedBy, Setting, table};
use revoq_credentials::{Change, Feature, Fingerprint, Refusal, SealedTicketKeys, TenantName};

use crate::cluster::command::SettingChange;
use crate::cluster::{apply, keys, query};
use crate::error::Error;
use crate::limits::{SEALED_BYTES_MAX, SETTING_VALUE_BYTES_MAX};
use crate::transaction::{CommandTransaction, OperationResult, check_length};
use crate::{read, tenants};

/// Stores the value of a setting for a tenant or for the cluster.
pub(crate) fn store(
    transaction: &mut CommandTransaction<'_>,
    change: &SettingChange,
) -> Result<OperationResult, Error> {
    let tenant = change.tenant.as_ref();
    let known = table::find(&change.key).filter(|setting| tenant.is_none() || setting.is_per_tenant());
    let setting = read::expect_found(known, "setting", change.key.as_str())?;
    check_length("setting", change.value.as_ref().map_or(0, String::len), SETTING_VALUE_BYTES_MAX)?;
    if let Some(tenant) = tenant {
        read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    }
    let before = query::setting(transaction, setting, tenant)?;
    if change.before.as_ref().is_some_and(|expected| *expected != before) {
        return Err(Refusal::precondition(change.subject(), "has changed meanwhile", "read it again").into());
    }
    let changed = write(transaction, setting, tenant, change.value.as_deref())?;
    let after = query::setting(transaction, setting, tenant)?;
    transaction.audit(change.subject()).before(before).after(after);
    Ok(OperationResult::one_if(changed))
}

/// Removes the values of a deleted tenant, except for the quotas of the message log.
pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), Error> {
    if transaction.uses(Feature::Events)? {
        transaction.delete(keys::event_setting(Some(tenant)));
    }
    if transaction.exists(&keys::message_access(tenant))? {
        transaction.delete(keys::message_access(tenant));
    }
    // Released replicas remove these three in this order.
    let switches = [&table::PUBLISHER_IDENTITY, &table::PRESENCE_ADDRESS, &table::IGNORE_USERNAME_QUERY];
    for setting in switches.into_iter().chain(table::ALL).filter(|setting| setting.is_per_tenant()) {
        write(transaction, setting, Some(tenant), None)?;
    }
    Ok(())
}

/// Returns `false`, and writes nothing, if the stored value is the same.
fn write(
    transaction: &mut CommandTransaction<'_>,
    setting: &Setting,
    tenant: Option<&TenantName>,
    value: Option<&str>,
) -> Result<bool, Error> {
    let row_key = keys::setting_value(setting, tenant);
    let stored: Option<(String, String)> = read::row(transaction, &row_key)?;
    if stored.map(|(_, stored)| stored).as_deref() == value {
        return Ok(false);
    }
    let key = setting.scoped_key(tenant);
    match value {
        Some(value) => transaction.put(row_key, &(key.as_str(), value)),
        None => transaction.delete(row_key),
    }
    if setting.enforced_by == EnforcedBy::Nodes {
        transaction.changes.push(Change::Setting { key, value: value.unwrap_or_default().to_owned() });
    }
    Ok(true)
}

pub(crate) fn rotate_ticket_keys(
    transaction: &mut CommandTransaction<'_>,
    keys: &SealedTicketKeys,
) -> Result<OperationResult, Error> {
    check_length("ticket keys", keys.0.len(), SEALED_BYTES_MAX)?;
    apply::check_sealed(transaction, &keys.0)?;
    transaction.put(keys::ticket_keys(), keys);
    transaction.changes.push(Change::TicketKeys(keys.clone()));
    transaction.audit("ticket keys".to_owned());
    Ok(OperationResult::one())
}

/// Ignores a periodic rotation that would bring back keys which were discarded after it read them.
pub(crate) fn replace_ticket_keys(
    transaction: &mut CommandTransaction<'_>,
    keys: &SealedTicketKeys,
    replaces: Option<Fingerprint>,
) -> Result<OperationResult, Error> {
    let current = query::ticket_keys(transaction)?.map(|current| Fingerprint::of(&current.0));
    if replaces.is_some() && replaces != current && transaction.uses(Feature::DerivedDenials)? {
        return Ok(OperationResult::one_if(false));
    }
    rotate_ticket_keys(transaction, keys)
}
