//! Reads the messages that are queued for the offline members of a shared subscription.

use revoq_rows::{ReadError, Reader, decode_row};

use super::pages::queue;
use super::{MessageLimits, QueuedMessage, each_with_prefix, formats, message, row};
use crate::records::{DeliveryProgressRow, QueueRow, SharedSubscriptionRow};
use crate::{Position, QueueRef, keys};

/// Returns the first messages that may move to a member without a persistent session, within
/// `messages_max` and about `bytes_max`. There are none while a persistent member is connected, because the
/// log moves them to that member.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn offline_member_messages(
    reader: &dyn Reader,
    tenant: &str,
    group: u64,
    MessageLimits { messages_max, bytes_max }: MessageLimits,
) -> Result<Vec<QueuedMessage>, ReadError> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let shared = row::<SharedSubscriptionRow>(reader, &keys::group(tenant, group))?;
    if shared.is_none_or(|shared| shared.present > 0) || !formats::reassigns_shared_messages(reader)? {
        return Ok(messages);
    }
    each_with_prefix(reader, keys::members(tenant, group), |key, member| {
        let member: QueueRow = decode_row(key, member)?;
        if member.count == member.before {
            return Ok(true);
        }
        let sent = in_flight_qos2(reader, tenant, member.member())?;
        let source = QueueRef { tenant, number: member.number };
        let positions = queue(reader, source, Position::START, messages_max + sent.len())?;
        for position in positions.into_iter().filter(|position| !sent.contains(position)) {
            let Some(queued) = message(reader, tenant, position)? else { continue };
            bytes += queued.message.len();
            messages.push(queued);
            if messages.len() >= messages_max || bytes >= bytes_max {
                return Ok(false);
            }
        }
        Ok(true)
    })?;
    Ok(messages)
}

/// Returns the messages that a member's client may have received with QoS 2. No other member may receive
/// them.
pub(crate) fn in_flight_qos2(
    reader: &dyn Reader,
    tenant: &str,
    member: Option<Position>,
) -> Result<Vec<Position>, ReadError> {
    let Some(session) = member else { return Ok(Vec::new()) };
    let progress = row::<DeliveryProgressRow>(reader, &keys::progress(tenant, session))?;
    let exchanges = progress.into_iter().flat_map(|progress| progress.exchanges);
    let begun = exchanges.filter(|exchange| !exchange.is_at_least_once);
    Ok(begun.filter_map(|exchange| exchange.message).collect())
}
