//! The decisions of one broker node.

use std::net::IpAddr;

use crate::Window;
use crate::gathering::Gathering;
use crate::handshakes::{Handshake, Handshakes};
use crate::queue::{FairQueue, Place, Share};
use crate::rejected::RejectedAddresses;

/// The connections that start per worker thread in one round.
const STARTS_PER_ROUND: usize = 32;
/// More waiting clients than this are a *storm*. Handshakes then wait for the later steps, because most would be
/// wasted. Fewer all get their handshakes, which reveal their tenants and the resources that they need.
const BURST_MAX: usize = 4_096; // limit: connections
/// One handshake starts this often despite congestion, because its client may not need the congested step.
const TRICKLE_MS: u64 = 20;
/// The passwords that keep the hashing threads busy, per worker thread.
const HASHES_PER_WORKER: usize = 128;
/// Rejected addresses together get this many times fewer starts than any other share. Valid devices may use such
/// an address too.
const REJECTED_COST: u64 = 7;

/// The bounds of the limit on concurrent claims.
const CLAIMS_MIN: usize = 32;
const CLAIMS_MAX: usize = 1024;
/// The concurrent claims per credit. A client needs none while it waits for a takeover, or its session is read.
const CLAIMS_PER_CREDIT: usize = 2;

/// The indexes of the queues, after one for each [`Request`].
const HANDSHAKE: usize = REQUESTS.len();
const CONNECT: usize = HANDSHAKE + 1;
const REQUESTS: [Request; 4] = [Request::Claim, Request::Lookup, Request::Registration, Request::Jwt];

/// A step of a connection for which it needs a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The TLS handshake of a client from this address.
    Handshake(IpAddr),
    /// The first work for a client without TLS from this address.
    Connect(IpAddr),
    /// [`AdmissionControl::end_request`] must follow.
    Request(Request),
}

/// A kind of request to the control plane. Each has its own queue, so that reads never wait for commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Claiming the client ID and resuming the session.
    Claim,
    /// Reading a credential.
    Lookup,
    /// Registering a certificate on first use.
    Registration,
    /// Verifying a JWT.
    Jwt,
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
    /// The client may take its first step.
    Start,
    /// The client may make its request.
    Request(Request),
    /// The client must be refused.
    Shed(Bottleneck),
}

/// Identifies a waiting client.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    queue: usize,
    place: Place,
}

/// Admission control for clients that the driver identifies by a `T`.
///
/// # Contract
///
/// Before each [`Step`], call [`try_enter`](Self::try_enter), and [`enqueue`](Self::enqueue) if that fails. While
/// clients wait, run *rounds*: call [`begin_round`](Self::begin_round), then [`poll`](Self::poll) until `None`,
/// then let the clients that have started run. The next round is due at [`next_timeout`](Self::next_timeout), which any
/// other method may move.
#[derive(Debug)]
pub struct AdmissionControl<T> {
    queues: [FairQueue<T>; CONNECT + 1],
    /// See [`Request::window`].
    windows: [Window; REQUESTS.len() - 1],
    /// The claims in progress.
    claims: usize,
    claims_max: usize,
    handshakes: Handshakes,
    rejected: RejectedAddresses,
    gathering: Gathering,
    /// See [`AdmissionControl::count_hash`].
    hashes: usize,
    workers: usize,
    lookups_max: usize,
    starts_left: usize,
    /// The order in which the two queues get the next start.
    start_order: [usize; 2],
    trickle_at: u64,
}

impl Step {
    fn queue(self) -> usize {
        match self {
            Step::Handshake(_) => HANDSHAKE,
            Step::Connect(_) => CONNECT,
            Step::Request(request) => request as usize,
        }
    }
}

impl Request {
    /// The index of the window. Claims have none, because the message log sets their limit.
    fn window(self) -> Option<usize> {
        (self as usize).checked_sub(1)
    }
}

impl<T> AdmissionControl<T> {
    /// Creates the state of a node with this many worker threads. `lookups_max` limits the concurrent requests of
    /// each kind other than claims. `seed` must be unpredictable.
    #[must_use]
    pub fn new(workers: usize, lookups_max: usize, seed: u64) -> AdmissionControl<T> {
        AdmissionControl {
            queues: Default::default(),
            windows: Default::default(),
            claims: 0,
            claims_max: CLAIMS_MIN,
            handshakes: Handshakes::default(),
            rejected: RejectedAddresses::new(seed),
            gathering: Gathering::default(),
            hashes: 0,
            workers,
            lookups_max,
            starts_left: workers * STARTS_PER_ROUND,
            start_order: [HANDSHAKE, CONNECT],
            trickle_at: 0,
        }
    }

    /// Takes a turn if it needs no wait.
    pub fn try_enter(&mut self, now: u64, step: Step) -> bool {
        self.queues[step.queue()].len() == 0
            && match step {
                Step::Request(request) => self.try_request(now, request),
                _ => self.try_start(now, step.queue()),
            }
    }

    /// Makes a client wait for a turn. Before its first step, its tenant may be unknown, so each source network
    /// of `share` counts as a share of its own.
    pub fn enqueue(&mut self, now: u64, step: Step, share: Share, client: T) -> Ticket {
        let share = match step {
            Step::Handshake(address) | Step::Connect(address) => match address {
                _ if self.rejected.contains(now, address) => Share::REJECTED,
                IpAddr::V4(address) => Share::of((share, &address.octets()[..2])),
                IpAddr::V6(address) => Share::of((share, &address.octets()[..4])),
            },
            Step::Request(_) => share,
        };
        Ticket { queue: step.queue(), place: self.queues[step.queue()].push(now, share, client) }
    }

    /// Removes a client that gave up. Returns what it was waiting for, if it timed out in the queue.
    pub fn leave(&mut self, now: u64, ticket: Ticket) -> Option<Bottleneck> {
        self.queues[ticket.queue].leave(now, ticket.place).then(|| self.bottleneck(ticket.queue))
    }

    /// Records that the node responds to a `ClientHello` that arrived at `since`.
    pub fn begin_handshake(&mut self, now: u64, since: u64) -> Handshake {
        self.handshakes.begin(now, now.saturating_sub(since))
    }

    /// Ends a handshake, whose client has either responded, validly or not, or left.
    pub fn end_handshake(&mut self, now: u64, handshake: Handshake, has_responded: bool) {
        self.handshakes.end(now, handshake, has_responded);
    }

    /// Records that a client left between CONNECT and CONNACK.
    pub fn record_departure(&mut self, now: u64) {
        self.handshakes.record_departure(now);
    }

    /// Records that a password begins or ceases to wait for its hash. Count only hashes that cost about as much as
    /// a handshake: saving handshakes would not help a slower one, but would make other tenants wait for it.
    pub fn count_hash(&mut self, is_waiting: bool) {
        self.hashes = if is_waiting { self.hashes + 1 } else { self.hashes - 1 };
    }

    /// Ends a turn for [`Step::Request`]. See [`Window::end`].
    pub fn end_request(&mut self, now: u64, request: Request, latency_ms: Option<u64>) {
        match request.window() {
            Some(window) => self.windows[window].end(now, latency_ms),
            None => self.claims -= 1,
        }
        if latency_ms.is_some() {
            self.queues[request as usize].record_progress(now);
        }
    }

    /// Sets this node's share of the message log's budget, in commands, which limits the concurrent claims.
    pub fn set_log_share(&mut self, share: usize) {
        self.claims_max = share.saturating_mul(CLAIMS_PER_CREDIT).clamp(CLAIMS_MIN, CLAIMS_MAX);
    }

    /// Until when the requests of connecting clients should wait briefly for each other.
    #[must_use]
    pub fn gathers_until(&self) -> u64 {
        self.gathering.until
    }

    /// Records whether the credentials of a client were rejected.
    pub fn record_verdict(&mut self, now: u64, address: IpAddr, is_rejected: bool) {
        self.rejected.set(now, address, is_rejected);
    }

    /// Records that the tasks of the previous round have run.
    pub fn begin_round(&mut self) {
        self.starts_left = self.workers * STARTS_PER_ROUND;
    }

    /// Returns the next client whose wait ends. Clients that have started come first.
    pub fn poll(&mut self, now: u64) -> Option<(T, Decision)> {
        if let Some((queue, client)) =
            (0..=CONNECT).find_map(|queue| Some((queue, self.queues[queue].pop_excess(now)?)))
        {
            return Some((client, Decision::Shed(self.bottleneck(queue))));
        }
        for request in REQUESTS {
            if self.queues[request as usize].len() > 0 && self.try_request(now, request) {
                return Some((self.queues[request as usize].pop(now)?.1, Decision::Request(request)));
            }
        }
        let queue = self
            .start_order
            .into_iter()
            .find(|queue| self.queues[*queue].len() > 0 && self.try_start(now, *queue))?;
        self.start_order.reverse();
        let (share, client) = self.queues[queue].pop(now)?;
        if share == Share::REJECTED {
            self.queues[queue].charge(share, REJECTED_COST - 1);
        }
        Some((client, Decision::Start))
    }

    /// When the next round is due, or `None` if no client waits.
    #[must_use]
    pub fn next_timeout(&self, now: u64) -> Option<u64> {
        let is_due = REQUESTS
            .into_iter()
            .any(|request| self.queues[request as usize].len() > 0 && self.has_room(request))
            || self.queues[CONNECT].len() > 0
            || (self.queues[HANDSHAKE].len() > 0 && self.congestion().is_none());
        (self.waiting() > 0).then_some(if is_due { now } else { now + TRICKLE_MS })
    }

    /// The number of waiting clients.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queues.iter().map(FairQueue::len).sum()
    }

    fn try_start(&mut self, now: u64, queue: usize) -> bool {
        if queue == HANDSHAKE {
            self.handshakes.record_demand(now);
        }
        let may_start = self.starts_left > 0
            && (queue == CONNECT || self.trickle_at <= now || self.congestion().is_none());
        if may_start {
            self.starts_left -= 1;
            self.queues[queue].record_progress(now);
            if queue == HANDSHAKE || self.queues[HANDSHAKE].len() == 0 {
                self.trickle_at = now + TRICKLE_MS;
            }
        }
        may_start
    }

    fn try_request(&mut self, now: u64, request: Request) -> bool {
        if !self.has_room(request) {
            return false;
        }
        match request.window() {
            Some(window) => self.windows[window].begin(),
            None => {
                self.gathering.record(now, self.claims > 0);
                self.claims += 1;
            }
        }
        true
    }

    fn has_room(&self, request: Request) -> bool {
        match request.window().map(|window| &self.windows[window]) {
            Some(window) => window.has_room() && window.in_flight() < self.lookups_max,
            None => self.claims < self.claims_max,
        }
    }

    /// Whether the waiting requests alone reach the limit on concurrent ones.
    fn is_congested(&self, request: Request) -> bool {
        let waiting = self.queues[request as usize].len();
        request
            .window()
            .map_or(waiting >= self.claims_max, |window| self.windows[window].is_filled_by(waiting))
    }

    /// The reason for which handshakes wait. A queue may fill one more window, which keeps the control plane busy
    /// during the next handshakes.
    fn congestion(&self) -> Option<Bottleneck> {
        if (self.waiting() + self.hashes) as u64 + self.handshakes.unanswered() > BURST_MAX as u64 {
            if let Some(request) = REQUESTS.into_iter().find(|request| self.is_congested(*request)) {
                return Some(self.bottleneck(request as usize));
            }
            if self.hashes >= self.workers * HASHES_PER_WORKER {
                return Some(Bottleneck::Credentials);
            }
        }
        (!self.handshakes.has_room()).then_some(Bottleneck::Network)
    }

    fn bottleneck(&self, queue: usize) -> Bottleneck {
        match REQUESTS.get(queue) {
            Some(Request::Claim) => Bottleneck::MessageLog,
            Some(_) => Bottleneck::Credentials,
            None => self.congestion().filter(|_| queue == HANDSHAKE).unwrap_or(Bottleneck::Cpu),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::{STALL_MAX_MS, WAITING_MAX};

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const STEP: Step = Step::Handshake(HERE);

    fn control() -> AdmissionControl<usize> {
        AdmissionControl::new(1, 256, 0)
    }

    fn enqueue(control: &mut AdmissionControl<usize>, step: Step, clients: usize) {
        (0..clients).for_each(|client| _ = control.enqueue(0, step, Share::of("fleet"), client));
    }

    fn congested(request: Request, clients: usize) -> AdmissionControl<usize> {
        let mut control = control();
        while control.try_enter(0, Step::Request(request)) {}
        enqueue(&mut control, Step::Request(request), clients);
        control
    }

    fn round(control: &mut AdmissionControl<usize>, now: u64) -> Vec<(usize, Decision)> {
        control.begin_round();
        std::iter::from_fn(|| control.poll(now)).collect()
    }

    #[test]
    fn a_queue_is_limited_in_length_and_in_time() {
        let mut control = congested(Request::Claim, WAITING_MAX + 1);
        assert_eq!(round(&mut control, STALL_MAX_MS - 1), [(0, Decision::Shed(Bottleneck::MessageLog))]);
        assert_eq!(round(&mut control, STALL_MAX_MS).len(), WAITING_MAX);
        assert_eq!(control.next_timeout(STALL_MAX_MS), None);
    }

    #[test]
    fn lookups_have_a_configured_limit() {
        let mut control = AdmissionControl::<()>::new(1, 2, 0);
        assert_eq!(
            [0; 3].map(|now| control.try_enter(now, Step::Request(Request::Lookup))),
            [true, true, false]
        );
    }

    #[test]
    fn claims_follow_the_share_of_the_message_log() {
        let mut control = congested(Request::Claim, 2 * CLAIMS_MAX);
        for (share, further) in [(1, 0), (100, 200 - CLAIMS_MIN), (50, 0), (usize::MAX, CLAIMS_MAX - 200)] {
            control.set_log_share(share);
            assert_eq!(round(&mut control, 0).len(), further);
        }
    }

    #[test]
    fn clients_that_never_finish_their_handshakes_hold_nothing() {
        let mut control = control();
        enqueue(&mut control, STEP, 100 * STARTS_PER_ROUND);
        assert!((0..100).all(|_| round(&mut control, 0).len() == STARTS_PER_ROUND));
    }

    #[test]
    fn a_congested_step_delays_no_other_step_and_no_other_tenant() {
        for request in REQUESTS {
            let mut control = congested(request, BURST_MAX);
            assert!((0..STARTS_PER_ROUND).all(|_| control.try_enter(0, STEP)));
            assert!(
                REQUESTS
                    .into_iter()
                    .all(|other| control.try_enter(0, Step::Request(other)) == (other != request))
            );
            control.enqueue(0, Step::Request(request), Share::of("other"), usize::MAX);
            (0..2).for_each(|_| control.end_request(1, request, Some(1)));
            assert_eq!(round(&mut control, 1)[1], (usize::MAX, Decision::Request(request)));
        }
    }

    #[test]
    fn a_storm_slows_handshakes_but_other_networks_keep_their_share() {
        let mut control = congested(Request::Registration, 100);
        enqueue(&mut control, STEP, BURST_MAX);
        control.enqueue(
            0,
            Step::Handshake(Ipv4Addr::new(192, 0, 2, 1).into()),
            Share::of("fleet"),
            usize::MAX,
        );
        assert_eq!(round(&mut control, 0), [(0, Decision::Start)]);
        assert!(control.try_enter(TRICKLE_MS, Step::Connect(HERE)), "there is no handshake to save");
        assert_eq!(round(&mut control, TRICKLE_MS), [(usize::MAX, Decision::Start)]);
    }

    #[test]
    fn the_limit_on_handshakes_ends_with_its_cause() {
        for (now, starts) in [(1_500, 1), (6_000, STARTS_PER_ROUND)] {
            let mut control = control();
            let abandoned: Vec<_> = (0..100).map(|_| control.begin_handshake(0, 0)).collect();
            abandoned.into_iter().for_each(|handshake| control.end_handshake(1_000, handshake, false));
            assert_eq!((0..100).filter(|_| control.try_enter(now, STEP)).count(), starts);
        }
    }
}
