//! Core: holds fence events back until it is known whether their denials may have missed a certificate.
//!
//! Events leave in order. If a verdict is slow, the events of other tenants overtake, so that no tenant can delay
//! another. The stored cursor stays before the oldest held event, so a new leader repeats the events that have overtaken.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{Millis, Revision};
use revoq_message_log::events::{EVENTS_MAX, EventBody, TenantEvent};
use revoq_rows::ReadError;

/// The number of held events at which tenants that have one get no more. Their later events are *deferred*: they wait
/// in the audit log, and are read again once there is room.
const HELD_MAX: usize = 16_384;

/// How long an event without a verdict holds back the events of other tenants, in milliseconds.
const OVERTAKE_AFTER_MS: u64 = 1_000;

/// Whether the change at each revision is in doubt.
pub(super) type Verdicts = BTreeMap<Revision, bool>;

struct HeldFence {
    revision: Revision,
    event: TenantEvent,
    is_in_doubt: Option<bool>,
}

/// The fence events that are read from the audit log, but not yet published.
#[derive(Default)]
pub(super) struct HeldFences {
    /// In the order in which they were read.
    fences: Vec<HeldFence>,
    /// For each tenant with deferred events, the audit entry before them.
    deferred: BTreeMap<String, u64>,
}

impl HeldFences {
    /// Takes the fence events out of a batch that was read after the audit entry `after`.
    pub(super) fn hold(
        &mut self,
        batch: &mut Vec<TenantEvent>,
        after: u64,
        needs_verdict: impl Fn(Revision) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        let fences = Vec::from_iter(batch.extract_if(.., |event| matches!(event.body, EventBody::Fence(_))));
        for TenantEvent { tenant, .. } in &fences {
            if !self.deferred.contains_key(tenant) && !self.has_room_for(tenant) {
                self.deferred.insert(tenant.clone(), after);
            }
        }
        for event in fences {
            if !self.deferred.contains_key(&event.tenant) {
                self.push(event, &needs_verdict)?;
            }
        }
        Ok(())
    }

    /// Holds the deferred events for which there is room. `read` returns the fence events of the page after an audit
    /// entry, and the entry at which to continue, if any.
    pub(super) fn resume(
        &mut self,
        read: impl Fn(u64) -> Result<(Vec<TenantEvent>, Option<u64>), ReadError>,
        needs_verdict: impl Fn(Revision) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        for (tenant, after) in std::mem::take(&mut self.deferred) {
            let mut next = Some(after);
            while let Some(after) = next.filter(|_| self.has_room_for(&tenant)) {
                let events;
                (events, next) = read(after)?;
                for event in events.into_iter().filter(|event| event.tenant == tenant) {
                    self.push(event, &needs_verdict)?;
                }
            }
            self.deferred.extend(next.map(|after| (tenant, after)));
        }
        Ok(())
    }

    fn push(
        &mut self,
        event: TenantEvent,
        needs_verdict: impl Fn(Revision) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        if let EventBody::Fence(fence) = &event.body {
            let revision = Revision(fence.revision);
            let is_in_doubt = (!needs_verdict(revision)?).then_some(false);
            self.fences.push(HeldFence { revision, event, is_in_doubt });
        }
        Ok(())
    }

    fn has_room_for(&self, tenant: &str) -> bool {
        self.fences.len() < HELD_MAX || self.fences.iter().all(|fence| fence.event.tenant != tenant)
    }

    /// The number of held events.
    pub(super) fn len(&self) -> usize {
        self.fences.len()
    }

    /// Whether no event is held or deferred.
    pub(super) fn is_empty(&self) -> bool {
        self.fences.is_empty() && self.deferred.is_empty()
    }

    pub(super) fn oldest(&self) -> Option<Revision> {
        self.fences.iter().map(|fence| fence.revision).min()
    }

    /// The audit entries that deferred events follow.
    pub(super) fn deferred_after(&self) -> impl Iterator<Item = u64> {
        self.deferred.values().copied()
    }

    /// The revisions that wait for a verdict, by tenant.
    pub(super) fn unevaluated(&self) -> BTreeMap<&str, Vec<Revision>> {
        let mut revisions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for fence in self.fences.iter().filter(|fence| fence.is_in_doubt.is_none()) {
            revisions.entry(fence.event.tenant.as_str()).or_default().push(fence.revision);
        }
        revisions
    }

    pub(super) fn handle_verdicts(&mut self, verdicts: &Verdicts) {
        for fence in &mut self.fences {
            fence.is_in_doubt = fence.is_in_doubt.or(verdicts.get(&fence.revision).copied());
        }
    }

    /// Appends the events that are due to a batch, as far as it has room. Discards those that are in doubt.
    pub(super) fn release(&mut self, batch: &mut Vec<TenantEvent>, now: Millis) {
        let (mut overtaken, mut is_stopped) = (BTreeSet::new(), false);
        for fence in std::mem::take(&mut self.fences) {
            let TenantEvent { tenant, time, .. } = &fence.event;
            is_stopped |= batch.len() == EVENTS_MAX;
            if is_stopped || overtaken.contains(tenant) {
                self.fences.push(fence);
            } else if let Some(is_in_doubt) = fence.is_in_doubt {
                batch.extend((!is_in_doubt).then_some(fence.event));
            } else {
                is_stopped = now.0 < time + OVERTAKE_AFTER_MS;
                overtaken.insert(tenant.clone());
                self.fences.push(fence);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use revoq_message_log::events::CompletedFence;

    use super::*;

    fn event(tenant: &str, revision: u64) -> TenantEvent {
        let fence = CompletedFence { revision, action: "revoke".to_owned(), sessions_cut: 0 };
        TenantEvent { tenant: tenant.to_owned(), time: 0, body: EventBody::Fence(fence) }
    }

    /// Each revision has the audit entry with its number.
    fn hold(held: &mut HeldFences, tenant: &str, revision: u64) {
        held.hold(&mut vec![event(tenant, revision)], revision - 1, |_| Ok(true)).expect("reads nothing");
    }

    fn release(held: &mut HeldFences, verdicts: &[(u64, bool)], now: u64) -> Vec<u64> {
        held.handle_verdicts(
            &verdicts.iter().map(|(revision, verdict)| (Revision(*revision), *verdict)).collect(),
        );
        let mut batch = Vec::new();
        held.release(&mut batch, Millis(now));
        let revision = |event: TenantEvent| match event.body {
            EventBody::Fence(fence) => fence.revision,
            other => panic!("{other:?}"),
        };
        batch.into_iter().map(revision).collect()
    }

    #[test]
    fn a_slow_verdict_holds_back_only_its_own_tenant() {
        let mut held = HeldFences::default();
        for (tenant, revision) in [("large", 1), ("small", 2), ("large", 3), ("small", 4), ("small", 5)] {
            hold(&mut held, tenant, revision);
        }
        let verdicts = [(2, false), (3, false), (4, true), (5, false)];
        assert_eq!(release(&mut held, &verdicts, OVERTAKE_AFTER_MS - 1), [0; 0]);
        assert_eq!(release(&mut held, &[], OVERTAKE_AFTER_MS), [2, 5]);
        assert_eq!(held.oldest(), Some(Revision(1)));
        assert_eq!(held.unevaluated(), [("large", vec![Revision(1)])].into());
        assert_eq!(release(&mut held, &[(1, false)], OVERTAKE_AFTER_MS), [1, 3]);
        assert_eq!(held.oldest(), None);
    }

    #[test]
    fn a_full_queue_leaves_in_order_and_in_batches() {
        let (mut held, mut revisions) = (HeldFences::default(), Vec::new());
        while held.has_room_for("even") {
            revisions.push(revisions.len() as u64 + 1);
            hold(&mut held, ["even", "odd"][revisions.len() % 2], revisions.len() as u64);
        }
        assert_eq!(revisions.len(), HELD_MAX);
        let mut verdicts = Vec::from_iter(revisions.iter().map(|revision| (*revision, false)));
        for expected in revisions.chunks(EVENTS_MAX) {
            assert_eq!(release(&mut held, &std::mem::take(&mut verdicts), OVERTAKE_AFTER_MS), expected);
            assert!(held.has_room_for("even"));
        }
    }

    #[test]
    fn a_tenant_that_fills_the_queue_delays_only_its_own_events() {
        const LAST: u64 = 3 * HELD_MAX as u64;
        let tenant = |revision: u64| if revision.is_multiple_of(1_000) { "small" } else { "large" };
        let resume = |held: &mut HeldFences, last: u64| {
            let read = |after: u64| {
                let end = last.min(after + 100);
                let events = (after + 1..=end).map(|revision| event(tenant(revision), revision));
                Ok((events.collect(), (end < last).then_some(end)))
            };
            held.resume(read, |_| Ok(true)).expect("reads");
            assert!(held.len() <= HELD_MAX + 100);
        };
        let mut held = HeldFences::default();
        for revision in 1..=LAST {
            hold(&mut held, tenant(revision), revision);
            // The second event of each pair is deferred once the queue is full.
            if revision.is_multiple_of(2_000) {
                for small in [revision - 1_000, revision] {
                    resume(&mut held, revision);
                    assert_eq!(release(&mut held, &[(small, false)], OVERTAKE_AFTER_MS), [small]);
                }
            }
        }
        assert_eq!((held.oldest(), held.deferred_after().count()), (Some(Revision(1)), 1));
        let mut published = Vec::new();
        while !held.is_empty() {
            resume(&mut held, LAST);
            let revisions = held.unevaluated().into_values().flatten();
            let verdicts = Vec::from_iter(revisions.map(|revision| (revision.0, false)));
            let batch = release(&mut held, &verdicts, OVERTAKE_AFTER_MS);
            assert!(batch.len() <= EVENTS_MAX);
            published.extend(batch);
        }
        let is_large = |revision: &u64| tenant(*revision) == "large";
        published.retain(is_large);
        assert_eq!(published, Vec::from_iter((1..=LAST).filter(is_large)));
    }
}
