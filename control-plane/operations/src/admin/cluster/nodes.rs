//! Draining broker nodes, rebalancing sessions, and declaring nodes dead.

use revoq_api::{AdminAction, is_replaced};
use revoq_credentials::{NodeFenceStep, NodeId, ObjectKind};
use revoq_lease::NodeLeaseState;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_replica::fence::may_serve;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Drains the broker nodes with a given name: they accept no new clients, and disconnect their clients
    /// within `duration_ms`. `node` is the name, or the id of one of these nodes.
    pub(crate) async fn drain_node(
        &self,
        request: v1::DrainNodeRequest,
    ) -> Result<v1::DrainNodeResponse, Error> {
        let permit = self.permit(AdminAction::DrainNode)?;
        self.set_drain(permit, &request.node, Some(request.duration_ms)).await
    }

    /// Returns drained broker nodes to service.
    pub(crate) async fn undrain_node(
        &self,
        request: v1::UndrainNodeRequest,
    ) -> Result<v1::DrainNodeResponse, Error> {
        let permit = self.permit(AdminAction::UndrainNode)?;
        self.set_drain(permit, &request.node, None).await
    }

    async fn set_drain(
        &self,
        permit: AuthorizationProof<'_>,
        node: &str,
        duration_ms: Option<u64>,
    ) -> Result<v1::DrainNodeResponse, Error> {
        let row = match node.parse() {
            Ok(number) => query::node(&self.read(permit).await?, NodeId(number))?,
            Err(_) => None,
        };
        let name = row.map_or_else(|| node.parse(), |row| Ok(row.name))?;
        let operation = Operation::SetDrain { node: name.clone(), duration_ms };
        let revision = self.change(permit, operation).await?.revision.0;
        Ok(v1::DrainNodeResponse { revision, name: name.to_string() })
    }

    /// Records that a broker node is not running, so that no fence waits for it.
    pub(crate) async fn declare_node_dead(
        &self,
        request: v1::DeclareDeadRequest,
    ) -> Result<v1::DeclareDeadResponse, Error> {
        let node = NodeId(request.node);
        let permit = self.permit(AdminAction::DeclareNodeDead)?;
        let leases = self
            .fencing
            .broker_leases()
            .await
            .map_err(|status| Error::Unavailable(status.message().to_owned()))?;
        let lease = leases.into_iter().find(|lease| lease.node == node.0);
        let lease =
            lease.ok_or_else(|| Error::NotFound { what: ObjectKind::BrokerNode, value: node.to_string() })?;
        if lease.status == NodeLeaseState::Fresh.name() {
            return Err(Error::Precondition(format!(
                "nothing changed: {} (node {node}) holds a lease, so it was running moments ago; if it has stopped \
                 since, try again in {} s",
                lease.name,
                self.fencing.leases.lease().as_secs() + 1
            )));
        }
        if request.dry_run {
            return Ok(v1::DeclareDeadResponse { name: lease.name, revision: 0 });
        }
        let operation =
            Operation::FenceNode { node, step: NodeFenceStep::DeclareDead(self.caller().to_string()) };
        let revision = self.change(permit, operation).await?.revision.0;
        Ok(v1::DeclareDeadResponse { name: lease.name, revision })
    }

    /// Makes each broker node disconnect the sessions that exceed an equal share, within `duration_ms`.
    pub(crate) async fn rebalance(
        &self,
        request: v1::RebalanceRequest,
    ) -> Result<v1::RebalanceResponse, Error> {
        let v1::RebalanceRequest { duration_ms, dry_run } = request;
        let permit = self.permit(AdminAction::Rebalance)?;
        let mut counted = self.brokers.count_sessions(SessionFilter::All).await;
        if !counted.missing.is_empty() {
            let nodes = self.fencing.broker_status().await;
            let is_silent = |node: &&v1::NodeStatus| {
                may_serve(node) && counted.items.iter().all(|count| count.node != node.node)
            };
            let silent = nodes.iter().filter(is_silent).filter(|node| !is_replaced(node, &nodes));
            let names: Vec<_> = silent.map(|node| &node.name).collect();
            counted.missing.retain(|name| names.contains(&name));
        }
        if !counted.missing.is_empty() {
            let silent = counted.missing.join(", ");
            return Err(Error::Precondition(format!(
                "nothing changed: no response from {silent}, which may have sessions; try again when it is \
                 reachable or fenced"
            )));
        }
        let drained = query::drained(&self.read(permit).await?)?;
        let is_drained = |name: &str| drained.iter().any(|drained| drained.name.as_str() == name);
        let shares = equal_shares(counted.items, is_drained);
        if !dry_run && shares.nodes.iter().any(|node| node.surplus > 0) {
            self.change(permit, Operation::Rebalance { share: shares.share, duration_ms }).await?;
        }
        Ok(shares)
    }
}

/// Drained nodes get no share, but their sessions count, because they will move to the other nodes.
fn equal_shares(counts: Vec<v1::SessionCount>, is_drained: impl Fn(&str) -> bool) -> v1::RebalanceResponse {
    let serving = counts.iter().filter(|count| !is_drained(&count.node_name)).count() as u64;
    let sessions: u64 = counts.iter().map(|count| count.sessions).sum();
    // Rounded up, so that the remainder of the division does not make any session move.
    let share = sessions.div_ceil(serving.max(1));
    let node = |v1::SessionCount { node, node_name: name, sessions, .. }| {
        let is_drained = is_drained(&name);
        let surplus = if is_drained { 0 } else { sessions.saturating_sub(share) };
        v1::rebalance_response::Node { node, name, sessions, surplus, drained: is_drained }
    };
    v1::RebalanceResponse { share, nodes: counts.into_iter().map(node).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the share and each node's surplus. A negative session count marks a drained node.
    fn shares(sessions: &[i64]) -> (u64, Vec<u64>) {
        let count = |(node, sessions): (u64, &i64)| v1::SessionCount {
            node,
            node_name: if *sessions < 0 { "drained" } else { "serving" }.to_owned(),
            sessions: sessions.unsigned_abs(),
            away: 9,
            waiting: 9,
        };
        let counts = (1..).zip(sessions).map(count).collect();
        let v1::RebalanceResponse { share, nodes } = equal_shares(counts, |name| name == "drained");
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
