//! The loop that polls ready tasks, and their time slices.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use async_task::{Runnable, ScheduleInfo};
use parking_lot::{Mutex, MutexGuard};
use revoq_overload::{Lane, Priority, RunQueue};
use tokio::task::coop::has_budget_remaining;

use super::Owner;
use super::long_step::LongSteps;

/// How long a task may run before other tenants, and the node's own tasks, get a turn.
pub(crate) const SLICE: Duration = Duration::from_micros(500);
/// The slices for which a task keeps its place ahead of its own tenant's other tasks. If a publisher's subscribers
/// ran after each slice, they would need a system call for every few messages.
pub(super) const SLICES_PER_TURN: u8 = 16;
/// A small message is checked several times, and reading the clock each time would add a tenth to its cost.
const CHECKS_PER_CLOCK_READ: u8 = 4;

thread_local! {
    static RUNNING: Cell<Option<RunningJob>> = const { Cell::new(None) };
    /// The tasks that the running job has woken. They are queued together, so that a job needs the lock only once.
    static WOKEN: RefCell<Vec<Runnable<Owner>>> = const { RefCell::new(Vec::new()) };
}

/// The jobs that wait for a runner, and the runners that wait for a job.
#[derive(Debug, Default)]
pub(super) struct ReadyJobs(Mutex<ReadyState>);

#[derive(Debug, Default)]
struct ReadyState {
    queue: RunQueue<Job>,
    idle_runners: Vec<Waker>,
    long_steps: LongSteps,
}

#[derive(Debug)]
pub(super) enum Job {
    /// Polls a task, which has used this many slices of its turn.
    Poll(Runnable<Owner>, u8),
    /// Wakes a task, and polls it unless it was already ready.
    Wake(Waker),
}

#[derive(Clone, Copy)]
struct RunningJob {
    /// The address of its [`ReadyJobs`], because a process can have several nodes.
    origin: usize,
    slice_end: Instant,
    /// The calls of [`is_slice_over`].
    checks: u8,
    /// Whether [`is_slice_over`] has returned `true`.
    is_interrupted: bool,
    /// Whether its task is ready again, and thus the last in [`WOKEN`].
    is_requeued: bool,
}

/// Whether the current task should yield. It is always `false` outside the scheduler.
#[inline]
pub(crate) fn is_slice_over() -> bool {
    let Some(running) = RUNNING.get() else { return false };
    let checks = running.checks.wrapping_add(1);
    let is_due = checks.is_multiple_of(CHECKS_PER_CLOCK_READ);
    let is_interrupted = running.is_interrupted || (is_due && Instant::now() >= running.slice_end);
    RUNNING.set(Some(RunningJob { checks, is_interrupted, ..running }));
    is_interrupted
}

impl ReadyJobs {
    pub(super) fn len(&self) -> usize {
        self.0.lock().queue.len()
    }

    pub(super) fn lanes(&self) -> Vec<Lane> {
        self.0.lock().queue.ready_lanes().collect()
    }

    /// Queues a task that was woken.
    pub(super) fn schedule(&self, task: Runnable<Owner>, info: ScheduleInfo) {
        match RUNNING.get().filter(|running| running.origin == self.address()) {
            Some(running) => {
                RUNNING.set(Some(RunningJob { is_requeued: info.woken_while_running, ..running }));
                WOKEN.with_borrow_mut(|woken| woken.push(task));
            }
            None => self.push([(live_lane(&task), Job::Poll(task, 0))]),
        }
    }

    pub(super) fn push(&self, jobs: impl IntoIterator<Item = (Lane, Job)>) {
        let mut state = self.0.lock();
        for (lane, job) in jobs {
            state.queue.push_back(lane, job);
        }
        unlock_and_call_runner(state);
    }

    /// Drops all jobs, which cancels their tasks.
    pub(super) fn clear(&self) {
        let pop = || self.0.lock().queue.pop();
        while pop().is_some() {}
    }

    /// Runs jobs for ever.
    pub(super) async fn run(&self) {
        loop {
            poll_fn(|cx| self.poll_slice(cx)).await;
            tokio::task::yield_now().await;
        }
    }

    /// Runs jobs in place of a runner that is in a long step, until enough runners are back.
    pub(super) async fn substitute(&self) {
        while poll_fn(
            |cx| if self.retire(cx) { Poll::Ready(false) } else { self.poll_slice(cx).map(|()| true) },
        )
        .await
        {
            tokio::task::yield_now().await;
        }
    }

    /// Whether a substitute must end. It may have been woken for a job, which it then leaves to another runner.
    fn retire(&self, cx: &Context<'_>) -> bool {
        let mut state = self.0.lock();
        if !state.long_steps.retire_substitute() {
            return false;
        }
        state.idle_runners.retain(|runner| !runner.will_wake(cx.waker()));
        unlock_and_call_runner(state);
        true
    }

    /// Changes the count of long steps, which may pause or resume a tenant.
    pub(super) fn count_long_step<T>(
        &self,
        change: impl FnOnce(&mut LongSteps, &mut RunQueue<Job>) -> T,
    ) -> T {
        let mut state = self.0.lock();
        let ReadyState { queue, long_steps, .. } = &mut *state;
        let result = change(long_steps, queue);
        unlock_and_call_runner(state);
        result
    }

    /// Whether the caller is a job of this queue.
    pub(super) fn is_running_job(&self) -> bool {
        RUNNING.get().is_some_and(|running| running.origin == self.address())
    }

    /// Runs jobs for one slice, or until there is none.
    fn poll_slice(&self, cx: &Context<'_>) -> Poll<()> {
        let mut start = Instant::now();
        let yield_at = start + SLICE;
        let mut state = self.0.lock();
        while let Some((lane, job)) = state.queue.pop() {
            unlock_and_call_runner(state);
            let continuation = self.execute(job, start);
            let end = Instant::now();
            state = self.0.lock();
            state.queue.charge(lane, end - start);
            WOKEN.with_borrow_mut(|woken| {
                for task in woken.drain(..) {
                    state.queue.push_back(live_lane(&task), Job::Poll(task, 0));
                }
            });
            if let Some((lane, job)) = continuation {
                state.queue.push_front(lane, job);
            }
            // Without tokio's cooperative budget, a task could not use its socket.
            if end >= yield_at || !has_budget_remaining() {
                return Poll::Ready(());
            }
            start = end;
        }
        state.idle_runners.retain(|runner| !runner.will_wake(cx.waker()));
        state.idle_runners.push(cx.waker().clone());
        Poll::Pending
    }

    /// Runs a job. Returns its continuation, if it was interrupted and its turn is not over.
    fn execute(&self, job: Job, start: Instant) -> Option<(Lane, Job)> {
        let origin = self.address();
        let slice_end = start + SLICE;
        RUNNING.set(Some(RunningJob {
            origin,
            slice_end,
            checks: 0,
            is_interrupted: false,
            is_requeued: false,
        }));
        let (task, slices) = match job {
            Job::Poll(task, slices) => (Some(task), slices + 1),
            Job::Wake(waker) => {
                waker.wake();
                (WOKEN.with_borrow_mut(Vec::pop), 1)
            }
        };
        if let Some(task) = task {
            task.run();
        }
        RUNNING.take().filter(|ran| ran.is_interrupted && ran.is_requeued && slices < SLICES_PER_TURN)?;
        WOKEN.with_borrow_mut(Vec::pop).map(|task| (live_lane(&task), Job::Poll(task, slices)))
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

#[inline]
fn live_lane(task: &Runnable<Owner>) -> Lane {
    task.metadata().lane(Priority::Live)
}

/// Wakes an idle runner if a job waits. That runner calls the next in the same way.
#[inline]
fn unlock_and_call_runner(mut state: MutexGuard<'_, ReadyState>) {
    let runner = if state.queue.len() > 0 { state.idle_runners.pop() } else { None };
    drop(state);
    if let Some(runner) = runner {
        runner.wake();
    }
}
