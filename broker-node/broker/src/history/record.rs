//! The history of one client. Times are on the boot clock, except in findings.

use std::borrow::Cow;
use std::net::SocketAddr;

use prost::Message as _;
use revoq_credentials::Cause;
use revoq_proto::v1;

use super::Explanation;
use super::closed::ClosedConnections;
use super::meter::{ClientMeter, Count};

/// The maximum number of events of each kind that a broker node keeps for a client. The oldest is forgotten.
///
/// Each kind has its own limit, so that denials do not displace disconnects.
const EVENTS_PER_KIND_MAX: usize = 8; // limit: diagnostics
/// The maximum length of a text in an event. A shortened text ends in `…`.
const TEXT_BYTES_MAX: usize = 256; // limit: diagnostics
/// The allowance for the allocator and the indexes, for each record, event and finding.
const OVERHEAD_BYTES: usize = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Disconnected,
    Refused,
    Denied,
    Dropped,
    Throttled,
}

impl EventKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            EventKind::Disconnected => "disconnected",
            EventKind::Refused => "refused",
            EventKind::Denied => "denied",
            EventKind::Dropped => "dropped",
            EventKind::Throttled => "throttled",
        }
    }

    fn count(self) -> Option<Count> {
        match self {
            EventKind::Refused => Some(Count::Refusals),
            EventKind::Denied => Some(Count::Denials),
            EventKind::Dropped => Some(Count::Dropped),
            EventKind::Disconnected | EventKind::Throttled => None,
        }
    }
}

/// See [`v1::ClientEvent`].
#[derive(Clone, Copy)]
pub(crate) struct ClientEvent<'a> {
    pub(crate) kind: EventKind,
    pub(crate) reason: &'a str,
    pub(crate) detail: &'a str,
    pub(crate) cause: Option<&'a Cause>,
    pub(crate) topic: &'a str,
    pub(crate) count: u64,
    pub(crate) duration_ms: u64,
    /// Whether the event adds to the client's counters.
    pub(crate) is_metered: bool,
}

impl<'a> ClientEvent<'a> {
    pub(crate) fn new(kind: EventKind, reason: &'a str) -> ClientEvent<'a> {
        ClientEvent {
            kind,
            reason,
            detail: "",
            cause: None,
            topic: "",
            count: 1,
            duration_ms: 0,
            is_metered: true,
        }
    }

    /// Sets the detail and its cause.
    pub(crate) fn because(self, why: Option<&'a Explanation>) -> ClientEvent<'a> {
        why.map_or(self, |why| ClientEvent { detail: &why.text, cause: Some(&why.cause), ..self })
    }
}

/// An event with its repeats.
struct StoredEvent {
    kind: EventKind,
    /// The reason, the detail and the topic.
    texts: [Box<str>; 3],
    /// Encoded, which takes the least memory. Empty if there is none.
    cause: Box<[u8]>,
    client_id: Box<str>,
    address: SocketAddr,
    count: u64,
    first: u64,
    last: u64,
    duration_ms: u64,
}

#[derive(Default)]
pub(crate) struct ClientRecord {
    /// `None` for the record of a certificate.
    pub(crate) name: Option<v1::ClientName>,
    /// Excludes the traffic of open connections.
    pub(crate) meter: ClientMeter,
    /// At most one of each kind.
    pub(crate) findings: Vec<v1::Finding>,
    pub(crate) closed: ClosedConnections,
    /// The least recent first.
    events: Vec<StoredEvent>,
}

impl ClientRecord {
    pub(super) fn new(name: Option<v1::ClientName>) -> ClientRecord {
        ClientRecord { name, ..ClientRecord::default() }
    }

    pub(super) fn add(&mut self, now: u64, event: ClientEvent<'_>, client_id: &str, address: SocketAddr) {
        let ClientEvent { kind, count, duration_ms, .. } = event;
        if let Some(counted) = kind.count().filter(|_| event.is_metered) {
            self.meter.add(now, counted, count);
        }
        let texts = [event.reason, event.detail, event.topic].map(clip);
        // A clone differs from the original only in its address.
        let is_repeat = |stored: &StoredEvent| {
            stored.kind == kind
                && stored.texts.iter().zip(&texts).all(|(stored, new)| **stored == **new)
                && stored.address.ip() == address.ip()
        };
        let earlier = self.events.iter().position(is_repeat).map(|index| self.events.remove(index));
        let (texts, count, first) = match earlier {
            Some(earlier) => (earlier.texts, earlier.count + count, earlier.first),
            None => (texts.map(Into::into), count, now),
        };
        let mut same_kind = (0..self.events.len()).rev().filter(|index| self.events[*index].kind == kind);
        if let Some(oldest) = same_kind.nth(EVENTS_PER_KIND_MAX - 1) {
            self.events.remove(oldest);
        }
        let client_id = clip(client_id).into();
        self.events.reserve_exact(1);
        self.events.push(StoredEvent {
            kind,
            texts,
            cause: event.cause.map_or_default(|cause| v1::Cause::from(cause).encode_to_vec()).into(),
            client_id,
            address,
            count,
            first,
            last: now,
            duration_ms,
        });
    }

    /// Forgets the oldest event that has a later one of its kind. Returns whether there was one.
    pub(super) fn shrink(&mut self) -> bool {
        let has_later = |index: &usize| {
            self.events[index + 1..].iter().any(|later| later.kind == self.events[*index].kind)
        };
        let Some(index) = (0..self.events.len()).find(has_later) else { return false };
        self.events.remove(index);
        self.events.shrink_to_fit();
        true
    }

    /// Returns the events, newest first. Adding `epoch` to a boot time gives cluster time.
    pub(crate) fn events(&self, epoch: u64) -> impl Iterator<Item = v1::ClientEvent> {
        self.events.iter().rev().map(move |event| {
            let [reason, detail, topic] = event.texts.clone().map(String::from);
            v1::ClientEvent {
                kind: event.kind.name().to_owned(),
                reason,
                detail,
                topic,
                count: event.count,
                first_ms: epoch + event.first,
                last_ms: epoch + event.last,
                client_id: event.client_id.to_string(),
                address: event.address.to_string(),
                node_name: String::new(),
                duration_ms: event.duration_ms,
                typed_cause: v1::Cause::decode(&*event.cause).ok().filter(|_| !event.cause.is_empty()),
            }
        })
    }

    /// Estimates the record's memory.
    pub(super) fn bytes(&self) -> usize {
        let texts = |event: &StoredEvent| event.texts.iter().map(|text| text.len()).sum::<usize>();
        let events = self
            .events
            .iter()
            .map(|event| size_of_val(event) + texts(event) + event.cause.len() + event.client_id.len());
        let findings =
            self.findings.iter().map(|finding| size_of_val(finding) + prost::Message::encoded_len(finding));
        let own = size_of_val(self)
            + self.closed.bytes()
            + self.name.as_ref().map_or(0, prost::Message::encoded_len);
        events.chain(findings).chain([own]).map(|bytes| bytes + OVERHEAD_BYTES).sum()
    }
}

/// Shortens a long text, and marks it as shortened.
pub(super) fn clip(text: &str) -> Cow<'_, str> {
    if text.len() <= TEXT_BYTES_MAX {
        return text.into();
    }
    format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).into()
}
