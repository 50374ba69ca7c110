//! The subscriptions of persistent sessions.

use bytes::Bytes;
use revoq_message::SubscriptionParameters;
use revoq_mqtt::{QoS, TopicFilter};
use revoq_rows::{ReadError, Reader as _};

use super::{formats, groups, offline_counts, progress, publishing, queues, session_space};
use crate::command::{FETCHED_MAX, FetchRetainedCommand, RetainedRef, Session, SubscribeCommand};
use crate::keys;
use crate::query::{DropCounts, retained};
use crate::records::{QueueRow, SubscriptionRow};
use crate::topics::{SHAPES_MAX, shape};
use crate::transaction::LogEntryTransaction;
use crate::{Effect, Outcome, Position, RetainedCursor, SessionRef};

pub(super) fn subscribe(
    transaction: &mut LogEntryTransaction<'_>,
    position: Position,
    subscribe: &SubscribeCommand<'_>,
) -> Result<Outcome, ReadError> {
    let SubscribeCommand { session, filter, terms, .. } = subscribe;
    let Some(is_queued) = is_queued(subscribe) else { return Ok(Outcome::Unknown) };
    if !progress::is_current(transaction, session)? {
        return Ok(Outcome::TakenOver);
    }
    let key = keys::subscription(session.tenant, session.number, filter);
    let before = transaction.row::<SubscriptionRow>(&key)?;
    let is_new = before.is_none();
    if is_new && session_space::is_used_up(transaction, session.tenant)? {
        return Ok(Outcome::Full);
    }
    let has_retained = has_retained_to_read(transaction, subscribe, is_new)?;
    if let Some(SubscriptionRow { filter: filter @ Some(_), terms: stored, since, .. }) = &before
        && is_queued
        && !has_retained
        && stored == terms
        && !formats::rewrites_unchanged_rows(transaction)?
    {
        return Ok(Outcome::Subscribed { filter: *filter, is_new, since: *since });
    }
    let row = match before {
        Some(before) if is_queued && before.filter.is_some() => Some(before),
        before => {
            if let Some(before) = before {
                leave(transaction, session.to_ref(), filter, &before)?;
            }
            create(transaction, position, subscribe, is_queued)?
        }
    };
    let added = i64::from(row.is_some()) - i64::from(!is_new);
    if added != 0 {
        offline_counts::add_subscriptions(transaction, session, added)?;
    }
    let Some(mut row) = row else {
        // The broker node also drops its previous subscription to this filter.
        transaction.delete(key);
        return Ok(Outcome::Full);
    };
    row.terms = terms.to_vec();
    if row.charge.is_none() {
        row.charge =
            session_space::charge(transaction, session.tenant, session_space::of_subscription(filter))?;
    }
    if has_retained {
        row.reads_after = Some(String::new());
    }
    transaction.put(key, &row);
    Ok(Outcome::Subscribed { filter: row.filter, is_new, since: row.since })
}

/// Creates a subscription, with a queue if `is_queued`. Returns `None` if there are too many shapes, or disk
/// space is low.
pub(super) fn create(
    transaction: &mut LogEntryTransaction<'_>,
    position: Position,
    subscribe: &SubscribeCommand<'_>,
    is_queued: bool,
) -> Result<Option<SubscriptionRow>, ReadError> {
    let SubscribeCommand { session, filter, group, .. } = subscribe;
    if !transaction.fits_on_disk(1, 0) {
        return Ok(None);
    }
    let mut row = SubscriptionRow {
        terms: Vec::new(),
        filter: None,
        since: position,
        group: *group,
        reads_after: None,
        fetched: None,
        drops_before: None,
        charge: None,
    };
    if !is_queued {
        return Ok(Some(row));
    }
    row.filter = match group {
        Some(group) => {
            groups::join(transaction, session.to_ref(), filter, *group, position)?;
            Some(position)
        }
        None => join(transaction, position, session, filter)?.map(|queue| {
            let DropCounts { evicted, rejected } = queue.drops();
            row.drops_before = (evicted + rejected > 0).then_some((evicted, rejected));
            queue.number
        }),
    };
    Ok(row.filter.is_some().then_some(row))
}

/// Whether messages are queued for the subscription. No messages are queued for QoS 0, or for a shared
/// subscription without a group. Returns `None` if the subscription is invalid.
fn is_queued(SubscribeCommand { filter, terms, group, .. }: &SubscribeCommand<'_>) -> Option<bool> {
    let filter: TopicFilter = filter.parse().ok()?;
    let terms = SubscriptionParameters::decode(&mut Bytes::copy_from_slice(terms)).ok()?;
    Some(filter.is_shared() == group.is_some() && terms.options.qos > QoS::AtMostOnce)
}

/// Whether there are retained messages to read for the subscription. They are never queued for QoS 0.
fn has_retained_to_read(
    transaction: &LogEntryTransaction<'_>,
    subscribe: &SubscribeCommand<'_>,
    is_new: bool,
) -> Result<bool, ReadError> {
    let terms = SubscriptionParameters::decode(&mut Bytes::copy_from_slice(subscribe.terms));
    let (Ok(terms), Ok(filter)) = (terms, subscribe.filter.parse::<TopicFilter>()) else { return Ok(false) };
    if !terms.options.retain_handling.sends(is_new)
        || filter.is_shared()
        || terms.options.qos == QoS::AtMostOnce
        || !transaction.has_retained(subscribe.session.tenant)?
    {
        return Ok(false);
    }
    let (found, next) = retained(transaction, subscribe.session.tenant, &filter, None, 1)?;
    Ok(!found.is_empty() || next.is_some())
}

/// Adds a session to a filter's subscribers. Returns `None` if there are too many shapes.
fn join(
    transaction: &mut LogEntryTransaction<'_>,
    position: Position,
    session: &Session<'_>,
    filter: &str,
) -> Result<Option<QueueRow>, ReadError> {
    let key = keys::filter(session.tenant, filter);
    let row = match transaction.queue(&key)? {
        Some(row) => QueueRow { subscribers: row.subscribers + 1, only: None, ..row },
        None => {
            let shape = shape(filter);
            let shapes = transaction.shapes(session.tenant)?;
            if shapes.len() >= SHAPES_MAX && !shapes.iter().any(|(known, _)| *known == shape) {
                return Ok(None);
            }
            transaction.count_shape(session.tenant, shape, true)?;
            announce(transaction, session.tenant, filter, true);
            QueueRow::new(position, session.number)
        }
    };
    transaction.put(key, &row);
    transaction.mark(keys::subscriber(session.tenant, row.number, session.number));
    Ok(Some(row))
}

/// Returns the outcome of a resent subscription. If the subscription does not exist, it was rejected or has
/// since been removed.
pub(super) fn recover_outcome(
    transaction: &LogEntryTransaction<'_>,
    subscribe: &SubscribeCommand<'_>,
) -> Result<Outcome, ReadError> {
    let SubscribeCommand { session, filter, .. } = subscribe;
    if !progress::is_current(transaction, session)? {
        return Ok(Outcome::TakenOver);
    }
    let row = transaction.row(&keys::subscription(session.tenant, session.number, filter))?;
    Ok(row.map_or(Outcome::Full, |SubscriptionRow { filter, since, .. }| Outcome::Subscribed {
        filter,
        is_new: true,
        since,
    }))
}

pub(super) fn unsubscribe(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    filter: &str,
) -> Result<Outcome, ReadError> {
    if !progress::is_current(transaction, session)? {
        return Ok(Outcome::TakenOver);
    }
    let key = keys::subscription(session.tenant, session.number, filter);
    let was_there = transaction.exists(&key)?;
    if was_there {
        remove(transaction, session.tenant, session.number, key)?;
        offline_counts::add_subscriptions(transaction, session, -1)?;
    }
    Ok(Outcome::Unsubscribed(was_there))
}

/// Removes the subscription with this key.
pub(super) fn remove(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    session: Position,
    key: Vec<u8>,
) -> Result<(), ReadError> {
    let filter = key.get(keys::subscriptions(tenant, session).len()..).unwrap_or_default();
    let filter = String::from_utf8_lossy(filter).into_owned();
    if let Some(row) = transaction.row::<SubscriptionRow>(&key)? {
        leave(transaction, SessionRef { tenant, number: session }, &filter, &row)?;
    }
    transaction.delete(key);
    Ok(())
}

/// Removes a subscriber. If it was the last subscriber, the filter is deleted and its queue is emptied later.
fn leave(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    filter: &str,
    subscription: &SubscriptionRow,
) -> Result<(), ReadError> {
    let tenant = session.tenant;
    session_space::release(transaction, tenant, subscription.charge)?;
    if let Some(fetched) = subscription.fetched {
        transaction.mark(keys::abandoned(tenant, fetched));
        if transaction.has_quotas() {
            transaction.delete(keys::fetched(tenant, session.number, filter));
        }
    }
    let Some(number) = subscription.filter else { return Ok(()) };
    if let Some(group) = subscription.group {
        return groups::leave(transaction, session, group, number);
    }
    transaction.delete(keys::subscriber(tenant, number, session.number));
    let key = keys::filter(tenant, filter);
    let Some(row) = transaction.queue(&key)? else { return Ok(()) };
    if row.subscribers > 1 {
        let left = row.subscribers - 1;
        let last = if left == 1 {
            transaction.scan_prefix(keys::subscribers(tenant, number), 1)?
        } else {
            Vec::new()
        };
        let only = last.first().map(|(key, _)| keys::last_number(key)).transpose()?;
        if row.messages() > 0 {
            queues::schedule_sweep(transaction, tenant, number)?;
        }
        transaction.put(key, &QueueRow { subscribers: left, only, ..row });
        return Ok(());
    }
    transaction.delete(key);
    transaction.count_shape(tenant, shape(filter), false)?;
    if row.count > 0 {
        transaction.mark(keys::abandoned(tenant, number));
    }
    announce(transaction, tenant, filter, false);
    Ok(())
}

fn announce(transaction: &mut LogEntryTransaction<'_>, tenant: &str, filter: &str, is_wanted: bool) {
    let tenant = tenant.to_owned();
    let filter = filter.to_owned();
    transaction.effects.push(Effect::Interest { tenant, filter, is_wanted });
}

/// Records how far a subscription has received its retained messages. The cursor never moves back.
pub(super) fn advance_cursor(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    RetainedCursor { filter, next }: &RetainedCursor<'_>,
) -> Result<(), ReadError> {
    let key = keys::subscription(session.tenant, session.number, filter);
    let Some(mut row) = transaction.row::<SubscriptionRow>(&key)? else { return Ok(()) };
    let order = |topic: &str| keys::retained(session.tenant, topic.as_bytes());
    if row.reads_after.as_deref().is_some_and(|after| next.is_none_or(|next| order(next) > order(after))) {
        row.reads_after = next.map(str::to_owned);
        transaction.put(key, &row);
    }
    Ok(())
}

/// See [`LogCommand::FetchRetained`](crate::LogCommand::FetchRetained).
pub(super) fn fetch(
    transaction: &mut LogEntryTransaction<'_>,
    position: Position,
    fetch: &FetchRetainedCommand<'_>,
) -> Result<Outcome, ReadError> {
    let FetchRetainedCommand { session, filter, messages, next } = fetch;
    if messages.is_empty() && !formats::lacks_cursor_updates(transaction)? {
        if progress::reported_by(transaction, session)?.is_none() {
            return Ok(Outcome::TakenOver);
        }
        advance_cursor(transaction, session, &RetainedCursor { filter, next: *next })?;
        return Ok(Outcome::Done);
    }
    if !progress::is_current(transaction, session)? {
        return Ok(Outcome::TakenOver);
    }
    let key = keys::subscription(session.tenant, session.number, filter);
    let row = transaction.row::<SubscriptionRow>(&key)?;
    let Some(mut row) = row.filter(|row| row.reads_after.is_some()) else { return Ok(Outcome::Done) };
    if let Some(number) = row.filter {
        for RetainedRef { position: read, topic } in messages.iter().take(FETCHED_MAX) {
            let queue = *row.fetched.get_or_insert(position);
            publishing::fetch(transaction, session, queue, number, filter, topic, *read)?;
        }
    }
    row.reads_after = next.map(str::to_owned);
    transaction.put(key, &row);
    Ok(Outcome::Done)
}
