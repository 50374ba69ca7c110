//! The trace of a run: always a hash, and readable lines in verbose mode.

use std::collections::VecDeque;
use std::fmt::Debug;

use crate::clock::{SECOND, SimulatedTime};

/// The maximum number of lines to retain.
const LINES_MAX: usize = 4_000;

/// Longer lines are truncated to this many bytes.
const LINE_LENGTH_MAX: usize = 320;

/// Two runs with the same hash took the same steps.
#[derive(Debug)]
pub(crate) struct RunTraceHash {
    hash: u64,
    steps: u64,
    /// `None` unless the trace is verbose.
    lines: Option<VecDeque<String>>,
}

impl RunTraceHash {
    pub(crate) fn new(verbose: bool) -> RunTraceHash {
        RunTraceHash { hash: 0x9e37_79b9_7f4a_7c15, steps: 0, lines: verbose.then(VecDeque::new) }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of events processed so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    pub(crate) fn step(&mut self) {
        self.steps += 1;
    }

    /// Mixes a number into the hash.
    pub(crate) fn mix(&mut self, number: u64) {
        let mixed = (self.hash ^ number).wrapping_mul(0xff51_afd7_ed55_8ccd);
        self.hash = mixed ^ (mixed >> 32);
    }

    /// Records a line if the trace is verbose.
    pub(crate) fn line(&mut self, now: SimulatedTime, what: &dyn Debug) {
        let Some(lines) = &mut self.lines else { return };
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        let mut line = format!("{:>4}.{:06} {what:?}", now / SECOND, now % SECOND);
        line.truncate(line.floor_char_boundary(LINE_LENGTH_MAX));
        lines.push_back(line);
    }

    /// Returns the retained lines, oldest first.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().flatten().map(String::as_str)
    }
}
