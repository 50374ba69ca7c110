//! Steps that are long but cannot yield, because they hold their tenant's lock.
//!
//! Such a step leaves the runtime, so that the operating system preempts it. Another thread takes over its tokio worker,
//! and a substitute its runner.

use std::cell::Cell;
use std::collections::HashMap;

use revoq_overload::{RunQueue, Share};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::Scheduler;
use super::runner::{Job, ReadyJobs};

thread_local! {
    static IS_IN_STEP: Cell<bool> = const { Cell::new(false) };
}

/// The long steps that are in progress.
#[derive(Debug, Default)]
pub(super) struct LongSteps {
    /// No value is zero.
    by_tenant: HashMap<Share, usize>,
    /// The steps that occupy a runner.
    absent_runners: usize,
    substitutes: usize,
}

/// Counts a long step until it is dropped.
struct LongStep<'a> {
    ready: &'a ReadyJobs,
    share: Share,
    occupies_runner: bool,
}

impl Scheduler {
    /// Runs a step that may take several time slices, without delaying other tenants.
    ///
    /// A tenant's other work waits while its long steps use all CPUs but one.
    #[cold]
    pub(crate) fn run_long<T>(&self, share: Share, step: impl FnOnce() -> T) -> T {
        let has_threads = |runtime: &Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let Some(runtime) = Handle::try_current().ok().filter(has_threads).filter(|_| !IS_IN_STEP.get())
        else {
            return step();
        };
        let counted = LongStep { ready: &self.ready, share, occupies_runner: self.ready.is_running_job() };
        if self.ready.count_long_step(|steps, queue| steps.begin(&counted, self.threads() - 1, queue)) {
            let ready = self.ready.clone();
            runtime.spawn(async move { ready.substitute().await });
        }
        IS_IN_STEP.set(true);
        tokio::task::block_in_place(step)
    }
}

impl LongSteps {
    /// Returns whether a further substitute is needed.
    fn begin(&mut self, step: &LongStep<'_>, per_tenant_max: usize, queue: &mut RunQueue<Job>) -> bool {
        let steps = self.by_tenant.entry(step.share).or_default();
        *steps += 1;
        if *steps >= per_tenant_max {
            queue.pause(step.share);
        }
        self.absent_runners += usize::from(step.occupies_runner);
        let needs_substitute = self.substitutes < self.absent_runners;
        self.substitutes += usize::from(needs_substitute);
        needs_substitute
    }

    fn end(&mut self, step: &LongStep<'_>, queue: &mut RunQueue<Job>) {
        self.absent_runners -= usize::from(step.occupies_runner);
        let steps = self.by_tenant.entry(step.share).and_modify(|steps| *steps -= 1).or_default();
        if *steps == 0 {
            self.by_tenant.remove(&step.share);
            queue.resume(step.share);
        }
    }

    /// Returns whether a substitute is no longer needed, and then stops counting it.
    pub(super) fn retire_substitute(&mut self) -> bool {
        let is_surplus = self.substitutes > self.absent_runners;
        self.substitutes -= usize::from(is_surplus);
        is_surplus
    }
}

impl Drop for LongStep<'_> {
    fn drop(&mut self) {
        IS_IN_STEP.set(false);
        self.ready.count_long_step(|steps, queue| steps.end(self, queue));
    }
}
