//! Session handover, when a client connects to another node while its old connection is still open. The new
//! connection resumes where the old one stopped, so the response to its claim is held until the previous node
//! has reported the client's progress.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use revoq_lease::Moment;

use super::Answer;
use crate::{Position, Process};

/// How long to wait for the previous node. Without its report, the client may receive messages again under
/// different packet identifiers.
const PATIENCE: Duration = Duration::from_millis(250);

/// The claim responses that are being held.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    /// Keyed by the claim of the previous connection, with the process that holds that connection.
    waiting: HashMap<Position, (Process, Answer)>,
    /// The deadlines, in order.
    ends: VecDeque<(Moment, Position)>,
}

impl Handovers {
    /// Holds a response until the final report on the previous connection arrives.
    pub(super) fn wait(&mut self, now: Moment, (from, claim): (Process, Position), answer: Answer) {
        self.waiting.insert(claim, (from, answer));
        self.ends.push_back((now + PATIENCE, claim));
    }

    /// Handles the final report on a connection, and returns the response that waited for it.
    pub(super) fn parted(&mut self, claim: Position) -> Option<Answer> {
        self.waiting.remove(&claim).map(|(_, answer)| answer)
    }

    /// Handles the end of a process's stream. Drops the responses addressed to it, and returns those that
    /// waited for its report.
    pub(super) fn close(&mut self, process: &Process) -> Vec<Answer> {
        self.waiting.retain(|_, (_, answer)| answer.to != *process);
        self.waiting.extract_if(|_, (from, _)| from == process).map(|(_, (_, answer))| answer).collect()
    }

    /// Returns the next response whose deadline has passed.
    pub(super) fn next_late(&mut self, now: Moment) -> Option<Answer> {
        while let Some((_, claim)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            if let Some(answer) = self.parted(claim) {
                return Some(answer);
            }
        }
        None
    }

    pub(super) fn next_timeout(&self) -> Option<Moment> {
        self.ends.front().map(|(end, _)| *end)
    }
}
