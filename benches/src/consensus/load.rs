//! The workload: messages for each session in turn, and the sessions' reports of finished messages.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::messages::{WorkloadEntry, position};

/// How often a session reports its finished messages.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum size of the reports in one entry, which keeps it below the command size limit.
const REPORT_BYTES_MAX: usize = 256 * 1024;

/// Sessions that finish every message immediately.
pub(super) struct ConsensusWorkload {
    /// For each session, the positions of messages that it has received but not yet reported.
    sessions: Vec<Vec<u64>>,
    /// The session that receives the next message.
    next: usize,
    /// The session that reports next, at `due`.
    reporter: usize,
    due: Instant,
    noise: SmallRng,
}

impl ConsensusWorkload {
    pub(super) fn new(sessions: usize) -> ConsensusWorkload {
        let noise = SmallRng::seed_from_u64(7);
        ConsensusWorkload {
            sessions: vec![Vec::new(); sessions],
            next: 0,
            reporter: 0,
            due: Instant::now(),
            noise,
        }
    }

    /// Returns a command that stores `messages` messages, and the sessions that receive them.
    pub(super) fn command(&mut self, messages: usize) -> (Bytes, Vec<u32>) {
        let sessions = self.sessions.len();
        let recipients = (self.next..self.next + messages).map(|session| session % sessions);
        let stored: Vec<_> = recipients.map(|session| u32::try_from(session).unwrap_or(u32::MAX)).collect();
        self.next = (self.next + messages) % sessions;
        let entry = WorkloadEntry { stored, finished: self.finished() };
        (entry.encode(|message| self.noise.fill_bytes(message)), entry.stored)
    }

    /// Collects the reports that are due.
    fn finished(&mut self) -> Vec<(u32, Vec<u64>)> {
        let now = Instant::now();
        let mut bytes = 0;
        let mut finished = Vec::new();
        let step = REPORT_INTERVAL / u32::try_from(self.sessions.len()).unwrap_or(u32::MAX);
        while self.due <= now && bytes < REPORT_BYTES_MAX {
            let positions = std::mem::take(&mut self.sessions[self.reporter]);
            bytes += positions.len() * size_of::<u64>();
            if !positions.is_empty() {
                finished.push((u32::try_from(self.reporter).unwrap_or(u32::MAX), positions));
            }
            self.reporter = (self.reporter + 1) % self.sessions.len();
            self.due += step;
        }
        finished
    }

    /// Returns the number of messages that no entry has finished yet.
    pub(super) fn unfinished(&self) -> usize {
        self.sessions.iter().map(Vec::len).sum()
    }

    /// Delivers the messages of the committed entry at `index` to their sessions.
    pub(super) fn stored(&mut self, index: u64, sessions: &[u32]) {
        for (place, session) in (0..).zip(sessions) {
            self.sessions[*session as usize].push(position(index, place));
        }
    }
}
