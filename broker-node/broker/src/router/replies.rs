//! Subscriptions of API requests that wait for a reply (MQTT 5.0 section 4.10).
//!
//! The requests for one response topic share a slot in the router, so that each reply goes to only one of them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoq_message::Message;
use revoq_mqtt::{ForwardedProperty, TopicFilter};
use tokio::sync::oneshot;

use super::TenantRouter;
use crate::mesh::SubscriptionInterest;

/// A tenant's response topics.
#[derive(Default)]
pub(super) struct ResponseTopics(Mutex<HashMap<TopicFilter, ResponseTopic>>);

struct ResponseTopic {
    slot: usize,
    requests: Arc<WaitingRequests>,
    subscriptions: usize,
}

/// The requests that wait on one response topic.
#[derive(Default)]
pub(super) struct WaitingRequests(Mutex<RequestIndex>);

/// Requests are numbered in the order of their messages.
#[derive(Default)]
struct RequestIndex {
    by_number: BTreeMap<u64, WaitingRequest>,
    by_correlation: BTreeSet<(Bytes, u64)>,
    last: u64,
}

struct WaitingRequest {
    correlation: Bytes,
    reply: oneshot::Sender<Arc<Message>>,
}

impl RequestIndex {
    fn oldest(&self, correlation: Option<Bytes>) -> Option<u64> {
        let Some(data) = correlation else { return self.by_number.keys().next().copied() };
        self.by_correlation.range((data.clone(), 0)..=(data, u64::MAX)).next().map(|(_, number)| *number)
    }

    fn remove(&mut self, number: u64) -> Option<oneshot::Sender<Arc<Message>>> {
        let WaitingRequest { correlation, reply } = self.by_number.remove(&number)?;
        self.by_correlation.remove(&(correlation, number));
        Some(reply)
    }
}

impl WaitingRequests {
    /// Passes a message to the oldest request with its correlation data. MQTT 3.1.1 has none, so such a message
    /// goes to the oldest request. Returns whether there was one.
    pub(super) fn post(&self, message: &Arc<Message>) -> bool {
        let correlation = message.properties().forwarded.iter().find_map(|property| match property {
            ForwardedProperty::CorrelationData(data) => Some(data).filter(|data| !data.is_empty()),
            _ => None,
        });
        let mut requests = self.0.lock();
        let reply = requests.oldest(correlation).and_then(|number| requests.remove(number));
        reply.is_some_and(|reply| reply.send(message.clone()).is_ok())
    }

    /// Returns the request's number.
    fn add(&self, correlation: Bytes, reply: oneshot::Sender<Arc<Message>>) -> u64 {
        let mut requests = self.0.lock();
        requests.last += 1;
        let number = requests.last;
        requests.by_correlation.insert((correlation.clone(), number));
        requests.by_number.insert(number, WaitingRequest { correlation, reply });
        number
    }
}

/// One request's subscription to its response topic. Dropping it unsubscribes.
pub(crate) struct ReplySubscription {
    router: Arc<TenantRouter>,
    topic: TopicFilter,
    requests: Arc<WaitingRequests>,
    /// The request's number, once it waits.
    number: Option<u64>,
}

impl ReplySubscription {
    /// Subscribes, and waits until the other nodes know of it. A retained message is not a reply.
    pub(crate) async fn open(router: Arc<TenantRouter>, topic: TopicFilter) -> ReplySubscription {
        let requests = {
            let mut topics = router.response_topics.0.lock();
            let shared = topics.entry(topic.clone()).or_insert_with(|| {
                let requests = Arc::<WaitingRequests>::default();
                ResponseTopic {
                    slot: router.add_requests(&topic, requests.clone()),
                    requests,
                    subscriptions: 0,
                }
            });
            shared.subscriptions += 1;
            shared.requests.clone()
        };
        let peers_acked = router.announce_filters(once((&topic, SubscriptionInterest::EVERYTHING)));
        let subscription = ReplySubscription { router, topic, requests, number: None };
        if let Some(peers_acked) = peers_acked {
            peers_acked.await;
        }
        subscription
    }

    /// Starts to wait for a reply. Call this just before publishing, so that requests wait in the order of
    /// their messages.
    pub(crate) fn expect_reply(&mut self, correlation: Bytes) -> oneshot::Receiver<Arc<Message>> {
        let (sender, reply) = oneshot::channel();
        self.number = Some(self.requests.add(correlation, sender));
        reply
    }
}

impl Drop for ReplySubscription {
    fn drop(&mut self) {
        let ReplySubscription { router, topic, requests, number } = &*self;
        if let Some(number) = number {
            requests.0.lock().remove(*number);
        }
        router.withdraw_filters(once((topic, SubscriptionInterest::EVERYTHING)));
        let mut topics = router.response_topics.0.lock();
        let Some(shared) = topics.get_mut(topic) else { return };
        shared.subscriptions -= 1;
        if shared.subscriptions == 0 {
            router.remove_target(shared.slot, once(topic));
            topics.remove(topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use revoq_mqtt::{Forwarded, Publish, PublishProperties, QoS};

    use super::*;
    use crate::clock;

    fn reply(correlation: Option<&'static str>) -> Arc<Message> {
        let correlation = correlation.map(|data| ForwardedProperty::CorrelationData(data.into()));
        let forwarded = Forwarded::new(correlation).expect("valid properties");
        let publish = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: "t".parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties { forwarded, ..PublishProperties::default() },
            payload: Bytes::new(),
        };
        Arc::new(Message::new(publish, clock::tick(clock::now())))
    }

    #[test]
    fn a_reply_goes_to_its_own_request_or_else_to_the_oldest() {
        let requests = WaitingRequests::default();
        let [_timed_out, mut a, mut b, mut c] = ["gone", "a", "b", "c"].map(|data| {
            let (sender, reply) = oneshot::channel();
            requests.add(data.into(), sender);
            reply
        });
        requests.0.lock().remove(1);
        assert!(!requests.post(&reply(Some("gone"))), "a late reply belongs to no other request");
        assert!(requests.post(&reply(Some("b"))));
        assert!(b.try_recv().is_ok() && a.try_recv().is_err());
        assert!(requests.post(&reply(None)));
        assert!(a.try_recv().is_ok() && c.try_recv().is_err());
    }
}
