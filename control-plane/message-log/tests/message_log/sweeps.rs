//! The search for queues to sweep, and batches of sweeps and purges.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::query::{SweepFinder, SweepableQueue};
use revoq_message_log::{
    ClaimCommand, Fingerprint, LogCommand, MAINTENANCE_BATCH_MAX, Outcome, PurgeCredentialCommand,
    PurgeCursor, Session, UpgradeRule, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::recording::{RecordingLog, names, publish};

const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::IncrementalMaintenance);
const DEVICES: usize = 10_000;

/// Each device has its own filter. All subscribe to a last one, whose queue holds one message.
fn fleet() -> (RecordingLog, Vec<Session<'static>>) {
    let mut log = RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30);
    let ids = names("c", DEVICES);
    let sessions = log.connect(&ids);
    log.subscribe(&sessions, &ids, None);
    log.subscribe(&sessions, &["z".to_owned()], None);
    log.send(&[publish(sessions[0], &message("z", QoS::AtLeastOnce, false, "all"), None)]);
    (log, sessions)
}

fn finish(log: &mut RecordingLog, sessions: &[Session<'static>]) {
    let floor = log.stored[0].1;
    let report =
        |session| LogCommand::Progress { session, floor, finished: vec![floor], completed: Vec::new() };
    log.send(&sessions.iter().copied().map(report).collect::<Vec<_>>());
}

/// Sweeps once, and returns the number of rows that the search has read.
fn sweep(log: &mut RecordingLog, finder: &mut SweepFinder) -> usize {
    log.accesses.take();
    let queues = finder.find(&*log).expect("the read succeeds");
    let accesses = log.accesses.take();
    log.complete(&LogCommand::SweepQueues(queues.iter().map(SweepableQueue::command).collect()));
    accesses.reads + accesses.scanned_rows
}

#[test]
fn a_search_reads_neither_all_filters_nor_all_subscribers_again() {
    let (mut log, sessions) = fleet();
    let mut finder = SweepFinder::default();
    log.complete(&ENABLE);
    assert!(sweep(&mut log, &mut finder) < 1100);
    finish(&mut log, &sessions[..DEVICES - 1]);
    sweep(&mut log, &mut finder);
    assert!(sweep(&mut log, &mut finder) < 1100);
    assert_eq!(log.log.usage().queued, 1, "the last subscriber needs the message");
    finish(&mut log, &sessions[DEVICES - 1..]);
    sweep(&mut log, &mut finder);
    assert_eq!(log.log.usage().queued, 0);
    assert!(!log.log.tables("").contains('G'), "an empty queue leaves the index");
}

#[test]
fn a_queue_is_swept_when_its_slowest_subscriber_leaves() {
    let (mut log, sessions) = fleet();
    finish(&mut log, &sessions[1..]);
    log.complete(&ENABLE);
    log.send(&[LogCommand::Unsubscribe { session: sessions[0], filter: "z" }]);
    sweep(&mut log, &mut SweepFinder::default());
    assert_eq!(log.log.usage().queued, 0);
}

#[test]
fn messages_that_were_finished_before_the_index_existed_are_swept() {
    let (mut log, sessions) = fleet();
    let mut earlier = SweepFinder::default();
    assert_eq!(earlier.find(&log), Ok(Vec::new()));
    finish(&mut log, &sessions);
    log.complete(&ENABLE);
    assert_eq!(earlier.find(&log).map(|queues| queues.len()), Ok(1));
    let mut later = SweepFinder::default();
    (0..=DEVICES / 1000).for_each(|_| _ = sweep(&mut log, &mut later));
    assert_eq!(log.log.usage().queued, 0);
}

#[test]
fn a_batch_of_purges_shares_its_steps() {
    let mut log = TestLog::new();
    let ids = names("c", 1500);
    let with =
        |id, key| LogCommand::Claim(ClaimCommand { fingerprints: vec![Fingerprint([key; 32])], ..claim(id) });
    log.send(
        A,
        &ids.iter().zip((0..100).cycle()).map(|(id, key)| with(id.as_str(), key)).collect::<Vec<_>>(),
    );
    let purge = |key| PurgeCredentialCommand {
        fingerprint: Fingerprint([key; 32]),
        revision: 1,
        publishes_wills: true,
    };
    let batch = LogCommand::PurgeCredentials((0..=255).map(purge).collect());
    assert_eq!(log.apply_as_leader(batch.clone()), Outcome::Unknown, "the rule is not enabled");
    log.apply_as_leader(ENABLE);
    let oversized = LogCommand::PurgeCredentials(vec![purge(0); MAINTENANCE_BATCH_MAX + 1]);
    assert_eq!(log.apply_as_leader(oversized), Outcome::Unknown);
    for expected in [(Outcome::More, 500), (Outcome::Done, 0)] {
        assert_eq!((log.apply_as_leader(batch.clone()), log.usage().sessions), expected);
    }
    assert_eq!(log.request(A, with("late", 255)), Outcome::JudgeAgain);
    let cursor = PurgeCursor { epoch: 0, revision: 1, needs_scan: false };
    log.apply_as_leader(LogCommand::SetPurgeCursor(cursor));
    assert_eq!(query::purge_cursor(&log.store), Ok(Some(cursor)));
}
