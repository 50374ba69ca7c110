//! Bounds on the row accesses of common workloads.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{InFlightMessage, LogCommand, Outcome, Position, UpgradeRule, WillDecision, query};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::quotas::quotas;
use crate::recording::{RecordingLog, RowAccesses, names, publish};

fn log() -> RecordingLog {
    RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30)
}

/// Publishes two messages per publisher in one entry, and acknowledges them in the next. There is one
/// subscriber for each of `filters`.
fn exchange(publishers: usize, filters: &[String], group: Option<u64>, payload_len: usize) -> RowAccesses {
    let mut log = log();
    let topics = names("p", publishers);
    let senders = log.connect(&topics);
    let subscribers = log.connect(&names("s", filters.len()));
    let queues = log.subscribe(&subscribers, filters, group);
    let payload = "x".repeat(payload_len);
    let messages: Vec<_> =
        topics.iter().map(|topic| message(topic, QoS::AtLeastOnce, false, &payload)).collect();
    let publishes =
        senders.iter().zip(&messages).flat_map(|(from, message)| vec![publish(*from, message, group); 2]);
    log.accesses.take();
    let outcomes = log.send(&publishes.collect::<Vec<_>>());
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Published(true)));
    let reports: Vec<_> =
        subscribers.iter().zip(queues).map(|(of, queue)| log.progress(*of, queue)).collect();
    log.send(&reports);
    assert_eq!(log.log.usage().queued, 0);

    let accesses = log.accesses.take();
    let count = outcomes.len();
    // Each subscriber has a queue row and a progress row. The rest is per entry.
    let shared = 2 * filters.len() + 10;
    assert!(accesses.reads <= count + publishers + shared, "{accesses:?}");
    assert!(accesses.writes <= 4 * count + shared, "{accesses:?}");
    assert!(accesses.copied_bytes < 256, "payloads are not copied out of the store: {accesses:?}");
    accesses
}

#[test]
fn pairs_need_no_scan() {
    assert_eq!(exchange(200, &names("p", 200), None, 100).scans, 0);
    assert_eq!(exchange(20, &names("p", 20), None, 16 * 1024).scans, 0);
}

#[test]
fn a_backend_needs_no_scan() {
    assert_eq!(exchange(500, &["p/+".to_owned()], None, 100).scans, 0);
}

#[test]
fn a_shared_subscription_scans_its_members_in_pages() {
    let scans = |members| exchange(500, &vec!["$share/g/p/+".to_owned(); members], Some(1), 100).scans;
    assert_eq!(scans(4), 1);
    assert!(scans(100) <= 1000 / 10);
}

#[test]
fn reporting_the_same_window_again_reads_no_message() {
    let mut log = log();
    log.log.apply_as_leader(LogCommand::Enable(UpgradeRule::CompleteDelivery));
    let session = log.connect(&names("c", 1))[0];
    let exchange = |packet_id: u16| InFlightMessage {
        packet_id,
        message: Some(Position(packet_id.into())),
        is_at_least_once: true,
    };
    let report = [LogCommand::Sent { session, exchanges: (1..=u16::MAX).map(exchange).collect() }];
    log.send(&report);
    log.accesses.take();
    assert_eq!(log.send(&report), [Outcome::Done]);
    assert!(log.accesses.take().reads < 20);
}

#[test]
fn losing_and_resuming_sessions_takes_linear_work_in_bounded_entries() {
    const SESSIONS: usize = 50_000;
    let mut log = log();
    let ids = names("c", SESSIONS);
    let sessions = log.connect(&ids);
    let queues = log.subscribe(&sessions, &ids, None);
    let backend = log.connect(&names("backend", 1));
    log.subscribe(&backend, &["wills".to_owned()], None);
    log.accesses.take();

    log.complete(&LogCommand::ProcessLost(A));
    while let wills = query::pending_wills(&log.log.store, Position::START).expect("the read succeeds")
        && !wills.is_empty()
    {
        let decisions = wills.iter().map(|will| WillDecision {
            will: will.position,
            is_authorized: true,
            presented: None,
        });
        log.complete(&LogCommand::DecideWills(decisions.collect()));
    }
    let overdue = |before| query::overdue_wills(&log.log.store, before).expect("the read succeeds").len();
    assert_eq!([0, u64::MAX].map(overdue), [1000, SESSIONS + 1], "one check reassigns all overdue wills");
    let confirmations: Vec<_> = log.stored.iter().map(|(_, will)| LogCommand::ConfirmWill(*will)).collect();
    assert_eq!(log.send(&confirmations).len(), SESSIONS + 1, "every will is published");
    let sessions = log.connect(&ids);
    assert!(log.subscribe(&sessions, &ids, None) == queues, "the sessions are resumed");

    let accesses = log.accesses.take();
    assert!(accesses.reads <= 22 * SESSIONS && accesses.writes <= 20 * SESSIONS, "{accesses:?}");
    assert!(accesses.scans <= 200 && accesses.scanned_rows <= SESSIONS + 100, "{accesses:?}");
    assert!(accesses.entry_writes_max <= 7000, "{accesses:?}");

    query::resume_state(&log, "t", sessions[0].number).expect("the read succeeds");
    assert_eq!(log.accesses.take().scans, 2, "subscriptions and packet identifiers");
}

#[test]
fn eviction_reads_only_the_queues_that_hold_messages() {
    let mut log = log();
    let ids = names("c", 10_000);
    let sessions = log.connect(&ids);
    log.subscribe(&sessions, &ids, None);
    log.subscribe(&sessions, &["all".to_owned()], None);
    for topic in ["c/0", "c/7000", "all"] {
        let message = message(topic, QoS::AtLeastOnce, false, &"x".repeat(1000));
        log.send(&vec![publish(sessions[1], &message, None); 100]);
    }
    log.complete(&LogCommand::ProcessLost(A));
    log.complete(&LogCommand::SetQuotas(quotas(QueueOverflowPolicy::DropOldest, 100_000)));
    log.accesses.take();

    let mut commands = Vec::new();
    assert_eq!(query::sweepable_queues(&log, "t"), Ok(Vec::new()));
    query::evictions(&log, "t", log.log.time, |evict| commands.push(evict)).expect("the read succeeds");
    let accesses = log.accesses.take();
    assert!(accesses.reads + accesses.scans + accesses.scanned_rows < 600, "{accesses:?}");
    assert_eq!(commands.iter().map(|evict| evict.queues.len()).sum::<usize>(), 3);
    commands.into_iter().for_each(|evict| log.complete(&LogCommand::Evict(evict)));
    assert_eq!(query::needs_eviction(&log, "t"), Ok(false));
}

#[test]
fn a_claim_reads_only_its_session_progress_and_handover() {
    let mut log = log();
    let ids = names("c", 1000);
    let claims: Vec<_> = ids.iter().map(|id| LogCommand::Claim(claim(id))).collect();
    // A new session has no progress to read.
    for rows in [2, 3] {
        log.accesses.take();
        log.send(&claims);
        let accesses = log.accesses.take();
        assert!(accesses.reads <= rows * ids.len() + 20 && accesses.scans <= 1, "{accesses:?}");
        log.complete(&LogCommand::ProcessLost(A));
    }
}
