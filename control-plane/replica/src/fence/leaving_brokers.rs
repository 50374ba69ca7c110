//! Delays a replica's shutdown while broker nodes shut down too, so that they can leave the cluster.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::{NodeFencing, NodeId};
use revoq_state::query;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::error::Error;
use crate::fence::Fencing;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time for the other replicas to apply the last departure, before this one may take the quorum away.
const APPLY_TIME: Duration = Duration::from_secs(1);

/// Waits for one lease, in which every broker node reports whether it is shutting down, and then until those
/// nodes have left. Returns after `limit` at the latest.
#[boxed]
pub async fn wait(fencing: &Fencing, limit: Duration) {
    info!("stopping; checking first whether broker nodes are shutting down too");
    let departures = async {
        sleep(fencing.leases.lease().min(limit / 2)).await;
        let leases = fencing.broker_leases().await.unwrap_or_default();
        let mut leaving: Vec<_> =
            leases.iter().filter(|lease| lease.is_leaving).map(|lease| NodeId(lease.node)).collect();
        if leaving.is_empty() {
            return;
        }
        info!(nodes = leaving.len(), "waiting for broker nodes to shut down first");
        while !leaving.is_empty() {
            sleep(POLL_INTERVAL).await;
            leaving.retain(|node| may_be_serving(fencing, *node).unwrap_or(false));
        }
        sleep(APPLY_TIME).await;
    };
    if timeout(limit, departures).await.is_err() {
        warn!("broker nodes have not shut down within timings.broker_wait; fences may have to wait for them");
    }
}

fn may_be_serving(fencing: &Fencing, node: NodeId) -> Result<bool, Error> {
    let reader = fencing.state.stale_read()?;
    Ok(match query::node_fence(&reader, node)? {
        Some(fence) => fence.state == NodeFencing::Pending,
        None => query::node(&reader, node)?.is_some(),
    })
}
