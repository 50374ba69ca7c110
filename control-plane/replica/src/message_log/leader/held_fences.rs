//! Core: holds fence events back until it is known whether their denials may have missed a certificate.
//!
//! Events leave in order. If a verdict is slow, the events of other tenants overtake, so that no tenant can delay
//! another. The stored cursor stays before the oldest held event, so a new leader repeats the events that have overtaken.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{Millis, Revision};
use revoq_message_log::events::{EVENTS_MAX, EventBody, TenantEvent};
use revoq_rows::ReadError;

/// The maximum number of held events, apart from those of the last batch. Later ones wait in the audit log.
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

/// The fence events that are read from the audit log, but not yet published, oldest first.
#[derive(Default)]
pub(super) struct HeldFences(Vec<HeldFence>);

impl HeldFences {
    /// Takes the fence events out of a batch.
    pub(super) fn hold(
        &mut self,
        batch: &mut Vec<TenantEvent>,
        needs_verdict: impl Fn(Revision) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        for event in std::mem::take(batch) {
            let EventBody::Fence(fence) = &event.body else {
                batch.push(event);
                continue;
            };
            let revision = Revision(fence.revision);
            self.0.push(HeldFence {
                revision,
                event,
                is_in_doubt: (!needs_verdict(revision)?).then_some(false),
            });
        }
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= HELD_MAX
    }

    pub(super) fn oldest(&self) -> Option<Revision> {
        self.0.first().map(|fence| fence.revision)
    }

    /// The revisions that wait for a verdict, by tenant.
    pub(super) fn unevaluated(&self) -> BTreeMap<&str, Vec<Revision>> {
        let mut revisions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for fence in self.0.iter().filter(|fence| fence.is_in_doubt.is_none()) {
            revisions.entry(fence.event.tenant.as_str()).or_default().push(fence.revision);
        }
        revisions
    }

    pub(super) fn handle_verdicts(&mut self, verdicts: &Verdicts) {
        for fence in &mut self.0 {
            fence.is_in_doubt = fence.is_in_doubt.or(verdicts.get(&fence.revision).copied());
        }
    }

    /// Appends the events that are due to a batch, as far as it has room. Discards those that are in doubt.
    pub(super) fn release(&mut self, batch: &mut Vec<TenantEvent>, now: Millis) {
        let (mut overtaken, mut is_stopped) = (BTreeSet::new(), false);
        for fence in std::mem::take(&mut self.0) {
            let TenantEvent { tenant, time, .. } = &fence.event;
            is_stopped |= batch.len() == EVENTS_MAX;
            if is_stopped || overtaken.contains(tenant) {
                self.0.push(fence);
            } else if let Some(is_in_doubt) = fence.is_in_doubt {
                batch.extend((!is_in_doubt).then_some(fence.event));
            } else {
                is_stopped = now.0 < time + OVERTAKE_AFTER_MS;
                overtaken.insert(tenant.clone());
                self.0.push(fence);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use revoq_message_log::events::CompletedFence;

    use super::*;

    fn hold(held: &mut HeldFences, tenant: &str, revision: u64) {
        let fence = CompletedFence { revision, action: "revoke".to_owned(), sessions_cut: 0 };
        let event = TenantEvent { tenant: tenant.to_owned(), time: 0, body: EventBody::Fence(fence) };
        held.hold(&mut vec![event], |_| Ok(true)).expect("reads nothing");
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
        while !held.is_full() {
            revisions.push(revisions.len() as u64);
            hold(&mut held, ["even", "odd"][revisions.len() % 2], revisions.len() as u64 - 1);
        }
        assert_eq!(revisions.len(), HELD_MAX);
        let mut verdicts = Vec::from_iter(revisions.iter().map(|revision| (*revision, false)));
        for expected in revisions.chunks(EVENTS_MAX) {
            assert_eq!(release(&mut held, &std::mem::take(&mut verdicts), OVERTAKE_AFTER_MS), expected);
            assert!(!held.is_full());
        }
    }
}
