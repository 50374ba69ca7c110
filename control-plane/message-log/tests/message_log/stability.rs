//! Replicas of different releases must write the same rows for the same entries. This test pins the writes
//! of a seeded workload whose commands interact within each entry.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{LogCommand, Outcome, Position, Session, SubscribeCommand};
use revoq_mqtt::QoS;

use crate::checks::check;
use crate::harness::*;
use crate::random::SeededRng;
use crate::recording::{RecordingLog, names, publish};

const SHARED: &str = "$share/g/c/+";
const GROUP: Option<u64> = Some(1);

fn run(seed: u64, clients: usize, overflow: QueueOverflowPolicy, queue_bytes: u64) -> u64 {
    let mut log = RecordingLog::new(overflow, queue_bytes);
    let mut random = SeededRng(seed);
    let ids = names("c", clients);
    let terms = terms(QoS::AtLeastOnce);
    let mut sessions = log.connect(&ids);
    let queues =
        [log.subscribe(&sessions, &ids, None), log.subscribe(&sessions, &[SHARED.to_owned()], GROUP)];
    let messages: Vec<_> =
        ids.iter().map(|topic| message(topic, QoS::AtLeastOnce, random.one_in(3), "x")).collect();
    for _ in 0..40 {
        let mut commands = Vec::new();
        let mut senders = Vec::new();
        let mut at = 0;
        for _ in 0..random.below(80) {
            at = if random.one_in(3) { random.below(clients) } else { at };
            let session = sessions[at];
            let id = &ids[at];
            let subscribe = |filter, group| {
                LogCommand::Subscribe(SubscribeCommand { session, filter, terms: &terms, group })
            };
            senders.push(at);
            commands.push(match random.below(60) {
                0 => LogCommand::Detach(detach(client(id), &session)),
                1..=2 => LogCommand::Claim(claim(id)),
                3 => LogCommand::Unsubscribe { session, filter: random.pick(&[SHARED, "c/#"]) },
                4 => subscribe(SHARED, GROUP),
                5 => subscribe("c/#", None),
                6..=13 => log.progress(session, queues[random.below(2)][at]),
                14..=15 => {
                    // A message of this very entry.
                    let finished = vec![Position::new(log.log.index + 1, commands.len() as u64)];
                    LogCommand::Progress { session, floor: Position::START, finished, completed: Vec::new() }
                }
                kind => publish(session, &messages[at], GROUP.filter(|_| kind > 25)),
            });
        }
        for (at, outcome) in senders.into_iter().zip(log.send(&commands)) {
            if let Outcome::Claimed { session: number, claim, .. } = outcome {
                sessions[at] = Session { tenant: "t", number, claim };
            }
        }
        log.log.time += 700;
        log.complete(&LogCommand::Tick);
    }
    check(&log.log.store);
    log.hash
}

#[test]
fn writes_and_responses_do_not_change() {
    let mut hash = 0_u64;
    for (seed, clients) in (0..).zip([1, 4, 15, 16, 17, 40]) {
        for overflow in [QueueOverflowPolicy::DropOldest, QueueOverflowPolicy::Reject] {
            for queue_bytes in [20_000, 1 << 30] {
                hash = hash.rotate_left(1) ^ run(seed, clients, overflow, queue_bytes);
            }
        }
    }
    assert_eq!(hash, 2_941_597_497_471_426_565, "a change to the results of `apply` needs an `UpgradeRule`");
}
