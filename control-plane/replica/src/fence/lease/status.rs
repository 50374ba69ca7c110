//! The lease status for administrators, and the mesh addresses of brokers.
use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::NodeId;
use revoq_lease::{NodeLeaseState, NodeLeaseStatus};
use revoq_proto::v1::BrokerLease;
use tonic::Status;

use super::fences::ClockAnchor;
use super::keeper::{LeaseKeeper, not_leader};
use crate::clock::moment;

/// The extra time that an absent broker gets to renew its lease, because a new leader may not have heard from
/// it yet.
const ABSENT_AFTER: Duration = Duration::from_secs(2);

impl LeaseKeeper {
    /// Returns the leader's lease status of each broker. Fails if this replica is not the leader.
    pub fn status(&self) -> Result<Vec<BrokerLease>, Status> {
        let now = moment();
        let anchor = ClockAnchor { monotonic: now, wall_ms: self.clock.now().0 };
        self.with(|table| {
            table.leases.term().ok_or_else(not_leader)?;
            let lease = |line: NodeLeaseStatus| BrokerLease {
                node: line.node,
                name: line.name,
                status: line.state.name().to_owned(),
                revision: line.revision,
                sessions: line.sessions,
                lease_until_ms: line.until.map_or(0, |until| anchor.wall_at(until)),
                is_leaving: line.state == NodeLeaseState::Fresh
                    && table.served.get(&line.node).is_some_and(|served| served.is_leaving),
                no_link_to: match (line.state, table.served.get(&line.node)) {
                    (NodeLeaseState::Fresh, Some(served)) => served.no_link_to.clone(),
                    _ => Vec::new(),
                },
            };
            Ok(table.leases.status(now).into_iter().map(lease).collect())
        })?
    }

    /// Returns each broker's mesh address, or `None` if it has none. Brokers that the leader has not heard
    /// from yet are omitted, so the map is empty on a follower.
    pub fn addresses(&self) -> Result<BTreeMap<NodeId, Option<String>>, Status> {
        self.with(|table| {
            if !table.leases.settled() {
                return BTreeMap::new();
            }
            let absent = table.leases.absent_nodes(moment(), ABSENT_AFTER);
            let served = table.served.iter().filter(|(node, _)| absent.binary_search(node).is_err());
            let present = served.map(|(node, served)| {
                (NodeId(*node), Some(served.address.clone()).filter(|address| !address.is_empty()))
            });
            present.chain(absent.iter().map(|node| (NodeId(*node), None))).collect()
        })
    }

    /// Waits until a broker's mesh address changes.
    pub(crate) async fn wait_for_address_change(&self) {
        self.address_changed.notified().await;
    }
}
