//! Tracks the subscriptions that clients can rely on.

use std::collections::BTreeMap;

use revoq_message_log::{Position, query};
use revoq_rows::MemoryStore;

use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;

/// Subscriptions by session and topic.
#[derive(Debug, Default)]
pub(super) struct ConfirmedSubscriptions(BTreeMap<(Position, u8), TrackedSubscription>);

#[derive(Clone, Copy, Debug)]
struct TrackedSubscription {
    client: usize,
    /// The claim of the last connection that changed the subscription. Observations from an earlier
    /// connection may arrive later.
    claim: Position,
    /// When the SUBACK was sent, or `None` if the client may have unsubscribed.
    since: Option<u64>,
}

impl ConfirmedSubscriptions {
    pub(super) fn record(&mut self, observation: &ObservedMessagingEvent, time: u64) {
        let (key, claim, client, since) = match *observation {
            ObservedMessagingEvent::Subscribed { session, claim, client, topic } => {
                ((session, topic), claim, client, Some(time))
            }
            ObservedMessagingEvent::Unsubscribed { session, claim, client, topic } => {
                ((session, topic), claim, client, None)
            }
            _ => return,
        };
        let known = self.0.entry(key).or_insert(TrackedSubscription { client, claim, since });
        if known.claim <= claim {
            known.claim = claim;
            known.since = since.map(|since| known.since.unwrap_or(since));
        }
    }

    /// Returns the client, topic and start time of each subscription whose session still exists.
    pub(super) fn active(&self, rows: &MemoryStore) -> impl Iterator<Item = (usize, u8, u64)> {
        self.0.iter().filter_map(|((session, topic), known)| {
            let stored =
                query::session(rows, &identities::name(known.client)).expect("in-memory reads cannot fail");
            let goes_on = stored.is_some_and(|stored| stored.number == *session);
            known.since.filter(|_| goes_on).map(|since| (known.client, *topic, since))
        })
    }
}
