//! The operations with which releases up to 0.6.0 change settings.

use revoq_credentials::settings::quota::QuotaSettings;
use revoq_credentials::settings::released::{self, ReleasedStorage};
use revoq_credentials::settings::table::{self, MESSAGE_ACCESS, TOPIC_TOKEN};
use revoq_credentials::settings::{self, OFF, ON, SettingError, events, quota};
use revoq_credentials::{Change, Feature, MessageAccess, Refusal, SessionStorageMode, TenantName};

use crate::cluster::apply::node_fences;
use crate::cluster::apply::settings::store;
use crate::cluster::query::lease_settings::ReplacedSetting;
use crate::cluster::{
    ControlSettingChange, EventSettingChange, EventSettingRow, MessageAccessChange, SettingChange,
    SwitchChange, keys, query,
};
use crate::command::Operation;
use crate::error::Error;
use crate::format::KeptDefault;
use crate::limits::{SETTING_BYTES_MAX, SETTING_VALUE_BYTES_MAX};
use crate::transaction::{CommandTransaction, OperationResult, check_length};
use crate::{audit, read, tenants};

pub(crate) fn dispatch(
    txn: &mut CommandTransaction<'_>,
    operation: &Operation,
) -> Result<OperationResult, Error> {
    use Operation::*;
    match operation {
        SetSetting { key, value, before } => set(txn, key, value.as_deref(), before.as_deref()),
        SetQuota { tenant, key, value, before } => {
            set_quota(txn, tenant.as_ref(), key, value.as_deref(), before.as_deref())
        }
        WithholdPayloads { before } => withhold_payloads(txn, before.as_deref()),
        SetTopicToken { value, before } => set_topic_token(txn, value.as_deref(), before.as_deref()),
        SetControlSetting(change) => set_control(txn, change),
        SetSwitch(change) => set_switch(txn, change),
        SetTenantMessageAccess(change) => set_message_access(txn, change),
        SetEvents(change) => set_events(txn, change),
        _ => unreachable!("the caller passes only the operations above"),
    }
}

fn set(
    transaction: &mut CommandTransaction<'_>,
    key: &str,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<OperationResult, Error> {
    check_length("setting", key.len().max(value.map_or(0, str::len)), SETTING_BYTES_MAX)?;
    // The refusal is written to the audit log, so its values and wording must match those of older replicas.
    if let Some(value) =
        value.filter(|value| key == MESSAGE_ACCESS.key && !["refuse", "allow"].contains(value))
    {
        let remedy = "give one of refuse, allow".to_owned();
        return Err(
            Refusal::from(SettingError { key: key.to_owned(), value: value.to_owned(), remedy }).into()
        );
    }
    if key == TOPIC_TOKEN.key {
        return Err(Refusal::from(SettingError::unknown(key, value)).into());
    }
    write(transaction, key, value, expected)
}

fn set_topic_token(
    transaction: &mut CommandTransaction<'_>,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<OperationResult, Error> {
    check_length("setting", value.map_or(0, str::len), SETTING_BYTES_MAX)?;
    write(transaction, TOPIC_TOKEN.key, value, expected)
}

fn withhold_payloads(
    transaction: &mut CommandTransaction<'_>,
    expected: Option<&str>,
) -> Result<OperationResult, Error> {
    write(transaction, MESSAGE_ACCESS.key, Some(&MessageAccess::Withhold.to_string()), expected)
}

fn write(
    transaction: &mut CommandTransaction<'_>,
    key: &str,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<OperationResult, Error> {
    let mut settings = query::settings(transaction)?;
    let before = settings.show(key).unwrap_or_default();
    settings.set(key, value).map_err(Refusal::from)?;
    if expected.is_some_and(|expected| expected != before) {
        let remedy = "read it again";
        return Err(Refusal::precondition(format!("setting {key}"), "has changed meanwhile", remedy).into());
    }
    let after = settings.show(key).unwrap_or_default();
    // For some settings, a missing row means a value other than the default, so the default must be stored.
    if value.is_some() || !is_default_unset(key) {
        transaction.put(keys::setting(key), &after);
    } else {
        transaction.delete(keys::setting(key));
    }
    if key == table::ANONYMOUS.key {
        transaction.choose(&KeptDefault::Anonymous)?;
    }
    let changed = before != after;
    if changed && key == "stale_grace" {
        node_fences::restart_pending(transaction)?;
    }
    if changed {
        transaction.changes.push(Change::Setting { key: key.to_owned(), value: after.clone() });
        if let Some(replaced) = ReplacedSetting::new(transaction.revision, key, &before)
            && transaction.uses(Feature::DerivedDenials)?
        {
            transaction.put(replaced.row_key(), &replaced);
        }
    }
    let subject = format!("setting {key}");
    transaction.audit(subject).before(before).after(after);
    Ok(OperationResult::one_if(changed))
}

/// Changes a quota setting of a tenant or of the cluster. Broker nodes are not notified.
fn set_quota(
    transaction: &mut CommandTransaction<'_>,
    tenant: Option<&TenantName>,
    key: &str,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<OperationResult, Error> {
    check_length("setting", key.len().max(value.map_or(0, str::len)), SETTING_BYTES_MAX)?;
    let Some(definition) =
        quota::definition(key).filter(|known| tenant.is_none() || known.setting.is_per_tenant())
    else {
        return Err(Refusal::invalid(
            "setting",
            key,
            "it cannot be set for one tenant; leave the tenant out",
        )
        .into());
    };
    let mut inherited = QuotaSettings::default();
    if let Some(tenant) = tenant {
        read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
        inherited = query::quota_settings(transaction, None)?;
    }
    let old = query::quota_settings(transaction, tenant)?;
    let mut new = old;
    new.set(definition, value).map_err(Refusal::from)?;
    let before = old.or(inherited).show(definition);
    let after = new.or(inherited).show(definition);
    let subject = settings::subject(tenant, key);
    if expected.is_some_and(|expected| expected != before) {
        return Err(Refusal::precondition(subject, "has changed meanwhile", "read it again").into());
    }
    if new == QuotaSettings::default() {
        transaction.delete(keys::quota(tenant));
    } else {
        transaction.put(keys::quota(tenant), &new);
    }
    transaction.audit(subject).before(before).after(after);
    Ok(OperationResult::one_if(new != old))
}

/// Changes a setting that only replicas read.
fn set_control(
    transaction: &mut CommandTransaction<'_>,
    change: &ControlSettingChange,
) -> Result<OperationResult, Error> {
    let is_control = matches!(ReleasedStorage::of(&change.key), Some(ReleasedStorage::Control));
    let definition =
        read::expect_found(table::find(&change.key).filter(|_| is_control), "setting", change.key.as_str())?;
    let before = query::setting(transaction, definition, None)?;
    let after = change.value.as_deref().unwrap_or(definition.default).to_owned();
    check_length("setting", after.len(), SETTING_VALUE_BYTES_MAX)?;
    if change.before.as_ref().is_some_and(|expected| *expected != before) {
        return Err(Refusal::precondition(change.subject(), "has changed meanwhile", "read it again").into());
    }
    transaction.put(keys::control_setting(definition.key), &after);
    let changed = before != after;
    transaction.audit(change.subject()).before(before).after(after);
    Ok(OperationResult::one_if(changed))
}

/// Enables or disables events for a tenant or for the cluster. Broker nodes are not notified.
fn set_events(
    transaction: &mut CommandTransaction<'_>,
    change: &EventSettingChange,
) -> Result<OperationResult, Error> {
    let tenant = change.tenant.as_ref();
    let subject = change.subject();
    check_length("setting", change.value.as_ref().map_or(0, String::len), SETTING_BYTES_MAX)?;
    if let Some(tenant) = tenant {
        read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    }
    let enabled = query::events_since(transaction, tenant)?;
    let before = events::show(enabled.is_some());
    if change.before.as_ref().is_some_and(|expected| expected != before) {
        return Err(Refusal::precondition(subject, "has changed meanwhile", "read it again").into());
    }
    let key = keys::event_setting(tenant);
    let row = |since| EventSettingRow { tenant: tenant.cloned(), since };
    match change.value.as_deref() {
        None => transaction.delete(key),
        Some(OFF) => transaction.put(key, &row(None)),
        Some(ON) if query::settings(transaction)?.sessions == SessionStorageMode::Node => {
            let remedy = "run `revoqctl setting set sessions replicated` first";
            return Err(Refusal::precondition(subject, "needs the message log", remedy).into());
        }
        Some(ON) => {
            let this_entry = audit::query::audit_head(transaction)?.map_or(0, |head| head.number) + 1;
            transaction.put(key, &row(enabled.or(Some(this_entry))));
        }
        Some(other) => return Err(Refusal::invalid("setting events", other, "give on or off").into()),
    }
    let after = events::show(query::events_since(transaction, tenant)?.is_some());
    transaction.audit(subject).before(before.to_owned()).after(after.to_owned());
    Ok(OperationResult::one_if(before != after))
}

/// Changes a switch of a tenant or of the cluster.
fn set_switch(
    transaction: &mut CommandTransaction<'_>,
    change: &SwitchChange,
) -> Result<OperationResult, Error> {
    let tenant = change.tenant.as_ref();
    let value = change.value.as_deref();
    let subject = change.subject();
    check_length("setting", value.map_or(0, str::len), SETTING_BYTES_MAX)?;
    if let Some(tenant) = tenant {
        read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    }
    if let Some(other) = value.filter(|value| ![ON, OFF].contains(value)) {
        return Err(Refusal::invalid(&subject, other, "give on or off").into());
    }
    let SwitchChange { switch, tenant, value, before } = change.clone();
    store(transaction, &SettingChange { tenant, key: switch.setting().key.to_owned(), value, before })
}

/// Changes a tenant's own value of `message_access`. Broker nodes are not notified.
fn set_message_access(
    transaction: &mut CommandTransaction<'_>,
    change: &MessageAccessChange,
) -> Result<OperationResult, Error> {
    let tenant = &change.tenant;
    let subject = change.subject();
    check_length("setting", change.value.as_ref().map_or(0, String::len), SETTING_BYTES_MAX)?;
    read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    let value = change.value.as_deref().map(MessageAccess::parse).transpose().map_err(Refusal::from)?;
    let before = query::message_access(transaction, Some(tenant))?.to_string();
    if change.before.as_ref().is_some_and(|expected| *expected != before) {
        return Err(Refusal::precondition(subject, "has changed meanwhile", "read it again").into());
    }
    match value {
        Some(value) => transaction.put(keys::message_access(tenant), &value.to_string()),
        None => transaction.delete(keys::message_access(tenant)),
    }
    let after = query::message_access(transaction, Some(tenant))?.to_string();
    let changed = before != after;
    transaction.audit(subject).before(before).after(after);
    Ok(OperationResult::one_if(changed))
}

fn is_default_unset(key: &str) -> bool {
    released::field(key).is_some_and(|field| field.reset() == field.unset)
}
