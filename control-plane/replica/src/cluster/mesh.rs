//! Driver: keeps the mesh addresses in the rows of broker nodes up to date.
//!
//! A broker reports its mesh address on its watch stream, and the leader receives it with each lease renewal.
//! The leader updates rows that differ, and clears the address of a node that is gone. It stores at most
//! [`MESH_NODES_MAX`] addresses. A broker node that finds the mesh full without itself accepts no clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::iter;
use revoq_credentials::limits::MESH_NODES_MAX;
use revoq_credentials::{Node, NodeId, NodeKind};
use revoq_state::{Operation, query};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::clock::next_tick;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The delay between checks while no address changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum delay between checks. Each reads every node row, and a thousand brokers may start at once.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The number of concurrent proposals, which share writes to the log on disk.
const CONCURRENT_PROPOSALS: usize = 16;

/// Runs until `stop`.
pub(crate) async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let work = async {
        let mut refused = BTreeSet::new();
        loop {
            if let Err(error) = adjust(&cluster, &mut refused).await {
                debug!(%error, "cannot store the mesh addresses of broker nodes; retrying");
            }
            let earliest = Instant::now() + POLL_INTERVAL_MIN;
            tokio::select! {
                () = cluster.fencing.leases.wait_for_address_change() => {}
                () = next_tick(POLL_INTERVAL) => {}
            }
            sleep_until(earliest).await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
    }
}

async fn adjust(cluster: &Cluster, refused: &mut BTreeSet<NodeId>) -> Result<(), Error> {
    let due = due(cluster, refused)?;
    let propose = |operation| async move {
        match cluster.propose(ACTOR, operation).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => debug!(%refusal, "the node was already removed"),
            Err(error) => debug!(%error, "cannot store a mesh address; retrying"),
        }
    };
    iter(due).for_each_concurrent(CONCURRENT_PROPOSALS, propose).await;
    Ok(())
}

/// Returns the pending address updates. There are none unless this replica is the leader. `refused` holds the
/// nodes whose refusal has been reported.
fn due(cluster: &Cluster, refused: &mut BTreeSet<NodeId>) -> Result<Vec<Operation>, Error> {
    let addresses = cluster.fencing.leases.addresses();
    let addresses = addresses.map_err(|status| Error::Unavailable(status.message().to_owned()))?;
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = query::nodes(&cluster.state.stale_read()?)?;
    let (updates, waiting) = plan(&nodes, addresses);
    for node in waiting.iter().filter(|node| !refused.contains(&node.id)) {
        cluster.state.counts.state_limit("mesh_nodes_max");
        warn!(
            node = node.id.0,
            name = %node.name,
            "the limit mesh_nodes_max of {MESH_NODES_MAX} broker nodes is reached: stop this node or another"
        );
    }
    *refused = waiting.iter().map(|node| node.id).collect();
    Ok(updates)
}

/// Returns the updates for the reported addresses, and the nodes for which the mesh has no room. Updates commit
/// in any order, so a vacancy counts only once it is stored.
fn plan(nodes: &[Node], mut addresses: BTreeMap<NodeId, Option<String>>) -> (Vec<Operation>, Vec<&Node>) {
    let mut members =
        nodes.iter().filter(|row| row.kind == NodeKind::Broker && row.address.is_some()).count();
    let mut updates = Vec::new();
    let mut waiting = Vec::new();
    for row in nodes {
        let Some(address) = addresses.remove(&row.id).filter(|address| *address != row.address) else {
            continue;
        };
        if row.address.is_none() && members >= MESH_NODES_MAX {
            waiting.push(row);
        } else {
            members += usize::from(row.address.is_none());
            updates.push(Operation::SetNodeAddress { node: row.id, address });
        }
    }
    (updates, waiting)
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Fingerprint, Millis};

    use super::*;

    /// Returns a replica and a thousand broker nodes, of which the first `members` are in the mesh.
    fn nodes(members: u64) -> Vec<Node> {
        let node = |id| Node {
            id: NodeId(id),
            name: "node".parse().expect("a name"),
            kind: if id == 0 { NodeKind::Replica } else { NodeKind::Broker },
            address: (id <= members).then(|| "old:1".to_owned()),
            fingerprint: Fingerprint([0; 32]),
            joined: Millis(0),
            revision: None,
        };
        (0..=1_000).map(node).collect()
    }

    #[test]
    fn only_new_addresses_beyond_the_limit_are_refused() {
        let new = Some("new:1");
        for (members, reported, updated, refused) in [
            (254, [(255, new), (256, new), (257, None)], 1, NodeId(256)),
            (255, [(1, None), (2, new), (256, new)], 2, NodeId(256)),
            (300, [(299, None), (300, new), (301, new)], 2, NodeId(301)),
        ] {
            let reported = reported.map(|(node, address)| (NodeId(node), address.map(str::to_owned)));
            let nodes = nodes(members);
            let (updates, waiting) = plan(&nodes, reported.clone().into());
            let expected = reported.map(|(node, address)| Operation::SetNodeAddress { node, address });
            assert_eq!(updates, expected[..updated]);
            assert_eq!(waiting.iter().map(|node| node.id).collect::<Vec<_>>(), [refused]);
        }
    }
}
