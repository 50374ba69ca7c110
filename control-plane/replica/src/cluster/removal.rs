//! Driver: detects that this replica was removed from its cluster, even if it was down at the time.

use std::time::Duration;

use revoq_credentials::NodeId;
use revoq_proto::v1;
use revoq_state::query;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::error;

use crate::clock::next_tick;
use crate::error::Error;
use crate::fence::Fencing;
use crate::peers::UNKNOWN_CALLER;

/// The interval between checks that the other replicas still know this one.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between those checks once a removal is suspected.
const SUSPECT_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive rejections that confirm a removal. Until then, the other replicas may need this
/// one's vote to complete the membership change.
const REJECTIONS_TO_CONFIRM: u32 = 4;

/// Returns once this replica was removed, after recording that in its data directory. `nodes` changes with
/// the node rows.
pub(crate) async fn detect(fencing: &Fencing, mut nodes: watch::Receiver<u64>) {
    let mut refusals = 0;
    while refusals < REJECTIONS_TO_CONFIRM {
        nodes.mark_unchanged();
        let is_leaving = is_leaving(fencing).unwrap_or_default();
        if is_leaving {
            fencing.leave();
        }
        let is_suspected = is_leaving || refusals > 0;
        let pause = async {
            if is_suspected { sleep(SUSPECT_POLL_INTERVAL).await } else { next_tick(POLL_INTERVAL).await }
        };
        tokio::select! {
            () = pause => refusals = if is_unknown(fencing).await { refusals + 1 } else { 0 },
            changed = nodes.changed() => if changed.is_err() { return std::future::pending().await },
        }
    }
    error!("this replica was removed from its cluster");
    if let Err(error) = fencing.state.data.mark_removed() {
        error!(%error, "cannot record the removal; the next start must detect it again");
    }
}

/// Returns whether the state excludes this replica. A missing row counts only once the replica has applied
/// its own join.
fn is_leaving(fencing: &Fencing) -> Result<bool, Error> {
    let reader = fencing.state.stale_read()?;
    let node = NodeId(fencing.state.group.status().node);
    let Some(row) = query::node(&reader, node)? else { return Ok(query::counts(&reader)?.last_node >= node) };
    let seats = query::desired_replicas(&reader)?;
    Ok(!seats.is_empty() && seats.iter().all(|seat| seat.name != row.name))
}

/// Returns whether a peer rejects this replica, although that peer has applied this replica's join. One
/// rejection suffices, because replicas that were removed together still know each other.
async fn is_unknown(fencing: &Fencing) -> bool {
    let status = fencing.state.group.status();
    for member in status.members.iter().filter(|member| member.node != status.node) {
        let Ok(mut client) = fencing.state.peers.client(&member.address) else { continue };
        let answer = timeout(RESPONSE_TIMEOUT, client.features(v1::PeerFeaturesRequest {})).await;
        if matches!(answer, Ok(Err(status)) if status.metadata().contains_key(UNKNOWN_CALLER)) {
            return true;
        }
    }
    false
}
