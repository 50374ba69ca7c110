//! Tells a broker node from its predecessors, which have the same name.

use revoq_proto::v1;

/// Whether `node` has lost its lease, and a newer broker node in `all` has its name.
///
/// A broker node that restarts joins as a new node. Its killed predecessor stays listed, and cannot be told from a
/// node that is cut off. Operations that only move clients ignore it. Fences and disconnects must not.
#[must_use]
pub fn is_replaced(node: &v1::NodeStatus, all: &[v1::NodeStatus]) -> bool {
    let is_successor =
        |other: &v1::NodeStatus| other.kind == node.kind && other.name == node.name && other.node > node.node;
    node.status == "stale" && all.iter().any(is_successor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(node: u64, name: &str, status: &str) -> v1::NodeStatus {
        let kind = v1::NodeKind::Broker.into();
        v1::NodeStatus { node, name: name.to_owned(), kind, status: status.to_owned(), ..Default::default() }
    }

    #[test]
    fn only_a_node_without_a_lease_is_replaced_by_a_newer_namesake() {
        let replica = v1::NodeStatus { kind: v1::NodeKind::Replica.into(), ..broker(6, "a", "leader") };
        for (status, other, expected) in [
            ("stale", broker(6, "a", "fresh"), true),
            ("stale", broker(4, "a", "fresh"), false),
            ("stale", broker(6, "b", "fresh"), false),
            ("stale", replica, false),
            ("fresh", broker(6, "a", "fresh"), false),
            ("unknown", broker(6, "a", "unknown"), false),
        ] {
            let all = [broker(5, "a", status), other];
            assert_eq!(is_replaced(&all[0], &all), expected, "{all:?}");
        }
    }
}
