//! Driver: gives the tasks of clients CPU time in the order of a [`RunQueue`].
//!
//! tokio runs ready tasks in order, so a tenant with many or long tasks would delay all others. It therefore sees only
//! a few *runners*, which poll the tasks of clients and charge each poll to its [`Lane`]. After every time slice a runner
//! yields, so that tokio polls its sockets and runs the node's own tasks.
//!
//! Long work checks [`is_slice_over`], and then wakes itself and returns `Pending`. If it cannot, it uses
//! [`Scheduler::run_long`].

mod deferred;
mod long_step;
mod runner;
#[cfg(test)]
mod tests;

use std::future::{Future, poll_fn};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Wake, Waker};

use async_task::{Builder, WithInfo};
use parking_lot::Mutex;
use revoq_overload::{Lane, Priority, Share};
use slab::Slab;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use runner::{Job, ReadyJobs};
pub(crate) use runner::{SLICE, is_slice_over};

/// The wakeups that are queued under one lock.
const WAKEUPS_PER_LOCK: usize = 1024;

tokio::task_local! {
    static TASK: TaskContext;
}

/// Runs the tasks of clients. Dropping it, or its runtime, cancels them.
#[derive(Debug)]
pub(crate) struct Scheduler {
    ready: Arc<ReadyJobs>,
    tasks: Arc<Tasks>,
    runners: JoinSet<()>,
}

/// The tenant that pays for a task, once it is known. The tasks of one connection share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owner(Arc<OnceLock<Share>>);

/// A waker for each unfinished task.
type Tasks = Mutex<Slab<Waker>>;

/// Lives as long as its task.
struct TaskContext {
    owner: Owner,
    tasks: Weak<Tasks>,
    key: usize,
}

/// Cancels all tasks when a runner is dropped.
struct Cancellation {
    ready: Arc<ReadyJobs>,
    tasks: Arc<Tasks>,
}

/// A job whose only effect is that its sender is dropped with the last clone.
struct Marker {
    _reached: oneshot::Sender<()>,
}

impl Scheduler {
    /// Starts the runners on the current runtime. Without one, nothing runs.
    pub(crate) fn new() -> Arc<Scheduler> {
        let ready = Arc::<ReadyJobs>::default();
        let tasks = Arc::<Tasks>::default();
        let workers = Handle::try_current().map_or(0, |runtime| runtime.metrics().num_workers());
        // With more runners than CPUs, the operating system would decide which tenant waits.
        let cpus = std::thread::available_parallelism().map_or(workers, usize::from);
        let mut runners = JoinSet::new();
        for _ in 0..workers.min(cpus) {
            let cancellation = Cancellation { ready: ready.clone(), tasks: tasks.clone() };
            runners.spawn(async move {
                let cancellation = cancellation;
                cancellation.ready.run().await;
            });
        }
        Arc::new(Scheduler { ready, tasks, runners })
    }

    /// The number of tasks that can run at once.
    pub(crate) fn threads(&self) -> usize {
        self.runners.len().max(1)
    }

    /// The number of tasks and wakeups that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.ready.len()
    }

    /// Spawns a task. As in tokio, a panic ends only that task.
    pub(crate) fn spawn(&self, owner: Owner, work: impl Future<Output = ()> + Send + 'static) {
        let ready = self.ready.clone();
        let schedule = WithInfo(move |task, info| ready.schedule(task, info));
        let builder = Builder::new().metadata(owner.clone()).propagate_panic(true);
        let mut tasks = self.tasks.lock();
        let place = tasks.vacant_entry();
        let context = TaskContext { owner, tasks: Arc::downgrade(&self.tasks), key: place.key() };
        let (task, handle) = builder.spawn(|_| TASK.scope(context, work), schedule);
        place.insert(task.waker());
        drop(tasks);
        handle.detach();
        task.schedule();
    }

    /// Wakes each task when its lane reaches it. A task that is woken for another reason runs before that.
    pub(crate) fn defer(&self, wakeups: impl IntoIterator<Item = (Lane, Waker)>) {
        let mut jobs = wakeups.into_iter().map(|(lane, waker)| (lane, Job::Wake(waker))).peekable();
        while jobs.peek().is_some() {
            self.ready.push(jobs.by_ref().take(WAKEUPS_PER_LOCK).collect::<Vec<_>>());
        }
    }

    /// Completes when `lane` reaches the current task, or when anything else wakes it.
    pub(crate) async fn turn(&self, lane: Lane) {
        suspend(|task| self.ready.push([(lane, Job::Wake(task.clone()))])).await;
    }

    /// Returns a future that completes when every task that is ready now has started to run.
    pub(crate) fn catch_up(&self) -> oneshot::Receiver<()> {
        let (sender, reached) = oneshot::channel();
        let marker = Waker::from(Arc::new(Marker { _reached: sender }));
        let has_tasks = |lane: &Lane| matches!(lane.priority, Priority::Live | Priority::Connecting);
        self.defer(self.ready.lanes().into_iter().filter(has_tasks).map(|lane| (lane, marker.clone())));
        reached
    }
}

/// Moves the current task behind the ready tasks of its lane, including those that it has woken.
pub(crate) async fn requeue() {
    suspend(Waker::wake_by_ref).await;
}

/// Passes the current task's waker to `arrange`, and completes when anything wakes the task.
async fn suspend(arrange: impl FnOnce(&Waker)) {
    let mut arrange = Some(arrange);
    poll_fn(|cx| {
        let Some(arrange) = arrange.take() else { return Poll::Ready(()) };
        arrange(cx.waker());
        Poll::Pending
    })
    .await;
}

impl Owner {
    pub(crate) fn of(share: Share) -> Owner {
        Owner(Arc::new(OnceLock::from(share)))
    }

    /// Returns the owner of the current task, or a new one outside the scheduler.
    pub(crate) fn current() -> Owner {
        TASK.try_with(|task| task.owner.clone()).unwrap_or_default()
    }

    /// Charges all further work to a tenant. Only the first call has an effect.
    pub(crate) fn identify(&self, share: Share) {
        self.0.get_or_init(|| share);
    }

    /// Returns the lane for work of this priority.
    #[inline]
    pub(crate) fn lane(&self, priority: Priority) -> Lane {
        self.0.get().map_or(Lane::CONNECTING, |share| Lane { priority, share: *share })
    }
}

impl Drop for TaskContext {
    fn drop(&mut self) {
        if let Some(tasks) = self.tasks.upgrade() {
            let _waker = tasks.lock().remove(self.key);
        }
    }
}

impl Drop for Cancellation {
    fn drop(&mut self) {
        // A task is dropped here rather than where it is woken, because the caller of a waker may hold any lock.
        let wakers: Vec<_> = self.tasks.lock().iter().map(|(_, waker)| waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
        self.ready.clear();
    }
}

#[expect(clippy::manual_noop_waker, reason = "it owns the sender")]
impl Wake for Marker {
    fn wake(self: Arc<Self>) {}
}
