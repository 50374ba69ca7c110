//! Session handover, when a client connects to another node while its old connection is still open. The new
//! connection resumes where the old connection stopped, so the response to its claim is held until the
//! previous node has reported the client's progress.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use revoq_lease::MonotonicTime;

use super::CommandResponse;
use crate::{Position, Process};

/// How long to wait for the previous node. Without its report, the client may receive messages again under
/// different packet identifiers.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(250);

/// The claim responses that are being held.
#[derive(Debug, Default)]
pub(super) struct PendingHandovers {
    /// Keyed by the claim of the previous connection, with the process that holds that connection.
    waiting: HashMap<Position, (Process, CommandResponse)>,
    /// The deadlines, in order.
    deadlines: VecDeque<(MonotonicTime, Position)>,
}

impl PendingHandovers {
    /// Holds a response until the final report on the previous connection arrives.
    pub(super) fn wait(
        &mut self,
        now: MonotonicTime,
        (from, claim): (Process, Position),
        response: CommandResponse,
    ) {
        self.waiting.insert(claim, (from, response));
        self.deadlines.push_back((now + HANDOVER_TIMEOUT, claim));
    }

    /// Handles the final report on a connection, and returns the response that waited for it.
    pub(super) fn handle_final_report(&mut self, claim: Position) -> Option<CommandResponse> {
        self.waiting.remove(&claim).map(|(_, response)| response)
    }

    /// Handles the end of a process's stream. Drops the responses addressed to that process, and returns the
    /// responses that were waiting for a report from it.
    pub(super) fn close(&mut self, process: &Process) -> Vec<CommandResponse> {
        self.waiting.retain(|_, (_, response)| response.to != *process);
        self.waiting.extract_if(|_, (from, _)| from == process).map(|(_, (_, response))| response).collect()
    }

    /// Returns the next response whose deadline has passed.
    pub(super) fn next_expired(&mut self, now: MonotonicTime) -> Option<CommandResponse> {
        while let Some((_, claim)) = self.deadlines.pop_front_if(|(end, _)| *end <= now) {
            if let Some(response) = self.handle_final_report(claim) {
                return Some(response);
            }
        }
        None
    }

    pub(super) fn next_timeout(&self) -> Option<MonotonicTime> {
        self.deadlines.front().map(|(end, _)| *end)
    }
}
