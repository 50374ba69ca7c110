//! Long computations within an async task.
use tokio::runtime::{Handle, RuntimeFlavor};

/// Processing more bytes than this takes long enough to delay heartbeats.
const HEAVY_BYTES: usize = 2 * 1024 * 1024;

/// Runs `work`, which processes `bytes` of data. Above [`HEAVY_BYTES`], it uses `block_in_place` so that
/// other tasks keep running.
pub(crate) fn blocking_if_heavy<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let is_multi_thread = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if bytes > HEAVY_BYTES && Handle::try_current().is_ok_and(is_multi_thread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
