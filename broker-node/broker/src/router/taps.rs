//! Copies of the messages published on this node, for administrators who watch them.
//!
//! Messages are copied on arrival, so they need no subscriber and no other node is involved. A
//! [`MessageTap`] has a budget that lasts until it is refilled, and counts the messages that it skips, so a
//! flood costs its publishers almost nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::{DeviceName, Millis, TenantName};
use revoq_message::Message;
use revoq_mqtt::{ClientId, TopicFilter, matches};
use tokio::sync::mpsc;

use crate::clock;

/// The number of copies that a tap accepts between refills.
const COPIES_MAX: usize = 100;
/// The corresponding budget in bytes. It counts names and the displayed part of payloads.
const BYTES_MAX: usize = 256 * 1024;
/// The bytes per second that a broker node sends to all followers together.
///
/// They share the path to the control plane with the traffic that ends sessions.
const TOTAL_BYTES_MAX: usize = 1024 * 1024; // limit: inspection
/// The maximum number of payload bytes displayed.
pub(crate) const PAYLOAD_PREVIEW_BYTES: usize = 16 * 1024; // limit: inspection

/// All taps of a node.
#[derive(Default)]
pub(crate) struct TapRegistry {
    /// The number of open taps. While it is zero, a PUBLISH reads nothing else.
    count: AtomicUsize,
    open: ArcSwap<Vec<Arc<MessageTap>>>,
}

/// Selects the messages to copy.
#[derive(Debug)]
pub(crate) enum TapFilter {
    Device(DeviceName),
    Topics(TopicFilter),
}

/// Copies selected messages of a tenant.
pub(crate) struct MessageTap {
    tenant: TenantName,
    filter: TapFilter,
    /// The remaining budget in copies.
    copies_left: AtomicUsize,
    /// The remaining budget in bytes.
    bytes_left: AtomicUsize,
    skipped: AtomicU64,
    copies: mpsc::Sender<TappedMessage>,
}

/// A copied message and its publisher, if known.
pub(crate) struct TappedMessage {
    pub(crate) time: Millis,
    pub(crate) device: String,
    pub(crate) client_id: String,
    pub(crate) message: Arc<Message>,
}

/// An open tap and the receiver for its copies. Dropping it closes the tap.
pub(crate) struct TapHandle {
    taps: Arc<TapRegistry>,
    tap: Arc<MessageTap>,
    pub(crate) copies: mpsc::Receiver<TappedMessage>,
}

/// The publisher of a message, or `None` if it did not come from a client.
pub(crate) type MessageAuthor<'a> = Option<(Option<&'a DeviceName>, &'a ClientId)>;

impl TapRegistry {
    /// Opens a tap with a full budget.
    pub(crate) fn open(self: &Arc<TapRegistry>, tenant: TenantName, filter: TapFilter) -> TapHandle {
        let (sender, copies) = mpsc::channel(COPIES_MAX);
        let tap = Arc::new(MessageTap {
            tenant,
            filter,
            copies_left: AtomicUsize::new(0),
            bytes_left: AtomicUsize::new(0),
            skipped: AtomicU64::new(0),
            copies: sender,
        });
        let handle = TapHandle { taps: Arc::clone(self), tap, copies };
        handle.refill();
        self.change(|open| open.push(Arc::clone(&handle.tap)));
        self.count.fetch_add(1, Ordering::Relaxed);
        handle
    }

    /// The number of open taps.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn change(&self, change: impl Fn(&mut Vec<Arc<MessageTap>>)) {
        self.open.rcu(|open| {
            let mut open = Vec::clone(open);
            change(&mut open);
            open
        });
    }

    /// Copies a published message to the tenant's matching taps.
    #[inline]
    pub(crate) fn copy(&self, tenant: &TenantName, message: &Arc<Message>, author: MessageAuthor<'_>) {
        if self.count.load(Ordering::Relaxed) > 0 {
            self.copy_to_each(tenant, message, author);
        }
    }

    #[cold]
    fn copy_to_each(&self, tenant: &TenantName, message: &Arc<Message>, author: MessageAuthor<'_>) {
        for tap in self.open.load().iter().filter(|tap| tap.tenant == *tenant) {
            if tap.filter.selects(message, author) {
                tap.take(message, author);
            }
        }
    }
}

impl TapFilter {
    fn selects(&self, message: &Message, author: MessageAuthor<'_>) -> bool {
        match self {
            TapFilter::Device(device) => author.is_some_and(|(named, _)| named == Some(device)),
            TapFilter::Topics(filter) => matches(filter, message.topic()),
        }
    }
}

impl MessageTap {
    fn take(&self, message: &Arc<Message>, author: MessageAuthor<'_>) {
        let (device, client_id) = match author {
            Some((device, client_id)) => (device.map_or("", DeviceName::as_str), client_id.as_str()),
            None => Default::default(),
        };
        let shown = message.payload().len().min(PAYLOAD_PREVIEW_BYTES);
        let bytes = device.len() + client_id.len() + message.topic().len() + shown;
        let copy = || TappedMessage {
            time: clock::now().millis(),
            device: device.to_owned(),
            client_id: client_id.to_owned(),
            message: Arc::clone(message),
        };
        let has_room = spend(&self.copies_left, 1) && spend(&self.bytes_left, bytes);
        if !has_room || self.copies.try_send(copy()).is_err() {
            self.skipped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl TapHandle {
    /// Counts messages that did not reach the watcher.
    pub(crate) fn count_skipped(&self, messages: u64) {
        self.tap.skipped.fetch_add(messages, Ordering::Relaxed);
    }

    /// Refills the tap's budget. Returns the number of messages skipped since the last refill.
    pub(crate) fn refill(&self) -> u64 {
        let share = TOTAL_BYTES_MAX / self.taps.len().max(1);
        self.tap.copies_left.store(COPIES_MAX, Ordering::Relaxed);
        self.tap.bytes_left.store(share.min(BYTES_MAX), Ordering::Relaxed);
        self.tap.skipped.swap(0, Ordering::Relaxed)
    }
}

/// Deducts `cost` from a budget. Returns `false`, and deducts nothing, if too little is left.
fn spend(left: &AtomicUsize, cost: usize) -> bool {
    left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(cost)).is_ok()
}

impl Drop for TapHandle {
    fn drop(&mut self) {
        self.taps.change(|open| open.retain(|tap| !Arc::ptr_eq(tap, &self.tap)));
        self.taps.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_mqtt::{Publish, PublishProperties, QoS};

    use super::*;

    fn tenant(name: &str) -> TenantName {
        name.parse().expect("a name")
    }

    fn message(topic: &str, size: usize) -> Arc<Message> {
        let publish = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: topic.parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: Bytes::from(vec![0; size]),
        };
        Arc::new(Message::new(publish, clock::tick(clock::now())))
    }

    fn topics(filter: &str) -> TapFilter {
        TapFilter::Topics(filter.parse().expect("a filter"))
    }

    fn taken(handle: &mut TapHandle) -> Vec<String> {
        std::iter::from_fn(|| handle.copies.try_recv().ok())
            .map(|copied| format!("{} {}", copied.device, copied.message.topic().as_str()))
            .collect()
    }

    #[test]
    fn a_tap_copies_only_matching_messages_of_its_tenant() {
        let taps = Arc::new(TapRegistry::default());
        let acme = tenant("acme");
        let other = tenant("other");
        let pump: DeviceName = "pump".parse().expect("a name");
        let client_id = "c".parse().expect("a client id");
        taps.copy(&acme, &message("a/0", 1), None);
        let mut topic_tap = taps.open(acme.clone(), topics("a/+"));
        let mut device_tap = taps.open(acme.clone(), TapFilter::Device("pump".parse().expect("a name")));
        for (tenant, topic, author) in [
            (&acme, "a/1", None),
            (&acme, "a/2", Some((Some(&pump), &client_id))),
            (&acme, "b", Some((Some(&pump), &client_id))),
            (&other, "a/3", None),
        ] {
            taps.copy(tenant, &message(topic, 1), author);
        }
        assert_eq!(taken(&mut topic_tap), [" a/1", "pump a/2"]);
        assert_eq!(taken(&mut device_tap), ["pump a/2", "pump b"]);
        drop(topic_tap);
        assert_eq!(taps.len(), 1);
        drop(device_tap);
        assert_eq!(taps.len(), 0, "with no open tap, a PUBLISH reads only the count");
    }

    #[test]
    fn messages_beyond_the_count_or_byte_budget_are_skipped_and_counted() {
        let taps = Arc::new(TapRegistry::default());
        let acme = tenant("acme");
        let mut handle = taps.open(acme.clone(), topics("#"));
        let mut flood = |size: usize, times: usize| {
            handle.refill();
            for _ in 0..times {
                taps.copy(&acme, &message("t", size), None);
            }
            (taken(&mut handle).len(), handle.refill())
        };
        assert_eq!(flood(1, COPIES_MAX + 7), (COPIES_MAX, 7));
        // Only the displayed part of a payload counts, however long the payload is.
        let shown = PAYLOAD_PREVIEW_BYTES + 1;
        assert_eq!(flood(10 * shown, 20), (BYTES_MAX / shown, 20 - (BYTES_MAX / shown) as u64));
        let others: Vec<_> = (1..16).map(|_| taps.open(acme.clone(), topics("of/others"))).collect();
        assert_eq!(flood(shown, 20).0, TOTAL_BYTES_MAX / 16 / shown, "all taps share one byte budget");
        drop(others);
        assert_eq!(flood(1, 1), (1, 0));
    }

    #[test]
    fn a_flood_allocates_no_more_than_the_budgets_of_the_taps_allow() {
        let allocations = |messages: usize| {
            let taps = Arc::<TapRegistry>::default();
            let acme = tenant("acme");
            let _open =
                [(); 10].map(|()| taps.open(acme.clone(), TapFilter::Topics("#".parse().expect("a filter"))));
            let message = message("t", 1);
            allocation_counter::measure(|| (0..messages).for_each(|_| taps.copy(&acme, &message, None)))
                .count_total
        };
        assert!(allocations(100 * COPIES_MAX) <= allocations(10 * COPIES_MAX) + 10);
    }
}
