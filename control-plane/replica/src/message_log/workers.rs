//! Dedicated threads for the message log. Applying an entry can block a thread for tens of milliseconds,
//! which must not delay credential changes.

use std::io;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

/// One thread applies entries while the other communicates with the other replicas.
const THREADS: usize = 2;

/// A runtime that can be shut down and dropped from within another runtime.
pub(super) struct MessageLogRuntime {
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

impl MessageLogRuntime {
    pub(super) fn start() -> io::Result<MessageLogRuntime> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(THREADS).thread_name("messages").enable_all().build()?;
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
