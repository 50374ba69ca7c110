//! Reports a client's subscriptions and queue to administrators.

use std::sync::atomic::Ordering;

use revoq_proto::v1::SessionActivity;
use revoq_proto::v1::session_activity::Subscription;

use super::{AcceptedClient, MqttConnection};
use crate::registry::Inspection;

/// The maximum number of subscriptions that are listed for a connection. The others are only counted.
const SUBSCRIPTIONS_LISTED_MAX: usize = 100; // limit: console
/// The maximum total size of the listed filters.
const FILTER_BYTES_LISTED_MAX: usize = 4 * 1024;

impl MqttConnection {
    #[inline]
    pub(super) fn respond_to_inspections(&self) {
        if let Some(client) = &self.accepted
            && client.registered.entry().inspections.is_pending()
        {
            client.registered.entry().inspections.respond(|levels| Inspection {
                activity: self.activity(client),
                unacknowledged: self.session.awaited_acknowledgements(),
                has_filter_below: levels.is_some_and(|levels| client.subscriptions.has_filter_below(levels)),
            });
        }
    }

    #[cold]
    fn activity(&self, client: &AcceptedClient) -> SessionActivity {
        let entry = client.registered.entry();
        let all = client.subscriptions.all();
        let listed = all.iter().take(SUBSCRIPTIONS_LISTED_MAX).scan(0, |bytes, subscription| {
            let filter = subscription.filter.to_string();
            let qos = subscription.terms.options.qos as u32;
            *bytes += filter.len();
            (*bytes <= FILTER_BYTES_LISTED_MAX).then_some(Subscription { filter, qos })
        });
        SessionActivity {
            subscriptions: listed.collect(),
            subscriptions_count: all.len() as u64,
            queued: self.session.queue_len() as u64,
            dropped: entry.dropped.load(Ordering::Relaxed),
            is_persistent: entry.is_persistent,
        }
    }
}
