//! Timers that let a node that is behind catch up first.
//!
//! Most timers of an idle connection send something: a keep-alive, or a probe because an acknowledgement is late. On a
//! node that is behind, all acknowledgements are late, and the probes would multiply its load. While the timers wait
//! here, the acknowledgements are read and cancel them.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quinn::AsyncTimer;
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, sleep_until};

use crate::overload;

/// The timers that a round wakes, unless the queue is long.
const TIMERS_PER_ROUND: usize = 128;
/// A round wakes at least one in this many timers, so that a node that is always behind still sends its keep-alives.
const ROUND_DIVISOR: usize = 64;
/// How long a round waits for the node to catch up.
const CATCH_UP_TIME: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The timers of an endpoint that expired while the node was behind. A connection that is woken for another reason
/// handles its expired timers at once.
#[derive(Debug)]
pub(super) struct ExpiredTimers {
    /// Present while a task wakes them. A timer is in it at most once.
    waiting: Mutex<Option<VecDeque<Arc<ExpiryWaker>>>>,
    runtime: Handle,
}

#[derive(Debug)]
struct DeferrableTimer {
    sleep: Pin<Box<Sleep>>,
    expiry: Arc<ExpiryWaker>,
}

/// Wakes a timer's task, or queues the timer.
struct ExpiryWaker {
    task: AtomicWaker,
    is_queued: AtomicBool,
    expired: Arc<ExpiredTimers>,
}

impl ExpiredTimers {
    /// Must be called within a tokio runtime.
    pub(super) fn new() -> Arc<ExpiredTimers> {
        Arc::new(ExpiredTimers { waiting: Mutex::default(), runtime: Handle::current() })
    }

    pub(super) fn timer(self: &Arc<Self>, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let expiry = ExpiryWaker {
            task: AtomicWaker::new(),
            is_queued: AtomicBool::new(false),
            expired: self.clone(),
        };
        Box::pin(DeferrableTimer { sleep: Box::pin(sleep_until(at.into())), expiry: Arc::new(expiry) })
    }

    fn push(self: &Arc<Self>, timer: Arc<ExpiryWaker>) {
        let mut waiting = self.waiting.lock();
        let is_running = waiting.is_some();
        waiting.get_or_insert_default().push_back(timer);
        drop(waiting);
        if !is_running {
            self.runtime.spawn(self.clone().run_rounds());
        }
    }

    async fn run_rounds(self: Arc<Self>) {
        loop {
            let end = Instant::now() + CATCH_UP_TIME;
            while overload::is_behind() && Instant::now() < end {
                sleep(POLL_INTERVAL).await;
            }
            let Some(round) = self.take_round() else { return };
            for timer in round {
                timer.is_queued.store(false, Ordering::SeqCst);
                timer.task.wake();
            }
            tokio::task::yield_now().await;
        }
    }

    fn take_round(&self) -> Option<Vec<Arc<ExpiryWaker>>> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|timers| timers.is_empty());
        let timers = waiting.as_mut()?;
        let count = (timers.len() / ROUND_DIVISOR).max(TIMERS_PER_ROUND).min(timers.len());
        Some(timers.drain(..count).collect())
    }
}

impl AsyncTimer for DeferrableTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.sleep.as_mut().reset(at.into());
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.expiry.task.register(cx.waker());
        let waker = Waker::from(self.expiry.clone());
        Future::poll(self.sleep.as_mut(), &mut Context::from_waker(&waker))
    }
}

impl Wake for ExpiryWaker {
    fn wake(self: Arc<Self>) {
        if !overload::is_runtime_behind(&self.expired.runtime) {
            self.task.wake();
        } else if !self.is_queued.swap(true, Ordering::SeqCst) {
            self.expired.clone().push(self);
        }
    }
}

/// Omits the queue, which may contain this waker.
impl std::fmt::Debug for ExpiryWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExpiryWaker").field("is_queued", &self.is_queued).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::task::JoinSet;

    use super::*;

    const TIMERS: usize = 8_000;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn timers_that_expire_together_do_not_fill_the_run_queue() {
        let expired = ExpiredTimers::new();
        let later = Instant::now() + Duration::from_hours(1);
        let shared = Arc::new(Mutex::new(Vec::from_iter((0..TIMERS).map(|_| expired.timer(later)))));
        let armed = Arc::new(tokio::sync::Semaphore::new(0));
        let mut tasks = JoinSet::new();
        for index in 0..TIMERS {
            let timers = shared.clone();
            let armed = armed.clone();
            tasks.spawn(async move {
                armed.add_permits(1);
                poll_fn(|cx| timers.lock()[index].as_mut().poll(cx)).await;
                Handle::current().metrics().global_queue_depth()
            });
        }
        drop(armed.acquire_many(TIMERS.try_into().expect("a small number")).await);
        // On the only worker, so that no timer is handled before all of them have been reset.
        let expire_all = async move {
            let due = Instant::now() + Duration::from_millis(1);
            shared.lock().iter_mut().for_each(|timer| timer.as_mut().reset(due));
        };
        tokio::spawn(expire_all).await.expect("no panic");
        let ready_max = tasks.join_all().await.into_iter().max().expect("there are timers");
        assert!(ready_max <= 4 * TIMERS_PER_ROUND, "{ready_max} tasks were ready at once");
    }
}
