//! Settings and ticket keys.

use crate::event::Change;
use crate::keys;
use crate::limits::{SEALED_BYTES_MAX, SETTING_BYTES_MAX};
use crate::outcome::{Error, Refusal};
use crate::query;
use crate::records::SealedTicketKeys;
use crate::settings::{MESSAGE_ACCESS, MessageAccess, SettingError, definitions};
use crate::transaction::{Draft, Transaction};

use super::{Done, check_length};

pub(super) fn set(
    transaction: &mut Transaction<'_>,
    key: &str,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<Done, Error> {
    check_length("setting", key.len().max(value.map_or(0, str::len)), SETTING_BYTES_MAX)?;
    // The refusal is written to the audit log, so its values and wording must match those of older replicas.
    if let Some(value) = value.filter(|value| key == MESSAGE_ACCESS && !["refuse", "allow"].contains(value)) {
        let remedy = "give one of refuse, allow".to_owned();
        return Err(
            Refusal::from(SettingError { key: key.to_owned(), value: value.to_owned(), remedy }).into()
        );
    }
    write(transaction, key, value, expected)
}

pub(super) fn withhold_payloads(
    transaction: &mut Transaction<'_>,
    expected: Option<&str>,
) -> Result<Done, Error> {
    write(transaction, MESSAGE_ACCESS, Some(&MessageAccess::Withhold.to_string()), expected)
}

fn write(
    transaction: &mut Transaction<'_>,
    key: &str,
    value: Option<&str>,
    expected: Option<&str>,
) -> Result<Done, Error> {
    let mut settings = query::settings(transaction)?;
    let before = settings.show(key).unwrap_or_default();
    settings.set(key, value).map_err(Refusal::from)?;
    if expected.is_some_and(|expected| expected != before) {
        let remedy = "read it again";
        return Err(Refusal::precondition(format!("setting {key}"), "has changed meanwhile", remedy).into());
    }
    let after = settings.show(key).unwrap_or_default();
    // What holds without a row may be another value than the default.
    if value.is_some() || !is_default_unset(key) {
        transaction.put(keys::setting(key), &after);
    } else {
        transaction.delete(keys::setting(key));
    }
    let changed = before != after;
    if changed {
        transaction.changes.push(Change::Setting { key: key.to_owned(), value: after.clone() });
    }
    let subject = format!("setting {key}");
    transaction.entries.push(Draft { subject, before, after, ..Draft::default() });
    Ok(Done::one_if(changed))
}

fn is_default_unset(key: &str) -> bool {
    definitions().iter().any(|definition| definition.key == key && definition.default == definition.unset)
}

pub(super) fn rotate_ticket_keys(
    transaction: &mut Transaction<'_>,
    keys: &SealedTicketKeys,
) -> Result<Done, Error> {
    check_length("ticket keys", keys.0.len(), SEALED_BYTES_MAX)?;
    transaction.put(keys::ticket_keys(), keys);
    transaction.changes.push(Change::TicketKeys(keys.clone()));
    transaction.entries.push(Draft { subject: "ticket keys".to_owned(), ..Draft::default() });
    Ok(Done::one())
}
