//! Keeps a runtime with one worker responsive while that worker applies entries.
//!
//! Most entries take less time to apply than waking another thread does, so they are applied on the worker.
//! The size of an entry does not reveal whether it is slow. Work that turns out to be slow therefore keeps its
//! thread, and hands the runtime's other tasks to another one.
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// How long work may keep the other tasks waiting.
const INLINE_TIME_MAX: Duration = Duration::from_millis(2);
/// How long to wait for the other thread. A later checkpoint tries again.
const HANDOFF_TIMEOUT: Duration = Duration::from_millis(2);
/// Reading the clock costs as much as reading a cached row, so only one in this many reads is a checkpoint.
const READS_PER_CHECKPOINT: u32 = 16;

thread_local! {
    /// When [`if_slow`] began to occupy this thread. `None` outside of it, and after a handoff.
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    static READS: Cell<u32> = const { Cell::new(0) };
}

/// Runs `work`, which calls [`checkpoint`] or [`count_read`] regularly.
pub(crate) async fn if_slow<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        SINCE.set(Some(Instant::now()));
        let polled = work.as_mut().poll(context);
        SINCE.set(None);
        polled
    })
    .await
}

/// A cheaper [`checkpoint`], for each read of a row.
pub(crate) fn count_read() {
    if READS.replace((READS.get() + 1) % READS_PER_CHECKPOINT) == 0 {
        checkpoint();
    }
}

/// Hands off the other tasks if they have waited too long. Has no effect outside of [`if_slow`].
pub(crate) fn checkpoint() {
    if SINCE.get().is_some_and(|since| since.elapsed() > INLINE_TIME_MAX) {
        SINCE.set(hand_off().is_err_and(|error| error == RecvTimeoutError::Timeout).then(Instant::now));
    }
}

fn hand_off() -> Result<(), RecvTimeoutError> {
    let runtime = Handle::current();
    if runtime.runtime_flavor() != RuntimeFlavor::MultiThread || runtime.metrics().num_workers() > 1 {
        return Ok(());
    }
    // `block_in_place` takes the tasks back when it returns, unless another thread has begun to run them.
    block_in_place(|| {
        let (sender, has_run) = channel();
        runtime.spawn(async move { sender.send(()) });
        has_run.recv_timeout(HANDOFF_TIMEOUT)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_slow_work() {
        let work = tokio::spawn(if_slow(async {
            while SINCE.get().is_some() {
                count_read();
            }
            let (sender, has_run) = channel();
            tokio::spawn(async move { sender.send(()) });
            has_run.recv_timeout(Duration::from_secs(60))
        }));
        assert_eq!(work.await.expect("the work does not panic"), Ok(()));
    }
}
