//! The leader's periodic tasks.
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::{NodeId, Operation};
use revoq_lease::Leases;
use tokio_util::sync::CancellationToken;

use super::keeper::LeaseKeeper;
use super::{millis, moment};
use crate::machine::Marks;

/// How often the leader checks for due tasks.
const LOOK: Duration = Duration::from_secs(1);

/// A broker node is removed after it has been silent for this long beyond any lease it may have held. A node
/// that stores its certificate in files may be down for hours, and must still find its row.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// The maximum number of nodes removed per check.
const FORGET_AT_ONCE: usize = 16;

/// The commands that are due.
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// The ticket keys must be rotated.
    pub(crate) ticket_keys: bool,
    /// The removals of silent nodes.
    pub(crate) forget: Vec<Operation>,
}

/// Calls `act` with the due tasks while this replica is the leader, until `stop`.
pub(crate) async fn duties<F: Future<Output = ()>>(
    keeper: Arc<LeaseKeeper>,
    marks: Arc<Marks>,
    stop: CancellationToken,
    act: impl Fn(Due) -> F,
) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = stop.cancelled() => return,
        }
        keeper.refresh();
        if let Some(due) = keeper.due(&marks) {
            act(due).await;
        }
    }
}

impl LeaseKeeper {
    /// Returns `None` if nothing is due or this replica is not the leader.
    fn due(&self, marks: &Marks) -> Option<Due> {
        let settled =
            |leases: &mut Leases| leases.settled().then(|| leases.forgettable(moment(), FORGET_AFTER));
        let gone = self.leases(settled).ok().flatten()?;
        let rotation = millis(self.ticket_rotation());
        // A rotation that was stamped with a time in the future must not postpone the next one.
        let ticket_keys = self.clock.stamp().0.abs_diff(marks.ticket_keys()) >= rotation;
        let remove = |node| Operation::RemoveNode { node: NodeId(node) };
        let forget: Vec<_> = gone.into_iter().take(FORGET_AT_ONCE).map(remove).collect();
        (ticket_keys || !forget.is_empty()).then_some(Due { ticket_keys, forget })
    }
}
