//! Publishes the current leader to the users of a group.
use std::sync::Arc;

use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Leadership;
use crate::network::standby::Standbys;
use crate::store::disk_stall::StallDetector;
use crate::types::TypeConfig;

/// A watch of a replica's vote, role and membership. It closes when openraft's task exits.
pub(super) type RoleWatch = watch::Receiver<RaftServerMetrics<TypeConfig>>;

/// Follows openraft's server metrics, except for the time of the leader's last request, which would wake every
/// watcher for every request.
pub(super) fn watch_role(
    mut metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
) -> RoleWatch {
    let role = |metrics: &RaftServerMetrics<TypeConfig>| RaftServerMetrics {
        last_leader_contact: None,
        ..metrics.clone()
    };
    let (sender, receiver) = watch::channel(role(&metrics.borrow_watched()));
    tokio::spawn(async move {
        while metrics.changed().await.is_ok() {
            let now = role(&metrics.borrow_watched());
            publish(&sender, now);
        }
    });
    receiver
}

/// Tells `standbys` of each new role and membership, until the replica stops.
pub(super) async fn reset_standbys(standbys: Arc<Mutex<Standbys>>, mut role: RoleWatch) {
    role.mark_changed();
    while role.changed().await.is_ok() {
        let voters = role.borrow_and_update().membership_config.membership().get_joint_config().clone();
        standbys.lock().reset(voters);
    }
}

/// Derives the leadership watch until the replica stops.
pub(super) fn watch_leadership(
    node: u64,
    disk: StallDetector,
    mut role: RoleWatch,
) -> watch::Receiver<Leadership> {
    let (sender, receiver) = watch::channel(Leadership::default());
    tokio::spawn(async move {
        let mut is_stalled = false;
        loop {
            let now = leadership(node, &role.borrow_and_update(), is_stalled);
            publish(&sender, now);
            tokio::select! {
                changed = role.changed() => if changed.is_err() { break },
                stall = disk.stalled(), if !is_stalled => {
                    tracing::warn!("{stall}");
                    is_stalled = true;
                }
                () = disk.recovered(), if is_stalled => {
                    tracing::info!("the disk of {} responds again", disk.path.display());
                    is_stalled = false;
                }
            }
        }
        // The replica has stopped and will not learn of further leaders.
        sender.send_modify(|known| *known = Leadership { term: known.term, ..Leadership::default() });
    });
    receiver
}

/// Wakes the watchers only if the value has changed.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, now: T) {
    sender.send_if_modified(|known| {
        let changed = *known != now;
        *known = now;
        changed
    });
}

fn leadership(node: u64, metrics: &RaftServerMetrics<TypeConfig>, is_stalled: bool) -> Leadership {
    // openraft reports a new leader only after it has flushed the vote.
    let is_current = !is_stalled || metrics.membership_config.membership().voter_ids().eq([node]);
    let leader = metrics.current_leader.filter(|_| is_current);
    let at = leader.and_then(|id| metrics.membership_config.membership().get_node(&id));
    Leadership {
        leader,
        leader_address: at.map(|at| at.addr.clone()),
        term: metrics.vote.leader_id.term,
        is_leader: leader == Some(node) && metrics.state == ServerState::Leader,
    }
}
