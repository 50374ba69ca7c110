//! Batching between broker nodes and the leader, in simulated time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_message_log::leader::LogLeader;
use revoq_message_log::{CommandQueue, MessageLogEntry, PLACEHOLDER_COMMAND, Process, TenantLimits};

use crate::harness::TestLog;

const STEP: Duration = Duration::from_micros(100);
const STEPS_PER_SECOND: usize = 10_000;
/// The time from submitting an entry until its commands are answered.
const COMMIT: Duration = Duration::from_micros(700);

/// Broker nodes and a leader, on a network without delay.
struct Pipeline {
    now: Duration,
    nodes: Vec<CommandQueue>,
    leader: LogLeader,
    limits: TenantLimits,
    in_flight: VecDeque<(Duration, Vec<u8>)>,
    /// When each command was enqueued and whether it is deferrable, by node and number.
    unanswered: BTreeMap<(usize, u64), (Duration, bool)>,
    /// The latencies of the commands that clients wait for.
    awaited: Vec<Duration>,
    /// The latencies of the deferrable commands.
    deferred: Vec<Duration>,
    frames: usize,
    entries: usize,
}

impl Pipeline {
    fn new(nodes: usize) -> Pipeline {
        let mut leader = LogLeader::new(Duration::ZERO, 1, 0, Duration::from_secs(10), []);
        let open = |node| {
            leader.open(Duration::ZERO, Process { node, incarnation: [1; 16] });
            let mut queue = CommandQueue::default();
            queue.open(Vec::new());
            queue
        };
        let mut pipeline = Pipeline {
            now: Duration::ZERO,
            nodes: (0..nodes as u64).map(open).collect(),
            leader,
            limits: TestLog::new().limits,
            in_flight: VecDeque::new(),
            unanswered: BTreeMap::new(),
            awaited: Vec::new(),
            deferred: Vec::new(),
            frames: 0,
            entries: 0,
        };
        pipeline.run(|_, _| {});
        Pipeline { frames: 0, entries: 0, ..pipeline }
    }

    fn submit(&mut self, node: usize, is_deferrable: bool) {
        let number = self.nodes[node].enqueue(PLACEHOLDER_COMMAND.to_vec(), is_deferrable);
        self.unanswered.insert((node, number), (self.now, is_deferrable));
    }

    /// Calls `load` at every step of one second, and then waits for the remaining responses.
    fn run(&mut self, mut load: impl FnMut(&mut Pipeline, usize)) {
        for step in 0..STEPS_PER_SECOND {
            load(self, step);
            self.step();
        }
        (0..STEPS_PER_SECOND / 10).for_each(|_| self.step());
        assert!(self.unanswered.is_empty());
        assert!(self.nodes.iter().all(|queue| queue.next_timeout().is_none()), "an idle node has no timer");
        assert_eq!(self.leader.next_timeout(), None, "an idle leader has no timer");
        self.awaited.sort_unstable();
    }

    fn step(&mut self) {
        let now = self.now;
        for (node, queue) in (0..).zip(&mut self.nodes) {
            while queue.next_timeout().is_some_and(|due| due <= now)
                && let Some(frame) = queue.poll_frame(now)
            {
                self.frames += 1;
                self.leader.handle_frame(now, node, &frame.into()).expect("the frame is valid");
            }
        }
        if self.leader.next_timeout().is_some_and(|due| due <= now) {
            self.leader.handle_timeout(now);
        }
        while let Some(entry) = self.leader.next_entry(0, self.limits) {
            self.entries += 1;
            self.in_flight.push_back((now + COMMIT, entry));
        }
        self.now += STEP;
        while let Some((_, entry)) = self.in_flight.pop_front_if(|(at, _)| *at <= self.now) {
            self.commit(&entry);
        }
    }

    fn commit(&mut self, entry: &[u8]) {
        self.leader.handle_entry_completed(self.now);
        for batch in revoq_rows::decode::<MessageLogEntry<'_>>(entry).expect("the entry is valid").batches {
            let Some(from) = batch.from else { continue };
            let node = usize::try_from(from.node).expect("few nodes");
            // Each command is one byte long.
            for number in (batch.first..).take(batch.commands.len()) {
                self.nodes[node].handle_response(number);
                let (since, is_deferrable) = self.unanswered.remove(&(node, number)).expect("sent once");
                let latencies = if is_deferrable { &mut self.deferred } else { &mut self.awaited };
                latencies.push(self.now.saturating_sub(since));
            }
        }
    }

    fn percentile(&self, percent: usize) -> Duration {
        self.awaited[(self.awaited.len() - 1) * percent / 100]
    }
}

#[test]
fn a_lone_client_waits_for_one_commit() {
    let mut pipeline = Pipeline::new(1);
    pipeline.run(|pipeline, step| {
        if step % 10 == 0 {
            pipeline.submit(0, true);
        }
        if pipeline.unanswered.values().all(|(_, is_deferrable)| *is_deferrable) {
            pipeline.submit(0, false);
        }
    });
    assert_eq!(pipeline.percentile(99), COMMIT);
}

#[test]
fn progress_reports_from_another_node_share_the_entries_of_messages() {
    let mut pipeline = Pipeline::new(2);
    pipeline.run(|pipeline, step| match step % 50 {
        0 => pipeline.submit(1, true),
        45 => pipeline.submit(0, false),
        _ => {}
    });
    assert_eq!((pipeline.awaited.len(), pipeline.deferred.len(), pipeline.entries), (200, 200, 200));
    assert_eq!(pipeline.percentile(100), COMMIT);
}

#[test]
fn progress_reports_alone_are_coalesced_for_a_bounded_time() {
    let mut pipeline = Pipeline::new(1);
    pipeline.run(|pipeline, step| {
        if step % 10 == 0 {
            pipeline.submit(0, true);
        }
    });
    assert!(pipeline.entries <= 50, "{} entries", pipeline.entries);
    assert!(pipeline.deferred.iter().all(|latency| *latency <= Duration::from_millis(25)));
}

#[test]
fn entries_grow_with_the_load_whatever_the_number_of_nodes() {
    for (rate, nodes) in [(1_000, 1), (1_000, 16), (5_000, 1), (5_000, 4), (5_000, 16)] {
        let mut pipeline = Pipeline::new(nodes);
        let period = STEPS_PER_SECOND / rate;
        pipeline.run(|pipeline, step| {
            if step % period == 0 {
                pipeline.submit(step / period % nodes, false);
            }
        });
        let entries = pipeline.entries;
        let frames = pipeline.frames;
        let slowest = pipeline.percentile(100);
        let case = format!("{rate}/s on {nodes} nodes: {entries} entries, {frames} frames, {slowest:?}");
        // At the lower rate, batching starts with the first probe.
        assert!(entries <= if rate == 1_000 { 500 } else { 210 }, "{case}");
        assert!(frames <= 1_000 * nodes, "{case}");
        assert!(slowest <= Duration::from_millis(7) + COMMIT, "{case}");
    }
}
