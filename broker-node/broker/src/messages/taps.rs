//! Copies of the messages published on this node, for administrators who watch them.
//!
//! Messages are copied on arrival, so they need no subscriber and no other node is involved. A
//! [`MessageTap`] has a budget that lasts until it is refilled, and counts the messages that it skips, so a
//! flood costs its publishers almost nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::{DeviceName, Millis, Principal, TenantName};
use revoq_message::Message;
use revoq_mqtt::{ClientId, TopicFilter, matches};
use tokio::sync::mpsc;

use crate::clock;

/// The number of copies that a tap accepts between refills.
const COPIES_MAX: usize = 100;
/// The corresponding budget in bytes. It covers names and the displayed part of payloads.
const BYTES_MAX: usize = 256 * 1024;
/// The byte budget of all taps on a node together. They share the path to the control plane with the traffic
/// that ends sessions.
const ALL_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of payload bytes displayed.
pub(crate) const PAYLOAD_BYTES_SHOWN: usize = 16 * 1024;

/// All taps of a node.
#[derive(Default)]
pub(crate) struct Taps {
    /// The number of open taps. While it is zero, a PUBLISH reads nothing else.
    count: AtomicUsize,
    open: ArcSwap<Vec<Arc<Tap>>>,
}

/// Selects the messages to copy.
#[derive(Debug)]
pub(crate) enum Tapped {
    Device(DeviceName),
    Topics(TopicFilter),
}

/// Copies selected messages of a tenant.
pub(crate) struct Tap {
    tenant: TenantName,
    of: Tapped,
    /// The remaining budget in copies.
    copies_left: AtomicUsize,
    /// The remaining budget in bytes.
    bytes_left: AtomicUsize,
    left_out: AtomicU64,
    copies: mpsc::Sender<Copied>,
}

/// A copied message and its publisher, if known.
pub(crate) struct Copied {
    pub(crate) time: Millis,
    pub(crate) device: String,
    pub(crate) client_id: String,
    pub(crate) message: Arc<Message>,
}

/// An open tap and the receiver for its copies. Dropping it closes the tap.
pub(crate) struct Opened {
    taps: Arc<Taps>,
    tap: Arc<Tap>,
    pub(crate) copies: mpsc::Receiver<Copied>,
}

/// The publisher of a message, or `None` if it did not come from a client.
pub(crate) type Author<'a> = Option<(&'a Principal, &'a ClientId)>;

impl Taps {
    /// Opens a tap with a full budget.
    pub(crate) fn open(self: &Arc<Taps>, tenant: TenantName, of: Tapped) -> Opened {
        let (sender, copies) = mpsc::channel(COPIES_MAX);
        let tap = Arc::new(Tap {
            tenant,
            of,
            copies_left: AtomicUsize::new(0),
            bytes_left: AtomicUsize::new(0),
            left_out: AtomicU64::new(0),
            copies: sender,
        });
        let opened = Opened { taps: Arc::clone(self), tap, copies };
        opened.fill();
        self.change(|open| open.push(Arc::clone(&opened.tap)));
        self.count.fetch_add(1, Ordering::Relaxed);
        opened
    }

    /// The number of open taps.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn change(&self, change: impl Fn(&mut Vec<Arc<Tap>>)) {
        self.open.rcu(|open| {
            let mut open = Vec::clone(open);
            change(&mut open);
            open
        });
    }

    /// Copies a published message to the tenant's matching taps.
    #[inline]
    pub(crate) fn copy(&self, tenant: &TenantName, message: &Arc<Message>, author: Author<'_>) {
        if self.count.load(Ordering::Relaxed) > 0 {
            self.copy_to_each(tenant, message, author);
        }
    }

    #[cold]
    fn copy_to_each(&self, tenant: &TenantName, message: &Arc<Message>, author: Author<'_>) {
        for tap in self.open.load().iter().filter(|tap| tap.tenant == *tenant) {
            if tap.of.is(message, author) {
                tap.take(message, author);
            }
        }
    }
}

impl Tapped {
    fn is(&self, message: &Message, author: Author<'_>) -> bool {
        match self {
            Tapped::Device(device) => {
                author.is_some_and(|(principal, _)| principal.device.as_ref() == Some(device))
            }
            Tapped::Topics(filter) => matches(filter, message.topic()),
        }
    }
}

impl Tap {
    fn take(&self, message: &Arc<Message>, author: Author<'_>) {
        let (device, client_id) = match author {
            Some((principal, client_id)) => {
                (principal.device.as_ref().map_or("", DeviceName::as_str), client_id.as_str())
            }
            None => Default::default(),
        };
        let shown = message.payload().len().min(PAYLOAD_BYTES_SHOWN);
        let bytes = device.len() + client_id.len() + message.topic().len() + shown;
        let copy = || Copied {
            time: clock::now().millis(),
            device: device.to_owned(),
            client_id: client_id.to_owned(),
            message: Arc::clone(message),
        };
        let has_room = spend(&self.copies_left, 1) && spend(&self.bytes_left, bytes);
        if !has_room || self.copies.try_send(copy()).is_err() {
            self.left_out.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Opened {
    /// Counts messages that did not reach the watcher.
    pub(crate) fn leave_out(&self, messages: u64) {
        self.tap.left_out.fetch_add(messages, Ordering::Relaxed);
    }

    /// Refills the tap's budget. Returns the number of messages skipped since the last refill.
    pub(crate) fn fill(&self) -> u64 {
        let share = ALL_BYTES_MAX / self.taps.len().max(1);
        self.tap.copies_left.store(COPIES_MAX, Ordering::Relaxed);
        self.tap.bytes_left.store(share.min(BYTES_MAX), Ordering::Relaxed);
        self.tap.left_out.swap(0, Ordering::Relaxed)
    }
}

/// Deducts `cost` from a budget. Returns `false`, and deducts nothing, if too little is left.
fn spend(left: &AtomicUsize, cost: usize) -> bool {
    left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(cost)).is_ok()
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.taps.change(|open| open.retain(|tap| !Arc::ptr_eq(tap, &self.tap)));
        self.taps.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_credentials::Credential;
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

    fn topics(filter: &str) -> Tapped {
        Tapped::Topics(filter.parse().expect("a filter"))
    }

    fn taken(opened: &mut Opened) -> Vec<String> {
        std::iter::from_fn(|| opened.copies.try_recv().ok())
            .map(|copied| format!("{} {}", copied.device, copied.message.topic().as_str()))
            .collect()
    }

    #[test]
    fn a_tap_copies_only_matching_messages_of_its_tenant() {
        let taps = Arc::new(Taps::default());
        let (acme, other) = (tenant("acme"), tenant("other"));
        let pump = Principal {
            tenant: acme.clone(),
            device: "pump".parse().ok(),
            credential: Credential::Anonymous,
            secret: None,
        };
        let client_id = "c".parse().expect("a client id");
        taps.copy(&acme, &message("a/0", 1), None);
        let mut of_topics = taps.open(acme.clone(), topics("a/+"));
        let mut of_device = taps.open(acme.clone(), Tapped::Device("pump".parse().expect("a name")));
        for (tenant, topic, author) in [
            (&acme, "a/1", None),
            (&acme, "a/2", Some((&pump, &client_id))),
            (&acme, "b", Some((&pump, &client_id))),
            (&other, "a/3", None),
        ] {
            taps.copy(tenant, &message(topic, 1), author);
        }
        assert_eq!(taken(&mut of_topics), [" a/1", "pump a/2"]);
        assert_eq!(taken(&mut of_device), ["pump a/2", "pump b"]);
        drop(of_topics);
        assert_eq!(taps.len(), 1);
        drop(of_device);
        assert_eq!(taps.len(), 0, "with no open tap, a PUBLISH reads only the count");
    }

    #[test]
    fn messages_beyond_the_count_or_byte_budget_are_skipped_and_counted() {
        let taps = Arc::new(Taps::default());
        let acme = tenant("acme");
        let mut opened = taps.open(acme.clone(), topics("#"));
        let mut flood = |size: usize, times: usize| {
            opened.fill();
            for _ in 0..times {
                taps.copy(&acme, &message("t", size), None);
            }
            (taken(&mut opened).len(), opened.fill())
        };
        assert_eq!(flood(1, COPIES_MAX + 7), (COPIES_MAX, 7));
        // Only the displayed part of a payload counts, however long the payload is.
        let shown = PAYLOAD_BYTES_SHOWN + 1;
        assert_eq!(flood(10 * shown, 20), (BYTES_MAX / shown, 20 - (BYTES_MAX / shown) as u64));
        let others: Vec<_> = (1..16).map(|_| taps.open(acme.clone(), topics("of/others"))).collect();
        assert_eq!(flood(shown, 20).0, ALL_BYTES_MAX / 16 / shown, "all taps share one byte budget");
        drop(others);
        assert_eq!(flood(1, 1), (1, 0));
    }
}
