//! Wills, from the moment they fire until they are published or dropped.
//!
//! Whether a client may publish depends on the state of another Raft group, which `apply` must not read. A
//! will that fires therefore becomes *pending*, and the leader commits its decision as a command.

use bytes::{Bytes, BytesMut};
use revoq_message::{ClockEpoch, Message, MonotonicMillis, PublisherStamp};
use revoq_rows::{ReadError, decode_row};

use super::publishing::Publication;
use super::{QueueRejectionHandling, formats, handovers, publishing};
use crate::records::{PendingWillRow, UnconfirmedWillRow, WillAuthor};
use crate::transaction::LogEntryTransaction;
use crate::{Client, ClientKey, Effect, Fingerprint, Outcome, Position, WILLS_MAX, WillDecision, keys};

/// The usual maximum by which an encoded message exceeds [`Message::size`].
const ENCODING_OVERHEAD_BYTES: usize = 32;

/// Returns the client of the session with this key, as the author of a will.
pub(super) fn author(session: &[u8], fingerprints: &[Fingerprint]) -> Result<WillAuthor, ReadError> {
    let Client { device, id, .. } = keys::client(session)?;
    Ok(WillAuthor {
        device: device.to_owned(),
        client_id: id.to_owned(),
        fingerprints: fingerprints.to_vec(),
    })
}

/// The inverse of [`author`].
pub(super) fn session_key(tenant: &str, author: &WillAuthor) -> Vec<u8> {
    keys::session(&Client { tenant, device: &author.device, id: &author.client_id })
}

/// Fires the will of the session with this key.
pub(super) fn fire(
    transaction: &mut LogEntryTransaction<'_>,
    session: &[u8],
    fingerprints: &[Fingerprint],
    will: &[u8],
) -> Result<(), ReadError> {
    fire_as(transaction, keys::tenant(session)?, Some(author(session, fingerprints)?), will)
}

/// Fires a will. It takes one position, whether it is published or becomes pending.
pub(super) fn fire_as(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    author: Option<WillAuthor>,
    will: &[u8],
) -> Result<(), ReadError> {
    let client = author.as_ref().map(|author| session_key(tenant, author));
    if formats::skips_will_authorization(transaction)? {
        return publish(transaction, tenant, client.as_deref(), will);
    }
    if decode(will).is_none() {
        return Ok(());
    }
    let position = transaction.advance();
    let row = PendingWillRow { tenant: tenant.to_owned(), author, message: will.to_vec() };
    if let Some(client) = &client {
        handovers::begin_step(transaction, client, position)?;
    }
    formats::wills::index(transaction, &row, position)?;
    transaction.put(keys::pending_will(position), &row);
    transaction.effects.push(Effect::WillPending(position));
    Ok(())
}

/// Publishes or drops pending wills. Only the first decision on a will counts, because a new leader may
/// repeat its predecessor's decisions.
pub(super) fn decide(
    transaction: &mut LogEntryTransaction<'_>,
    decisions: &[WillDecision],
) -> Result<Outcome, ReadError> {
    if decisions.len() > WILLS_MAX {
        return Ok(Outcome::Unknown);
    }

    for WillDecision { will, is_authorized, presented } in decisions {
        let key = keys::pending_will(*will);
        let Some(row) = transaction.row::<PendingWillRow>(&key)? else { continue };
        transaction.delete(key);
        formats::wills::unindex(transaction, &row, *will)?;
        let client = row.author.as_ref().map(|author| session_key(&row.tenant, author));
        if *is_authorized && let Some(mut message) = decode(&row.message) {
            if let Some(stamped) = presented.and_then(|bits| with_publisher(&row, bits, transaction.time)) {
                message = stamped;
            }
            let position = transaction.advance();
            publish_at(transaction, &row.tenant, client.as_deref(), position, &message)?;
        }
        client.iter().try_for_each(|client| handovers::end_step(transaction, client, *will))?;
    }
    Ok(Outcome::Done)
}

/// Returns the will with its author's identity, if that is known. See [`WillDecision::presented`].
fn with_publisher(will: &PendingWillRow, presented: u8, time: u64) -> Option<Message> {
    let WillAuthor { device, client_id, fingerprints } = will.author.as_ref()?;
    let device = Some(device.as_str()).filter(|name| !name.is_empty());
    let selected = (0..u8::BITS).zip(fingerprints).filter(|(bit, _)| presented & (1 << bit) != 0);
    let credentials = selected.map(|(_, of)| revoq_credentials::Fingerprint(of.0));
    let mut message = Message::decode(&mut Bytes::copy_from_slice(&will.message), ClockEpoch(0)).ok()?;
    PublisherStamp::of_client(device, client_id, credentials)?.apply(&mut message, time);
    Some(message)
}

/// Publishes a will to persistent sessions, and has a broker node publish it to all other subscribers. Its
/// expiry interval begins now (MQTT 5.0 section 3.1.3.2.4). `client` is the session key of its author.
pub(super) fn publish(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    client: Option<&[u8]>,
    will: &[u8],
) -> Result<(), ReadError> {
    let Some(will) = decode(will) else { return Ok(()) };
    let position = transaction.advance();
    publish_at(transaction, tenant, client, position, &will)
}

/// Like [`publish`], for a will or an event whose position is allocated.
pub(super) fn publish_at(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    client: Option<&[u8]>,
    position: Position,
    will: &Message,
) -> Result<(), ReadError> {
    let mut message = BytesMut::with_capacity(will.size() + ENCODING_OVERHEAD_BYTES);
    will.received_at(MonotonicMillis(transaction.time)).encode(ClockEpoch(0), &mut message);
    let message = message.freeze();
    if let Some(parsed) = publishing::parse(&message) {
        let admission = QueueRejectionHandling::BestEffort;
        let publication = Publication { tenant, publisher: Position::START, message: &message };
        publishing::store(transaction, publication, position, &parsed, admission)?;
    }
    client.into_iter().try_for_each(|client| handovers::begin_step(transaction, client, position))?;
    let author = client.map(|client| ClientKey(client.to_vec()));
    let is_ordered = !formats::lacks_handovers(transaction)?;
    let since = transaction.time;
    let stored_author = author.clone().filter(|_| is_ordered);
    let row = UnconfirmedWillRow { tenant, message: &message, since, author: stored_author };
    transaction.put(keys::unconfirmed_will(position), &row);
    transaction.effects.push(Effect::Will { tenant: tenant.to_owned(), author, position, message });
    Ok(())
}

/// Records that a will has reached every broker node.
pub(super) fn confirm(
    transaction: &mut LogEntryTransaction<'_>,
    will: Position,
) -> Result<Outcome, ReadError> {
    let key = keys::unconfirmed_will(will);
    let author =
        transaction.read(&key, |bytes| Ok(decode_row::<UnconfirmedWillRow<'_>>(&key, bytes)?.author))?;
    if let Some(author) = author.flatten() {
        handovers::end_step(transaction, &author.0, will)?;
    }
    transaction.delete(key);
    Ok(Outcome::Done)
}

fn decode(will: &[u8]) -> Option<Message> {
    Message::decode_verbatim(&mut Bytes::copy_from_slice(will), ClockEpoch(0)).ok()
}
