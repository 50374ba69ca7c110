//! Paces the background tasks that read the credential state.

use std::time::Duration;

use revoq_consensus::Leadership;
use tokio::sync::watch;

use super::CredentialState;
use crate::clock::next_tick;

/// The longest pause of an idle task.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Repeats a task at an interval, and suspends it while only a change can give it work.
pub(crate) struct TaskPacer {
    interval: Duration,
    applied: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
    /// Whether nothing changed in the last interval.
    was_quiet: bool,
}

impl CredentialState {
    pub(crate) fn pacer(&self, interval: Duration) -> TaskPacer {
        TaskPacer {
            interval,
            applied: self.group.applied(),
            leadership: self.group.leadership(),
            was_quiet: false,
        }
    }
}

impl TaskPacer {
    /// Waits until the next run. `is_idle` means that the last run succeeded, and that time alone cannot give the
    /// task work, but only a new entry or a new leader. It is safe to cancel.
    pub(crate) async fn wait(&mut self, is_idle: bool) {
        // An entry's events are published after its index, so a change is followed by a second run.
        if is_idle && self.was_quiet {
            tokio::select! {
                Ok(()) = self.applied.changed() => self.applied.mark_changed(),
                Ok(()) = self.leadership.changed() => self.leadership.mark_changed(),
                () = next_tick(IDLE_INTERVAL) => return,
            }
        }
        next_tick(self.interval).await;
        let is_applied = self.applied.borrow_and_update().has_changed();
        let is_elected = self.leadership.borrow_and_update().has_changed();
        self.was_quiet = !is_applied && !is_elected;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);

    /// Counts the runs in ten intervals.
    async fn runs(pacer: &mut TaskPacer, is_idle: bool) -> u32 {
        let mut runs = 0;
        let run = async {
            loop {
                pacer.wait(is_idle).await;
                runs += 1;
            }
        };
        let _: Result<(), _> = timeout(10 * INTERVAL, run).await;
        runs
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_task_runs_only_after_a_change_or_a_long_pause() {
        let applied = watch::Sender::new(0);
        let leadership = watch::Sender::new(Leadership::default());
        let applies = applied.subscribe();
        let leads = leadership.subscribe();
        let mut pacer =
            TaskPacer { interval: INTERVAL, applied: applies, leadership: leads, was_quiet: false };
        next_tick(IDLE_INTERVAL).await;
        tokio::time::sleep(INTERVAL / 2).await;
        assert_eq!(runs(&mut pacer, false).await, 10);
        assert_eq!(runs(&mut pacer, true).await, 0);
        assert_eq!(runs(&mut pacer, true).await, 1, "the long pause has ended");
        applied.send_replace(1);
        assert_eq!(runs(&mut pacer, true).await, 2);
        leadership.send_modify(|now| now.is_leader = true);
        assert_eq!(runs(&mut pacer, true).await, 2);
        drop((applied, leadership));
        assert_eq!(runs(&mut pacer, true).await, 1, "a stopped group causes no busy loop");
    }
}
