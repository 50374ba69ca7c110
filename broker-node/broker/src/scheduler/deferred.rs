//! A waker for timers that may expire for a whole fleet at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use revoq_overload::Priority;

use super::runner::{Job, ReadyJobs};
use super::{Owner, Scheduler};

/// Queues its task, unless it has already done so.
struct DeferringWaker {
    ready: Arc<ReadyJobs>,
    owner: Owner,
    wakeup: Arc<QueuedWakeup>,
}

struct QueuedWakeup {
    task: Waker,
    is_queued: AtomicBool,
}

impl Scheduler {
    /// Returns a waker that wakes `task`, which must be the current one, with [`Priority::Deferred`].
    pub(crate) fn deferring(&self, task: &Waker) -> Waker {
        let wakeup = Arc::new(QueuedWakeup { task: task.clone(), is_queued: AtomicBool::new(false) });
        Arc::new(DeferringWaker { ready: self.ready.clone(), owner: Owner::current(), wakeup }).into()
    }
}

impl Wake for DeferringWaker {
    fn wake(self: Arc<Self>) {
        if !self.wakeup.is_queued.swap(true, Ordering::SeqCst) {
            self.ready.push([(self.owner.lane(Priority::Deferred), Job::Wake(self.wakeup.clone().into()))]);
        }
    }
}

impl Wake for QueuedWakeup {
    fn wake(self: Arc<Self>) {
        self.is_queued.store(false, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}
