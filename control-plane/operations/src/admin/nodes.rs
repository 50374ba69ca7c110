//! Draining broker nodes, rebalancing sessions, and declaring nodes dead.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{NodeFenceStep, NodeId, NodeName, Operation, Revision, query};
use revoq_lease::NodeLeaseState;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::{SessionCount, SessionFilter};

use super::AdminOperations;
use crate::access::AuthorizationProof;

/// A rebalancing plan.
pub(crate) struct RebalancePlan {
    /// The maximum number of sessions per node.
    pub(crate) share: u64,
    pub(crate) nodes: Vec<NodeRebalancePlan>,
}

/// One broker node's part of the plan.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NodeRebalancePlan {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) sessions: u64,
    /// The number of sessions to move to other nodes.
    pub(crate) surplus: u64,
    /// Whether the node is drained, so that all its sessions move anyway.
    pub(crate) is_drained: bool,
}

impl AdminOperations {
    /// Drains the broker nodes with a given name: they accept no new clients, and disconnect their clients
    /// within `duration_ms`. `node` is the name, or the id of one of these nodes.
    pub(crate) async fn drain_node(
        &self,
        caller: &AuthenticatedCaller,
        node: &str,
        duration_ms: u64,
    ) -> Result<(NodeName, Revision), Error> {
        let permit = self.access.permit(caller, AdminAction::DrainNode)?;
        self.set_drain(permit, node, Some(duration_ms)).await
    }

    /// Returns drained broker nodes to service.
    pub(crate) async fn undrain_node(
        &self,
        caller: &AuthenticatedCaller,
        node: &str,
    ) -> Result<(NodeName, Revision), Error> {
        let permit = self.access.permit(caller, AdminAction::UndrainNode)?;
        self.set_drain(permit, node, None).await
    }

    async fn set_drain(
        &self,
        permit: AuthorizationProof<'_>,
        node: &str,
        duration_ms: Option<u64>,
    ) -> Result<(NodeName, Revision), Error> {
        let row = match node.parse() {
            Ok(number) => query::node(&self.read(permit).await?, NodeId(number))?,
            Err(_) => None,
        };
        let name = row.map_or_else(|| node.parse(), |row| Ok(row.name))?;
        let operation = Operation::SetDrain { node: name.clone(), duration_ms };
        Ok((name, self.change(permit, operation).await?.revision))
    }

    /// Records that a broker node is not running, so that no fence waits for it. Returns the node's name, and the
    /// revision unless this is a dry run.
    pub(crate) async fn declare_dead(
        &self,
        caller: &AuthenticatedCaller,
        node: NodeId,
        dry_run: bool,
    ) -> Result<(String, Option<Revision>), Error> {
        let permit = self.access.permit(caller, AdminAction::DeclareNodeDead)?;
        let leases = self
            .fencing
            .broker_leases()
            .await
            .map_err(|status| Error::Unavailable(status.message().to_owned()))?;
        let lease = leases.into_iter().find(|lease| lease.node == node.0);
        let lease = lease.ok_or_else(|| Error::NotFound { what: "broker node", value: node.to_string() })?;
        if lease.status == NodeLeaseState::Fresh.name() {
            return Err(Error::Precondition(format!(
                "nothing changed: {} (node {node}) holds a lease, so it was running moments ago; if it has stopped \
                 since, try again in {} s",
                lease.name,
                self.fencing.leases.lease().as_secs() + 1
            )));
        }
        if dry_run {
            return Ok((lease.name, None));
        }
        let operation = Operation::FenceNode { node, step: NodeFenceStep::DeclareDead(caller.to_string()) };
        Ok((lease.name, Some(self.change(permit, operation).await?.revision)))
    }

    /// Makes each broker node disconnect the sessions that exceed an equal share, within `duration_ms`.
    pub(crate) async fn rebalance(
        &self,
        caller: &AuthenticatedCaller,
        duration_ms: u64,
        dry_run: bool,
    ) -> Result<RebalancePlan, Error> {
        let permit = self.access.permit(caller, AdminAction::Rebalance)?;
        let counted = self.brokers.count_sessions(SessionFilter::All).await;
        if !counted.missing.is_empty() {
            let silent = counted.missing.join(", ");
            return Err(Error::Precondition(format!(
                "nothing changed: no response from {silent}, which may have sessions; try again when it is \
                 reachable or fenced"
            )));
        }
        let drained = query::drained(&self.read(permit).await?)?;
        let is_drained = |name: &str| drained.iter().any(|drained| drained.name.as_str() == name);
        let shares = RebalancePlan::of(counted.items, is_drained);
        if !dry_run && shares.nodes.iter().any(|node| node.surplus > 0) {
            self.change(permit, Operation::Rebalance { share: shares.share, duration_ms }).await?;
        }
        Ok(shares)
    }
}

impl RebalancePlan {
    /// Drained nodes get no share, but their sessions count, because they will move to the other nodes.
    fn of(counts: Vec<SessionCount>, is_drained: impl Fn(&str) -> bool) -> RebalancePlan {
        let serving = counts.iter().filter(|count| !is_drained(&count.node_name)).count() as u64;
        let sessions: u64 = counts.iter().map(|count| count.live).sum();
        // Rounded up, so that the remainder of the division does not make any session move.
        let share = sessions.div_ceil(serving.max(1));
        let node = |SessionCount { node, node_name: name, live: sessions, .. }| {
            let is_drained = is_drained(&name);
            let surplus = if is_drained { 0 } else { sessions.saturating_sub(share) };
            NodeRebalancePlan { node, name, sessions, surplus, is_drained }
        };
        RebalancePlan { share, nodes: counts.into_iter().map(node).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the share and each node's surplus. A negative session count marks a drained node.
    fn shares(sessions: &[i64]) -> (u64, Vec<u64>) {
        let count = |(node, sessions): (u64, &i64)| SessionCount {
            node: NodeId(node),
            node_name: if *sessions < 0 { "drained" } else { "serving" }.to_owned(),
            live: sessions.unsigned_abs(),
            offline: 9,
            queued: 9,
        };
        let counts = (1..).zip(sessions).map(count).collect();
        let RebalancePlan { share, nodes } = RebalancePlan::of(counts, |name| name == "drained");
        (share, nodes.into_iter().map(|node| node.surplus).collect())
    }

    #[test]
    fn sessions_above_an_equal_share_are_surplus() {
        for (sessions, share, surplus) in [
            (&[100, 100, 0][..], 67, &[33, 33, 0][..]),
            (&[300, 60, 0], 120, &[180, 0, 0]),
            (&[51, 50, 50], 51, &[0, 0, 0]),
            (&[70], 70, &[0]),
            (&[0, 0], 0, &[0, 0]),
            (&[], 0, &[]),
            // The sessions of the drained node move to the others.
            (&[90, 30, -60], 90, &[0, 0, 0]),
            (&[120, 0, -60], 90, &[30, 0, 0]),
            (&[-60], 60, &[0]),
        ] {
            assert_eq!(shares(sessions), (share, surplus.to_vec()), "{sessions:?}");
        }
    }
}
