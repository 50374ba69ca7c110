//! A fleet loses its connections and returns at once, in simulated time. The leader, the state machine and the
//! nodes' queues are the production code.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::{
    ClaimCommand, CommandQueue, DEFAULT_SHARE, DetachCommand, Effect, FrameDecoder, LeaderToNode, LogCommand,
    NodeToLeader, Outcome, PacedCommands, Pacing, Position, Process, Session, UpgradeRule, WillAuthorization,
    WillDecision, apply,
};
use revoq_mqtt::QoS;

use crate::harness::*;

const NODES: usize = 5;
const DEVICES: usize = 1_500;
const STEP: Duration = Duration::from_millis(1);
/// The time that an empty entry takes.
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// An encoded command, and the device if it is a claim.
type Command = (Vec<u8>, Option<usize>);

#[derive(Default)]
struct Node {
    queue: CommandQueue,
    paced: PacedCommands<Command>,
    /// The devices of the unanswered claims, by command number.
    claims: BTreeMap<u64, usize>,
    /// The claims of the connections, by device.
    connections: BTreeMap<usize, Position>,
    /// The highest command numbers that the leader has received, and that the log has applied.
    sent: u64,
    applied: u64,
}

struct Storm {
    now: Duration,
    log: TestLog,
    leader: LogLeader,
    nodes: Vec<Node>,
    /// The time to apply one command.
    cost: Duration,
    /// Whether the nodes learn their shares, which a leader of release 0.5.0 does not send.
    has_shares: bool,
    in_flight: VecDeque<(Duration, Vec<u8>)>,
    /// The number of the connected client's unanswered publish, on the first node.
    publish: Option<u64>,
    /// The most commands that such a publish would have had ahead of it, at any moment.
    ahead_max: u64,
    wills: usize,
    /// The wills of takeovers whose reports came too late.
    undecided_wills: usize,
}

impl Storm {
    fn new(cost: Duration, has_shares: bool) -> Storm {
        let mut log = TestLog::new();
        for rule in [UpgradeRule::AuthorizeWills, UpgradeRule::Ordering] {
            log.apply_as_leader(LogCommand::Enable(rule));
        }
        let mut storm = Storm {
            now: Duration::ZERO,
            leader: LogLeader::new(Duration::ZERO, 1, log.index, Duration::from_secs(10), []),
            log,
            nodes: (0..NODES).map(|_| Node::default()).collect(),
            cost,
            has_shares,
            in_flight: VecDeque::new(),
            publish: None,
            ahead_max: 0,
            wills: 0,
            undecided_wills: 0,
        };
        (0..NODES).for_each(|node| storm.open(node));
        (0..200).for_each(|_| storm.step());
        (0..DEVICES).for_each(|device| storm.connect(device, device % NODES));
        storm.finish();
        storm
    }

    fn open(&mut self, index: usize) {
        let node = index as u64;
        let Node { queue, paced, .. } = &mut self.nodes[index];
        self.leader.open(self.now, Process { node, incarnation: [9; 16] });
        assert_eq!(self.leader.poll(), Some(LeaderAction::Announce(node)));
        self.leader.announce(node, self.log.index, [], true);
        queue.open(Vec::new());
        paced.request_share(queue);
        paced.set_share(DEFAULT_SHARE);
    }

    fn connect(&mut self, device: usize, node: usize) {
        let id = device.to_string();
        let message = will_message();
        let command = LogCommand::Claim(ClaimCommand { will: will(&message, 0), ..claim(&id) });
        self.nodes[node].paced.push(Pacing::Claim, (encoded(&[command]), Some(device)));
    }

    /// Every device loses its connection, and connects to the next node. The first devices to return are the last
    /// whose ends are reported, so their claims are held.
    fn begin(&mut self) {
        for index in 0..NODES {
            for (device, claim) in std::mem::take(&mut self.nodes[index].connections).into_iter().rev() {
                let id = device.to_string();
                let report = LogCommand::Detach(DetachCommand {
                    will_check: Some(WillAuthorization::AuthorizedUntil(u64::MAX)),
                    ..detach(client(&id), &Session { tenant: "t", number: claim, claim })
                });
                self.nodes[index].paced.push(Pacing::Departure(claim), (encoded(&[report]), None));
                self.connect(device, (index + 1) % NODES);
            }
        }
    }

    /// Runs until only the connected client has a command, and checks that every device is online. Returns when the
    /// last command got its credit.
    fn finish(&mut self) -> Duration {
        let is_done = |node: &Node| node.paced.is_empty() && node.claims.is_empty();
        while !self.nodes.iter().all(is_done) {
            assert!(self.now < Duration::from_secs(30), "the storm does not end");
            self.step();
        }
        let finished = self.now;
        (0..300).for_each(|_| self.step());
        assert_eq!(self.nodes.iter().map(|node| node.connections.len()).sum::<usize>(), DEVICES);
        finished
    }

    fn step(&mut self) {
        self.now += STEP;
        self.commit();
        for node in &mut self.nodes {
            node.paced.send_due(&mut node.queue, |queue, (command, device)| {
                let number = queue.push(command);
                node.claims.extend(device.map(|device| (number, device)));
                number
            });
        }
        if self.publish.is_none() {
            self.publish = Some(self.nodes[0].queue.push(publish()));
        }
        for (id, node) in (0..).zip(&mut self.nodes) {
            while let Some(frame) = node.queue.poll_frame(self.now) {
                self.leader.handle_frame(self.now, id, &frame.clone().into()).expect("the frame is valid");
                let mut items = FrameDecoder::new(&frame);
                while let Some(item) = items.take::<NodeToLeader<'_>>().expect("an item") {
                    if let NodeToLeader::Commands { first, count, .. } = item {
                        node.sent = node.sent.max(first + count - 1);
                    }
                }
            }
        }
        // The connected client's own publish is one of them.
        let unapplied: u64 = self.nodes.iter().map(|node| node.sent - node.applied).sum();
        self.ahead_max = self.ahead_max.max(unapplied.saturating_sub(1));
        self.leader.handle_timeout(self.now);
        self.submit();
        for index in 0..NODES {
            while let Some(frame) = self.leader.take_frame(index as u64) {
                self.receive(index, &frame);
            }
        }
    }

    fn commit(&mut self) {
        while let Some((due, entry)) = self.in_flight.pop_front_if(|(due, _)| *due <= self.now) {
            self.log.index += 1;
            let applied = apply(&self.log.store, self.log.index, &entry.into()).expect("the read succeeds");
            self.log.store.commit(&applied.writes);
            for effect in &applied.effects {
                if let Effect::Answer { to: Some(to), number, .. } = effect {
                    let node = &mut self.nodes[usize::try_from(to.node).expect("few nodes")];
                    node.applied = node.applied.max(*number);
                }
                self.wills += usize::from(matches!(effect, Effect::Will { .. }));
                if let Effect::WillPending(will) = *effect {
                    self.undecided_wills += 1;
                    let decision = WillDecision { will, is_authorized: true, presented: None };
                    self.leader.command(&LogCommand::DecideWills(vec![decision]));
                }
            }
            self.leader.handle_applied(due, self.log.index, &applied.effects);
            self.leader.handle_entry_completed(due);
        }
    }

    fn submit(&mut self) {
        while let Some(entry) = self.leader.next_entry(self.log.time, self.log.limits) {
            let begins = self.in_flight.back().map_or(self.now, |(due, _)| *due).max(self.now + ROUND_TRIP);
            self.in_flight.push_back((begins + self.cost * commands_in(&entry), entry));
        }
    }

    fn receive(&mut self, index: usize, frame: &[u8]) {
        let node = &mut self.nodes[index];
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take::<LeaderToNode<'_>>().expect("an item") {
            match item {
                LeaderToNode::Response { number, outcome, .. } => {
                    node.queue.handle_response(number);
                    self.publish.take_if(|publish| index == 0 && *publish == number);
                    if let Some(device) = node.claims.remove(&number) {
                        let Outcome::Claimed { claim, .. } = outcome else { panic!("{outcome:?}") };
                        node.connections.insert(device, claim);
                        (0..2).for_each(|_| node.paced.push(Pacing::Connect(claim), (publish(), None)));
                    }
                }
                LeaderToNode::Share(share) if self.has_shares => {
                    node.paced.set_share(usize::try_from(share).expect("a small share"));
                }
                LeaderToNode::TakenOver(claim) => node.paced.expedite_departure(claim),
                LeaderToNode::Will { position, .. } => {
                    node.paced
                        .push(Pacing::Confirmation, (encoded(&[LogCommand::ConfirmWill(position)]), None));
                }
                LeaderToNode::Gap(from) => node.queue.resend(from),
                _ => {}
            }
        }
    }

    /// The time in which the log could apply the five commands of each device.
    fn best_time(&self) -> Duration {
        self.cost * u32::try_from(5 * DEVICES).expect("few devices")
    }
}

fn publish() -> Vec<u8> {
    encoded(&[LogCommand::Publish(plain_publish(&message("status", QoS::AtLeastOnce, false, "online")))])
}

fn commands_in(entry: &[u8]) -> u32 {
    let mut commands = 0;
    for batch in revoq_rows::decode::<revoq_message_log::MessageLogEntry<'_>>(entry).expect("valid").batches {
        let mut decoder = minicbor::Decoder::new(batch.commands);
        while decoder.skip().is_ok() {
            commands += 1;
        }
    }
    commands
}

#[test]
fn no_more_commands_than_the_budget_are_ahead_of_a_publish() {
    // The budget is what the log applies in 10 + 50 ms, or 256 if that takes less than 200 ms. Its measurement may be 5 % off.
    for (cost_us, budget, has_shares) in
        [(400, 256, true), (100, 630, true), (400, (NODES * DEFAULT_SHARE) as u64, false)]
    {
        let mut storm = Storm::new(Duration::from_micros(cost_us), has_shares);
        let since = storm.now;
        storm.begin();
        let time = storm.finish() - since;
        let ahead = storm.ahead_max;
        println!("{cost_us} µs per command: at most {ahead} commands ahead, {time:?}");
        assert!((budget / 2..=budget).contains(&ahead), "{ahead} commands with a budget of {budget}");
        assert_eq!((storm.wills, storm.undecided_wills), (DEVICES, 0));
        assert!(
            time < 2 * storm.best_time() + Duration::from_millis(500),
            "the log was idle for much of {time:?}"
        );
    }
}

#[test]
fn new_streams_and_leaders_lose_no_credit() {
    let mut storm = Storm::new(Duration::from_micros(400), true);
    storm.begin();
    for term in 2..12 {
        (0..90).for_each(|_| storm.step());
        if term % 2 == 0 {
            storm.open(1);
            continue;
        }
        storm.in_flight.clear();
        storm.leader = LogLeader::new(storm.now, term, storm.log.index, Duration::from_secs(10), []);
        (0..NODES).for_each(|node| storm.open(node));
    }
    storm.finish();
    assert_eq!(storm.wills, DEVICES);
}
