//! Explains what a fence is waiting for, and how to end the wait.
use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, UNKNOWN_BROKERS_ADVICE};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate};

/// The maximum number of nodes that are named.
const NAMED_MAX: usize = 10;

/// Returns `None` if the fence waits for no node.
pub(crate) fn explain(update: &FenceUpdate, now: SystemTime) -> Option<String> {
    let waiting: Vec<&FenceNode> =
        update.nodes.iter().filter(|node| node.state() == FenceState::Waiting).collect();
    let mut text = String::new();
    // Writing to a string cannot fail.
    for FenceNode { node, name, until_ms, .. } in waiting.iter().take(NAMED_MAX) {
        let until = SystemTime::UNIX_EPOCH + Duration::from_millis(*until_ms);
        let left = until.duration_since(now).unwrap_or_default().as_secs() + 1;
        let _ =
            writeln!(text, "waiting for {name} (node {node}), for at most {} min {} s", left / 60, left % 60);
    }
    if waiting.len() > NAMED_MAX {
        let _ = writeln!(text, "and for {} more nodes", waiting.len() - NAMED_MAX);
    }
    text.extend(recovery_advice(update).map(|advice| advice + "\n"));
    let Some(example) = waiting.iter().map(|line| line.node).find(|node| *node != UNKNOWN_BROKERS.0) else {
        return (!waiting.is_empty()).then(|| text + "The change is committed.");
    };
    let closed = recovery_advice(update)
        .map_or("", |_| "- if the cluster is still closed, run `revoqctl cluster open`\n  ");
    let _ = write!(
        text,
        "The change is committed. To end the wait sooner:\n  \
         {closed}- if the node is unreachable, restore its connection to the replicas\n  \
         - if it crashed, restart it with its runtime_directory\n  \
         - if you know that it is not running, a cluster administrator can run `revoqctl node declare-dead {example}`"
    );
    Some(text)
}

/// Explains the wait for the broker nodes that a recovered cluster does not know, unless it is over.
pub(crate) fn recovery_advice(update: &FenceUpdate) -> Option<String> {
    let unknown = update.nodes.iter().find(|line| line.node == UNKNOWN_BROKERS.0)?;
    matches!(unknown.state(), FenceState::Waiting | FenceState::Unconfirmed)
        .then(|| format!("note: {UNKNOWN_BROKERS_ADVICE}. Stop none if this cluster is a test copy"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_nodes_are_named_with_the_time_left_and_the_remedies() {
        let node = |node| FenceNode {
            node,
            name: format!("broker-{node}"),
            state: if node < 3 { FenceState::Confirmed } else { FenceState::Waiting }.into(),
            until_ms: 307_500,
            ..FenceNode::default()
        };
        let explained = |count| {
            let update = FenceUpdate { nodes: (0..count).map(node).collect(), ..FenceUpdate::default() };
            explain(&update, SystemTime::UNIX_EPOCH)
        };
        assert_eq!(explained(3), None);
        let text = explained(15).expect("nodes are waiting");
        assert!(text.starts_with("waiting for broker-3 (node 3), for at most 5 min 8 s\n"), "{text}");
        assert!(text.contains("\nand for 2 more nodes\n") && text.ends_with("declare-dead 3`"), "{text}");
    }
}
