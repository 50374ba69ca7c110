//! Adds a connection's traffic, denials, drops and end to its client's history.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use revoq_credentials::Cause;
use revoq_mqtt::{QoS, TopicFilter};
use revoq_proto::diagnostics::THROTTLED_BY;
use revoq_session::{LimitCounters, Message, PacketTraffic};

use super::{AcceptedClient, MqttServer};
use crate::access::ClientRights;
use crate::clock;
use crate::history::{ClientEvent, ClosedConnection, Count, EndedConnection, EventKind, Explanation};
use crate::registry::ConnectionEntry;
use crate::sessions::SubscriptionLimit;

/// Only connections shorter than this are signs of flapping, or of a fight over a client ID.
const SHORT_MS: u64 = 60_000;
/// A rate limit explains a disconnect for this long after it last paused the client, in seconds.
const THROTTLED_S: u64 = 5;

impl AcceptedClient {
    #[inline]
    pub(super) fn count_traffic(&self, now: u64, packets: PacketTraffic, is_throttled: bool) {
        let PacketTraffic { received, sent } = packets;
        if received.bytes + sent.bytes == 0 {
            return;
        }
        self.subscriptions.stats().count_traffic(packets);
        let mut activity = self.registered.entry().activity.lock();
        activity.traffic.add(now, Count::Published, received.messages.into());
        activity.traffic.add(now, Count::Delivered, sent.messages.into());
        activity.traffic.add(now, Count::Bytes, received.bytes + sent.bytes);
        // A throttled backlog is no sign that the client is still there.
        if received.packets > 0 && !is_throttled {
            activity.last_received = now;
        }
    }

    /// Notes that a rate limit has paused the client, and returns the name of that limit.
    pub(super) fn note_pause(&mut self, now: u64, is_by_quota: bool) -> Explanation {
        self.is_throttled_by_quota = is_by_quota;
        self.throttled_until_s = u32::try_from(now / 1_000 + THROTTLED_S).unwrap_or(u32::MAX);
        self.throttling_limit()
    }

    fn throttling_limit(&self) -> Explanation {
        if self.is_throttled_by_quota {
            Explanation::new(Cause::RateQuota, "the tenant's rate quota")
        } else {
            self.subscriptions.rights.rate_limits()
        }
    }

    /// Returns the detail for a client that gives up its connection, if a rate limit was delaying its packets.
    pub(super) fn throttling(&self, now: u64) -> Option<Explanation> {
        let is_throttled = now / 1_000 < u64::from(self.throttled_until_s);
        let Explanation { cause, text, .. } = is_throttled.then(|| self.throttling_limit())?;
        Some(Explanation::new(cause, format!("{THROTTLED_BY}{text}")))
    }

    /// Returns the drops from the session's queue and from the mailbox since the last call.
    #[inline]
    pub(super) fn take_drops(&mut self) -> u64 {
        let dropped = self.registered.entry().dropped.load(Ordering::Relaxed);
        dropped - std::mem::replace(&mut self.recorded_drops, dropped)
    }
}

impl MqttServer {
    pub(super) fn record_start(&self, entry: &ConnectionEntry) {
        let now = clock::now().boot;
        self.access
            .history
            .traces
            .add(&entry.identity(), now, "decision", &|| ("accepted".to_owned(), Bytes::new()));
        let mut activity = entry.activity.lock();
        activity.is_served = true;
        activity.since = now;
    }

    /// `reason` is that of the presence event.
    pub(super) fn record_end(&self, entry: &ConnectionEntry, reason: &str, why: Option<&Explanation>) {
        let now = clock::now().boot;
        let activity = std::mem::take(&mut *entry.activity.lock());
        let mut counts = activity.counts();
        let duration_ms = now.saturating_sub(activity.since);
        match reason {
            _ if duration_ms >= SHORT_MS || why.is_some_and(|why| why.cause.is_rate()) => {}
            "taken_over" => counts.add(now, Count::Takeovers, 1),
            // A meter connects, publishes and leaves.
            "client_disconnect" | "connection_lost" if activity.traffic.total().published > 0 => {}
            "client_disconnect" | "connection_lost" | "keep_alive_timeout" | "protocol_error"
            | "too_slow" => {
                counts.add(now, Count::ShortConnections, 1);
            }
            _ => {}
        }
        let event =
            ClientEvent { duration_ms, ..ClientEvent::new(EventKind::Disconnected, reason).because(why) };
        let closed = ClosedConnection {
            principal: entry.principal(),
            address: entry.address,
            since: activity.since,
            last_received: activity.last_received.max(activity.since),
        };
        let ended = EndedConnection { closed, counts: &counts };
        self.access.history.record_with(&entry.identity(), now, event, Some(ended));
    }

    #[cold]
    pub(super) fn record_limits(
        &self,
        entry: &ConnectionEntry,
        now: u64,
        counts: LimitCounters,
        rates: Option<&Explanation>,
    ) {
        let filters = (counts.filters_refused > 0).then(|| {
            Explanation::new(Cause::LimitSubscriptions, "the limit on subscriptions or on topic levels")
        });
        for (kind, reason, why, count) in [
            (EventKind::Dropped, "queue_full", None, counts.dropped_queue_full),
            (EventKind::Dropped, "expired", None, counts.dropped_expired),
            (EventKind::Dropped, "too_large", None, counts.dropped_too_large),
            (EventKind::Throttled, "publish_rate", rates, counts.paused),
            (EventKind::Denied, "subscribe", filters.as_ref(), counts.filters_refused),
        ] {
            if count > 0 {
                let event = ClientEvent { count, ..ClientEvent::new(kind, reason).because(why) };
                self.access.history.record(&entry.identity(), now, event);
            }
        }
    }

    #[cold]
    pub(super) fn record_denied_publish(
        &self,
        entry: &ConnectionEntry,
        rights: &ClientRights,
        message: &Message,
    ) {
        self.record_denial(entry, "publish", message.topic().as_str(), &why_denied(entry, rights, message));
    }

    #[cold]
    pub(super) fn record_subscription_limit(
        &self,
        entry: &ConnectionEntry,
        filter: &TopicFilter,
        limit: SubscriptionLimit,
    ) {
        let text = match limit {
            SubscriptionLimit::Groups => "too many shared subscriptions of its tenant can match one topic",
            SubscriptionLimit::Memory => "its tenant's subscriptions have no more memory on this broker node",
            SubscriptionLimit::Log => {
                "its tenant's persistent sessions have too many shapes of filters, or the message log has no room"
            }
        };
        self.record_denial(
            entry,
            "subscribe",
            filter.as_str(),
            &Explanation::new(Cause::LimitSubscriptions, text),
        );
    }

    /// A denied will does not prevent a connection, so it does not count against the client.
    pub(super) fn record_will_if_denied(
        &self,
        entry: &ConnectionEntry,
        rights: &ClientRights,
        will: &Message,
    ) {
        if will.topic().is_reserved_for(entry.client_id.as_bytes()) || !rights.may_publish(will) {
            let topic = will.topic().as_str();
            let why = why_denied(entry, rights, will);
            let event = ClientEvent::new(EventKind::Denied, "will").because(Some(&why));
            let event = ClientEvent { topic, is_metered: false, ..event };
            self.access.history.record(&entry.identity(), clock::now().boot, event);
        }
    }

    /// A subscription that a new policy withdraws is no request, so it does not count against the client.
    pub(super) fn record_if_denied(
        &self,
        entry: &ConnectionEntry,
        rights: &ClientRights,
        filter: &TopicFilter,
        qos: QoS,
        is_request: bool,
    ) {
        if !rights.may_subscribe(filter, qos) {
            let why = rights.denying_statement(|rules| rules.subscribe(filter.as_bytes(), qos.into()));
            let why = why.unwrap_or_else(|| {
                Explanation::new(Cause::NoStatement, "events need a statement that allows them")
            });
            let event = ClientEvent::new(EventKind::Denied, "subscribe").because(Some(&why));
            let event = ClientEvent { topic: filter.as_str(), is_metered: is_request, ..event };
            self.access.history.record(&entry.identity(), clock::now().boot, event);
        }
    }

    pub(super) fn record_denial(
        &self,
        entry: &ConnectionEntry,
        action: &str,
        topic: &str,
        why: &Explanation,
    ) {
        let event = ClientEvent { topic, ..ClientEvent::new(EventKind::Denied, action).because(Some(why)) };
        self.access.history.record(&entry.identity(), clock::now().boot, event);
    }
}

fn why_denied(entry: &ConnectionEntry, rights: &ClientRights, message: &Message) -> Explanation {
    let topic = message.topic();
    let qos = message.qos().into();
    if topic.is_reserved_for(entry.client_id.as_bytes()) {
        return Explanation::new(Cause::ReservedTopic, "the topic is reserved");
    }
    let statement = rights.denying_statement(|rules| rules.publish(topic.as_bytes(), qos, message.retain()));
    statement
        .unwrap_or_else(|| Explanation::new(Cause::ForeignToken, "the topic has the token of another client"))
}
