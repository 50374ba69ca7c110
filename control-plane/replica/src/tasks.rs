//! The background tasks of a replica.

use async_recursion::async_recursion as boxed;
use futures_util::FutureExt as _;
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
        self.spawn_graceful(self.stop.clone().run_until_cancelled_owned(work.boxed()).map(drop));
    }

    /// Spawns a task that ends by itself after `stop`. Shutdown waits for it.
    pub(crate) fn spawn_graceful(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(work.boxed());
    }

    #[boxed]
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
