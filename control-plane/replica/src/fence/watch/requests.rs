//! Tap and publish requests to a broker that are unsent or await a response.
use std::collections::{BTreeMap, HashMap, VecDeque};

use revoq_proto::v1::PublishRequest;
use revoq_proto::v1::broker_message::Published;
use revoq_proto::v1::control_message::{Message, Publish, Tap};
use tokio::sync::oneshot;

/// The maximum number of outstanding publish requests per broker.
const PUBLISHES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct PendingBrokerRequests {
    /// Unsent requests by tap number. A newer request replaces an unsent one for the same tap.
    taps: BTreeMap<u64, Tap>,
    last: u64,
    unsent: VecDeque<Publish>,
    open: HashMap<u64, oneshot::Sender<Published>>,
}

impl PendingBrokerRequests {
    pub(crate) fn tap(&mut self, request: Tap) {
        self.taps.insert(request.tap, request);
    }

    /// Returns `None` if too many publish requests are outstanding.
    pub(crate) fn publish(&mut self, message: PublishRequest) -> Option<oneshot::Receiver<Published>> {
        self.open.retain(|_, open| !open.is_closed());
        if self.open.len() >= PUBLISHES_MAX {
            return None;
        }
        self.last += 1;
        let (sender, receiver) = oneshot::channel();
        self.open.insert(self.last, sender);
        self.unsent.push_back(Publish { publish: self.last, message: Some(message) });
        Some(receiver)
    }

    /// Returns the next request to send. A message whose caller has given up is not published.
    pub(crate) fn next(&mut self) -> Option<Message> {
        if let Some((_, tap)) = self.taps.pop_first() {
            return Some(Message::Tap(tap));
        }
        while let Some(publish) = self.unsent.pop_front() {
            if self.open.get(&publish.publish).is_some_and(|open| !open.is_closed()) {
                return Some(Message::Publish(publish));
            }
        }
        None
    }

    pub(crate) fn published(&mut self, answer: Published) {
        if let Some(open) = self.open.remove(&answer.publish) {
            // The receiver may have been dropped.
            _ = open.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_requests_for_one_tap_are_coalesced() {
        let mut requests = PendingBrokerRequests::default();
        for tap in [1, 2, 1, 1] {
            requests.tap(Tap { tap, of: None });
        }
        let sent = std::iter::from_fn(|| requests.next()).count();
        assert_eq!(sent, 2, "one request per tap");
    }

    #[test]
    fn a_message_is_not_published_after_its_caller_times_out() {
        let mut requests = PendingBrokerRequests::default();
        let late = requests.publish(PublishRequest::default());
        let mut receiver = requests.publish(PublishRequest::default());
        drop(late);
        let Some(Message::Publish(publish)) = requests.next() else { panic!("expected a publish request") };
        assert!(requests.next().is_none());
        requests.published(Published { publish: publish.publish, ..Published::default() });
        assert!(receiver.as_mut().expect("there was room").try_recv().is_ok());
    }

    #[test]
    fn outstanding_publish_requests_are_limited() {
        let mut requests = PendingBrokerRequests::default();
        let open: Vec<_> = (0..PUBLISHES_MAX).map(|_| requests.publish(PublishRequest::default())).collect();
        assert!(open.iter().all(Option::is_some) && requests.publish(PublishRequest::default()).is_none());
        drop(open);
        assert!(requests.publish(PublishRequest::default()).is_some());
    }
}
