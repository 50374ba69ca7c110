//! Fleets that reconnect at once, in simulated time. Each node's CPU, the devices' uplink and the message log serve
//! their work in order of arrival. Devices time out, wait 1 to 5 s, and try another node.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use revoq_overload::{AdmissionControl, Decision, Handshake, Request, Share, Step, Ticket};

const STEP_MS: u64 = 10;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    seed: u64,
    devices: u32,
    /// Further devices, which are rejected after their handshakes and retry at once.
    revoked: u32,
    nodes: u32,
    /// Per node.
    handshakes_per_s: u32,
    /// The handshakes that the uplink carries.
    uplink_per_s: u32,
    claims_per_s: u32,
    commit_ms: u64,
    round_trip_ms: u64,
    timeout_ms: u64,
    has_control: bool,
}

const SMALL: Scenario = Scenario {
    seed: 1,
    devices: 100_000,
    revoked: 0,
    nodes: 4,
    handshakes_per_s: 2_000,
    uplink_per_s: u32::MAX,
    claims_per_s: 1_000,
    commit_ms: 10,
    round_trip_ms: 100,
    timeout_ms: 10_000,
    has_control: true,
};

#[derive(Clone, Copy)]
struct Attempt {
    device: u32,
    number: u32,
    node: usize,
    since: u64,
}

#[derive(Clone, Copy)]
enum Event {
    Connect(u32),
    Timeout(Attempt),
    HandshakeDone(Attempt),
    /// With the time at which the claim began.
    Claimed(Attempt, u64),
}

#[derive(Clone, Default)]
struct Device {
    attempt: u32,
    ticket: Option<Ticket>,
    handshake: Option<Handshake>,
}

struct Node {
    control: AdmissionControl<Attempt>,
    handshakes: VecDeque<Attempt>,
}

#[derive(Debug, Default)]
struct Outcome {
    online: u32,
    /// Claims whose device had left. Each is a takeover or a will.
    wasted_claims: u32,
    /// The longest that a connected client's command would have queued in the log.
    log_delay_ms: u64,
}

struct World {
    scenario: Scenario,
    now: u64,
    random: u64,
    events: BTreeMap<u64, Vec<Event>>,
    devices: Vec<Device>,
    nodes: Vec<Node>,
    uplink: VecDeque<Attempt>,
    log: VecDeque<(Attempt, u64)>,
    outcome: Outcome,
}

impl Scenario {
    /// Runs for this percentage of the time that the valid devices need at the best pace.
    fn run(self, percent: u64) -> Outcome {
        // The commands that the log applies in a round trip plus 50 ms.
        let budget = u64::from(self.claims_per_s) * (self.commit_ms + 50) / 1_000;
        let node = |number| {
            let mut control = AdmissionControl::new(1, 256, self.seed + u64::from(number));
            control.set_log_share(usize::try_from(budget / u64::from(self.nodes)).expect("a small number"));
            Node { control, handshakes: VecDeque::new() }
        };
        let mut world = World {
            scenario: self,
            now: 0,
            random: self.seed,
            events: BTreeMap::new(),
            devices: vec![Device::default(); (self.devices + self.revoked) as usize],
            nodes: (0..self.nodes).map(node).collect(),
            uplink: VecDeque::new(),
            log: VecDeque::new(),
            outcome: Outcome::default(),
        };
        // The revoked devices have been retrying for a while.
        let storm_at = if self.revoked > 0 { 120_000 } else { 0 };
        for device in 0..self.devices + self.revoked {
            let delay = world.random(5_000) + if device < self.devices { storm_at } else { 0 };
            world.schedule(delay, Event::Connect(device));
        }
        let best_rate = self.claims_per_s.min(self.uplink_per_s).min(self.nodes * self.handshakes_per_s);
        let end = storm_at + u64::from(self.devices / best_rate) * 10 * percent;
        while world.now < end && world.outcome.online < self.devices {
            world.step();
        }
        world.outcome
    }

    fn assert_converges(self, percent: u64) {
        let outcome = self.run(percent);
        println!("{self:?}: {outcome:?}");
        assert_eq!(outcome.online, self.devices);
        assert!(outcome.wasted_claims < self.devices / 20);
        // Each node may always have 32 claims in flight.
        let floor_ms = u64::from(self.nodes * 32 * 1_000 / self.claims_per_s);
        // The nodes admit two claims per credit, and this model submits both at once.
        assert!(outcome.log_delay_ms <= (2 * (self.commit_ms + 50)).max(1_000) + floor_ms);
    }
}

impl World {
    /// A linear congruential generator with the constants of Knuth's MMIX.
    fn random(&mut self, bound: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn schedule(&mut self, delay_ms: u64, event: Event) {
        self.events.entry((self.now + delay_ms.max(1)).next_multiple_of(STEP_MS)).or_default().push(event);
    }

    fn step(&mut self) {
        self.now += STEP_MS;
        self.events.remove(&self.now).into_iter().flatten().for_each(|event| self.handle(event));
        (0..self.nodes.len()).for_each(|node| self.run_node(node));
        for _ in 0..u64::from(self.scenario.uplink_per_s) * STEP_MS / 1_000 {
            let Some(attempt) = self.uplink.pop_front() else { break };
            self.schedule(self.scenario.round_trip_ms, Event::HandshakeDone(attempt));
        }
        for _ in 0..u64::from(self.scenario.claims_per_s) * STEP_MS / 1_000 {
            let Some((attempt, since)) = self.log.pop_front() else { break };
            self.outcome.log_delay_ms = self.outcome.log_delay_ms.max(self.now - since);
            self.schedule(self.scenario.commit_ms, Event::Claimed(attempt, since));
        }
    }

    fn run_node(&mut self, node: usize) {
        for _ in 0..u64::from(self.scenario.handshakes_per_s) * STEP_MS / 1_000 {
            if self.nodes[node].handshakes.is_empty() {
                self.nodes[node].control.begin_round();
                while let Some((attempt, decision)) = self.nodes[node].control.poll(self.now) {
                    self.proceed(attempt, decision);
                }
            }
            let Some(attempt) = self.nodes[node].handshakes.pop_front() else { break };
            if !self.has_left(attempt) {
                self.devices[attempt.device as usize].handshake =
                    Some(self.nodes[node].control.begin_handshake(self.now, attempt.since));
                self.uplink.push_back(attempt);
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Connect(device) => {
                let node = usize::try_from(self.random(self.scenario.nodes.into())).expect("a small number");
                let attempt =
                    Attempt { device, number: self.devices[device as usize].attempt, node, since: self.now };
                self.schedule(self.scenario.timeout_ms, Event::Timeout(attempt));
                self.request(attempt, Step::Handshake(address(device)), Decision::Start);
            }
            Event::Timeout(attempt) | Event::HandshakeDone(attempt) if self.has_left(attempt) => {}
            Event::Timeout(attempt) => self.fail(attempt),
            Event::HandshakeDone(attempt) => {
                self.end_handshake(attempt, true);
                let is_revoked = attempt.device >= self.scenario.devices;
                self.nodes[attempt.node].control.record_verdict(
                    self.now,
                    address(attempt.device),
                    is_revoked,
                );
                if is_revoked {
                    self.fail(attempt);
                } else {
                    self.request(attempt, Step::Request(Request::Claim), Decision::Request(Request::Claim));
                }
            }
            Event::Claimed(attempt, since) => {
                if self.scenario.has_control {
                    self.nodes[attempt.node].control.end_request(
                        self.now,
                        Request::Claim,
                        Some(self.now - since),
                    );
                }
                if self.has_left(attempt) {
                    self.outcome.wasted_claims += 1;
                } else {
                    self.devices[attempt.device as usize].attempt += 1;
                    self.outcome.online += 1;
                }
            }
        }
    }

    fn has_left(&self, attempt: Attempt) -> bool {
        self.devices[attempt.device as usize].attempt != attempt.number
    }

    fn request(&mut self, attempt: Attempt, step: Step, granted: Decision) {
        let control = &mut self.nodes[attempt.node].control;
        if !self.scenario.has_control || control.try_enter(self.now, step) {
            self.proceed(attempt, granted);
        } else {
            self.devices[attempt.device as usize].ticket =
                Some(control.enqueue(self.now, step, Share::of("fleet"), attempt));
        }
    }

    fn proceed(&mut self, attempt: Attempt, decision: Decision) {
        self.devices[attempt.device as usize].ticket = None;
        match decision {
            Decision::Start => self.nodes[attempt.node].handshakes.push_back(attempt),
            Decision::Request(_) => self.log.push_back((attempt, self.now)),
            Decision::Shed(_) => self.fail(attempt),
        }
    }

    fn end_handshake(&mut self, attempt: Attempt, has_responded: bool) {
        if let Some(handshake) = self.devices[attempt.device as usize].handshake.take() {
            self.nodes[attempt.node].control.end_handshake(self.now, handshake, has_responded);
        }
    }

    fn fail(&mut self, attempt: Attempt) {
        self.end_handshake(attempt, false);
        let device = &mut self.devices[attempt.device as usize];
        device.attempt += 1;
        if let Some(ticket) = device.ticket.take() {
            self.nodes[attempt.node].control.leave(self.now, ticket);
        }
        let delay = if attempt.device < self.scenario.devices { 1_000 + self.random(4_000) } else { 0 };
        self.schedule(delay, Event::Connect(attempt.device));
    }
}

fn address(device: u32) -> IpAddr {
    Ipv4Addr::from_bits(device).into()
}

#[test]
fn a_million_retrying_devices_converge_only_with_admission_control() {
    let million = Scenario { devices: 1_000_000, nodes: 40, claims_per_s: 10_000, ..SMALL };
    million.assert_converges(115);
    let without = Scenario { has_control: false, ..million }.run(200);
    assert!(without.online < million.devices / 5, "{without:?}");
}

#[test]
fn fleets_converge_whichever_resource_is_scarce() {
    Scenario { handshakes_per_s: 200, ..SMALL }.assert_converges(115);
    Scenario { commit_ms: 600, ..SMALL }.assert_converges(130);
    Scenario { round_trip_ms: 1_000, ..SMALL }.assert_converges(150);
    Scenario { timeout_ms: 3_000, ..SMALL }.assert_converges(115);
    Scenario { devices: 20_000, claims_per_s: 200, ..SMALL }.assert_converges(115);
}

#[test]
fn a_fleet_converges_through_a_congested_uplink() {
    let congested = Scenario { handshakes_per_s: 1_000, uplink_per_s: 1_000, claims_per_s: 10_000, ..SMALL };
    congested.assert_converges(180);
    assert!(Scenario { has_control: false, ..congested }.run(180).online < congested.devices / 5);
}

#[test]
fn a_fleet_of_slow_devices_converges() {
    Scenario { round_trip_ms: 4_000, handshakes_per_s: 200, ..SMALL }.assert_converges(115);
    // These time out after a short wait, which at first looks like congestion.
    Scenario { round_trip_ms: 7_000, handshakes_per_s: 200, ..SMALL }.assert_converges(160);
}

#[test]
fn revoked_devices_that_retry_at_once_do_not_keep_others_out() {
    Scenario { devices: 40_000, revoked: 10_000, handshakes_per_s: 200, ..SMALL }.assert_converges(140);
}
