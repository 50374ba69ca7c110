//! Runs slow reads off the async runtime.

use revoq_proto::memory::reclaim_freed_buffers;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::Error;

/// Runs a read on the blocking thread pool, so that the runtime's workers keep serving calls.
pub async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    run_on(&Handle::current(), read).await
}

/// A limited number of threads for reads of large rows.
///
/// The allocator retains several buffers for each thread. Limiting the concurrent reads is not enough: the shared
/// pool starts another thread whenever one has returned its result but is not idle yet.
pub(crate) struct ReadingThreads(Option<Runtime>);

impl ReadingThreads {
    pub(crate) fn new(threads_max: usize) -> ReadingThreads {
        let runtime =
            Builder::new_current_thread().max_blocking_threads(threads_max).thread_name("reads").build();
        ReadingThreads(Some(runtime.expect("a runtime without drivers opens no resource")))
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        run_on(self.0.as_ref().expect("only `drop` takes the runtime").handle(), read).await
    }
}

impl Drop for ReadingThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let read = || {
        reclaim_freed_buffers();
        read()
    };
    runtime.spawn_blocking(read).await.map_err(|error| Error::Unavailable(error.to_string()))?
}
