//! Tests which node receives the messages of a shared subscription.

use revoq_proto::v1::mesh_frame::Hello;

use super::*;

/// Counts messages that a group did not get.
#[derive(Default)]
struct RefusedOfferCounter(Mutex<usize>);

impl MeshInboundHandler for RefusedOfferCounter {
    fn receive(&self, _: ForwardedMessage, _: &Arc<MeshPeer>) {}

    fn offer_again(&self, _: OfferedMessage) {
        *self.0.lock() += 1;
    }
}

/// Creates a mesh that knows of one group member on each listed node.
fn with_members_on(listed: &[PeerRecord]) -> (Mesh, Vec<Arc<MeshPeer>>) {
    let mesh = Mesh::new(
        NodeId(1),
        SharedSubscriptionStrategy::RoundRobin,
        QUEUE_BYTES_MAX,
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
        assert_eq!(mesh.publish(&tenant_key(), (&message, Position::START), None, draw, |_| false).nodes, 1);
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
