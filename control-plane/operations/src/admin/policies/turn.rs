//! Runs the reads whose cost grows with a tenant's policies: off the async runtime, and one at a time for each tenant.
//!
//! However many such requests a tenant sends, they occupy one thread and hold one copy of its policies.

use revoq_credentials::TenantName;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use tokio::sync::OwnedMutexGuard;

use crate::admin::AdminOperations;

/// A tenant's turn to evaluate its policies.
pub(crate) struct PolicyTurn(OwnedMutexGuard<()>);

impl AdminOperations {
    /// Waits for the tenant's earlier evaluations. A request that is abandoned meanwhile costs nothing.
    pub(crate) async fn policy_turn(&self, tenant: &TenantName) -> PolicyTurn {
        PolicyTurn(self.policy_turns.of(tenant).lock_owned().await)
    }
}

impl PolicyTurn {
    /// The turn lasts until `work` ends, even if its request is abandoned.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        run_blocking(move || {
            let PolicyTurn(_held) = self;
            work()
        })
        .await
    }
}
