//! Simulates two nodes, without sockets, over a link that can break at any moment.

mod groups;
mod limit;
mod turns;
mod wire;

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;
use proptest::collection::vec;
use proptest::prelude::{Just, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::strategy::Strategy as _;
use revoq_mqtt::{Publish as Packet, PublishProperties};

use super::*;

/// A filter that always has a subscriber.
const ALWAYS_SUBSCRIBED: &str = "always/+";
/// The maximum number of frames that a link may take to become idle.
const FRAMES_MAX: usize = 10_000;
/// More than any test queues.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Stands in for a node's clients, and records the numbers of the messages received.
#[derive(Default)]
struct MockClients {
    received: Mutex<Vec<u32>>,
    /// Whether each message uses up a time slice.
    is_slow: bool,
}

impl MeshInboundHandler for MockClients {
    fn handle_report(&self, _: &TrafficReport) {}

    fn receive(&self, publish: ForwardedMessage, _: PeerProcess<'_>) {
        let payload = publish.message.payload()[..].try_into().expect("a number");
        self.received.lock().push(u32::from_be_bytes(payload));
    }

    fn offer_again(&self, _: OfferedMessage) {
        unreachable!("nothing is offered");
    }
}

/// One end of the link.
struct TestNode {
    mesh: Mesh,
    clients: MockClients,
    /// The control plane's record of the other node.
    listed: PeerRecord,
    /// This node's state for the other node.
    peer: Arc<MeshPeer>,
    stream: u64,
    /// Frames that the other node has sent and this one has not read yet.
    inbox: VecDeque<MeshFrame>,
    /// The tenants for which a task delivers messages.
    delivering: Mutex<Vec<TenantName>>,
}

impl TestNode {
    fn new(own: u64, other: u64) -> TestNode {
        let mesh = Mesh::new(
            NodeId(own),
            SharedSubscriptionStrategy::RoundRobin,
            OutboxLimit::of_one_tenant(QUEUE_BYTES_MAX),
            ClusterEpoch::default(),
            Arc::new(Metrics::new()),
        );
        let listed = listed(other);
        let clients = MockClients::default();
        let peer = mesh.update(&clients, &mut [&listed].into_iter()).pop().expect("the peer is new");
        TestNode {
            mesh,
            clients,
            listed,
            peer,
            stream: 0,
            inbox: VecDeque::new(),
            delivering: Mutex::default(),
        }
    }

    /// Removes the peer and adds it again.
    fn remove_peer(&mut self) {
        self.mesh.update(&self.clients, &mut [].iter());
        let listed = &mut [&self.listed].into_iter();
        self.peer = self.mesh.update(&self.clients, listed).pop().expect("the peer was removed");
    }

    /// Returns the next outgoing frame, if one is due.
    fn next_frame(&self) -> Option<MeshFrame> {
        let mut cx = Context::from_waker(Waker::noop());
        match self.peer.sending.lock().poll_frame(&mut cx, self.stream) {
            Poll::Ready(frame) => frame,
            Poll::Pending => None,
        }
    }

    fn read_frame(&self, frame: MeshFrame) {
        let start = |tenant| self.delivering.lock().push(tenant);
        self.mesh.receive(&self.clients, &self.peer, self.stream, frame, start).expect("the frame is valid");
    }

    /// Gives each task that delivers messages one time slice.
    fn deliver(&self) {
        let is_slow = || self.clients.is_slow;
        self.delivering.lock().retain(|tenant| self.mesh.deliver(&self.clients, &self.peer, tenant, is_slow));
    }

    fn receive_frame(&self, frame: MeshFrame) {
        self.read_frame(frame);
        self.deliver();
        self.peer.sending.lock().schedule_frame();
    }

    fn subscribe(&self, filter: &str) {
        let filter = filter.parse().expect("a filter");
        _ = self
            .mesh
            .subscribe(tenant_key().key, std::iter::once((&filter, SubscriptionInterest::EVERYTHING)));
    }

    fn unsubscribe(&self, filter: &str) {
        let filter = filter.parse().expect("a filter");
        self.mesh.unsubscribe(tenant_key().key, std::iter::once((&filter, SubscriptionInterest::EVERYTHING)));
    }

    /// Returns [`ForwardOutcome::room`].
    fn publish(&self, topic: &str, number: u32) -> Option<PeerAckFuture> {
        let message = message(topic, QoS::AtLeastOnce, number.to_be_bytes().to_vec());
        let draw = MemberSelectionInput { publisher: 0, random: 0 };
        self.mesh.publish(&tenant_key(), &message, Position::START, None, draw, |_| false).room
    }

    fn lost(&self) -> u64 {
        let [qos_0, qos_1, qos_2] = &self.mesh.metrics.mesh.lost;
        qos_0.get() + qos_1.get() + qos_2.get()
    }
}

/// Creates a message with the current time as its receive time.
pub(super) fn message(topic: &str, qos: QoS, payload: Vec<u8>) -> Arc<Message> {
    let publish = Packet {
        dup: false,
        qos,
        retain: false,
        topic: topic.parse().expect("a topic"),
        packet_id: None,
        properties: PublishProperties::default(),
        payload: payload.into(),
    };
    Arc::new(Message::new(publish, clock::tick(clock::now())))
}

/// Creates the control plane's record of a node.
fn listed(node: u64) -> PeerRecord {
    PeerRecord {
        node: NodeId(node),
        name: format!("node-{node}").parse().expect("a name"),
        address: format!("node-{node}:1"),
        fingerprint: Fingerprint::of(&node.to_be_bytes()),
    }
}

fn tenant_key() -> HashedTenantName {
    HashedTenantName::new("default".parse().expect("a name"))
}

#[derive(Clone, Debug)]
enum SimulationAction {
    /// Publishes to a topic that always has a subscriber, or to one that only sometimes does.
    Publish {
        is_always: bool,
    },
    Subscribe,
    Unsubscribe,
    /// One side sends `leave` frames, and the other reads `arrive` frames.
    TransferFrames {
        is_back: bool,
        leave: u8,
        arrive: u8,
    },
    /// In-flight frames are lost, and a new stream starts.
    Break,
    /// The subscriber's process exits and is replaced.
    Restart,
    /// One node briefly considers the other dead.
    RemovePeer {
        is_subscriber: bool,
    },
}

fn action() -> impl proptest::strategy::Strategy<Value = SimulationAction> {
    prop_oneof![
        8 => any::<bool>().prop_map(|is_always| SimulationAction::Publish { is_always }),
        1 => Just(SimulationAction::Subscribe),
        1 => Just(SimulationAction::Unsubscribe),
        8 => (any::<bool>(), 0..4_u8, 0..4_u8)
            .prop_map(|(is_back, leave, arrive)| SimulationAction::TransferFrames { is_back, leave, arrive }),
        1 => Just(SimulationAction::Break),
    ]
}

fn remove_peer() -> impl proptest::strategy::Strategy<Value = SimulationAction> {
    any::<bool>().prop_map(|is_subscriber| SimulationAction::RemovePeer { is_subscriber })
}

/// Two linked nodes, with publishers on one and subscribers on the other.
struct NodePair {
    from: TestNode,
    to: TestNode,
    /// The number of subscribers to the filter that only sometimes has any.
    subscribed: usize,
    /// The publishing node has removed the peer and has not heard from it since.
    is_peer_removed: bool,
    published: u32,
    /// The numbers of the messages that must arrive.
    expected: Vec<u32>,
}

impl NodePair {
    fn new() -> NodePair {
        let mut pair = NodePair {
            from: TestNode::new(1, 2),
            to: TestNode::new(2, 1),
            subscribed: 0,
            is_peer_removed: false,
            published: 0,
            expected: Vec::new(),
        };
        pair.to.subscribe(ALWAYS_SUBSCRIBED);
        pair.connect();
        pair.settle();
        pair
    }

    fn connect(&mut self) {
        for side in [&mut self.from, &mut self.to] {
            side.inbox.clear();
            side.stream = side.peer.begin_stream();
        }
    }

    fn act(&mut self, action: &SimulationAction) {
        match *action {
            SimulationAction::Publish { is_always } => {
                self.published += 1;
                self.from.publish(if is_always { "always/1" } else { "now/and/then" }, self.published);
                if is_always && !self.is_peer_removed {
                    self.expected.push(self.published);
                }
            }
            SimulationAction::Subscribe => {
                self.to.subscribe("now/#");
                self.subscribed += 1;
            }
            SimulationAction::Unsubscribe if self.subscribed > 0 => {
                self.to.unsubscribe("now/#");
                self.subscribed -= 1;
            }
            SimulationAction::Unsubscribe => {}
            SimulationAction::TransferFrames { is_back, leave, arrive } => {
                let (from, to) =
                    if is_back { (&self.to, &mut self.from) } else { (&self.from, &mut self.to) };
                to.inbox.extend((0..leave).map_while(|_| from.next_frame()));
                for frame in to.inbox.drain(..to.inbox.len().min(arrive.into())).collect::<Vec<_>>() {
                    to.receive_frame(frame);
                    self.is_peer_removed &= !is_back;
                }
            }
            SimulationAction::Break => self.connect(),
            SimulationAction::RemovePeer { is_subscriber } => {
                let side = if is_subscriber { &mut self.to } else { &mut self.from };
                side.remove_peer();
                self.is_peer_removed |= !is_subscriber;
                self.connect();
            }
            SimulationAction::Restart => {
                let old = std::mem::replace(&mut self.to, TestNode::new(2, 1));
                self.to.clients = old.clients;
                self.to.subscribe(ALWAYS_SUBSCRIBED);
                self.subscribed = 0;
                self.connect();
            }
        }
    }

    /// Exchanges frames until everything has been delivered.
    fn settle(&mut self) {
        for _ in 0..FRAMES_MAX {
            for is_back in [false, true] {
                self.act(&SimulationAction::TransferFrames { is_back, leave: 1, arrive: u8::MAX });
            }
            let waiting = |side: &TestNode| side.peer.sending.lock().backlog().0;
            if waiting(&self.from) + waiting(&self.to) == 0 && self.knows_all() {
                return;
            }
        }
        panic!("the link did not become idle");
    }

    /// Whether the publishing node knows all subscriptions of the other.
    fn knows_all(&self) -> bool {
        self.from.mesh.others.read().checksum(self.from.peer.slot) == self.to.mesh.own.lock().checksum()
    }

    /// Returns the messages in `received` that were required to arrive.
    fn expected_of(&self, received: &[u32]) -> Vec<u32> {
        received.iter().copied().filter(|number| self.expected.binary_search(number).is_ok()).collect()
    }
}

proptest! {
    #[test]
    fn a_broken_link_does_not_lose_duplicate_or_reorder_messages(actions in vec(action(), 0..200), is_slow in any::<bool>()) {
        let mut pair = NodePair::new();
        pair.to.clients.is_slow = is_slow;
        actions.iter().for_each(|action| pair.act(action));
        pair.settle();
        let came = pair.to.clients.received.lock();
        prop_assert!(came.is_sorted_by(|one, next| one < next), "{:?}", came);
        prop_assert_eq!(&pair.expected_of(&came), &pair.expected);
        prop_assert_eq!(pair.from.lost(), 0);
    }

    #[test]
    fn every_message_lost_with_a_peer_process_is_counted(
        actions in vec(prop_oneof![20 => action(), 1 => Just(SimulationAction::Restart), 2 => remove_peer()], 0..300),
        is_slow in any::<bool>(),
    ) {
        let mut pair = NodePair::new();
        pair.to.clients.is_slow = is_slow;
        actions.iter().for_each(|action| pair.act(action));
        pair.settle();
        let came = pair.to.clients.received.lock();
        prop_assert!(came.is_sorted_by(|one, next| one < next), "{:?}", came);
        let missing = pair.expected.len() - pair.expected_of(&came).len();
        prop_assert!(missing as u64 <= pair.from.lost(), "{} are missing, {} counted", missing, pair.from.lost());
    }
}

/// Frames have a size limit, so a backlog is sent in as many frames as it needs.
#[test]
fn a_backlog_is_delivered_in_full_after_reconnecting() {
    let mut pair = NodePair::new();
    for number in 1..=5_000 {
        pair.from.publish("always/1", number);
    }
    pair.connect();
    pair.settle();
    assert_eq!(*pair.to.clients.received.lock(), Vec::from_iter(1..=5_000));
}

#[test]
fn no_later_message_is_lost_after_a_peer_is_removed_and_added_again() {
    let mut pair = NodePair::new();
    for round in 0..2 {
        for number in 1..=5_000 {
            pair.from.publish("always/1", round * 5_000 + number);
            // Part of the backlog is already queued when the peer's acknowledgement arrives.
            if number == 2_500 {
                pair.act(&SimulationAction::TransferFrames { is_back: true, leave: 1, arrive: 1 });
            }
        }
        pair.settle();
        pair.act(&SimulationAction::RemovePeer { is_subscriber: false });
        for is_back in [false, true] {
            pair.act(&SimulationAction::TransferFrames { is_back, leave: 1, arrive: 1 });
        }
    }
    assert_eq!(*pair.to.clients.received.lock(), Vec::from_iter(1..=10_000));
}

#[tokio::test]
async fn publishers_wait_for_a_slow_peer_but_not_for_a_stalled_one() {
    let clock = clock::simulated::FrozenClock::new();
    let mut pair = NodePair::new();
    for number in 1..=55_000 {
        pair.from.publish("always/1", number);
    }
    for is_back in [false, true] {
        pair.act(&SimulationAction::TransferFrames { is_back, leave: 1, arrive: 1 });
    }
    let room = pair.from.publish("always/1", 55_001).expect("the peer is making progress");
    clock.advance(BACKPRESSURE_TIMEOUT * 2).await;
    assert!(pair.from.publish("always/1", 55_002).is_none(), "the peer is stalled");
    pair.settle();
    assert!(room.now_or_never().is_some(), "the peer has acknowledged everything");
    assert!(pair.from.publish("always/1", 55_003).is_none(), "there is room");
}
