//! Tests which node receives the messages of a shared subscription.

use revoq_proto::v1::mesh_frame::Hello;

use super::*;

/// Counts messages that a group did not get.
#[derive(Default)]
struct RefusedOfferCounter(Mutex<usize>);

impl MeshInboundHandler for RefusedOfferCounter {
    fn handle_report(&self, _: &TrafficReport) {}

    fn receive(&self, _: ForwardedMessage, _: PeerProcess<'_>) {}

    fn offer_again(&self, _: OfferedMessage) {
        *self.0.lock() += 1;
    }
}

/// Creates a mesh that knows of one group member on each listed node.
fn with_members_on(listed: &[PeerRecord]) -> (Mesh, Vec<Arc<MeshPeer>>) {
    let mesh = Mesh::new(
        NodeId(1),
        SharedSubscriptionStrategy::RoundRobin,
        OutboxLimit::of_one_tenant(QUEUE_BYTES_MAX),
        ClusterEpoch::default(),
        Arc::new(Metrics::new()),
    );
    let peers = mesh.update(&RefusedOfferCounter::default(), &mut listed.iter());
    let mut theirs = OwnInterest::new(HashSeeds::from([1, 2, 3, 4]));
    let filter = "$share/workers/jobs/#".parse().expect("a filter");
    let notice = theirs.add(tenant_key().key, &filter, QosClasses::EVERYTHING).expect("the filter is new");
    peers.iter().for_each(|peer| assert!(mesh.others.write().apply(peer.slot, &notice)));
    (mesh, peers)
}

/// Publishes ten messages, and checks that each goes to one node.
fn publish(mesh: &Mesh, qos: QoS) {
    let draw = MemberSelectionInput { publisher: 0, random: 0 };
    for _ in 0..10 {
        let message = message("jobs/1", qos, Vec::new());
        assert_eq!(mesh.publish(&tenant_key(), &message, Position::START, None, draw, |_| false).nodes, 1);
    }
}

fn link(peer: &MeshPeer) {
    let mut sending = peer.sending.lock();
    sending.begin(1, Hello::default(), 0);
    sending.open(1, 0, InterestAnnouncement { parts: VecDeque::new(), sum: 0 });
}

#[test]
fn shared_subscriptions_prefer_linked_peers() {
    let (mesh, peers) = with_members_on(&[listed(2), listed(3)]);
    let backlog = || [0, 1].map(|peer: usize| peers[peer].sending.lock().backlog().0);
    link(&peers[1]);
    publish(&mesh, QoS::AtLeastOnce);
    assert_eq!(backlog(), [0, 10]);
    peers[1].sending.lock().end(1);
    publish(&mesh, QoS::AtLeastOnce);
    assert_eq!(backlog(), [5, 15], "without any link, the peers take turns");
}

/// A node that publishes, and its peer, which has the members of a group.
struct LinkedPair {
    publisher: TestNode,
    owner: TestNode,
}

impl LinkedPair {
    fn new() -> LinkedPair {
        let mut pair = LinkedPair { publisher: TestNode::new(1, 2), owner: TestNode::new(2, 1) };
        for node in [&mut pair.publisher, &mut pair.owner] {
            node.stream = node.peer.begin_stream();
        }
        pair.announce();
        pair
    }

    /// Exchanges frames until the publisher's node knows the members. The owner receives no later frame.
    fn announce(&self) {
        if !self.owner.peer.sending.lock().is_open() {
            self.owner.receive_frame(self.publisher.next_frame().expect("a hello"));
        }
        while let Some(frame) = self.owner.next_frame() {
            self.publisher.receive_frame(frame);
        }
    }

    fn member(qos: QoS) -> (TopicFilter, SubscriptionInterest) {
        let filter = "$share/workers/jobs/#".parse().expect("a filter");
        (filter, SubscriptionInterest { member_qos: Some(qos), ..SubscriptionInterest::EVERYTHING })
    }

    fn join(&self, qos: QoS) {
        let (filter, interest) = LinkedPair::member(qos);
        _ = self.owner.mesh.subscribe(tenant_key().key, std::iter::once((&filter, interest)));
        self.announce();
    }

    fn leave(&self, qos: QoS) {
        let (filter, interest) = LinkedPair::member(qos);
        self.owner.mesh.unsubscribe(tenant_key().key, std::iter::once((&filter, interest)));
        self.announce();
    }

    /// Sends ten QoS 2 messages, which the owner never answers.
    fn send(&self) {
        publish(&self.publisher.mesh, QoS::ExactlyOnce);
        while self.publisher.next_frame().is_some() {}
    }

    /// Removes the owner, and returns the numbers of messages that are offered again and lost.
    fn fail(&self) -> (usize, u64) {
        let refused = RefusedOfferCounter::default();
        self.publisher.mesh.update(&refused, &mut [].iter());
        (refused.0.into_inner(), self.publisher.lost())
    }
}

#[test]
fn qos_2_messages_are_offered_again_if_the_failed_node_delivered_them_at_qos_1() {
    for (members, expected) in [
        (&[QoS::AtLeastOnce][..], (10, 0)),
        (&[QoS::AtMostOnce, QoS::AtLeastOnce], (10, 0)),
        (&[QoS::AtMostOnce], (0, 10)),
        (&[QoS::ExactlyOnce], (0, 10)),
        (&[QoS::AtLeastOnce, QoS::ExactlyOnce], (0, 10)),
    ] {
        let pair = LinkedPair::new();
        members.iter().for_each(|qos| pair.join(*qos));
        pair.send();
        assert_eq!(pair.fail(), expected, "{members:?}");
    }
}

#[test]
fn a_member_at_qos_2_may_have_every_message_that_was_open_while_it_subscribed() {
    let pair = LinkedPair::new();
    pair.join(QoS::AtLeastOnce);
    pair.send();
    pair.join(QoS::ExactlyOnce);
    pair.send();
    pair.leave(QoS::ExactlyOnce);
    pair.send();
    assert_eq!(pair.fail(), (10, 20));
}

#[test]
fn a_stopping_node_repeats_the_qos_2_messages_that_are_delivered_at_qos_1() {
    for (qos, repeated) in [(QoS::AtLeastOnce, 10), (QoS::ExactlyOnce, 0)] {
        let pair = LinkedPair::new();
        pair.join(qos);
        pair.send();
        assert_eq!(pair.publisher.mesh.offers.lock().take_repeatable().len(), repeated, "{qos:?}");
    }
}

/// The peer announces no QoS for its members, like a node of release 0.6.0.
#[test]
fn only_sent_qos_2_offers_are_lost_when_a_peer_is_removed() {
    for (qos, sent_again) in [(QoS::AtLeastOnce, 20), (QoS::ExactlyOnce, 10)] {
        let (mesh, peers) = with_members_on(&[listed(2)]);
        publish(&mesh, qos);
        link(&peers[0]);
        let mut cx = Context::from_waker(Waker::noop());
        // Send the hello and the messages.
        (0..2).for_each(|_| assert!(peers[0].sending.lock().poll_frame(&mut cx, 1).is_ready()));
        publish(&mesh, qos);
        let refused = RefusedOfferCounter::default();
        mesh.update(&refused, &mut [].iter());
        assert_eq!(*refused.0.lock(), sent_again, "{qos:?}");
        let lost = mesh.metrics.mesh.lost[qos as usize].get();
        assert_eq!(lost, 20 - sent_again as u64, "{qos:?}");
    }
}

#[test]
fn a_message_to_many_groups_allocates_linearly_even_if_each_offer_is_refused() {
    let allocations = |groups: usize| {
        let (mesh, peers) = with_members_on(&[listed(2), listed(3)]);
        let mut theirs = OwnInterest::new(HashSeeds::from([1, 2, 3, 4]));
        for group in 0..groups {
            let filter = format!("$share/{group}/t").parse().expect("a filter");
            let notice =
                theirs.add(tenant_key().key, &filter, QosClasses::EVERYTHING).expect("the group is new");
            peers.iter().for_each(|peer| assert!(mesh.others.write().apply(peer.slot, &notice)));
        }
        let message = message("t", QoS::AtLeastOnce, Vec::new());
        let draw = MemberSelectionInput { publisher: 0, random: 0 };
        let allocated = allocation_counter::measure(|| {
            let sent = mesh.publish(&tenant_key(), &message, Position::START, None, draw, |_| false);
            assert_eq!(sent.nodes, groups.div_ceil(OFFERS_MAX));
            let refused = mesh.offers.lock().take_repeatable();
            assert_eq!(refused.len(), groups);
            for offered in refused {
                assert!(sent.owners.contains(offered.group));
                assert!(matches!(mesh.hand_over(offered, || false), Some(NewOwner::Peer)));
            }
        });
        allocated.count_total
    };
    assert!(allocations(10_000) <= 11 * allocations(1_000));
}
