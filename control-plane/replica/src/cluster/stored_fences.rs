//! Driver: the leader stores completed fences, so that they can be queried years later.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_credentials::{Feature, NodeId, Revision};
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate};
use revoq_state::{FenceEnd, KeptFence, KeptFenceNode, Operation, query};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;
use crate::fence::stored::EVENTS_MAX;

/// Fences that complete within this time are batched into one command.
const BATCH_WINDOW: Duration = Duration::from_millis(200);
/// The maximum number of broker nodes in one command, unless a single fence has more.
const NODES_MAX: usize = 2_000;
/// The delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Stores fences while this replica is the leader, until `stop`.
pub(crate) async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let mut leadership = cluster.state.group.leadership();
    let keeping = async {
        while leadership.wait_for(|now| now.is_leader).await.is_ok() {
            // Without the feature, stored fences are not guaranteed.
            if cluster.state.is_in_use(Feature::Access)
                && let Err(error) = store_fences(&cluster).await
            {
                debug!(%error, "cannot store fences; retrying");
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = keeping => {}
        () = stop.cancelled() => {}
    }
}

/// Processes the changes in order, because a later change never takes effect before an earlier one.
async fn store_fences(cluster: &Arc<Cluster>) -> Result<(), Error> {
    let after = resume_revision(cluster)?;
    let mut events = pin!(cluster.fencing.events(after));
    let mut batch = CompletedFenceBatch::default();
    loop {
        let wait = batch.deadline.map_or(Duration::MAX, |due| due.saturating_duration_since(Instant::now()));
        let Ok(event) = timeout(wait, events.next()).await else {
            batch.flush(cluster).await?;
            continue;
        };
        let Some(event) = event.transpose().map_err(unavailable)? else { return Ok(()) };
        if event.is_awaited() {
            let mut ending = pin!(await_fence(cluster, event.revision));
            let fence = match timeout(BATCH_WINDOW, &mut ending).await {
                Ok(fence) => fence?,
                // This can take as long as the grace period of a node that is down.
                Err(_) => {
                    batch.flush(cluster).await?;
                    ending.await?
                }
            };
            if let Some(fence) = fence {
                batch.fences.push(fence);
                batch.deadline.get_or_insert(Instant::now() + BATCH_WINDOW);
            }
        }
        batch.until = event.revision;
        batch.events += 1;
        if batch.is_full() {
            batch.flush(cluster).await?;
        }
    }
}

/// Changes that are effective everywhere, or that have no fence.
#[derive(Default)]
struct CompletedFenceBatch {
    fences: Vec<KeptFence>,
    until: Revision,
    events: usize,
    /// Counts from the first fence, so that a steady flow of changes does not postpone the batch.
    deadline: Option<Instant>,
}

impl CompletedFenceBatch {
    fn is_full(&self) -> bool {
        self.events >= EVENTS_MAX
            || self.fences.iter().map(|fence| fence.nodes.len()).sum::<usize>() >= NODES_MAX
    }

    async fn flush(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let CompletedFenceBatch { fences, until, events, .. } = std::mem::take(self);
        if events == 0 {
            return Ok(());
        }
        cluster.propose(ACTOR, Operation::KeepFences { fences, until }).await??;
        Ok(())
    }
}

/// Returns the revision to resume after. Compacted changes are skipped, so they get no fence event either.
fn resume_revision(cluster: &Cluster) -> Result<u64, Error> {
    let state = cluster.state.stale_read()?;
    let until = query::kept_fences(&state)?.until;
    let oldest = match cluster.state.group.changes(until.0, 1) {
        Err(revoq_consensus::Error::Compacted { oldest }) => Revision(oldest),
        changes => return Ok(changes.map(|_| until.0)?),
    };
    if let Some(since) = query::event_settings(&state)?.into_values().flatten().min() {
        let stored = query::last_audit_where(&state, |entry| entry.revision <= until)?.max(since);
        let skipped =
            query::last_audit_where(&state, |entry| entry.revision < oldest)?.saturating_sub(stored);
        cluster.state.counts.skipped_events(skipped, "a compaction or a restore preceded their fences");
    }
    Ok(until.0.max(oldest.0.saturating_sub(1)))
}

/// Waits for a fence to complete. Returns `None` if a node with an unlimited grace period may still be
/// serving. Such a fence is not stored, but evaluated again on each query.
async fn await_fence(cluster: &Cluster, revision: Revision) -> Result<Option<KeptFence>, Error> {
    let mut updates = pin!(cluster.fencing.leases.fence(revision.0).await.map_err(unavailable)?);
    while let Some(update) = updates.next().await {
        let FenceUpdate { nodes, complete, .. } = update.map_err(unavailable)?;
        if complete {
            let nodes: Option<_> = nodes.into_iter().map(to_stored_node).collect();
            return Ok(nodes.map(|nodes| KeptFence { revision, nodes }));
        }
    }
    Err(Error::Unavailable("this replica is no longer the leader".to_owned()))
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn unavailable(status: tonic::Status) -> Error {
    Error::Unavailable(status.message().to_owned())
}

fn to_stored_node(node: FenceNode) -> Option<KeptFenceNode> {
    let end = match node.state() {
        FenceState::Confirmed => FenceEnd::Confirmed,
        FenceState::Fenced if node.exited => FenceEnd::Exited,
        FenceState::Fenced => FenceEnd::Fenced,
        FenceState::Unconfirmed | FenceState::Waiting | FenceState::Unspecified => return None,
    };
    Some(KeptFenceNode {
        end,
        node: NodeId(node.node),
        name: node.name,
        sessions_cut: node.sessions_cut,
        gate_micros: node.gate_micros,
        confirmed_micros: node.confirmed_micros,
        until: optional_time(node.until_ms),
        declared_dead_by: Some(node.declared_dead_by).filter(|by| !by.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fence::stored::to_wire_node;

    #[test]
    fn a_stored_fence_round_trips() {
        let node = |state: FenceState| FenceNode {
            node: 3,
            name: "b3".to_owned(),
            state: state.into(),
            sessions_cut: 4,
            gate_micros: 5,
            confirmed_micros: 6,
            until_ms: 7,
            exited: false,
            declared_dead_by: "alice".to_owned(),
        };
        for state in [FenceState::Confirmed, FenceState::Fenced] {
            assert_eq!(to_stored_node(node(state)).map(to_wire_node), Some(node(state)));
        }
        let exited = FenceNode { exited: true, ..node(FenceState::Fenced) };
        assert_eq!(to_stored_node(exited.clone()).map(to_wire_node), Some(exited));
        assert_eq!(to_stored_node(node(FenceState::Unconfirmed)), None, "the node may confirm later");
    }
}
