//! The open traces of this node. Replicas poll them, and a trace that is not polled closes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use revoq_credentials::policy::AddressRange;
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;

use super::ClientIdentity;
use super::record::clip;

const TRACES_MAX: usize = 160;
/// The events that a broker node holds for a trace between two polls. Further ones are skipped, and the trace
/// says how many.
const EVENTS_MAX: usize = 128; // limit: diagnostics
/// This outlasts a poll that waits for an unresponsive node.
const POLL_TIMEOUT_MS: u64 = 6_000;

#[derive(Default)]
pub(crate) struct TraceRegistry {
    /// 0 while no trace is open. Otherwise it changes whenever a trace opens or closes.
    version: AtomicU32,
    /// The traces by ID, and the last version.
    open: Mutex<(HashMap<u64, OpenTrace>, u32)>,
}

#[derive(Default)]
struct OpenTrace {
    request: v1::TraceRequest,
    keys: Vec<ClientKey>,
    addresses: Option<AddressRange>,
    with_payloads: bool,
    polled: u64,
    /// Their times are on the boot clock.
    events: Vec<v1::TraceEvent>,
    events_count: u64,
}

impl OpenTrace {
    fn matches(&self, client: &ClientIdentity<'_>) -> bool {
        let v1::TraceRequest { tenant, client_id, .. } = &self.request;
        let is_visible = tenant.is_empty() || client.tenant.is_some_and(|own| own.as_str() == tenant);
        let is_named =
            !client_id.is_empty() && [client.client_id, client.real_id].contains(&client_id.as_str());
        client.key.is_some_and(|key| self.keys.contains(&key))
            || (is_visible
                && (is_named || self.addresses.is_some_and(|range| range.contains(client.address.ip()))))
    }
}

impl TraceRegistry {
    #[inline]
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::Acquire)
    }

    /// Opens a trace or keeps it open. Returns its new events and the number of all, or `None` at the limit.
    pub(crate) fn poll(&self, wanted: v1::inquiry::Trace, now: u64) -> Option<(Vec<v1::TraceEvent>, u64)> {
        self.change(|open| {
            if open.len() >= TRACES_MAX && !open.contains_key(&wanted.id) {
                return None;
            }
            let trace = open.entry(wanted.id).or_insert_with(|| {
                let request = wanted.request.unwrap_or_default();
                let keys = ClientKey::split(&wanted.keys).collect();
                OpenTrace { addresses: request.address.parse().ok(), request, keys, ..OpenTrace::default() }
            });
            trace.polled = now;
            trace.with_payloads = wanted.with_payloads;
            Some((std::mem::take(&mut trace.events), trace.events_count))
        })
    }

    /// Calls `each` with the traces of a client, after closing those that nobody polls.
    fn matching(&self, client: &ClientIdentity<'_>, now: u64, each: impl FnMut(&mut OpenTrace)) {
        if self.version() != 0 {
            self.close_abandoned(now);
            self.open.lock().0.values_mut().filter(|trace| trace.matches(client)).for_each(each);
        }
    }

    pub(crate) fn close_abandoned(&self, now: u64) {
        self.change(|open| open.retain(|_, trace| now < trace.polled + POLL_TIMEOUT_MS));
    }

    pub(crate) fn is_traced(&self, client: &ClientIdentity<'_>, now: u64) -> bool {
        let mut is_traced = false;
        self.matching(client, now, |_| is_traced = true);
        is_traced
    }

    /// Adds an event to the client's traces. `describe` returns its text and payload. It may decode a large packet, so
    /// it is called at most once, and not while other clients wait for the traces.
    pub(crate) fn add(
        &self,
        client: &ClientIdentity<'_>,
        now: u64,
        kind: &str,
        describe: &dyn Fn() -> (String, Bytes),
    ) {
        let mut has_room = false;
        self.matching(client, now, |trace| has_room |= trace.events.len() < EVENTS_MAX);
        let described = has_room.then(describe);
        self.matching(client, now, |trace| {
            trace.events_count += 1;
            if let Some((text, payload)) = described.as_ref().filter(|_| trace.events.len() < EVENTS_MAX) {
                trace.events.push(v1::TraceEvent {
                    time_ms: now,
                    node_name: String::new(),
                    address: client.address.to_string(),
                    tenant: client.tenant.map_or_default(ToString::to_string),
                    device: client.device.map_or_default(ToString::to_string),
                    client_id: clip(client.client_id).into(),
                    kind: kind.to_owned(),
                    text: text.clone(),
                    payload: if trace.with_payloads { payload.clone() } else { Bytes::new() },
                });
            }
        });
    }

    pub(crate) fn count_skipped(&self, client: &ClientIdentity<'_>, now: u64, events: u64) {
        self.matching(client, now, |trace| trace.events_count += events);
    }

    fn change<T>(&self, change: impl FnOnce(&mut HashMap<u64, OpenTrace>) -> T) -> T {
        let (open, version) = &mut *self.open.lock();
        let before = open.len();
        let result = change(open);
        if open.len() != before {
            *version = version.wrapping_add(1).max(1);
            self.version.store(if open.is_empty() { 0 } else { *version }, Ordering::Release);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_described_once_for_any_number_of_traces() {
        for count in [16, 160] {
            let traces = TraceRegistry::default();
            for id in 0..count {
                let request = v1::TraceRequest { client_id: "one".into(), ..Default::default() };
                traces.poll(v1::inquiry::Trace { id, request: Some(request), ..Default::default() }, 0);
            }
            let address = ([127, 0, 0, 1], 1).into();
            let client = ClientIdentity {
                key: None,
                tenant: None,
                device: None,
                client_id: "one",
                real_id: "",
                address,
            };
            let calls = std::cell::Cell::new(0);
            let describe = || {
                calls.set(calls.get() + 1);
                Default::default()
            };
            (0..2 * EVENTS_MAX).for_each(|_| traces.add(&client, 1, "received", &describe));
            assert_eq!(calls.get(), EVENTS_MAX);
        }
    }

    #[test]
    fn traces_are_bounded_and_close_unless_they_are_polled() {
        let traces = TraceRegistry::default();
        let poll = |id, tenant: &str| {
            let request = v1::TraceRequest {
                tenant: tenant.into(),
                address: "127.0.0.0/8".into(),
                ..Default::default()
            };
            let wanted = v1::inquiry::Trace { id, request: Some(request), ..Default::default() };
            traces.poll(wanted, 0).map(|(events, count)| (events.len(), count))
        };
        poll(0, "acme");
        assert_eq!((0..1_000).filter_map(|id| poll(id, "")).count(), TRACES_MAX);
        let address = ([127, 0, 0, 1], 1).into();
        let unknown =
            ClientIdentity { key: None, tenant: None, device: None, client_id: "", real_id: "", address };
        (0..200).for_each(|_| traces.add(&unknown, 1, "decision", &Default::default));
        assert_eq!([poll(0, "acme"), poll(1, "")], [Some((0, 0)), Some((EVENTS_MAX, 200))]);
        assert!(!traces.is_traced(&unknown, POLL_TIMEOUT_MS) && traces.version() == 0);
    }
}
