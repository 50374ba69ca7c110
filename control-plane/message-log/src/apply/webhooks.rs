//! Applies the commands of [webhooks](crate::webhook).

use revoq_mqtt::TopicFilter;
use revoq_rows::{ReadError, Reader as _};

use super::{STEP_ROWS, progress, queues, subscriptions};
use crate::records::DeliveryProgressRow;
use crate::transaction::LogEntryTransaction;
use crate::webhook::{WebhookCommand, WebhookId, WebhookProgress, WebhookSubscription};
use crate::{Outcome, Position, Session, SubscribeCommand, keys};

pub(super) fn perform(
    transaction: &mut LogEntryTransaction<'_>,
    command: &WebhookCommand,
) -> Result<Outcome, ReadError> {
    match command {
        WebhookCommand::Subscribe(id, filter) => return subscribe(transaction, id, filter),
        WebhookCommand::Report(reports) => return report(transaction, reports),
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
    let (tenant, number) = (id.tenant.as_str(), transaction.last());
    if !keys::is_tenant(tenant) || !filter.parse::<TopicFilter>().is_ok_and(|filter| !filter.is_shared()) {
        return Ok(Outcome::Unknown);
    }
    if let Some(WebhookSubscription { queue, .. }) = transaction.row(&keys::webhook(id))? {
        return Ok(Outcome::Subscribed { filter: Some(queue), is_new: false, since: queue });
    }
    let (session, filter) = (Session { tenant, number, claim: number }, &id.shared_filter(filter));
    let command = SubscribeCommand { session, filter, terms: &[], group: None };
    let Some(row) = subscriptions::create(transaction, number, &command, true)? else {
        return Ok(Outcome::Full);
    };
    transaction.put(keys::subscription(tenant, number, filter), &row);
    let activity = transaction.activity();
    let cursor = DeliveryProgressRow { claim: number, floor: number, activity, ..Default::default() };
    transaction.put(keys::progress(tenant, number), &cursor);
    let subscription = WebhookSubscription {
        id: id.clone(),
        filter: filter.to_owned(),
        queue: number,
        progress: WebhookProgress { until: number, ..WebhookProgress::default() },
    };
    transaction.put(keys::webhook(id), &subscription);
    Ok(Outcome::Subscribed { filter: row.filter, is_new: true, since: number })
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

/// Moves the cursor toward `until`, by at most `room` messages, and returns their number.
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
    for (entry, _) in &entries {
        cursor.floor = keys::last_number(entry)?;
        queues::release(transaction, &id.tenant, cursor.floor, |queued| queued.filter == *queue)?;
    }
    cursor.activity = transaction.activity();
    transaction.put(key, &cursor);
    Ok(entries.len())
}

fn unsubscribe(transaction: &mut LogEntryTransaction<'_>, key: Vec<u8>) -> Result<(), ReadError> {
    let Some(WebhookSubscription { id, filter, queue: session, .. }) = transaction.row(&key)? else {
        return Ok(());
    };
    transaction.delete(key);
    subscriptions::remove(
        transaction,
        &id.tenant,
        session,
        keys::subscription(&id.tenant, session, &filter),
    )?;
    progress::delete(transaction, (&id.tenant, session))
}

pub(super) fn remove_all_of_tenant(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
) -> Result<(), ReadError> {
    let rows = transaction.scan_prefix(keys::webhooks(tenant), usize::MAX)?;
    rows.into_iter().try_for_each(|(key, _)| unsubscribe(transaction, key))
}
