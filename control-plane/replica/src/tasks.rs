//! The background tasks of a replica.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns tasks that end when the replica stops. Clones share the tasks.
#[derive(Clone, Default)]
pub struct Tasks {
    /// Shutdown waits for these tasks, so each must end by itself after `stop`.
    pub(crate) tracker: TaskTracker,
    pub stop: CancellationToken,
}

impl Tasks {
    /// Spawns a task that is cancelled when this replica stops.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move { _ = stop.run_until_cancelled(work).await });
    }

    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
