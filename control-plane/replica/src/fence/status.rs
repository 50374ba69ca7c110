//! The status of the broker nodes, as the leader sees it.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::Leadership;
use revoq_credentials::{Node, NodeKind, NodeName};
use revoq_proto::v1;
use revoq_state::query;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{debug, warn};

use crate::fence::Fencing;

/// How long the leader may take to report the status of the brokers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether the lease keeper has noticed an election.
const ELECTION_PAUSE: Duration = Duration::from_millis(5);

/// Returns whether a broker node may have clients.
pub fn may_serve(broker: &v1::NodeStatus) -> bool {
    !matches!(broker.status.as_str(), "fenced" | "gone")
}

impl Fencing {
    /// Returns the row of every broker node, with its lease status if the leader is reachable.
    #[boxed]
    pub async fn broker_status(&self) -> Vec<v1::NodeStatus> {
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
                return v1::NodeStatus { status: "unknown".to_owned(), ..node.into() };
            };
            v1::NodeStatus {
                status: lease.status.clone(),
                revision: lease.revision,
                sessions: lease.sessions,
                lease_until_ms: lease.lease_until_ms,
                no_link_to: lease.no_link_to.iter().copied().filter(is_there).collect(),
                ..node.into()
            }
        };
        let drained = |name: &NodeName| drained.iter().find(|of| of.name == *name).map_or(0, |of| of.since.0);
        brokers.map(|node| v1::NodeStatus { drained_ms: drained(&node.name), ..line(node) }).collect()
    }

    #[boxed]
    pub async fn broker_leases(&self) -> Result<Vec<v1::BrokerLease>, Status> {
        loop {
            let leadership = self.state.group.leadership().borrow().clone();
            let term = leadership.term;
            tokio::select! {
                biased;
                leases = self.leases_at(leadership) => return leases,
                () = self.state.group.until_succeeded(term) => {}
            }
        }
    }

    async fn leases_at(&self, leadership: Leadership) -> Result<Vec<v1::BrokerLease>, Status> {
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
