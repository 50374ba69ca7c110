//! Applies the commands of [webhooks](crate::webhook).

use std::collections::BTreeSet;

use revoq_mqtt::TopicFilter;
use revoq_rows::{ReadError, Reader as _};

use super::{STEP_ROWS, bridges, is_step_full, progress, queues, set_aside, subscriptions};
use crate::records::DeliveryProgressRow;
use crate::transaction::LogEntryTransaction;
use crate::webhook::{WebhookCommand, WebhookId, WebhookProgress, WebhookSubscription};
use crate::{Outcome, Position, Session, SessionRef, SubscribeCommand, keys};

pub(super) fn perform(
    transaction: &mut LogEntryTransaction<'_>,
    command: &WebhookCommand,
) -> Result<Outcome, ReadError> {
    match command {
        WebhookCommand::Subscribe(id, filter) => return subscribe(transaction, id, filter),
        WebhookCommand::SubscribeBridge(id, mark, rules) => {
            return bridges::subscribe(transaction, id, *mark, rules);
        }
        WebhookCommand::Report(reports) => return report(transaction, reports),
        WebhookCommand::SetAside(id, refusals) => set_aside::store(transaction, id, refusals)?,
        WebhookCommand::RemoveSetAside(id, removal) => set_aside::remove(transaction, id, *removal)?,
        WebhookCommand::Unsubscribe(id) => unsubscribe(transaction, keys::webhook(id))?,
        WebhookCommand::Confirm(until) => {
            let before: Position = transaction.row(&keys::webhooks_confirmed())?.unwrap_or_default();
            transaction.put(keys::webhooks_confirmed(), &before.max(*until));
        }
    }
    Ok(Outcome::Done)
}

fn subscribe(
    transaction: &mut LogEntryTransaction<'_>,
    id: &WebhookId,
    filter: &str,
) -> Result<Outcome, ReadError> {
    let tenant = id.tenant.as_str();
    let number = transaction.last();
    if !keys::is_tenant(tenant) || !filter.parse::<TopicFilter>().is_ok_and(|filter| !filter.is_shared()) {
        return Ok(Outcome::Unknown);
    }
    Ok(open_queue(transaction, id, &id.shared_filter(filter))?.map_or(Outcome::Full, |row| {
        Outcome::Subscribed { filter: Some(row.queue), is_new: row.queue == number, since: row.queue }
    }))
}

/// Returns a subscription, after creating it with this shared filter if necessary. `None` means no room.
pub(super) fn open_queue(
    transaction: &mut LogEntryTransaction<'_>,
    id: &WebhookId,
    filter: &str,
) -> Result<Option<WebhookSubscription>, ReadError> {
    let tenant = id.tenant.as_str();
    let number = transaction.last();
    let stored = transaction.row(&keys::webhook(id))?;
    if stored.is_some() || !add_filter(transaction, SessionRef { tenant, number }, number, filter)? {
        return Ok(stored);
    }
    let activity = transaction.activity();
    let cursor = DeliveryProgressRow { claim: number, floor: number, activity, ..Default::default() };
    transaction.put(keys::progress(tenant, number), &cursor);
    let subscription = WebhookSubscription {
        id: id.clone(),
        filter: filter.to_owned(),
        queue: number,
        progress: WebhookProgress { until: number, ..WebhookProgress::default() },
        rules: None,
    };
    transaction.put(keys::webhook(id), &subscription);
    Ok(Some(subscription))
}

/// Adds a shared filter to the subscription `owner`. Returns `false` if there is no room.
pub(super) fn add_filter(
    transaction: &mut LogEntryTransaction<'_>,
    SessionRef { tenant, number: owner }: SessionRef<'_>,
    number: Position,
    filter: &str,
) -> Result<bool, ReadError> {
    let session = Session { tenant, number: owner, claim: owner };
    let command = SubscribeCommand { session, filter, terms: &[], group: None };
    let Some(row) = subscriptions::create(transaction, number, &command, true)? else { return Ok(false) };
    transaction.put(keys::subscription(tenant, owner, filter), &row);
    Ok(true)
}

/// Removes all shared filters of a subscription except `kept`.
pub(super) fn retain_filters(
    transaction: &mut LogEntryTransaction<'_>,
    WebhookSubscription { id, queue, .. }: &WebhookSubscription,
    kept: &BTreeSet<String>,
) -> Result<(), ReadError> {
    let prefix = keys::subscriptions(&id.tenant, *queue);
    for (key, _) in transaction.scan_prefix(prefix.clone(), usize::MAX)? {
        if !kept.iter().any(|filter| *filter.as_bytes() == key[prefix.len()..]) {
            subscriptions::remove(transaction, &id.tenant, *queue, key)?;
        }
    }
    Ok(())
}

fn report(
    transaction: &mut LogEntryTransaction<'_>,
    reports: &[(WebhookId, WebhookProgress)],
) -> Result<Outcome, ReadError> {
    let mut room = STEP_ROWS;
    for (id, progress) in reports {
        let Some(mut row) = transaction.row::<WebhookSubscription>(&keys::webhook(id))? else { continue };
        if progress.requests > row.progress.requests {
            row.progress = progress.clone();
            transaction.put(keys::webhook(id), &row);
        }
        room -= release(transaction, &row, progress.until, room)?;
    }
    Ok(if room == 0 { Outcome::More } else { Outcome::Done })
}

/// Moves the cursor toward `until`, by at most `room` messages, and returns their number, or `room` if they have filled the step.
fn release(
    transaction: &mut LogEntryTransaction<'_>,
    WebhookSubscription { id, queue, .. }: &WebhookSubscription,
    until: Position,
    room: usize,
) -> Result<usize, ReadError> {
    let key = keys::progress(&id.tenant, *queue);
    let cursor = transaction.row::<DeliveryProgressRow>(&key)?;
    let Some(mut cursor) = cursor.filter(|cursor| cursor.floor < until && room > 0) else { return Ok(0) };
    let after = |position: Position| keys::queued(&id.tenant, *queue, Position(position.0.saturating_add(1)));
    let entries = transaction.scan(&after(cursor.floor), &after(until), room)?;
    let mut released = entries.len();
    for (entry, _) in &entries {
        cursor.floor = keys::last_number(entry)?;
        queues::release(transaction, &id.tenant, cursor.floor, |queued| queued.filter == *queue)?;
        if is_step_full(transaction)? {
            released = room;
            break;
        }
    }
    cursor.activity = transaction.activity();
    transaction.put(key, &cursor);
    Ok(released)
}

fn unsubscribe(transaction: &mut LogEntryTransaction<'_>, key: Vec<u8>) -> Result<(), ReadError> {
    let Some(row) = transaction.row::<WebhookSubscription>(&key)? else { return Ok(()) };
    transaction.delete(key);
    set_aside::remove_all(transaction, row.queue_ref())?;
    retain_filters(transaction, &row, &BTreeSet::new())?;
    progress::delete(transaction, SessionRef { tenant: &row.id.tenant, number: row.queue })
}

/// Some may remain if the step is full afterwards.
pub(super) fn remove_all_of_tenant(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
) -> Result<(), ReadError> {
    for (key, _) in transaction.scan_prefix(keys::webhooks(tenant), usize::MAX)? {
        unsubscribe(transaction, key)?;
        if is_step_full(transaction)? {
            break;
        }
    }
    Ok(())
}
