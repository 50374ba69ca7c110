//! The limit on the number of nodes.

use std::ops::RangeInclusive;

use revoq_credentials::{Change, Revision, View};

use super::*;

fn view(nodes: RangeInclusive<u64>) -> View {
    View::from_snapshot(Revision(1), nodes.map(listed).map(Change::Peer))
}

#[test]
fn a_node_waits_from_when_the_mesh_is_full_until_it_is_listed() {
    for (nodes, node, is_waiting, expected) in [
        (1..=254, 255, false, false),
        (1..=255, 255, false, false),
        (1..=255, 256, false, true),
        (1..=256, 256, false, true),
        (2..=255, 256, true, true),
        (2..=256, 256, true, false),
    ] {
        assert_eq!(must_wait(&view(nodes.clone()), NodeId(node), is_waiting), expected, "{node}, {nodes:?}");
    }
}

#[test]
fn every_other_member_of_a_full_mesh_has_a_slot() {
    let node = TestNode::new(1, 2);
    let view = view(1..=300);
    node.mesh.update(&node.clients, &mut capacity::members(&view).skip(1));
    let peers: Vec<_> = node.mesh.peers.load().iter().flatten().map(|peer| peer.listed.node.0).collect();
    assert_eq!(peers, (2..=255).collect::<Vec<_>>());
}
