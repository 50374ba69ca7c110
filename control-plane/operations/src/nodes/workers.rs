//! Bounds the work of lookups, and keeps it off the threads that serve leases and fences.

use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::Millis;
use revoq_pki::Keyring;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{CachedReader, Reader};

use super::NodeOperations;

/// The maximum number of lookups in one call.
const LOOKUPS_PER_CALL_MAX: usize = 64;
/// How long a lookup may wait on a replica. Its clients then get 0x89.
///
/// Shorter than a broker node's timeout. Otherwise, in a long queue, every call would be cancelled just after
/// it had started.
const WAIT_MS_MAX: u64 = 3_000; // limit: lookups

/// The state that the lookups of one call share.
pub(super) struct LookupSnapshot<'a> {
    pub(super) reader: &'a dyn Reader,
    pub(super) revision: u64,
    pub(super) keyring: &'a Keyring,
    pub(super) now: Millis,
}

impl NodeOperations {
    /// Runs `work` on a blocking thread, once a worker is free.
    pub(super) async fn on_worker<T: Send + 'static>(
        &self,
        state: StateReader,
        work: impl FnOnce(&LookupSnapshot<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = wait_for(self.workers.clone().acquire_owned()).await?;
        let keyring = self.operations.key_encryption_key.clone();
        let now = self.operations.now();
        run_blocking(move || {
            let _permit = permit;
            let reader = CachedReader::new(&state);
            work(&LookupSnapshot { reader: &reader, revision: state.applied(), keyring: &keyring, now })
        })
        .await
    }
}

/// Lookups may use half of the CPUs.
pub(super) fn count() -> usize {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2))
}

/// Waits for a permit or a lock, for a limited time.
pub(super) async fn wait_for<T>(turn: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(Duration::from_millis(WAIT_MS_MAX), turn).await.map_err(|_| Error::Limit {
        name: "lookup_wait_ms_max",
        limit: WAIT_MS_MAX,
        remedy: "this replica is overloaded, so try again later",
    })
}

pub(super) fn check_count(lookups: usize) -> Result<(), Error> {
    if lookups > LOOKUPS_PER_CALL_MAX {
        return Err(Error::invalid(
            "lookups",
            lookups,
            format!("send at most {LOOKUPS_PER_CALL_MAX} in one call"),
        ));
    }
    Ok(())
}
