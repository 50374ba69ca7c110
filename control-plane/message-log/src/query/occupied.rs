//! Finds the filters whose queues hold messages. In a large fleet, most queues are empty.

use std::collections::BTreeSet;

use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::{each_with_prefix, row};
use crate::records::{FilterShapesRow, QueueRow, SubscriptionRow};
use crate::{Position, keys};

/// If more than one in this many queues is occupied, reading all filters in order is cheaper than seeking.
const SPARSE_DIVISOR: u64 = 16;

/// Calls `each` with the key and row of every filter whose queue holds a message, and possibly of others.
pub(super) fn each_filter(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(&[u8], QueueRow) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let Some(mut queues) = few_occupied_queues(reader, tenant)? else {
        return each_with_prefix(reader, keys::filters(tenant), |key, bytes| {
            each(key, decode_row(key, bytes)?).map(|()| true)
        });
    };
    while let Some(queue) = queues.pop_first() {
        // Only a subscription leads from a queue's number to its filter. Other kinds of queue have no entry here.
        let Some((subscriber, _)) = reader.scan_prefix(keys::subscribers(tenant, queue), 1)?.pop() else {
            continue;
        };
        let below = keys::subscriptions(tenant, keys::last_number(&subscriber)?);
        let skip = below.len();
        each_with_prefix(reader, below, |key, bytes| {
            let SubscriptionRow { filter, group, .. } = decode_row(key, bytes)?;
            if group.is_none() && filter.is_some_and(|number| number == queue || queues.remove(&number)) {
                let key = keys::filter(tenant, &String::from_utf8_lossy(&key[skip..]));
                row(reader, &key)?.map(|row| each(&key, row)).transpose()?;
            }
            Ok(true)
        })?;
    }
    Ok(())
}

/// Returns the numbers of the queues that hold messages, or `None` if they are a large part of all.
fn few_occupied_queues(reader: &dyn Reader, tenant: &str) -> Result<Option<BTreeSet<Position>>, ReadError> {
    let FilterShapesRow { shapes } = row(reader, &keys::shapes(tenant))?.unwrap_or_default();
    let filters: u64 = shapes.iter().map(|(_, count)| count).sum();
    let (mut from, to) = prefix(keys::all_queued(tenant));
    let mut queues = BTreeSet::new();
    for _ in 0..=filters.div_ceil(SPARSE_DIVISOR) {
        let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() else { return Ok(Some(queues)) };
        let queue = keys::queue_of_entry(&key)?;
        queues.insert(queue);
        from = prefix(keys::queue(tenant, queue)).1;
    }
    Ok(None)
}
