//! Builds the replies to reads. Each is limited in bytes, but may exceed its limit by one message.

use std::collections::BTreeMap;

use prost::Message as _;
use revoq_consensus::StateReader;
use revoq_message_log::query::{self, MessageLimits, QueuedMessage, SessionResumeState};
use revoq_message_log::{Client, Position, SessionRef};
use revoq_proto::v1::resume_reply::{Exchange, Subscription};
use revoq_proto::v1::small_read::Read;
use revoq_proto::v1::small_reply::Reply;
use revoq_proto::v1::{self, StoredMessage};

use super::retained::{self, SpareSteps};
use crate::error::Error;

/// The maximum number of messages per page.
pub(super) const PAGE_MESSAGES_MAX: usize = 1_000;
/// The size in bytes at which a reply is full.
const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// The size at which a session's subscriptions and in-flight messages continue in a call of their own, if its read shares a
/// call with others.
const SMALL_SESSION_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of filters, and of retained messages, in a read that shares its call with others.
pub(super) const SMALL_READ_MAX: usize = 16;

pub(super) fn small(reader: &StateReader, request: &v1::SmallReadsRequest) -> v1::SmallReadsReply {
    let mut replies = vec![v1::SmallReply::default(); request.reads.len()];
    let mut spare = BTreeMap::<_, SpareSteps>::new();
    let mut bytes = 0;
    for index in in_turns(request.reads.iter().map(tenant)) {
        let reply = request.reads[index].read.as_ref().and_then(|read| match read {
            Read::Session(request) => {
                resume_within(reader, request, SMALL_SESSION_BYTES_MAX).ok().map(Reply::Session)
            }
            Read::Retained(request) => {
                retained::small(reader, request, spare.entry(&request.tenant).or_default())
                    .map(Reply::Retained)
            }
        });
        bytes += reply.as_ref().map_or(0, Reply::encoded_len);
        if bytes > PAGE_BYTES_MAX {
            break;
        }
        replies[index].reply = reply;
    }
    v1::SmallReadsReply { replies }
}

pub(super) fn tenant(read: &v1::SmallRead) -> &str {
    match &read.read {
        Some(Read::Session(request)) => &request.tenant,
        Some(Read::Retained(request)) => &request.tenant,
        None => "",
    }
}

/// Returns the indexes of a batch's reads such that their tenants take turns, and one tenant cannot fill the reply.
fn in_turns<'a>(tenants: impl Iterator<Item = &'a str>) -> impl Iterator<Item = usize> {
    let mut reads = BTreeMap::<_, usize>::new();
    let rounds = tenants.map(|tenant| *reads.entry(tenant).and_modify(|earlier| *earlier += 1).or_default());
    let mut order: Vec<_> = rounds.zip(0..).collect();
    order.sort_unstable();
    order.into_iter().map(|(_, index)| index)
}

pub(super) fn resume(reader: &StateReader, request: &v1::ResumeRequest) -> Result<v1::ResumeReply, Error> {
    resume_within(reader, request, PAGE_BYTES_MAX)
}

fn resume_within(
    reader: &StateReader,
    request: &v1::ResumeRequest,
    bytes_max: usize,
) -> Result<v1::ResumeReply, Error> {
    let v1::ResumeRequest { tenant, session, device, client_id, after, .. } = request;
    let session = SessionRef { tenant, number: Position(*session) };
    let stored = query::session(reader, &Client { tenant, device, id: client_id })?;
    let stored = stored.filter(|stored| stored.number == session.number);
    let stored =
        stored.ok_or_else(|| Error::NotFound { what: "session".into(), value: client_id.clone() })?;
    if !request.messages.is_empty() {
        return Ok(v1::ResumeReply { messages: messages(reader, request)?, ..Default::default() });
    }
    let (subscriptions, has_more) = query::subscriptions(reader, session, after, bytes_max)?;
    let queues = (after.is_empty() && !has_more).then(|| query::queues_of(&subscriptions));
    let mut reply = v1::ResumeReply {
        next: subscriptions.last().filter(|_| has_more).map_or_default(|last| last.filter.clone()),
        subscriptions: subscriptions.into_iter().map(subscription).collect(),
        streams_opened: stored.streams_opened,
        ..Default::default()
    };
    if after.is_empty() {
        add_in_flight(reader, session, bytes_max, &mut reply)?;
    }
    // This floor spares the broker node its first page.
    if let Some(queues) = queues.filter(|queues| queues.len() <= SMALL_READ_MAX && reply.exchanges.is_empty())
        && query::are_drained(reader, tenant, &queues, Position(reply.floor))?
    {
        reply.floor = Position::end_of(reader.applied()).0;
    }
    Ok(reply)
}

/// Adds all in-flight packets to a reply, with as many of their messages as fit.
fn add_in_flight(
    reader: &StateReader,
    session: SessionRef<'_>,
    bytes_max: usize,
    reply: &mut v1::ResumeReply,
) -> Result<(), Error> {
    let SessionResumeState { received, exchanges, floor, .. } =
        query::in_flight(reader, session.tenant, session.number)?;
    reply.received = received.into_iter().map(u32::from).collect();
    reply.floor = floor.0;
    let mut bytes = reply.encoded_len();
    for revoq_message_log::InFlightMessage { packet_id, message, is_at_least_once } in exchanges {
        let message = match message {
            Some(position) if bytes >= bytes_max => Some(reference(position)),
            Some(position) => in_flight_message(reader, session, position)?,
            None => None,
        };
        bytes += message.as_ref().map_or(0, StoredMessage::encoded_len);
        // If a message is gone, PUBREL frees its packet identifier whether or not the client received the
        // message. QoS 1 has no PUBREL.
        if message.is_some() || !is_at_least_once {
            reply.exchanges.push(Exchange { packet_id: packet_id.into(), message, is_at_least_once });
        }
    }
    Ok(())
}

/// Reads the requested in-flight messages in order, until the page is full.
fn messages(reader: &StateReader, request: &v1::ResumeRequest) -> Result<Vec<StoredMessage>, Error> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let session = SessionRef { tenant: &request.tenant, number: Position(request.session) };
    for position in request.messages.iter().copied().map(Position) {
        let message = in_flight_message(reader, session, position)?;
        let message = message.unwrap_or_else(|| reference(position));
        bytes += message.encoded_len();
        messages.push(message);
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    Ok(messages)
}

fn in_flight_message(
    reader: &StateReader,
    session: SessionRef<'_>,
    position: Position,
) -> Result<Option<StoredMessage>, Error> {
    Ok(match query::in_flight_copy(reader, session, position)? {
        Some(copy) => Some(StoredMessage { message: copy.into(), is_delivery: true, ..reference(position) }),
        None => query::message(reader, session.tenant, position)?.map(stored_message),
    })
}

fn subscription(
    query::Subscription { filter, number, terms, reads_after, .. }: query::Subscription,
) -> Subscription {
    Subscription { filter, queue: number.unwrap_or_default().0, terms: terms.into(), reads_after }
}

/// Returns a reference to a message: its position without its contents.
fn reference(position: Position) -> StoredMessage {
    StoredMessage { position: position.0, ..StoredMessage::default() }
}

fn stored_message(waiting: QueuedMessage) -> StoredMessage {
    let QueuedMessage { position, publisher, filters, message, is_retained } = waiting;
    let queues = filters.into_iter().map(|filter| filter.0).collect();
    StoredMessage {
        position: position.0,
        publisher: publisher.0,
        queues,
        message: message.into(),
        is_retained,
        is_delivery: false,
    }
}

pub(super) fn pages(reader: &StateReader, request: &v1::PagesRequest) -> Result<v1::PagesReply, Error> {
    let empty = |request: &v1::PageRequest| v1::PageReply { messages: Vec::new(), until: request.after };
    let mut pages: Vec<_> = request.pages.iter().map(empty).collect();
    let mut bytes = 0;
    for index in in_turns(request.pages.iter().map(|page| page.tenant.as_str())) {
        pages[index] = page(reader, &request.pages[index])?;
        bytes += pages[index].encoded_len();
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    Ok(v1::PagesReply { pages })
}

fn page(reader: &StateReader, request: &v1::PageRequest) -> Result<v1::PageReply, Error> {
    let v1::PageRequest { tenant, session, after, messages_max, bytes_max, .. } = request;
    let most = MessageLimits {
        messages_max: at_most(*messages_max, PAGE_MESSAGES_MAX),
        bytes_max: at_most(*bytes_max, PAGE_BYTES_MAX),
    };
    if let Some(group) = request.group {
        let messages = query::offline_member_messages(reader, tenant, group, most)?;
        return Ok(v1::PageReply { messages: messages.into_iter().map(stored_message).collect(), until: 0 });
    }
    let session = SessionRef { tenant, number: Position(*session) };
    let page = query::page(reader, session, Position(*after), reader.applied(), most)?;
    let messages = page.messages.into_iter().map(stored_message).collect();
    Ok(v1::PageReply { messages, until: page.until.0 })
}

/// Clamps a requested limit to the maximum. A request of 0 selects the maximum.
pub(super) fn at_most(wanted: u32, most: usize) -> usize {
    match usize::try_from(wanted) {
        Ok(0) | Err(_) => most,
        Ok(wanted) => wanted.min(most),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenants_of_a_batch_take_turns() {
        assert_eq!(Vec::from_iter(in_turns(["a", "a", "a", "b", "c", "b"].into_iter())), [0, 3, 4, 1, 5, 2]);
    }
}
