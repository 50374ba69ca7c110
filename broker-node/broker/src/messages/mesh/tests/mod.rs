//! Two nodes and a line between them that breaks at any moment, without sockets.

mod groups;
mod wire;

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;
use proptest::collection::vec;
use proptest::prelude::{Just, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::strategy::Strategy as _;
use revoq_mqtt::{Publish as Packet, PublishProperties};

use super::*;

/// Always subscribed to.
const ALWAYS: &str = "always/+";
/// At most so many frames are on their way when the line is quiet again.
const FRAMES_MAX: usize = 10_000;
/// More than any test lets wait.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The clients of a node: numbers of the messages that came.
#[derive(Default)]
struct Clients(Mutex<Vec<u32>>);

impl Inbound for Clients {
    fn receive(&self, publish: Publish, _: &Arc<Peer>) {
        let payload = publish.message.payload()[..].try_into().expect("a number");
        self.0.lock().push(u32::from_be_bytes(payload));
    }

    fn offer_again(&self, _: Offered) {
        unreachable!("nothing is offered");
    }
}

/// One end.
struct Side {
    mesh: Mesh,
    clients: Clients,
    /// The other node as the control plane names it, ...
    listed: Listed,
    /// ... and as this one sees it.
    peer: Arc<Peer>,
    stream: u64,
    /// What the other has said, and this one has not read.
    coming: VecDeque<MeshFrame>,
}

impl Side {
    fn new(own: u64, other: u64) -> Side {
        let mesh = Mesh::new(
            NodeId(own),
            Strategy::RoundRobin,
            QUEUE_BYTES_MAX,
            ClusterEpoch::default(),
            Arc::new(Metrics::new()),
        );
        let listed = listed(other);
        let clients = Clients::default();
        let peer = mesh.update(&clients, &mut [&listed].into_iter()).pop().expect("it is new");
        Side { mesh, clients, listed, peer, stream: 0, coming: VecDeque::new() }
    }

    /// The other node counts as gone, and then it is back.
    fn give_up(&mut self) {
        self.mesh.update(&self.clients, &mut [].iter());
        let listed = &mut [&self.listed].into_iter();
        self.peer = self.mesh.update(&self.clients, listed).pop().expect("it was forgotten");
    }

    /// The next frame that leaves, if one is due.
    fn say(&self) -> Option<MeshFrame> {
        let mut cx = Context::from_waker(Waker::noop());
        match self.peer.sending.lock().poll_frame(&mut cx, self.stream) {
            Poll::Ready(frame) => frame,
            Poll::Pending => None,
        }
    }

    fn hear(&self, frame: MeshFrame) {
        self.mesh.receive(&self.clients, &self.peer, self.stream, frame).expect("nothing is wrong");
        self.peer.sending.lock().owe_word();
    }

    fn subscribe(&self, filter: &str) {
        let filter = filter.parse().expect("a filter");
        _ = self.mesh.subscribe(space().key, std::iter::once((&filter, Wants::EVERYTHING)));
    }

    fn unsubscribe(&self, filter: &str) {
        let filter = filter.parse().expect("a filter");
        self.mesh.unsubscribe(space().key, std::iter::once((&filter, Wants::EVERYTHING)));
    }

    /// What comes out is [`Sent::room`].
    fn publish(&self, topic: &str, number: u32) -> Option<Told> {
        let message = message(topic, QoS::AtLeastOnce, number.to_be_bytes().to_vec());
        let draw = Draw { publisher: 0, random: 0 };
        self.mesh.publish(&space(), (&message, Position::START), &[], draw, |_| false).room
    }

    fn lost(&self) -> u64 {
        let [qos_0, qos_1, qos_2] = &self.mesh.metrics.mesh.lost;
        qos_0.get() + qos_1.get() + qos_2.get()
    }
}

/// One that was received now.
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

/// A node as the control plane names it.
fn listed(node: u64) -> Listed {
    Listed {
        node: NodeId(node),
        name: format!("node-{node}").parse().expect("a name"),
        address: format!("node-{node}:1"),
        fingerprint: Fingerprint::of(&node.to_be_bytes()),
    }
}

fn space() -> SpaceName {
    SpaceName::new("default".parse().expect("a name"))
}

#[derive(Clone, Debug)]
enum Action {
    /// To what is always subscribed to, or to what may be.
    Publish {
        is_always: bool,
    },
    Subscribe,
    Unsubscribe,
    /// So many frames leave here, and so many are read there.
    Carry {
        is_back: bool,
        leave: u8,
        arrive: u8,
    },
    /// What is on its way is lost, and a new stream begins.
    Break,
    /// The process that subscribes ends, and another takes its place.
    Restart,
    /// One of them takes the other for dead for a moment.
    GiveUp {
        is_subscriber: bool,
    },
}

fn action() -> impl proptest::strategy::Strategy<Value = Action> {
    prop_oneof![
        8 => any::<bool>().prop_map(|is_always| Action::Publish { is_always }),
        1 => Just(Action::Subscribe),
        1 => Just(Action::Unsubscribe),
        8 => (any::<bool>(), 0..4_u8, 0..4_u8)
            .prop_map(|(is_back, leave, arrive)| Action::Carry { is_back, leave, arrive }),
        1 => Just(Action::Break),
    ]
}

fn give_up() -> impl proptest::strategy::Strategy<Value = Action> {
    any::<bool>().prop_map(|is_subscriber| Action::GiveUp { is_subscriber })
}

/// Publishers are on one side, and who subscribes is on the other.
struct Pair {
    from: Side,
    to: Side,
    /// How many subscribe to what is not always subscribed to.
    subscribed: usize,
    /// Since the publishers' node has given up the other, it has not heard from it.
    is_given_up: bool,
    published: u32,
    /// Numbers of those that must come.
    awaited: Vec<u32>,
}

impl Pair {
    fn new() -> Pair {
        let mut pair = Pair {
            from: Side::new(1, 2),
            to: Side::new(2, 1),
            subscribed: 0,
            is_given_up: false,
            published: 0,
            awaited: Vec::new(),
        };
        pair.to.subscribe(ALWAYS);
        pair.connect();
        pair.settle();
        pair
    }

    fn connect(&mut self) {
        for side in [&mut self.from, &mut self.to] {
            side.coming.clear();
            side.stream = side.peer.begin();
        }
    }

    fn act(&mut self, action: &Action) {
        match *action {
            Action::Publish { is_always } => {
                self.published += 1;
                self.from.publish(if is_always { "always/1" } else { "now/and/then" }, self.published);
                if is_always && !self.is_given_up {
                    self.awaited.push(self.published);
                }
            }
            Action::Subscribe => {
                self.to.subscribe("now/#");
                self.subscribed += 1;
            }
            Action::Unsubscribe if self.subscribed > 0 => {
                self.to.unsubscribe("now/#");
                self.subscribed -= 1;
            }
            Action::Unsubscribe => {}
            Action::Carry { is_back, leave, arrive } => {
                let (from, to) =
                    if is_back { (&self.to, &mut self.from) } else { (&self.from, &mut self.to) };
                to.coming.extend((0..leave).map_while(|_| from.say()));
                for frame in to.coming.drain(..to.coming.len().min(arrive.into())).collect::<Vec<_>>() {
                    to.hear(frame);
                    self.is_given_up &= !is_back;
                }
            }
            Action::Break => self.connect(),
            Action::GiveUp { is_subscriber } => {
                let side = if is_subscriber { &mut self.to } else { &mut self.from };
                side.give_up();
                self.is_given_up |= !is_subscriber;
                self.connect();
            }
            Action::Restart => {
                let old = std::mem::replace(&mut self.to, Side::new(2, 1));
                self.to.clients = old.clients;
                self.to.subscribe(ALWAYS);
                self.subscribed = 0;
                self.connect();
            }
        }
    }

    /// Everything is said, and has come.
    fn settle(&mut self) {
        for _ in 0..FRAMES_MAX {
            for is_back in [false, true] {
                self.act(&Action::Carry { is_back, leave: 1, arrive: u8::MAX });
            }
            let waiting = |side: &Side| side.peer.sending.lock().waiting().0;
            if waiting(&self.from) + waiting(&self.to) == 0 && self.knows_all() {
                return;
            }
        }
        panic!("it does not end");
    }

    /// Whether one side knows what is subscribed on the other.
    fn knows_all(&self) -> bool {
        self.from.mesh.others.read().sum(self.from.peer.place) == self.to.mesh.own.lock().sum()
    }

    /// Those of `came` that were awaited.
    fn awaited_of(&self, came: &[u32]) -> Vec<u32> {
        came.iter().copied().filter(|number| self.awaited.binary_search(number).is_ok()).collect()
    }
}

proptest! {
    #[test]
    fn a_line_that_breaks_neither_loses_nor_doubles_nor_reorders(actions in vec(action(), 0..200)) {
        let mut pair = Pair::new();
        actions.iter().for_each(|action| pair.act(action));
        pair.settle();
        let came = pair.to.clients.0.lock();
        prop_assert!(came.is_sorted_by(|one, next| one < next), "{:?}", came);
        prop_assert_eq!(&pair.awaited_of(&came), &pair.awaited);
        prop_assert_eq!(pair.from.lost(), 0);
    }

    #[test]
    fn a_process_that_dies_takes_no_more_along_than_is_counted(
        actions in vec(prop_oneof![20 => action(), 1 => Just(Action::Restart), 2 => give_up()], 0..300),
    ) {
        let mut pair = Pair::new();
        actions.iter().for_each(|action| pair.act(action));
        pair.settle();
        let came = pair.to.clients.0.lock();
        prop_assert!(came.is_sorted_by(|one, next| one < next), "{:?}", came);
        let missing = pair.awaited.len() - pair.awaited_of(&came).len();
        prop_assert!(missing as u64 <= pair.from.lost(), "{} are missing, {} counted", missing, pair.from.lost());
    }
}

/// Messages leave in frames of a limited size, and as many as there are.
#[test]
fn what_waited_for_a_line_comes_at_once() {
    let mut pair = Pair::new();
    for number in 1..=5_000 {
        pair.from.publish("always/1", number);
    }
    pair.connect();
    pair.settle();
    assert_eq!(*pair.to.clients.0.lock(), Vec::from_iter(1..=5_000));
}

#[test]
fn who_gives_up_a_node_and_finds_it_again_loses_nothing_of_what_follows() {
    let mut pair = Pair::new();
    for round in 0..2 {
        for number in 1..=5_000 {
            pair.from.publish("always/1", round * 5_000 + number);
            // Some of it waits when the other says what it has.
            if number == 2_500 {
                pair.act(&Action::Carry { is_back: true, leave: 1, arrive: 1 });
            }
        }
        pair.settle();
        pair.act(&Action::GiveUp { is_subscriber: false });
        for is_back in [false, true] {
            pair.act(&Action::Carry { is_back, leave: 1, arrive: 1 });
        }
    }
    assert_eq!(*pair.to.clients.0.lock(), Vec::from_iter(1..=10_000));
}

#[tokio::test]
async fn publishers_wait_for_a_node_that_is_behind_and_not_for_one_that_takes_nothing() {
    let mut pair = Pair::new();
    for number in 1..=55_000 {
        pair.from.publish("always/1", number);
    }
    for is_back in [false, true] {
        pair.act(&Action::Carry { is_back, leave: 1, arrive: 1 });
    }
    let room = pair.from.publish("always/1", 55_001).expect("it took something just now");
    tokio::time::sleep(ROOM_WITHIN).await;
    assert!(pair.from.publish("always/1", 55_002).is_none(), "it takes nothing");
    pair.settle();
    assert!(room.now_or_never().is_some(), "it has everything");
    assert!(pair.from.publish("always/1", 55_003).is_none(), "there is room");
}
