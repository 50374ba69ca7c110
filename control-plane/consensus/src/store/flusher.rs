//! Group commit: one thread syncs the write-ahead log for all groups. Requests that arrive during one
//! fdatasync share the next fdatasync.
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use super::RocksDbHandle;
use super::disk_stall::FlushStart;

/// Called once all writes made before the request are on disk, or with the error that prevented it.
type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A handle to the flusher thread, which exits when the handle is dropped.
pub(crate) struct WalFlusher {
    pub(super) flush_start: FlushStart,
    /// Both fields are `Some` until drop.
    queue: Option<Sender<FlushCallback>>,
    thread: Option<JoinHandle<()>>,
}

impl WalFlusher {
    pub(super) fn spawn(database: Arc<RocksDbHandle>) -> io::Result<Self> {
        let (queue, waiting) = channel();
        let flush_start = FlushStart::default();
        let start = Arc::clone(&flush_start);
        let thread =
            Builder::new().name("raft-flush".to_owned()).spawn(move || run(&database, &waiting, &start))?;
        Ok(Self { flush_start, queue: Some(queue), thread: Some(thread) })
    }

    /// Calls `done` once all previous writes are durable.
    pub(crate) fn flush(&self, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let Some(queue) = &self.queue else { return };
        if let Err(unsent) = queue.send(Box::new(done)) {
            (unsent.0)(Err(io::Error::other("the flusher thread has exited")));
        }
    }

    /// Blocks until all previous writes are durable. Must not be called from an async task.
    pub(crate) fn flush_and_wait(&self) -> io::Result<()> {
        let (sender, receiver) = channel();
        self.flush(move |result| drop(sender.send(result)));
        receiver.recv().unwrap_or_else(|_| Err(io::Error::other("the flusher thread has exited")))
    }

    /// Waits until all previous writes are durable.
    pub(crate) async fn flushed(&self) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.flush(move |result| drop(sender.send(result)));
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the flusher thread has exited")))
    }
}

impl Drop for WalFlusher {
    /// Joins the thread, so that it releases the database before the store reports that it is closed.
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the flusher thread panicked");
        }
    }
}

fn run(database: &RocksDbHandle, waiting: &Receiver<FlushCallback>, start: &FlushStart) {
    let mut batch = Vec::new();
    while let Ok(first) = waiting.recv() {
        batch.push(first);
        batch.extend(waiting.try_iter());
        *start.lock() = Some(Instant::now());
        let result = database.flush().map_err(|error| error.to_string());
        *start.lock() = None;
        for done in batch.drain(..) {
            done(result.clone().map_err(io::Error::other));
        }
    }
}
