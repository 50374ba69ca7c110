//! Dedicated threads for the message log. Applying an entry can block a thread for tens of milliseconds,
//! which must not delay credential changes.

use std::io;
use std::thread::available_parallelism;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

/// Workers wake each other several times per entry, and rows are read and written on further threads.
const CPUS_PER_WORKER: usize = 2;
/// How long a blocking thread waits for more work. Until it exits, an idle thread keeps the memory that it has
/// freed, which is tens of megabytes after a burst of large messages.
const IDLE_THREAD_TIMEOUT: Duration = Duration::from_millis(100);

/// A runtime that can be shut down and dropped from within another runtime.
pub(super) struct MessageLogRuntime {
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

impl MessageLogRuntime {
    pub(super) fn start(name: &str) -> io::Result<MessageLogRuntime> {
        let workers = available_parallelism().map_or(1, |cpus| cpus.get() / CPUS_PER_WORKER).max(1);
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(workers).thread_keep_alive(IDLE_THREAD_TIMEOUT);
        let runtime = builder.thread_name(name).enable_all().build()?;
        Ok(MessageLogRuntime { handle: runtime.handle().clone(), runtime: Mutex::new(Some(runtime)) })
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Cancels every task at its next await point.
    pub(super) fn shutdown(&self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for MessageLogRuntime {
    fn drop(&mut self) {
        self.shutdown();
    }
}
