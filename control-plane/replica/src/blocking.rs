//! Runs slow reads off the async runtime.

use std::any::Any;
use std::sync::{Arc, LazyLock};

use revoq_resources::memory::reclaim_freed_buffers;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

use crate::error::Error;

tokio::task_local! {
    /// The threads that the current request shares with others. See [`crate::request_threads`].
    pub(crate) static THREADS: Arc<Semaphore>;
}

/// Runs a read on the blocking thread pool, so that the runtime's workers keep serving calls.
pub async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    run_on(&Handle::current(), read).await
}

/// Like [`run_blocking`], for a read that the message log repeats every few seconds. The message log's own
/// idle threads end sooner than that, and starting one costs more than such a read.
pub(crate) async fn run_periodic_read<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    static READERS: LazyLock<Runtime> = LazyLock::new(|| {
        let built = Builder::new_current_thread().thread_name("periodic-reads").build();
        built.expect("a runtime without workers and drivers needs no resources")
    });
    run_on(READERS.handle(), read).await
}

async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let result = run_erased(runtime, Box::new(|| Box::new(read()))).await?;
    *result.downcast().expect("the result is that of the read")
}

/// Erasing the types lets all callers share one instance of tokio's task code.
async fn run_erased(
    runtime: &Handle,
    read: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
) -> Result<Box<dyn Any + Send>, Error> {
    let permit = match THREADS.try_get() {
        Ok(threads) => threads.acquire_owned().await.ok(),
        Err(_) => None,
    };
    let read = move || {
        let _held = permit;
        reclaim_freed_buffers();
        read()
    };
    runtime.spawn_blocking(read).await.map_err(|error| Error::Unavailable(error.to_string()))
}
