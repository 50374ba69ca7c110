//! Long computations, within an async task or beside it.
use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::task::JoinHandle;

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

/// Runs `work` on one of the threads that read and write rows for the thread that applies entries.
pub(crate) fn spawn_helper<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    /// An idle thread keeps the memory that it has freed.
    const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
    static HELPERS: LazyLock<Runtime> = LazyLock::new(|| {
        let built =
            Builder::new_current_thread().thread_name("state-rows").thread_keep_alive(IDLE_TIMEOUT).build();
        built.expect("a runtime without workers and drivers needs no resources")
    });
    HELPERS.spawn_blocking(work)
}
