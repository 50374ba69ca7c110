//! The status of the broker nodes, as the leader sees it.

use std::time::Duration;

use revoq_credentials::{Millis, Node, NodeId, NodeKind, NodeName, Revision, query};
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{debug, warn};

use crate::fence::Fencing;

/// How long the leader may take to report the status of the brokers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether the lease keeper has noticed an election.
const ELECTION_PAUSE: Duration = Duration::from_millis(5);

/// The status of a node.
pub struct NodeStatus {
    /// The stored row.
    pub row: Node,
    /// For replicas: leader, follower, learner or unreachable. For broker nodes: fresh, stale, fenced or
    /// gone, or unknown if the leader does not report it.
    pub status: String,
    pub revision: Revision,
    pub sessions: u64,
    /// When the lease of a broker node expires, according to the leader.
    pub lease_until: Option<Millis>,
    /// Features that the responding replica supports and the node does not.
    pub lacks: Vec<String>,
    /// Other broker nodes that a broker node has no link to.
    pub no_link_to: Vec<NodeId>,
    /// When a broker node was drained.
    pub drained: Option<Millis>,
}

impl NodeStatus {
    /// Creates a status with all other fields empty.
    pub fn new(row: &Node, status: &str) -> NodeStatus {
        NodeStatus {
            row: row.clone(),
            status: status.to_owned(),
            revision: Revision(0),
            sessions: 0,
            lease_until: None,
            lacks: Vec::new(),
            no_link_to: Vec::new(),
            drained: None,
        }
    }
}

impl Fencing {
    /// Returns the row of every broker node, with its lease status if the leader is reachable.
    pub async fn broker_status(&self) -> Vec<NodeStatus> {
        let leases = self.broker_leases().await.unwrap_or_else(|status| {
            debug!(reason = status.message(), "cannot get the broker status from the leader");
            Vec::new()
        });
        let rows =
            self.state.stale_read().and_then(|reader| Ok((query::nodes(&reader)?, query::drained(&reader)?)));
        let (nodes, drained) = rows.unwrap_or_else(|error| {
            warn!(%error, "cannot read the node rows");
            Default::default()
        });
        let brokers = nodes.iter().filter(|node| node.kind == NodeKind::Broker);
        let is_there = |id: &u64| nodes.binary_search_by_key(id, |node| node.id.0).is_ok();
        let line = |node: &Node| {
            let Some(lease) = leases.iter().find(|lease| lease.node == node.id.0) else {
                return NodeStatus::new(node, "unknown");
            };
            NodeStatus {
                revision: Revision(lease.revision),
                sessions: lease.sessions,
                lease_until: optional_time(lease.lease_until_ms),
                no_link_to: lease.no_link_to.iter().copied().filter(is_there).map(NodeId).collect(),
                ..NodeStatus::new(node, &lease.status)
            }
        };
        let drained = |name: &NodeName| drained.iter().find(|of| of.name == *name).map(|of| of.since);
        brokers.map(|node| NodeStatus { drained: drained(&node.name), ..line(node) }).collect()
    }

    pub async fn broker_leases(&self) -> Result<Vec<v1::BrokerLease>, Status> {
        let leadership = self.state.group.leadership().borrow().clone();
        if leadership.is_leader {
            // The lease keeper learns of an election slightly later.
            let elected = async {
                while self.leases.status().is_err() && self.state.group.leadership().borrow().is_leader {
                    sleep(ELECTION_PAUSE).await;
                }
            };
            let _ = timeout(STATUS_TIMEOUT, elected).await;
            return self.leases.status();
        }
        let address = leadership.leader_address.ok_or_else(|| Status::unavailable("no leader is known"))?;
        let mut client = self.state.peers.client(&address)?;
        let reply = timeout(STATUS_TIMEOUT, client.brokers(v1::PeerBrokersRequest {})).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("the leader did not respond"))??.into_inner().brokers)
    }
}
