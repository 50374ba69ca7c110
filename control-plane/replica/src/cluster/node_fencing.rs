//! Driver: the leader commits which broker nodes are fenced, so that no later leader waits for them.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::StreamExt;
use futures_util::stream::iter;
use revoq_credentials::NodeFenceStep;
use revoq_state::Operation;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::clock::next_tick;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The interval between checks while a step is due soon, and the minimum otherwise.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time between two checks.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of concurrent proposals, which share writes to the log on disk.
const CONCURRENT_PROPOSALS: usize = 16;

/// Runs until `stop`.
#[boxed]
pub(crate) async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let mut leadership = cluster.state.group.leadership();
    let leases = &cluster.fencing.leases;
    let mut reports = leases.changed();
    let mut nodes = leases.watch_nodes();
    let work = async {
        while leadership.wait_for(|now| now.is_leader).await.is_ok() {
            reports.mark_unchanged();
            nodes.mark_unchanged();
            if let Err(error) = step(&cluster).await {
                debug!(%error, "cannot fence broker nodes; retrying");
                sleep(RETRY_INTERVAL).await;
            }
            let earliest = Instant::now() + POLL_INTERVAL;
            if !leases.may_need_fence_step(IDLE_INTERVAL) {
                tokio::select! {
                    Ok(()) = reports.changed() => {}
                    Ok(()) = nodes.changed() => {}
                    () = next_tick(IDLE_INTERVAL) => {}
                }
            }
            sleep_until(earliest).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

async fn step(cluster: &Cluster) -> Result<(), Error> {
    let due = cluster.fencing.leases.due_fence_steps().await;
    let due = due.map_err(|status| Error::Unavailable(status.message().to_owned()))?;
    let propose = |operation: Operation| async move {
        match (cluster.propose(ACTOR, operation.clone()).await, operation) {
            (Ok(Ok(_)), Operation::FenceNode { node, step: NodeFenceStep::Complete(_) }) => {
                info!(%node, "broker node is fenced");
            }
            (Ok(Ok(_)), Operation::FenceNode { node, step: NodeFenceStep::Reverse }) => {
                info!(%node, "a fenced broker node has returned");
            }
            (result, _) => debug!(?result, "proposed to fence a broker node"),
        }
    };
    iter(due).for_each_concurrent(CONCURRENT_PROPOSALS, propose).await;
    Ok(())
}
