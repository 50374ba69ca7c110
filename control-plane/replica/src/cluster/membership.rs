//! Driver: keeps the membership of a Raft group equal to the cluster's replicas.
//!
//! A joining replica gets its row first, then becomes a learner, and then a voter. A replica that a resize
//! drops leaves the membership first, and a replica that is removed or replaced loses its row first. The
//! group's leader takes the remaining steps, so they complete even if the replica that handled the request
//! fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Group, Member};
use revoq_credentials::{Node, NodeId, NodeKind};
use revoq_state::{Operation, query};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The delay between checks. Each reads every node row, and a thousand broker nodes may join at once.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until `stop`. `nodes` changes with the node rows.
#[boxed]
pub async fn run(
    cluster: Arc<Cluster>,
    group: Group,
    mut nodes: watch::Receiver<u64>,
    stop: CancellationToken,
) {
    let mut leadership = group.leadership();
    let work = async {
        let mut tried = 0;
        loop {
            nodes.mark_unchanged();
            let leads = leadership.borrow_and_update().is_leader;
            let settled = !leads
                || adjust(&cluster, &group, &mut tried).await.unwrap_or_else(|error| {
                    debug!(%error, "cannot adjust the membership; retrying");
                    false
                });
            sleep(POLL_INTERVAL).await;
            if !settled {
                continue;
            }
            let changed = tokio::select! {
                changed = nodes.changed(), if leads => changed,
                changed = leadership.changed() => changed,
            };
            // The group has stopped.
            if changed.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
    }
}

/// The desired membership.
struct DesiredMembership {
    /// The addresses of the replicas that have joined and should stay, by node number.
    addresses: BTreeMap<u64, String>,
    /// The replicas that have joined and should be removed.
    unwanted: Vec<NodeId>,
    /// The desired number of replicas, or 0 if it is not set.
    seats: usize,
}

impl DesiredMembership {
    /// The read is linearizable, so it includes every row that was committed before its membership change.
    async fn read(cluster: &Cluster) -> Result<DesiredMembership, Error> {
        let reader = cluster.state.read().await?;
        let seats = query::desired_replicas(&reader)?;
        let is_wanted = |node: &Node| seats.is_empty() || seats.iter().any(|seat| seat.name == node.name);
        let replicas = query::nodes(&reader)?.into_iter().filter(|node| node.kind == NodeKind::Replica);
        let (wanted, unwanted): (Vec<Node>, Vec<Node>) = replicas.partition(is_wanted);
        let addresses = wanted.into_iter().map(|node| (node.id.0, node.address.unwrap_or_default()));
        let unwanted = unwanted.into_iter().map(|node| node.id).collect();
        Ok(DesiredMembership { addresses: addresses.collect(), unwanted, seats: seats.len() })
    }
}

/// Makes at most one membership change, and returns whether there was nothing to do. `tried` is the replica
/// that was last considered for promotion. The other replicas are tried before `tried`, which may be
/// unreachable.
async fn adjust(cluster: &Cluster, group: &Group, tried: &mut u64) -> Result<bool, Error> {
    group.finish_membership_change().await?;
    let DesiredMembership { addresses, unwanted, seats } = DesiredMembership::read(cluster).await?;
    if addresses.is_empty() {
        return Ok(true);
    }
    let members = group.status().members;
    let is_alone = voters(&members) == 1;
    // The only voter has the only complete copy, so it stays until another replica is promoted.
    let is_removable =
        |member: &&Member| !(addresses.contains_key(&member.node) || (is_alone && member.voter));
    // Removing voters one at a time could leave a quorum that depends on an unreachable one.
    let leaving: Vec<u64> =
        members.iter().filter(is_removable).filter(|member| member.voter).map(|member| member.node).collect();
    if leaving.len() > 1 && leaving.len() < voters(&members) {
        info!(replicas = ?leaving, "removing replicas from the membership");
        group.remove_voters(&leaving).await?;
        return Ok(false);
    }
    if let Some(gone) = members.iter().find(is_removable) {
        info!(node = gone.node, "removing a replica from the membership");
        group.remove_replica(gone.node).await?;
        return Ok(false);
    }
    // The other replicas reject a replica without a row, so a departing replica keeps its row while the
    // others may need its vote.
    if let Some(node) = unwanted.iter().find(|node| cluster.has_left_every_group(node.0)) {
        // The task of the other group may have removed the row already.
        let _ = cluster.propose(ACTOR, Operation::RemoveNode { node: *node }).await?;
        return Ok(false);
    }
    let is_voter = |node: u64| members.iter().any(|member| member.node == node && member.voter);
    let mut waiting: Vec<(u64, &str)> = addresses
        .iter()
        .filter(|(node, _)| !is_voter(**node))
        .map(|(node, address)| (*node, address.as_str()))
        .collect();
    // Two voters tolerate no failure, so a group with one voter promotes two replicas at once, unless the
    // cluster already depends on two replicas.
    let depends_on_two =
        cluster.state.data.is_awaiting_majority() || voters(&cluster.state.group.status().members) == 2;
    let together = if is_alone && seats > 2 && !depends_on_two { 2 } else { 1 };
    if waiting.len() < together {
        return Ok(waiting.is_empty() && unwanted.is_empty());
    }
    let next = waiting.iter().position(|(node, _)| *node > *tried).unwrap_or_default();
    waiting.rotate_left(next);
    waiting.truncate(together);
    *tried = waiting[0].0;
    if waiting.iter().any(|(node, _)| members.iter().all(|member| member.node != *node)) {
        info!(replicas = ?waiting, "adding learners; they become voters when they have caught up");
    }
    if group.add_replicas(&waiting).await? {
        info!(replicas = ?waiting, "promoted learners to voters");
    }
    Ok(false)
}

fn voters(members: &[Member]) -> usize {
    members.iter().filter(|member| member.voter).count()
}
