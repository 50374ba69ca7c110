//! Builds the replies to reads. Each is limited in bytes, but may exceed its limit by one message.

use prost::Message as _;
use revoq_consensus::StateReader;
use revoq_message_log::query::{
    self, MessageLimits, QueuedMessage, SessionResumeState, StoredRetainedMessage,
};
use revoq_message_log::{Client, Position, SessionRef};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::v1::resume_reply::{Exchange, Subscription};
use revoq_proto::v1::retained_reply::RetainedMessage;
use revoq_proto::v1::small_read::Read;
use revoq_proto::v1::small_reply::Reply;
use revoq_proto::v1::{self, StoredMessage};

use crate::error::Error;

/// The maximum number of messages per page.
const PAGE_MESSAGES_MAX: usize = 1_000;
/// The size in bytes at which a reply is full.
const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// The size limit of the reply when a session is resumed by a broker node of an earlier release, which cannot
/// request further pages.
const UNPAGED_BYTES_MAX: usize = 20 * 1024 * 1024;
/// The maximum number of queries for one page of retained messages, while none matches.
const RETAINED_QUERIES_MAX: usize = 64;
/// The maximum number of further filters that one reply covers.
const FURTHER_FILTERS_MAX: usize = 1_000;
/// The maximum number of filters, and of retained messages, in a read that shares its call with others.
const SMALL_READ_MAX: usize = 16;

pub(super) fn small(reader: &StateReader, request: &v1::SmallReadsRequest) -> v1::SmallReadsReply {
    let mut bytes = 0;
    let replies = request.reads.iter().map(|read| {
        let reply = read.read.as_ref().filter(|_| bytes <= PAGE_BYTES_MAX).and_then(|read| match read {
            Read::Session(request) => resume(reader, request).ok().map(Reply::Session),
            Read::Retained(request) if request.further_filters.len() >= SMALL_READ_MAX => None,
            Read::Retained(request) => {
                retained_within(reader, request, SMALL_READ_MAX, 1).ok().map(Reply::Retained)
            }
        });
        // A result that is left out counts too, which bounds the work of the call.
        bytes += reply.as_ref().map_or(0, Reply::encoded_len);
        let needs_pinning = match (&read.read, &reply) {
            (Some(Read::Retained(request)), Some(Reply::Retained(reply))) => {
                has_more(reply, request.further_filters.len())
            }
            _ => false,
        };
        v1::SmallReply { reply: reply.filter(|_| bytes <= PAGE_BYTES_MAX && !needs_pinning) }
    });
    v1::SmallReadsReply { replies: replies.collect() }
}

/// Whether more pages follow the reply to a request with this many further filters.
pub(super) fn has_more(reply: &v1::RetainedReply, further_filters: usize) -> bool {
    reply.further.len() < further_filters || !reply.further.last().unwrap_or(reply).next.is_empty()
}

pub(super) fn resume(reader: &StateReader, request: &v1::ResumeRequest) -> Result<v1::ResumeReply, Error> {
    let v1::ResumeRequest { tenant, session, device, client_id, is_paged, after, .. } = request;
    let session = SessionRef { tenant, number: Position(*session) };
    let stored = query::session(reader, &Client { tenant, device, id: client_id })?;
    let stored = stored.filter(|stored| stored.number == session.number);
    let stored = stored.ok_or_else(|| Error::NotFound { what: "session", value: client_id.clone() })?;
    if !request.messages.is_empty() {
        return Ok(v1::ResumeReply { messages: messages(reader, request)?, ..Default::default() });
    }
    let bytes_max = if *is_paged { PAGE_BYTES_MAX } else { UNPAGED_BYTES_MAX };
    let (subscriptions, has_more) = query::subscriptions(reader, session, after, bytes_max)?;
    let queues = (after.is_empty() && !has_more).then(|| query::queues_of(&subscriptions));
    let mut reply = v1::ResumeReply {
        next: subscriptions.last().filter(|_| has_more).map_or_default(|last| last.filter.clone()),
        subscriptions: subscriptions.into_iter().map(subscription).collect(),
        streams_opened: stored.streams_opened,
        ..Default::default()
    };
    let is_complete = !after.is_empty() || add_in_flight(reader, session, bytes_max, &mut reply)?;
    if !is_paged && (has_more || !is_complete) {
        let why = "the session is too large for this broker node to resume: upgrade the node";
        return Err(Error::Precondition(why.to_owned()));
    }
    // This floor spares the broker node its first page.
    if let Some(queues) = queues.filter(|queues| queues.len() <= SMALL_READ_MAX && reply.exchanges.is_empty())
        && query::are_drained(reader, tenant, &queues, Position(reply.floor))?
    {
        reply.floor = Position::end_of(reader.applied()).0;
    }
    Ok(reply)
}

/// Adds all in-flight packets to a reply, with as many of their messages as fit. Returns whether all fit.
fn add_in_flight(
    reader: &StateReader,
    session: SessionRef<'_>,
    bytes_max: usize,
    reply: &mut v1::ResumeReply,
) -> Result<bool, Error> {
    let SessionResumeState { received, exchanges, floor, .. } =
        query::in_flight(reader, session.tenant, session.number)?;
    reply.received = received.into_iter().map(u32::from).collect();
    reply.floor = floor.0;
    let mut bytes = reply.encoded_len();
    let mut is_complete = true;
    for revoq_message_log::InFlightMessage { packet_id, message, is_at_least_once } in exchanges {
        let message = match message {
            Some(position) if bytes >= bytes_max => {
                is_complete = false;
                Some(reference(position))
            }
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
    Ok(is_complete)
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
    let mut pages = Vec::with_capacity(request.pages.len());
    let mut bytes = 0;
    for request in &request.pages {
        let next = if bytes < PAGE_BYTES_MAX {
            page(reader, request)?
        } else {
            v1::PageReply { messages: Vec::new(), until: request.after }
        };
        bytes += next.encoded_len();
        pages.push(next);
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
fn at_most(wanted: u32, most: usize) -> usize {
    match usize::try_from(wanted) {
        Ok(0) | Err(_) => most,
        Ok(wanted) => wanted.min(most),
    }
}

pub(super) fn retained(
    reader: &StateReader,
    request: &v1::RetainedRequest,
) -> Result<v1::RetainedReply, Error> {
    retained_within(reader, request, PAGE_MESSAGES_MAX, RETAINED_QUERIES_MAX)
}

fn retained_within(
    reader: &StateReader,
    request: &v1::RetainedRequest,
    limit: usize,
    queries: usize,
) -> Result<v1::RetainedReply, Error> {
    let v1::RetainedRequest { tenant, filter, after, messages_max, further_filters, .. } = request;
    let limit = at_most(*messages_max, limit);
    let mut reply = retained_page(reader, tenant, filter, after, limit, queries)?;
    let mut messages = reply.messages.len();
    let mut bytes = reply.encoded_len();
    for filter in further_filters.iter().take(FURTHER_FILTERS_MAX) {
        let is_incomplete = !reply.further.last().unwrap_or(&reply).next.is_empty();
        if is_incomplete || messages >= limit || bytes >= PAGE_BYTES_MAX / 2 {
            break;
        }
        let further = retained_page(reader, tenant, filter, "", limit - messages, queries)?;
        messages += further.messages.len();
        bytes += further.encoded_len();
        reply.further.push(further);
    }
    Ok(reply)
}

fn retained_page(
    reader: &StateReader,
    tenant: &str,
    filter: &str,
    after: &str,
    limit: usize,
    queries: usize,
) -> Result<v1::RetainedReply, Error> {
    let filter: TopicFilter =
        filter.parse().map_err(|_| Error::invalid("filter", filter, "it must be a topic filter"))?;
    let next = Some(after).filter(|after| !after.is_empty()).map(str::parse::<Topic>).transpose();
    let mut next =
        next.map_err(|_| Error::invalid("after", after, "it must be `next` of an earlier reply"))?;
    let mut found = Vec::new();
    for _ in 0..queries {
        (found, next) = query::retained(reader, tenant, &filter, next.as_ref(), limit)?;
        if !found.is_empty() || next.is_none() {
            break;
        }
    }
    let message = |StoredRetainedMessage { position, message, .. }| RetainedMessage {
        position: position.0,
        message: message.into(),
    };
    Ok(v1::RetainedReply {
        messages: found.into_iter().map(message).collect(),
        next: next.as_ref().map_or_default(ToString::to_string),
        at: Position::end_of(reader.applied()).0,
        further: Vec::new(),
    })
}
