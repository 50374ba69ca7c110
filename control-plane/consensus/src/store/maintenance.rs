//! The store's background maintenance thread.
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::RocksDbHandle;

const INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the thread, which exits when the handle is dropped.
pub(super) struct MaintenanceThread {
    /// Both fields are `Some` until drop.
    running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl MaintenanceThread {
    pub(super) fn spawn(database: Arc<RocksDbHandle>) -> io::Result<Self> {
        let (running, ended) = channel();
        let thread = Builder::new().name("raft-keep".to_owned()).spawn(move || run(&database, &ended))?;
        Ok(Self { running: Some(running), thread: Some(thread) })
    }
}

impl Drop for MaintenanceThread {
    fn drop(&mut self) {
        self.running = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the store's maintenance thread panicked");
        }
    }
}

fn run(database: &RocksDbHandle, ended: &Receiver<()>) {
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        database.maintain();
    }
}
