//! Runs slow reads off the async runtime.

use std::any::Any;

use revoq_proto::memory::reclaim_freed_buffers;

use crate::error::Error;

/// Runs a read on the blocking thread pool, so that the runtime's workers keep serving calls.
pub async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let result = run_erased(Box::new(|| Box::new(read()))).await?;
    *result.downcast().expect("the result is that of the read")
}

/// Erasing the types lets all callers share one instance of tokio's task code.
async fn run_erased(
    read: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
) -> Result<Box<dyn Any + Send>, Error> {
    let read = || {
        reclaim_freed_buffers();
        read()
    };
    tokio::task::spawn_blocking(read).await.map_err(|error| Error::Unavailable(error.to_string()))
}
