//! Shared subscriptions of persistent sessions. Each member has its own queue, and each message goes to one
//! of the queues.
//!
//! Messages queued for an offline member are redistributed to connected members, unless the client may
//! already have received them with QoS 2 ([MQTT-4.8.2-5]). This runs in timer-driven steps: see
//! [`redistribute`].

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use revoq_mqtt::{Topic, TopicFilter, matches};
use revoq_rows::{ReadError, Reader as _, decode_row, prefix};

use super::publishing::Publication;
use super::{POSITIONS_PER_STEP, QueueRejectionHandling, STEP_ROWS, formats, publishing, queues};
use crate::keys;
use crate::query::in_flight_qos2;
use crate::records::{DeliveryProgressRow, MessageRow, QueueRow, SharedSubscriptionRow};
use crate::transaction::LogEntryTransaction;
use crate::{Effect, Outcome, Position, RemoveSharedCommand, SessionRef};

/// The maximum number of messages redistributed in one step. Each needs a position.
const REDISTRIBUTED_MAX: usize = 256;

/// A shared subscription of a tenant, and the number of a member's queue in it.
type GroupMember = (u64, Position);

/// Makes a session a member of the shared subscription `filter`.
pub(super) fn join(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    filter: &str,
    group: u64,
    number: Position,
) -> Result<(), ReadError> {
    let tenant = session.tenant;
    let row = transaction.row::<SharedSubscriptionRow>(&keys::group(tenant, group))?;
    let mut row = row.unwrap_or_else(|| SharedSubscriptionRow {
        filter: filter.to_owned(),
        ..SharedSubscriptionRow::default()
    });
    row.members += 1;
    transaction.group_filters.remove(tenant);
    transaction.put(keys::member(tenant, group, number), &QueueRow::new(number, session.number));
    change_progress(transaction, session, |groups| groups.push((group, number)))?;
    // The command may arrive after its process was declared lost.
    let progress = transaction.row::<DeliveryProgressRow>(&keys::progress(tenant, session.number))?;
    if progress.and_then(|progress| progress.tally).is_some_and(|tally| tally.is_offline) {
        store_and_announce(transaction, tenant, group, &row);
        return Ok(());
    }
    mark_connected(transaction, tenant, group, number, row)
}

/// Marks a session as connected in each of its shared subscriptions.
pub(super) fn go_online(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    groups: &[GroupMember],
) -> Result<(), ReadError> {
    for (group, queue) in groups {
        // After a takeover, the member is already marked as connected.
        let is_there = transaction.exists(&keys::connected_member(tenant, *group, *queue))?;
        let row = transaction.row::<SharedSubscriptionRow>(&keys::group(tenant, *group))?;
        if let Some(row) = row.filter(|_| !is_there) {
            mark_connected(transaction, tenant, *group, *queue, row)?;
        }
    }
    Ok(())
}

fn mark_connected(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    queue: Position,
    mut row: SharedSubscriptionRow,
) -> Result<(), ReadError> {
    transaction.mark(keys::connected_member(tenant, group, queue));
    row.present += 1;
    if row.present == 1 && (row.members > 1 || has_former_members(transaction, tenant, group, &row)?) {
        // Redistribute the messages that arrived while all members were offline.
        schedule_redistribution(transaction, tenant, group, &mut row);
    }
    store_and_announce(transaction, tenant, group, &row);
    Ok(())
}

/// Whether a group of at most one member still has the queue of a member that has left.
fn has_former_members(
    transaction: &LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    row: &SharedSubscriptionRow,
) -> Result<bool, ReadError> {
    let members = row.members as usize;
    Ok(!formats::strands_former_members(transaction)?
        && transaction.scan_prefix(keys::members(tenant, group), members + 1)?.len() > members)
}

/// Marks a session as offline in each of its shared subscriptions.
pub(super) fn go_offline(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    groups: &[GroupMember],
) -> Result<(), ReadError> {
    transaction.step_rows += groups.len();
    for (group, queue) in groups {
        let Some(mut row) = transaction.row::<SharedSubscriptionRow>(&keys::group(tenant, *group))? else {
            continue;
        };
        mark_disconnected(transaction, tenant, *group, *queue, &mut row)?;
        if row.present > 0 {
            schedule_redistribution(transaction, tenant, *group, &mut row);
        }
        store_and_announce(transaction, tenant, *group, &row);
    }
    Ok(())
}

fn mark_disconnected(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    queue: Position,
    row: &mut SharedSubscriptionRow,
) -> Result<(), ReadError> {
    let present = keys::connected_member(tenant, group, queue);
    if transaction.exists(&present)? {
        transaction.delete(present);
        row.present -= 1;
    }
    Ok(())
}

/// Removes a member. Its queued messages go to the other members, or are discarded if it was the last member.
pub(super) fn leave(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    group: u64,
    number: Position,
) -> Result<(), ReadError> {
    let tenant = session.tenant;
    let member = keys::member(tenant, group, number);
    let Some(queue) = transaction.queue(&member)? else { return Ok(()) };
    let Some(mut row) = transaction.row::<SharedSubscriptionRow>(&keys::group(tenant, group))? else {
        return Ok(());
    };
    for position in in_flight_qos2(transaction, tenant, Some(session.number))? {
        queues::release(transaction, tenant, position, |queued| queued.filter == number)?;
    }
    change_progress(transaction, session, |groups| groups.retain(|(_, other)| *other != number))?;
    mark_disconnected(transaction, tenant, group, number, &mut row)?;
    row.members -= 1;
    if row.members > 0 {
        transaction.put(member, &QueueRow { subscribers: 0, ..queue });
        schedule_redistribution(transaction, tenant, group, &mut row);
    } else {
        transaction.delete(member);
        transaction.mark(keys::abandoned(tenant, number));
        if has_former_members(transaction, tenant, group, &row)? {
            schedule_redistribution(transaction, tenant, group, &mut row);
        }
    }
    store_and_announce(transaction, tenant, group, &row);
    Ok(())
}

/// Removes the QoS 2 messages that a session's client may have received from the session's queues in all its groups, so that
/// no other member receives them.
pub(super) fn release_in_flight(
    transaction: &mut LogEntryTransaction<'_>,
    SessionRef { tenant, number }: SessionRef<'_>,
) -> Result<(), ReadError> {
    let progress = transaction.row::<DeliveryProgressRow>(&keys::progress(tenant, number))?;
    let Some(progress) = progress.filter(|progress| !progress.groups.is_empty()) else { return Ok(()) };
    let own: BTreeSet<Position> = progress.groups.iter().map(|(_, queue)| *queue).collect();
    for position in in_flight_qos2(transaction, tenant, Some(number))? {
        queues::release(transaction, tenant, position, |queued| own.contains(&queued.filter))?;
        transaction.step_rows += 1;
    }
    Ok(())
}

/// Writes the row, and announces its member counts to broker nodes.
fn store_and_announce(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    row: &SharedSubscriptionRow,
) {
    let key = keys::group(tenant, group);
    if row.members > 0 || row.redistribute_after.is_some() {
        transaction.put(key, row);
    } else {
        transaction.delete(key);
    }
    transaction.effects.push(Effect::Members {
        tenant: tenant.to_owned(),
        filter: row.filter.clone(),
        members: row.members,
        present: row.present,
    });
}

fn change_progress(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    change: impl FnOnce(&mut Vec<GroupMember>),
) -> Result<(), ReadError> {
    let key = keys::progress(session.tenant, session.number);
    if let Some(mut progress) = transaction.row::<DeliveryProgressRow>(&key)? {
        change(&mut progress.groups);
        transaction.put(key, &progress);
    }
    Ok(())
}

/// See [`LogCommand::RemoveShared`](crate::LogCommand::RemoveShared). The outcome is `Done` only if no
/// persistent member has received the message with QoS 2, or will receive it.
pub(super) fn remove_message(
    transaction: &mut LogEntryTransaction<'_>,
    &RemoveSharedCommand { tenant, group, queue, message }: &RemoveSharedCommand<'_>,
) -> Result<Outcome, ReadError> {
    let Some(member) = transaction.queue(&keys::member(tenant, group, queue))? else {
        return Ok(Outcome::Unknown);
    };
    if !transaction.exists(&keys::queued(tenant, queue, message))?
        || transaction.exists(&keys::connected_member(tenant, group, queue))?
        || in_flight_qos2(transaction, tenant, member.member())?.contains(&message)
    {
        return Ok(Outcome::Unknown);
    }
    queues::release(transaction, tenant, message, |queued| queued.filter == queue)?;
    Ok(Outcome::Done)
}

/// Returns the shared subscriptions that match a topic, except those in `routed`.
pub(super) fn matching(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    topic: &Topic,
    routed: &[u64],
) -> Result<Vec<u64>, ReadError> {
    if !transaction.group_filters.contains_key(tenant) {
        let filters = group_filters(transaction, tenant)?;
        transaction.group_filters.insert(tenant.to_owned(), filters);
    }
    let routed: BTreeSet<_> = routed.iter().collect();
    let is_wanted = |(group, filter): &&(u64, TopicFilter)| matches(filter, topic) && !routed.contains(group);
    Ok(transaction.group_filters[tenant].iter().filter(is_wanted).map(|(group, _)| *group).collect())
}

fn group_filters(
    transaction: &LogEntryTransaction<'_>,
    tenant: &str,
) -> Result<Vec<(u64, TopicFilter)>, ReadError> {
    let (mut from, to) = prefix(keys::groups(tenant));
    let mut filters = Vec::new();
    loop {
        let rows = transaction.scan(&from, &to, STEP_ROWS)?;
        for (key, row) in &rows {
            let row: SharedSubscriptionRow = decode_row(key, row)?;
            if let Some(inner) = row.filter.parse::<TopicFilter>().ok().and_then(|filter| filter.inner()) {
                filters.push((keys::last_number(key)?.0, inner));
            }
        }
        let Some((last, _)) = rows.get(STEP_ROWS - 1) else { return Ok(filters) };
        from = [&last[..], &[0]].concat();
    }
}

/// Chooses the next member in turn, among the connected members if there are any. Returns the key and row of
/// its queue.
pub(super) fn choose(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
) -> Result<Option<(Vec<u8>, QueueRow)>, ReadError> {
    let Some((row, queue)) = next_member(transaction, tenant, group)? else { return Ok(None) };
    transaction.put(keys::group(tenant, group), &SharedSubscriptionRow { last: queue.number, ..row });
    Ok(Some((keys::member(tenant, group, queue.number), queue)))
}

/// Returns a shared subscription and the queue of the member whose turn it is.
pub(super) fn next_member(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
) -> Result<Option<(SharedSubscriptionRow, QueueRow)>, ReadError> {
    let row = transaction.row::<SharedSubscriptionRow>(&keys::group(tenant, group))?;
    let Some(row) = row.filter(|row| row.members > 0) else { return Ok(None) };
    if let Some(queue) = only_offline_member(transaction, tenant, group, &row)? {
        return Ok(Some((row, queue)));
    }
    let after = row.last.0 + 1;
    for range in [after..u64::MAX, 0..after] {
        if let Some(queue) = first_member(transaction, tenant, group, row.present, range)? {
            return Ok(Some((row, queue)));
        }
    }
    Ok(None)
}

/// Returns the queue of a group's only member without a scan, if that member is offline and had the last turn.
fn only_offline_member(
    transaction: &LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    row: &SharedSubscriptionRow,
) -> Result<Option<QueueRow>, ReadError> {
    if row.members > 1 || row.present > 0 || formats::limits_member_search(transaction)? {
        return Ok(None);
    }
    Ok(transaction.queue(&keys::member(tenant, group, row.last))?.filter(|queue| queue.subscribers > 0))
}

/// Returns the first member in a range of queue numbers, among the `present` connected members if there are
/// any. Former members keep their rows until a connected member has taken their messages.
fn first_member(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    present: u32,
    Range { start: mut from, end: to }: Range<u64>,
) -> Result<Option<QueueRow>, ReadError> {
    let key = |number| keys::member(tenant, group, Position(number));
    if present == 0 {
        // The first row is usually that of a member, which spares reading the others.
        let Some((first, _)) = transaction.scan(&key(from), &key(to), 1)?.pop() else { return Ok(None) };
        if let Some(queue) = transaction.queue(&first)?.filter(|queue| queue.subscribers > 0) {
            return Ok(Some(queue));
        }
    }
    let most = if present > 0 { 1 } else { STEP_ROWS };
    loop {
        let (connected, all): (Option<Position>, Vec<Position>);
        let numbers = if present > 0 {
            let first = transaction.first_connected_member(tenant, group, Position(from), present)?;
            connected = first.filter(|number| number.0 < to);
            connected.as_slice()
        } else {
            let rows = transaction.scan(&key(from), &key(to), most)?;
            all = rows.iter().map(|(key, _)| keys::last_number(key)).collect::<Result<_, _>>()?;
            all.as_slice()
        };
        for number in numbers {
            let queue = transaction.queue(&key(number.0))?;
            if let Some(queue) = queue.filter(|queue| queue.subscribers > 0) {
                return Ok(Some(queue));
            }
            from = number.0 + 1;
        }
        if numbers.len() < most || from == to || formats::limits_member_search(transaction)? {
            return Ok(None);
        }
    }
}

/// Schedules [`redistribute`] to run now, starting from the first member.
fn schedule_redistribution(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    row: &mut SharedSubscriptionRow,
) {
    row.redistribute_after = Some(Position::START);
    transaction.mark(keys::timer(transaction.time, &keys::group(tenant, group)));
}

/// Runs one step of redistributing messages from offline and former members to connected members.
pub(super) fn redistribute(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    let tenant = keys::tenant(key)?;
    let group = keys::last_number(key)?.0;
    let row = transaction.row::<SharedSubscriptionRow>(key)?;
    let Some(SharedSubscriptionRow { members, present, redistribute_after: Some(mut done), .. }) = row else {
        return Ok(());
    };
    let places =
        usize::try_from(transaction.positions_left().saturating_sub(POSITIONS_PER_STEP)).unwrap_or(0);
    let mut room = REDISTRIBUTED_MAX.min(places);
    let mut is_over = true;
    if present > 0 || members == 0 {
        let from = keys::member(tenant, group, Position(done.0 + 1));
        let rows = transaction.scan(&from, &keys::member(tenant, group, Position(u64::MAX)), STEP_ROWS)?;
        is_over = rows.len() < STEP_ROWS;
        transaction.step_rows += rows.len();
        for (member, queue) in rows {
            let queue: QueueRow = decode_row(&member, &queue)?;
            if members == 0 {
                transaction.delete(member);
                transaction.mark(keys::abandoned(tenant, queue.number));
            } else if !drain_member(transaction, tenant, group, &queue, &mut room)? {
                is_over = false;
                break;
            }
            done = queue.number;
        }
    }
    // Read the row again, because choosing a recipient changes it.
    let Some(mut row) = transaction.row::<SharedSubscriptionRow>(key)? else { return Ok(()) };
    row.redistribute_after = (!is_over).then_some(done);
    if !is_over {
        transaction.mark(keys::timer(transaction.time + 1, key));
    }
    if row.members > 0 || !is_over {
        transaction.put(key.to_vec(), &row);
    } else {
        transaction.delete(key.to_vec());
    }
    Ok(())
}

/// Redistributes one member's messages, unless it is connected. Returns `false` if more may remain.
fn drain_member(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    queue: &QueueRow,
    room: &mut usize,
) -> Result<bool, ReadError> {
    if transaction.exists(&keys::connected_member(tenant, group, queue.number))? {
        return Ok(true);
    }
    let begun = in_flight_qos2(transaction, tenant, queue.member())?;
    let most = *room + begun.len();
    let rows = transaction.scan_prefix(keys::queue(tenant, queue.number), most)?;
    let positions: Result<Vec<_>, _> = rows.iter().map(|(key, _)| keys::last_number(key)).collect();
    for position in positions?.into_iter().filter(|position| !begun.contains(position)) {
        if *room == 0 || !transaction.may_copy() {
            return Ok(false);
        }
        *room -= 1;
        move_message(transaction, tenant, group, queue.number, position)?;
    }
    if rows.len() == most {
        return Ok(false);
    }
    if queue.subscribers == 0 {
        transaction.delete(keys::member(tenant, group, queue.number));
    }
    Ok(true)
}

/// Moves a message to the queue of the next member in turn. The message gets a new position, because that
/// member's session may already have read past the old position.
fn move_message(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    group: u64,
    from: Position,
    position: Position,
) -> Result<(), ReadError> {
    let key = keys::message(tenant, position);
    let Some(row) = transaction.get(&key)? else { return Ok(()) };
    let MessageRow { publisher, message, expires, .. } = decode_row(&key, &row)?;
    let message = Bytes::copy_from_slice(message);
    transaction.count_copy(message.len());
    queues::release(transaction, tenant, position, |queued| queued.filter == from)?;
    if let Some(member) = choose(transaction, tenant, group)? {
        let position = transaction.advance();
        let publication = Publication { tenant, publisher, message: &message };
        let admission = QueueRejectionHandling::Moved;
        publishing::enqueue_message(transaction, publication, position, expires, vec![member], admission)?;
    }
    Ok(())
}
