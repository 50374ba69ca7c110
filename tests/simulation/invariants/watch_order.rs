//! A watcher receives each event exactly once and in order, or a snapshot that includes it. Its view matches
//! the reference model.

use std::collections::BTreeMap;

use super::Invariant;
use crate::oracle::{InvariantContext, ObservedClusterEvent, ReferenceModel, ViewUpdate};

#[derive(Debug, Default)]
pub(super) struct WatchOrderInvariant {
    /// For each broker process, the revision up to which it has received every event.
    seen: BTreeMap<u8, u64>,
}

/// Returns the first revision strictly between `after` and `before` that has an event.
fn missed(reference: &ReferenceModel, after: u64, before: u64) -> Option<u64> {
    (after + 1..before).find(|index| reference.at(*index).is_some_and(|change| change.has_event))
}

fn check_update(
    reference: &ReferenceModel,
    seen: u64,
    how: &ViewUpdate,
    revision: u64,
) -> Result<(), String> {
    let mut last = seen;
    match how {
        ViewUpdate::Snapshot if revision < seen => Err(format!("snapshot {revision} after revision {seen}")),
        ViewUpdate::Snapshot => Ok(()),
        ViewUpdate::Events(events) => {
            for event in events {
                if *event <= last {
                    return Err(format!("event {event} after revision {last}"));
                }
                if let Some(missed) = missed(reference, last, *event) {
                    return Err(format!("event {event} after revision {last}, but missed event {missed}"));
                }
                last = *event;
            }
            Ok(())
        }
        ViewUpdate::Progress => match missed(reference, last, revision + 1) {
            Some(missed) => Err(format!("progress up to revision {revision}, but missed event {missed}")),
            None => Ok(()),
        },
    }
}

impl Invariant for WatchOrderInvariant {
    fn name(&self) -> &'static str {
        "watch_order"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedClusterEvent::BrokerStarted { broker } => {
                self.seen.insert(*broker, 0);
                Ok(())
            }
            ObservedClusterEvent::ViewUpdated { broker, view, seen: how } => {
                let revision = view.revision().0;
                let Some(change) = context.reference.at(revision) else {
                    return Err(format!("broker {broker} received uncommitted revision {revision}"));
                };
                let seen = self.seen.entry(*broker).or_default();
                check_update(context.reference, *seen, how, revision)
                    .map_err(|error| format!("broker {broker} received {error}"))?;
                *seen = revision.max(*seen);
                if change.view != **view {
                    return Err(format!(
                        "the view of broker {broker} at {revision} differs from the reference model"
                    ));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
