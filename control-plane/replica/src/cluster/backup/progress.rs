//! Shows the progress of a restore: as a bar on a terminal, and otherwise in the log.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

use tracing::info;

const DRAW_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const BAR_WIDTH: u64 = 30;

/// Counts the bytes that have been read.
pub(super) struct RestoreProgress {
    done: u64,
    total: u64,
    is_terminal: bool,
    due: Instant,
}

impl RestoreProgress {
    pub(super) fn new(total: u64) -> RestoreProgress {
        RestoreProgress { done: 0, total, is_terminal: stderr().is_terminal(), due: Instant::now() }
    }

    pub(super) fn advance(&mut self, bytes: u64) {
        self.done += bytes;
        if bytes == 0 || Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + if self.is_terminal { DRAW_INTERVAL } else { LOG_INTERVAL };
        // A pipe has no size.
        let total = self.total.max(self.done);
        let text = format!("{}% of {} MB", self.done * 100 / total, total.div_ceil(1_000_000));
        if self.is_terminal {
            let filled = self.done * BAR_WIDTH / total;
            let bar: String = (0..BAR_WIDTH).map(|cell| if cell < filled { '#' } else { '-' }).collect();
            draw(&format!("restoring [{bar}] {text}"));
        } else {
            info!("restoring: {text}");
        }
    }
}

impl Drop for RestoreProgress {
    fn drop(&mut self) {
        if self.is_terminal {
            draw("");
        }
    }
}

/// Replaces the terminal's line, and returns to its start, so that a log line overwrites the bar.
fn draw(line: &str) {
    // A closed terminal must not fail the restore.
    let _ = write!(stderr(), "{line}\x1b[K\r");
}
