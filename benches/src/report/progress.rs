//! Progress as plain lines, which suit both a terminal and a pod's log.
//!
//! They go to standard output, like the result. A container runtime splits long lines, and could put a line
//! of standard error into the middle of the JSON.

use std::fmt::Display;
use std::io::Write as _;
use std::time::{Duration, Instant};

pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// Prints a line. Unlike `println!`, it does not panic on a closed pipe, which would prevent the cleanup.
pub(crate) fn note(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Counts finished items, and prints the count at intervals and at the end.
pub(crate) struct Progress {
    label: &'static str,
    done: usize,
    total: usize,
    printed: Instant,
}

impl Progress {
    pub(crate) fn new(label: &'static str, total: usize) -> Progress {
        Progress { label, done: 0, total, printed: Instant::now() }
    }

    pub(crate) fn advance(&mut self, items: usize) {
        self.done += items;
        if self.done == self.total || self.printed.elapsed() >= INTERVAL {
            self.printed = Instant::now();
            note(format_args!("{}: {} of {}", self.label, self.done, self.total));
        }
    }
}
