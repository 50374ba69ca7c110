//! Limits the memory and the share of the verifier threads that imported password hashes take.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long a password waits to be hashed. A longer queue would serve only clients that are about to give up.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(4);

/// Admits imported hashes to the verifier's queue, in order of arrival.
///
/// At most one is admitted per thread, so other passwords wait for at most one expensive hash.
pub(super) struct HashingBudget {
    available_kib: Arc<Semaphore>,
    total_kib: u32,
    per_thread_kib: u32,
}

impl HashingBudget {
    pub(super) fn new(bytes: usize, threads: usize) -> HashingBudget {
        let threads = u32::try_from(threads.max(1)).unwrap_or(u32::MAX);
        let per_thread_kib = (u32::try_from(bytes / 1024).unwrap_or(u32::MAX) / threads).max(1);
        let total_kib = per_thread_kib * threads;
        HashingBudget {
            available_kib: Arc::new(Semaphore::new(total_kib as usize)),
            total_kib,
            per_thread_kib,
        }
    }

    /// Reserves a thread and memory. A hash that needs more than the whole budget runs alone. Returns `None`
    /// after [`WAIT_MAX`].
    pub(super) async fn reserve(&self, memory_kib: u32) -> Option<OwnedSemaphorePermit> {
        let share = memory_kib.clamp(self.per_thread_kib, self.total_kib);
        tokio::time::timeout(WAIT_MAX, self.available_kib.clone().acquire_many_owned(share)).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_hashes_are_limited_by_memory_and_threads() {
        let budget = HashingBudget::new(100 * 1024, 4);
        for (memory_kib, concurrent) in [(0, 4), (25, 4), (26, 3), (50, 2), (51, 1), (1_000, 1)] {
            let mut running = Vec::new();
            while let Some(permit) = budget.reserve(memory_kib).await {
                running.push(permit);
            }
            assert_eq!(running.len(), concurrent, "{memory_kib} KiB");
        }
    }
}
