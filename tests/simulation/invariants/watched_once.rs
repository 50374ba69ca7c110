//! A watcher receives each event exactly once and in order, or a snapshot that includes it. Its view matches
//! the reference model.

use std::collections::BTreeMap;

use super::Invariant;
use crate::oracle::{Fact, Scene, Seen, Truth};

#[derive(Debug, Default)]
pub(super) struct WatchedOnce {
    /// For each broker process, the revision up to which it has received every event.
    seen: BTreeMap<u8, u64>,
}

/// Returns the first revision strictly between `after` and `before` that has an event.
fn missed(truth: &Truth, after: u64, before: u64) -> Option<u64> {
    (after + 1..before).find(|index| truth.at(*index).is_some_and(|change| change.has_event))
}

fn follow(truth: &Truth, seen: u64, how: &Seen, revision: u64) -> Result<(), String> {
    let mut last = seen;
    match how {
        Seen::Snapshot if revision < seen => Err(format!("snapshot {revision} after revision {seen}")),
        Seen::Snapshot => Ok(()),
        Seen::Events(events) => {
            for event in events {
                if *event <= last {
                    return Err(format!("event {event} after revision {last}"));
                }
                if let Some(missed) = missed(truth, last, *event) {
                    return Err(format!("event {event} after revision {last}, but missed event {missed}"));
                }
                last = *event;
            }
            Ok(())
        }
        Seen::Progress => match missed(truth, last, revision + 1) {
            Some(missed) => {
                Err(format!("progress up to revision {revision}, but missed event {missed}"))
            }
            None => Ok(()),
        },
    }
}

impl Invariant for WatchedOnce {
    fn name(&self) -> &'static str {
        "watch_order"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        match fact {
            Fact::Began { broker } => {
                self.seen.insert(*broker, 0);
                Ok(())
            }
            Fact::Viewed { broker, view, seen: how } => {
                let revision = view.revision().0;
                let Some(change) = scene.truth.at(revision) else {
                    return Err(format!("broker {broker} received uncommitted revision {revision}"));
                };
                let seen = self.seen.entry(*broker).or_default();
                follow(scene.truth, *seen, how, revision)
                    .map_err(|error| format!("broker {broker} received {error}"))?;
                *seen = revision.max(*seen);
                if change.view != *view {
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
