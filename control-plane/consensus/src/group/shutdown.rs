//! Stopping a replica. The first stop reason is recorded and reported to every waiter.

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use rocksdb::WriteBatch;
use tokio::sync::watch;

use super::leadership::RoleWatch;
use super::{Group, WeakGroup};
use crate::Error;
use crate::store::GroupStore;
use crate::types::{TypeConfig, encode};

/// The `meta` key that records that this replica's state has diverged.
const DIVERGED: &[u8] = b"diverged";

impl Group {
    /// Checks that this replica is running.
    ///
    /// # Errors
    /// [`Error::Disk`], [`Error::Diverged`], [`Error::Damaged`] or [`Error::Storage`] if it has stopped
    /// because of a fault. [`Error::Stopped`] after [`Group::shutdown`] or a panic.
    pub fn running(&self) -> Result<(), Error> {
        if let Some(reason) = &*self.inner.stop_reason.borrow() {
            return Err(reason.clone());
        }
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        now.running_state.as_ref().map_err(|fatal| self.reason(fatal)).copied()
    }

    /// Returns the fault that stopped this replica, or `None` if it is running or was shut down.
    #[must_use]
    pub fn fault(&self) -> Option<Error> {
        self.running().err().filter(|reason| !matches!(reason, Error::Stopped(_)))
    }

    /// Waits until this replica has stopped, and returns the reason. The group is then unusable, so the
    /// caller should exit the process.
    pub async fn stopped(&self) -> Error {
        let mut ended = self.inner.stop_reason.subscribe();
        let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| Error::Stopped("the group was dropped".to_owned()))
    }

    /// Stops this replica with `reason`, unless it has already stopped.
    pub(crate) async fn stop(&self, reason: Error) {
        let first = self.inner.stop_reason.send_if_modified(|known| {
            let first = known.is_none();
            known.get_or_insert_with(|| reason.clone());
            first
        });
        if !first {
            return;
        }
        let group = self.config().group;
        if matches!(reason, Error::Stopped(_)) {
            tracing::debug!(group, %reason, "the replica has stopped");
        } else {
            tracing::error!(group, "stopping this replica: {reason}");
        }
        if let Err(error) = self.raft().shutdown().await {
            tracing::error!(%error, group, "the Raft task did not shut down cleanly");
        }
        // This spares the next start a replay. After a fault, the disk is left alone.
        if matches!(reason, Error::Stopped(_)) {
            self.shared_state().flush_buffer().await;
            self.shared_state().flush_journal().await;
        }
        if let Err(error) = self.persist_divergence(&reason).await {
            tracing::warn!(%error, group, "cannot record the divergence; a restart will check it again");
        }
    }

    /// Persists a divergence, so that a restart cannot serve the incorrect state.
    async fn persist_divergence(&self, reason: &Error) -> std::io::Result<()> {
        if !matches!(reason, Error::Diverged { .. }) {
            return Ok(());
        }
        let shared = &self.shared_state().store.shared;
        {
            let mut batch = WriteBatch::default();
            batch.put_cf(&self.shared_state().store.meta_family()?, DIVERGED, encode(reason)?);
            shared.database.write(batch)?;
        }
        shared.flusher.flushed().await
    }

    fn reason(&self, fatal: &Fatal<TypeConfig>) -> Error {
        match fatal {
            Fatal::StorageError(error) => {
                self.shared_state().store.shared.database.classify_error(error.to_string())
            }
            Fatal::Stopped | Fatal::Panicked => Error::Stopped(fatal.to_string()),
        }
    }
}

/// Fails if an earlier run found that this state has diverged.
pub(crate) fn check_not_diverged(store: &GroupStore) -> Result<(), Error> {
    store.meta::<Error>(DIVERGED)?.map_or(Ok(()), Err)
}

/// Stops the replica when openraft stops or the disk fails.
pub(super) async fn supervise(
    group: WeakGroup,
    mut role: RoleWatch,
    mut fault: watch::Receiver<Option<Error>>,
) {
    // The metrics change with every entry, so `role` signals that openraft's task has exited.
    let Some(metrics) = Group::upgrade(&group).map(|group| group.raft().metrics()) else { return };
    let mut task_exited = false;
    loop {
        // openraft's task reports a fatal state before an orderly exit. If the task ends without reporting
        // that state, it has panicked.
        let fatal = metrics.borrow_watched().running_state.clone().err();
        let fatal = fatal.or(task_exited.then_some(Fatal::Panicked));
        let known = fault.borrow_and_update().clone();
        let Some(group) = Group::upgrade(&group) else { return };
        if let Some(reason) = known.or_else(|| fatal.map(|fatal| group.reason(&fatal))) {
            return group.stop(reason).await;
        }
        drop(group);
        tokio::select! {
            changed = role.changed() => task_exited = changed.is_err(),
            changed = fault.changed() => if changed.is_err() { return },
        }
    }
}
