//! The decisions of one broker node.

use std::net::IpAddr;

use crate::Window;
use crate::handshakes::{Handshake, Handshakes};
use crate::queue::WaitQueue;
use crate::rejected::RejectedAddresses;

/// The connections that start per worker thread between two turns of the connected clients.
const STARTS_PER_ROUND: usize = 32;
/// One connection starts this often despite congestion, because it may not need the congested step.
const TRICKLE_MS: u64 = 20;
/// While others wait, rejected addresses get one in this many starts. Valid devices may share such an address.
const REJECTED_SHARE: u64 = 8;

/// The indexes of the queues.
const START: usize = 0;
const START_REJECTED: usize = 1;
const CLAIM: usize = 2;

/// A step of a connection for which it needs a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The first work for a client from this address.
    Start(IpAddr),
    /// Claiming the client ID and resuming the session. [`AdmissionControl::end_claim`] must follow.
    Claim,
}

/// The resource for which connections wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The node's worker threads.
    Cpu,
    /// Lookups, registrations and password hashing.
    Credentials,
    /// Claims and session reads.
    MessageLog,
    /// The path to the clients, on which their handshakes time out.
    Network,
}

/// The end of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The client may take [`Step::Start`].
    Start,
    /// The client may take [`Step::Claim`].
    Claim,
    /// The client must be refused.
    Shed(Bottleneck),
}

/// Identifies a waiting client.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    queue: usize,
    number: u64,
}

/// Admission control for clients that the driver identifies by a `T`.
///
/// # Contract
///
/// Before each [`Step`], call [`try_enter`](Self::try_enter), and [`enqueue`](Self::enqueue) if that fails. While
/// clients wait, run *rounds*: call [`begin_round`](Self::begin_round), then [`poll`](Self::poll) until `None`,
/// then let every other ready task run. The next round is due at [`next_timeout`](Self::next_timeout), which any
/// other method may move.
#[derive(Debug)]
pub struct AdmissionControl<T> {
    queues: [WaitQueue<T>; 3],
    handshakes: Handshakes,
    credentials: Window,
    claims: Window,
    rejected: RejectedAddresses,
    starts_per_round: usize,
    starts_left: usize,
    starts: u64,
    trickle_at: u64,
}

impl<T> AdmissionControl<T> {
    /// Creates the state of a node with this many worker threads. `seed` must be unpredictable.
    #[must_use]
    pub fn new(workers: usize, seed: u64) -> AdmissionControl<T> {
        AdmissionControl {
            queues: std::array::from_fn(|_| WaitQueue::new()),
            handshakes: Handshakes::default(),
            credentials: Window::default(),
            claims: Window::default(),
            rejected: RejectedAddresses::new(seed),
            starts_per_round: workers * STARTS_PER_ROUND,
            starts_left: workers * STARTS_PER_ROUND,
            starts: 0,
            trickle_at: 0,
        }
    }

    /// Takes a turn if it needs no wait.
    pub fn try_enter(&mut self, now: u64, step: Step) -> bool {
        match step {
            Step::Start(_) => self.waiting_to_start() == 0 && self.try_start(now),
            Step::Claim => self.queues[CLAIM].len() == 0 && self.try_claim(),
        }
    }

    /// Makes a client wait for a turn.
    pub fn enqueue(&mut self, now: u64, step: Step, client: T) -> Ticket {
        let queue = match step {
            Step::Start(address) if self.rejected.contains(now, address) => START_REJECTED,
            Step::Start(_) => START,
            Step::Claim => CLAIM,
        };
        Ticket { queue, number: self.queues[queue].push(now, client) }
    }

    /// Removes a client that gave up. Returns what it was waiting for, if it timed out in the queue.
    pub fn leave(&mut self, now: u64, ticket: Ticket) -> Option<Bottleneck> {
        self.queues[ticket.queue].leave(now, ticket.number).then(|| self.bottleneck(ticket.queue))
    }

    /// Records that the node responds to a `ClientHello`.
    pub fn begin_handshake(&mut self, now: u64) -> Handshake {
        self.handshakes.begin(now)
    }

    /// Ends a handshake, whose client has either responded, validly or not, or left.
    pub fn end_handshake(&mut self, now: u64, handshake: Handshake, has_responded: bool) {
        self.handshakes.end(now, handshake, has_responded);
    }

    /// Records that a client left between CONNECT and CONNACK.
    pub fn record_departure(&mut self) {
        self.handshakes.record_departure();
    }

    /// Records that a credential check has to wait.
    pub fn begin_credential_check(&mut self) {
        self.credentials.begin();
    }

    /// Ends such a check. See [`Window::end`].
    pub fn end_credential_check(&mut self, now: u64, latency_ms: Option<u64>) {
        self.credentials.end(now, latency_ms);
    }

    /// Ends a turn for [`Step::Claim`]. See [`Window::end`].
    pub fn end_claim(&mut self, now: u64, latency_ms: Option<u64>) {
        self.claims.end(now, latency_ms);
    }

    /// Records whether the credentials of a client were rejected.
    pub fn record_verdict(&mut self, now: u64, address: IpAddr, is_rejected: bool) {
        self.rejected.set(now, address, is_rejected);
    }

    /// Records that the tasks of the previous round have run.
    pub fn begin_round(&mut self) {
        self.starts_left = self.starts_per_round;
    }

    /// Begins a round although earlier tasks still wait for the CPU. New clients only trickle in.
    pub fn begin_early_round(&mut self, now: u64) {
        self.starts_left = usize::from(self.trickle_at <= now);
    }

    /// Returns the next client whose wait ends. Clients that have started come first.
    pub fn poll(&mut self, now: u64) -> Option<(T, Decision)> {
        for queue in [START, START_REJECTED, CLAIM] {
            if let Some(client) = self.queues[queue].pop_excess(now) {
                return Some((client, Decision::Shed(self.bottleneck(queue))));
            }
        }
        debug_assert!(
            self.queues.iter().all(|queue| queue.len() <= crate::queue::WAITING_MAX),
            "shedding precedes turns"
        );
        if self.queues[CLAIM].len() > 0 && self.try_claim() {
            return Some((self.queues[CLAIM].pop(now)?, Decision::Claim));
        }
        if self.waiting_to_start() == 0 || !self.try_start(now) {
            return None;
        }
        let order = if self.starts.is_multiple_of(REJECTED_SHARE) {
            [START_REJECTED, START]
        } else {
            [START, START_REJECTED]
        };
        Some((order.into_iter().find_map(|queue| self.queues[queue].pop(now))?, Decision::Start))
    }

    /// When the next round is due, or `None` if no client waits.
    #[must_use]
    pub fn next_timeout(&self, now: u64) -> Option<u64> {
        let is_due = (self.queues[CLAIM].len() > 0 && self.claims.has_room())
            || (self.waiting_to_start() > 0 && self.congestion().is_none());
        (self.waiting() > 0).then_some(if is_due { now } else { now + TRICKLE_MS })
    }

    /// The number of waiting clients.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queues.iter().map(WaitQueue::len).sum()
    }

    fn waiting_to_start(&self) -> usize {
        self.waiting() - self.queues[CLAIM].len()
    }

    fn try_start(&mut self, now: u64) -> bool {
        let may_start = self.starts_left > 0 && (self.trickle_at <= now || self.congestion().is_none());
        if may_start {
            (self.starts, self.starts_left) = (self.starts + 1, self.starts_left - 1);
            self.trickle_at = now + TRICKLE_MS;
        }
        may_start
    }

    fn try_claim(&mut self) -> bool {
        let has_room = self.claims.has_room();
        if has_room {
            self.claims.begin();
        }
        has_room
    }

    /// The claim queue may fill one more window, which keeps the log busy during the next handshakes.
    fn congestion(&self) -> Option<Bottleneck> {
        if self.claims.is_filled_by(self.queues[CLAIM].len()) {
            return Some(Bottleneck::MessageLog);
        }
        if !self.credentials.has_room() {
            return Some(Bottleneck::Credentials);
        }
        (!self.handshakes.has_room()).then_some(Bottleneck::Network)
    }

    fn bottleneck(&self, queue: usize) -> Bottleneck {
        if queue == CLAIM || self.queues[CLAIM].len() > 0 {
            return Bottleneck::MessageLog;
        }
        self.congestion().unwrap_or(Bottleneck::Cpu)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::{WAIT_MAX_MS, WAITING_MAX};

    const STEP: Step = Step::Start(IpAddr::V4(Ipv4Addr::LOCALHOST));

    fn round(control: &mut AdmissionControl<usize>, now: u64) -> Vec<(usize, Decision)> {
        control.begin_round();
        std::iter::from_fn(|| control.poll(now)).collect()
    }

    #[test]
    fn a_queue_is_limited_in_length_and_in_time() {
        let (mut control, shed) = (AdmissionControl::new(1, 0), Decision::Shed(Bottleneck::MessageLog));
        while control.try_enter(0, Step::Claim) {}
        (0..WAITING_MAX).for_each(|client| _ = control.enqueue(0, Step::Claim, client));
        assert_eq!(round(&mut control, 0), []);
        control.enqueue(0, Step::Claim, WAITING_MAX);
        assert_eq!(round(&mut control, WAIT_MAX_MS - 1), [(0, shed)]);
        assert_eq!(round(&mut control, WAIT_MAX_MS).len(), WAITING_MAX);
        assert_eq!(control.next_timeout(WAIT_MAX_MS), None);
    }

    #[test]
    fn clients_that_never_finish_their_handshakes_hold_nothing() {
        let mut control = AdmissionControl::new(1, 0);
        (0..100 * STARTS_PER_ROUND).for_each(|client| _ = control.enqueue(0, STEP, client));
        assert!((0..100).all(|_| round(&mut control, 0).len() == STARTS_PER_ROUND));
    }

    #[test]
    fn a_node_that_is_behind_starts_only_a_trickle() {
        let mut control = AdmissionControl::new(1, 0);
        (0..100).for_each(|client| _ = control.enqueue(0, STEP, client));
        let starts = [0, TRICKLE_MS - 1, TRICKLE_MS].map(|now| {
            control.begin_early_round(now);
            std::iter::from_fn(|| control.poll(now)).count()
        });
        assert_eq!(starts, [1, 0, 1]);
        assert_eq!(round(&mut control, TRICKLE_MS).len(), STARTS_PER_ROUND);
    }

    #[test]
    fn a_stalled_step_slows_other_clients_but_does_not_stop_them() {
        let mut control = AdmissionControl::new(1, 0);
        (0..100).for_each(|_| control.begin_credential_check());
        (0..3).for_each(|client| _ = control.enqueue(0, STEP, client));
        assert_eq!(round(&mut control, 0), [(0, Decision::Start)]);
        assert_eq!(round(&mut control, TRICKLE_MS), [(1, Decision::Start)]);
        assert_eq!(round(&mut control, WAIT_MAX_MS), [(2, Decision::Shed(Bottleneck::Credentials))]);
    }
}
