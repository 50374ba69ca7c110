//! The filters of webhooks, which unlike persistent sessions also want QoS 0 messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use revoq_message::Message;
use revoq_message_log::{LogCommand, PublishCommand};
use revoq_mqtt::{QoS, Topic, TopicFilter, matches};
use revoq_overload::Share;

use super::LogClient;

/// A tenant has few webhooks, so a list is enough.
type FiltersByTenant = BTreeMap<String, Vec<TopicFilter>>;

/// Only the driver of the log's stream changes the filters.
#[derive(Default)]
pub(crate) struct WebhookFilters {
    current: ArcSwap<FiltersByTenant>,
    /// The tenants and filters that the current stream has announced.
    announced: Mutex<BTreeSet<(String, String)>>,
    is_changed: AtomicBool,
}

impl WebhookFilters {
    /// Starts a new announcement. The known filters stay in force until it is committed.
    pub(super) fn begin(&self) {
        self.announced.lock().clear();
        self.is_changed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, tenant: &str, filter: &str, is_wanted: bool) {
        let mut announced = self.announced.lock();
        let key = (tenant.to_owned(), filter.to_owned());
        let is_changed = if is_wanted { announced.insert(key) } else { announced.remove(&key) };
        self.is_changed.fetch_or(is_changed, Ordering::Relaxed);
    }

    /// Puts the announced filters in force. Call this before they are acknowledged.
    pub(super) fn commit(&self) {
        if !self.is_changed.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut all = FiltersByTenant::new();
        for (tenant, filter) in &*self.announced.lock() {
            let inner = filter.parse::<TopicFilter>().ok().and_then(|filter| filter.inner());
            all.entry(tenant.clone()).or_default().extend(inner);
        }
        self.current.store(all.into());
    }

    #[inline]
    pub(super) fn wants(&self, tenant: &str, topic: &Topic) -> bool {
        self.current.load().get(tenant).is_some_and(|all| all.iter().any(|filter| matches(filter, topic)))
    }
}

impl LogClient {
    /// Whether a webhook or a bridge forwards the messages of a topic.
    pub(crate) fn is_forwarded(&self, tenant: &str, topic: &Topic) -> bool {
        self.webhooks.wants(tenant, topic)
    }

    /// Submits a QoS 0 message that a webhook wants. Nobody waits for it, and it is dropped rather than take
    /// the room of other commands. Returns whether it is wanted.
    #[inline]
    pub(super) fn offer_to_webhooks(&self, tenant: &str, message: &Message) -> bool {
        if message.qos() != QoS::AtMostOnce || !self.webhooks.wants(tenant, message.topic()) {
            return false;
        }
        if !self.state.lock().has_spare_room(Share::of(tenant)) {
            self.metrics.limits.webhook_qos_0.inc();
            return true;
        }
        let message = &self.epoch.encode(message);
        let groups = Vec::new();
        let publish = PublishCommand {
            tenant,
            session: None,
            packet_id: 0,
            message,
            groups,
            claimant: None,
            routed_groups: None,
            must_retain: None,
        };
        self.submit_no_wait(&LogCommand::Publish(publish));
        true
    }
}
