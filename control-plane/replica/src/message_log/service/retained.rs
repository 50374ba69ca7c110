//! Serves reads of retained messages, whose cost depends on the rows that they visit rather than on their replies.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoq_consensus::StateReader;
use revoq_message_log::Position;
use revoq_message_log::query::{RetainedPage, RetainedScan};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::v1;
use revoq_proto::v1::retained_reply::RetainedMessage;

use super::replies::{PAGE_MESSAGES_MAX, SMALL_READ_MAX, at_most};
use crate::error::Error;

/// The [steps](RetainedScan::run) of one turn, which takes a few milliseconds.
const TURN_STEPS: usize = 2_048;
/// After this time, a read replies with what it has found, so that its broker node sees progress.
const REPLY_AFTER: Duration = Duration::from_secs(2);
/// The maximum number of further filters that one reply covers.
const FURTHER_FILTERS_MAX: usize = 1_000;
/// The most that one read of a batch takes from [`SpareSteps`].
const SPARE_STEPS_PER_READ: usize = 512;

/// A read that has a call of its own.
pub(super) struct RetainedRead {
    request: v1::RetainedRequest,
    /// The scan and the time of its first turn.
    started: Mutex<Option<(RetainedScan, Instant)>>,
}

/// The steps that a tenant's reads in one batch have left for rows that their filters do not match.
pub(super) struct SpareSteps(usize);

impl Default for SpareSteps {
    fn default() -> SpareSteps {
        SpareSteps(TURN_STEPS)
    }
}

impl RetainedRead {
    pub(super) fn new(request: v1::RetainedRequest) -> RetainedRead {
        RetainedRead { request, started: Mutex::default() }
    }

    /// Returns `None` if the read needs another turn, with the same state.
    pub(super) fn take_turn(&self, reader: &StateReader) -> Result<Option<v1::RetainedReply>, Error> {
        let mut started = self.started.lock();
        let (scan, since) = match &mut *started {
            Some(started) => started,
            None => started.insert((scan(&self.request, PAGE_MESSAGES_MAX)?, Instant::now())),
        };
        let mut steps = TURN_STEPS;
        if !scan.run(reader, &mut steps)? && since.elapsed() < REPLY_AFTER {
            scan.pause();
            return Ok(None);
        }
        Ok(Some(reply(scan.take_pages(reader)?, reader)))
    }
}

/// Serves a read that shares its call with others. Returns `None` if it needs a call of its own.
pub(super) fn small(
    reader: &StateReader,
    request: &v1::RetainedRequest,
    SpareSteps(spare): &mut SpareSteps,
) -> Option<v1::RetainedReply> {
    let further = request.further_filters.len();
    if further >= SMALL_READ_MAX {
        return None;
    }
    let mut scan = scan(request, SMALL_READ_MAX).ok()?;
    // A seek and a row for each filter, and a row for each message.
    let needed = 2 * (1 + further) + SMALL_READ_MAX;
    let borrowed = SPARE_STEPS_PER_READ.min(*spare);
    let mut steps = needed + borrowed;
    let is_complete = scan.run(reader, &mut steps).ok()?;
    *spare -= borrowed.saturating_sub(steps);
    let pages = is_complete.then(|| scan.take_pages(reader).ok())??;
    // Later pages need a pinned state.
    Some(reply(pages, reader)).filter(|reply| !has_more(reply, further))
}

/// Whether more pages follow the reply to a request with this many further filters.
pub(super) fn has_more(reply: &v1::RetainedReply, further_filters: usize) -> bool {
    reply.further.len() < further_filters || !reply.further.last().unwrap_or(reply).next.is_empty()
}

fn scan(request: &v1::RetainedRequest, messages_max: usize) -> Result<RetainedScan, Error> {
    let v1::RetainedRequest { tenant, filter, after, further_filters, .. } = request;
    let parse = |filter: &String| {
        filter.parse().map_err(|_| Error::invalid("filter", filter, "it must be a topic filter"))
    };
    let filters = std::iter::once(filter).chain(further_filters.iter().take(FURTHER_FILTERS_MAX));
    let filters: Vec<TopicFilter> = filters.map(parse).collect::<Result<_, _>>()?;
    let topic = (!after.is_empty()).then(|| after.parse::<Topic>()).transpose();
    let topic = topic.map_err(|_| Error::invalid("after", after, "it must be `next` of an earlier reply"))?;
    Ok(RetainedScan::new(tenant, &filters, topic.as_ref(), at_most(request.messages_max, messages_max)))
}

fn reply(pages: Vec<RetainedPage>, reader: &StateReader) -> v1::RetainedReply {
    let mut replies = pages.into_iter().map(|RetainedPage { messages, next }| {
        let messages = messages.into_iter();
        v1::RetainedReply {
            messages: messages
                .map(|(position, message)| RetainedMessage { position: position.0, message: message.into() })
                .collect(),
            next: next.as_ref().map_or_default(ToString::to_string),
            at: Position::end_of(reader.applied()).0,
            further: Vec::new(),
        }
    });
    let first = replies.next().expect("a scan that has run has a page for its first filter");
    v1::RetainedReply { further: replies.collect(), ..first }
}
