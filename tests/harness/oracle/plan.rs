//! Generates each client's steps from a seed, independently of what happens during the run.

use std::time::Duration;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use revoq_mqtt::{QoS, Version};

/// The number of topics under each client's prefix.
pub(super) const TOPICS: u64 = 3;
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// A message to be published.
#[derive(Clone, Debug)]
pub(super) struct PlannedMessage {
    pub(super) topic: u64,
    pub(super) qos: QoS,
    pub(super) size: usize,
    /// Applies only if retained messages are replicated.
    pub(super) retain: bool,
}

#[derive(Clone, Debug)]
pub(super) enum ClientStep {
    /// Publishes the messages in one write.
    Publish(Vec<PlannedMessage>),
    /// Reads for the given time.
    Listen(Duration),
    /// Stops reading for the given time.
    Stall(Duration),
    /// Reads without acknowledging, which leaves exchanges incomplete, and then resets the connection.
    Withhold(Duration),
    /// Unsubscribes from a filter, or subscribes to it again.
    Toggle(usize),
    DisconnectKind(DisconnectKind),
    /// Connects with the same client identifier while the current connection is open.
    TakeOver,
}

/// How a connection ends.
#[derive(Clone, Debug)]
pub(super) enum DisconnectKind {
    Close,
    Reset,
    /// Closes in the middle of a PUBLISH.
    MidPacket(PlannedMessage),
    Disconnect,
    /// PUBLISH and DISCONNECT in one write.
    PublishAndDisconnect(PlannedMessage),
    /// Also ends the session, so that its undelivered messages are no longer due.
    EndSession,
}

/// The configuration and steps of one client.
#[derive(Debug)]
pub(super) struct ClientPlan {
    pub(super) version: Version,
    /// Whether the client presents a certificate, and therefore connects only over TLS.
    pub(super) is_certified: bool,
    pub(super) shares: bool,
    pub(super) filters: Vec<(String, QoS)>,
    /// Receive Maximum and Topic Alias Maximum of MQTT 5.0.
    pub(super) receive_max: u16,
    pub(super) topic_alias_max: u16,
    pub(super) steps: StepGenerator,
    /// Seeds the choice of each connection's transport and the delay before it.
    pub(super) seed: u64,
}

/// An endless sequence of steps for one client.
#[derive(Debug)]
pub(super) struct StepGenerator {
    draw: PlanRng,
    publishes: bool,
    /// Whether the client may end its sessions.
    ends: bool,
    /// The number of filters that the client may unsubscribe from.
    toggles: usize,
}

/// Generates all clients. The first half publishes, and the last three form the shared group.
pub(super) fn generate_plans(seed: u64, clients: usize) -> Vec<ClientPlan> {
    (0..clients).map(|client| PlanRng::new(seed, client).client_plan(client, clients)).collect()
}

impl StepGenerator {
    /// Generates the next step.
    pub(super) fn next_step(&mut self) -> ClientStep {
        let StepGenerator { draw, publishes, toggles, .. } = self;
        match draw.below(100) {
            0..45 if *publishes => {
                ClientStep::Publish((0..=draw.below(10)).map(|_| draw.planned_message()).collect())
            }
            0..50 => ClientStep::Listen(draw.ms(1, 60)),
            50..56 => ClientStep::Stall(draw.ms(20, 250)),
            56..66 => ClientStep::Withhold(draw.ms(1, 60)),
            66..72 if *toggles > 0 => ClientStep::Toggle(draw.pick(&(0..*toggles).collect::<Vec<_>>())),
            66..76 => ClientStep::TakeOver,
            76..92 => ClientStep::DisconnectKind(self.leave()),
            _ => ClientStep::Listen(draw.ms(1, 20)),
        }
    }

    fn leave(&mut self) -> DisconnectKind {
        let StepGenerator { draw, publishes, ends, .. } = self;
        match draw.below(6) {
            0 => DisconnectKind::Close,
            1 => DisconnectKind::Reset,
            2 if *publishes => DisconnectKind::MidPacket(draw.planned_message()),
            3 if *publishes => DisconnectKind::PublishAndDisconnect(draw.planned_message()),
            4 if *ends => DisconnectKind::EndSession,
            2 | 3 => DisconnectKind::Reset,
            _ => DisconnectKind::Disconnect,
        }
    }
}

#[derive(Debug)]
pub(super) struct PlanRng(ChaCha8Rng);

impl PlanRng {
    pub(super) fn new(seed: u64, of: usize) -> PlanRng {
        PlanRng(ChaCha8Rng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(of as u64)))
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end)
    }

    pub(super) fn ms(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.0.random_range(least..=most))
    }

    fn one_in(&mut self, cases: u64) -> bool {
        self.below(cases) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.below(from.len() as u64)).expect("the index is below a length")]
    }

    fn client_plan(mut self, client: usize, clients: usize) -> ClientPlan {
        let publishes = client < clients / 2;
        let shares = client + 3 >= clients;
        let filters = match (publishes, shares) {
            (_, true) => vec![("$share/group/o/+/2".to_owned(), QoS::ExactlyOnce)],
            // Half of the publishers also subscribe.
            (true, _) if self.one_in(2) => Vec::new(),
            _ => self.filters(clients as u64 / 2),
        };
        // Only two clients end their sessions, and neither publishes.
        let ends = !publishes && !shares && client.is_multiple_of(2);
        let toggles = if shares { 0 } else { filters.len() };
        let version = if client.is_multiple_of(2) { Version::V5 } else { Version::V311 };
        let receive_max = self.pick(&[1, 2, 7, 20, 100]);
        let topic_alias_max = self.pick(&[0, 2, 10]);
        let is_certified = client % 4 == 3;
        let seed = self.below(u64::MAX);
        let steps = StepGenerator { draw: self, publishes, ends, toggles };
        ClientPlan { version, is_certified, shares, filters, receive_max, topic_alias_max, steps, seed }
    }

    /// Generates one to four filters, which usually overlap.
    fn filters(&mut self, publishers: u64) -> Vec<(String, QoS)> {
        let count = 1 + self.below(4);
        let mut filters: Vec<(String, QoS)> = Vec::new();
        for _ in 0..count {
            let publisher = self.below(publishers);
            let topic = self.below(TOPICS);
            let filter = match self.below(6) {
                0 => "o/#".to_owned(),
                1 => format!("o/+/{topic}"),
                2 => format!("o/{publisher}/#"),
                3 => format!("o/{publisher}/+"),
                4 => format!("+/{publisher}/{topic}"),
                _ => format!("o/{publisher}/{topic}"),
            };
            if !filters.iter().any(|(other, _)| *other == filter) {
                filters.push((filter, self.pick(&QOS)));
            }
        }
        filters
    }

    fn planned_message(&mut self) -> PlannedMessage {
        let size = match self.below(20) {
            0 => 20_000 + self.below(20_000),
            1..4 => 1_000 + self.below(8_000),
            _ => 10 + self.below(200),
        };
        let size = usize::try_from(size).expect("a few kilobytes");
        PlannedMessage { topic: self.below(TOPICS), qos: self.pick(&QOS), size, retain: self.one_in(8) }
    }
}
