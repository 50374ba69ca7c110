//! An entry accesses a bounded number of rows, however large the sessions that it ends or the messages that it removes.

use std::time::Duration;

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::leader::LogLeader;
use revoq_message_log::{
    ClaimCommand, CommandQueue, DetachCommand, DiscardTarget, Effect, Fingerprint, InFlightMessage,
    LogCommand, MessageLogEntry, Outcome, PLACEHOLDER_COMMAND, Position, PublishCommand,
    PurgeCredentialCommand, Session, SweepQueueCommand, UpgradeRule, query,
};
use revoq_mqtt::QoS;

use crate::checks::check;
use crate::growth::{DEEP_TOPIC, overlapping};
use crate::harness::*;
use crate::quotas::quotas;
use crate::recording::{RecordingLog, names};

const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::BoundedSteps);
const CREDENTIAL: Fingerprint = Fingerprint([7; 32]);
const PURGE: PurgeCredentialCommand =
    PurgeCredentialCommand { fingerprint: CREDENTIAL, revision: 1, publishes_wills: false };
const SESSIONS: usize = 10;
/// The row accesses that no entry of these tests may exceed.
const ENTRY_MAX: usize = 15_000;

/// Ends every session of a [`fleet`].
type Ending = fn(&mut RecordingLog, &[Session<'static>]);

const ENDINGS: [(&str, Ending); 7] = [
    ("expiry", |log, _| {
        log.complete(&LogCommand::ProcessLost(A));
        log.log.time += 1_000_000;
    }),
    ("purge", |log, _| log.complete(&LogCommand::Purge(PURGE))),
    ("purges", |log, _| log.complete(&LogCommand::PurgeCredentials(vec![PURGE]))),
    ("tenant", |log, _| {
        log.complete(&LogCommand::Discard(DiscardTarget::Tenant { tenant: "t", until: Position(u64::MAX) }));
        assert_eq!(log.log.tables("t"), "");
    }),
    ("discard", |log, sessions| {
        for (id, session) in names("c", sessions.len()).iter().zip(sessions) {
            let target =
                DiscardTarget::Session { client: client(id), number: session.number, disconnects: true };
            log.complete(&LogCommand::Discard(target));
        }
    }),
    ("clean start", |log, sessions| {
        let ids = names("c", sessions.len());
        let claims = ids.iter().map(|id| ClaimCommand { clean_start: true, expiry_s: 0, ..claim(id) });
        log.send(&claims.map(LogCommand::Claim).collect::<Vec<_>>());
    }),
    ("disconnect", |log, sessions| {
        let ids = names("c", sessions.len());
        let end = |(id, session)| DetachCommand { expiry_s: 0, ..detach(client(id), session) };
        let ends = ids.iter().map(String::as_str).zip(sessions).map(end);
        log.send(&ends.map(LogCommand::Detach).collect::<Vec<_>>());
    }),
];

/// Connects sessions with one credential, and subscribes each to the same filters.
fn fleet(count: usize, filters: &[String]) -> (RecordingLog, Vec<Session<'static>>) {
    let mut log = RecordingLog::new(QueueOverflowPolicy::Reject, 1 << 30);
    log.complete(&LogCommand::Enable(UpgradeRule::IncrementalMaintenance));
    let mut sessions = Vec::new();
    for id in names("c", count) {
        let claim = LogCommand::Claim(ClaimCommand { fingerprints: vec![CREDENTIAL], ..claim(&id) });
        let Outcome::Claimed { session: number, claim, .. } = log.send(&[claim])[0] else {
            panic!("no claim")
        };
        let session = Session { tenant: "t", number, claim };
        log.subscribe(&vec![session; filters.len()], filters, None);
        sessions.push(session);
    }
    (log, sessions)
}

/// Returns the accesses of the largest entry of an action, and of the ticks that follow it.
fn largest_entry(log: &mut RecordingLog, action: impl FnOnce(&mut RecordingLog)) -> usize {
    log.accesses.take();
    action(log);
    log.complete(&LogCommand::Tick);
    check(&log.log.store);
    log.accesses.take().entry_total_max
}

#[test]
fn an_entry_is_bounded_whatever_the_subscriptions_of_the_sessions_that_it_ends() {
    for (name, ending) in ENDINGS {
        for filters in [100, 1_000] {
            let (mut log, sessions) = fleet(SESSIONS, &names("a", filters));
            log.complete(&ENABLE);
            let largest = largest_entry(&mut log, |log| ending(log, &sessions));
            assert!(largest <= ENTRY_MAX, "{name}: {largest} accesses for {filters} filters");
            let tables = log.log.tables("t");
            assert!(!tables.contains(['F', 'P', 'U', 'V', 'Z']), "{name} leaves {tables}");
        }
    }
}

#[test]
fn sessions_lose_all_their_subscriptions_at_once_until_the_upgrade_is_final() {
    let (mut log, _) = fleet(SESSIONS, &names("a", 1_000));
    assert!(largest_entry(&mut log, |log| log.complete(&LogCommand::Purge(PURGE))) > 2 * ENTRY_MAX);
}

#[test]
fn a_step_is_bounded_whatever_the_groups_of_the_sessions_that_go_offline() {
    for count in [10, 100] {
        let (mut log, sessions) = fleet(count, &[]);
        log.complete(&ENABLE);
        for group in 0..100 {
            log.subscribe(&sessions, &[format!("$share/{group}/a")], Some(group));
        }
        let largest = largest_entry(&mut log, |log| {
            log.complete(&LogCommand::ProcessLost(A));
            log.log.time += 1_000_000;
        });
        assert!(largest <= 2 * ENTRY_MAX, "{largest} accesses for {count} sessions");
        assert_eq!(log.log.usage().sessions, 0);
    }
}

#[test]
fn claims_of_sessions_with_many_groups_are_deferred_to_later_entries() {
    for count in [10, 100] {
        let (mut log, sessions) = fleet(count, &[]);
        log.complete(&ENABLE);
        for group in 0..100 {
            log.subscribe(&sessions, &[format!("$share/{group}/a")], Some(group));
        }
        log.complete(&LogCommand::ProcessLost(A));
        log.complete(&LogCommand::RegisterProcess(A));
        let mut waiting = names("c", count);
        log.accesses.take();
        while !waiting.is_empty() {
            let claims: Vec<_> = waiting.iter().map(|id| LogCommand::Claim(claim(id))).collect();
            let mut outcomes = log.send(&claims).into_iter();
            waiting.retain(|_| match outcomes.next() {
                Some(Outcome::Claimed { is_present: true, .. }) => false,
                other => {
                    assert_eq!(other, Some(Outcome::Deferred(92)));
                    true
                }
            });
        }
        let largest = log.accesses.take().entry_total_max;
        assert!(largest <= ENTRY_MAX / 2, "{largest} accesses for {count} sessions");
    }
}

#[test]
fn a_step_is_bounded_whatever_the_queues_of_the_messages_that_it_removes() {
    let message = expiring(DEEP_TOPIC, QoS::AtLeastOnce, false, "x", Some(1));
    for shapes in [25, 250] {
        let (mut log, _) = fleet(1, &overlapping(shapes));
        log.complete(&ENABLE);
        log.send(&vec![LogCommand::Publish(plain_publish(&message)); 100]);
        let sweep = SweepQueueCommand { tenant: "t", filter: log.stored[0].0, until: Position(u64::MAX - 1) };
        let largest = largest_entry(&mut log, |log| {
            log.complete(&LogCommand::Sweep(sweep));
            log.log.time += 2_000;
        });
        assert!(largest <= ENTRY_MAX, "{largest} accesses for {shapes} queues");
        assert_eq!(log.log.usage().queued, 0);
    }
}

#[test]
fn an_eviction_step_is_bounded_whatever_the_queues_of_its_messages() {
    let message = message(DEEP_TOPIC, QoS::AtLeastOnce, false, "x");
    for shapes in [25, 250] {
        let (mut log, _) = fleet(1, &overlapping(shapes));
        log.complete(&ENABLE);
        log.send(&vec![LogCommand::Publish(plain_publish(&message)); 200]);
        log.complete(&LogCommand::SetQuotas(quotas(QueueOverflowPolicy::DropOldest, 1_000)));
        let mut commands = Vec::new();
        query::evictions(&log, "t", log.log.time, |command| commands.push(command))
            .expect("the read succeeds");
        let mut evict = commands.remove(0);
        evict.queues.truncate(1);
        let largest = largest_entry(&mut log, |log| log.complete(&LogCommand::Evict(evict)));
        assert!(largest <= 2 * ENTRY_MAX, "{largest} accesses for {shapes} queues");
        assert!(log.log.usage().dropped > 190);
    }
}

#[test]
fn a_large_session_leaves_its_groups_at_once_and_its_successor_gets_none_of_its_messages() {
    let (mut log, sessions) = fleet(1, &names("!", 1_000));
    log.complete(&ENABLE);
    log.subscribe(&sessions, &["$share/g/a".to_owned()], Some(1));
    log.subscribe(&sessions, &["$queue/a".to_owned()], Some(2));
    log.subscribe(&sessions, &["a".to_owned()], None);
    let [old, new] = ["old", "new"].map(|payload| message("a", QoS::AtLeastOnce, false, payload));
    log.send(&[LogCommand::Publish(plain_publish(&old))]);
    let clean = LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("c/0") });
    let Outcome::Claimed { session: number, claim, .. } = log.send(&[clean])[0] else { panic!("no claim") };
    let tables = log.log.tables("t");
    assert!(tables.contains('Z') && !tables.contains(['B', 'C', 'Y']), "{tables}");
    let successor = Session { tenant: "t", number, claim };
    log.subscribe(&[successor], &["a".to_owned()], None);
    log.send(&[LogCommand::Publish(plain_publish(&new))]);
    assert_eq!(log.log.read(&successor), "new");
    log.complete(&LogCommand::Tick);
    for (filter, until) in query::sweepable_queues(&log, "t").expect("the read succeeds") {
        log.complete(&LogCommand::Sweep(SweepQueueCommand { tenant: "t", filter, until }));
    }
    assert_eq!(log.log.read(&successor), "new");
    assert_eq!(log.log.usage().queued, 1);
}

#[test]
fn no_other_member_gets_a_message_that_an_ended_session_may_have_received_with_qos_2() {
    let (mut log, sessions) = fleet(2, &[]);
    log.complete(&ENABLE);
    let filter = ["$share/g/a".to_owned()];
    log.subscribe(&sessions[..1], &filter, Some(1));
    for payload in ["sent", "unsent"] {
        let message = message("a", QoS::ExactlyOnce, false, payload);
        log.send(&[LogCommand::Publish(PublishCommand { groups: vec![1], ..plain_publish(&message) })]);
    }
    let sent = InFlightMessage { packet_id: 1, message: Some(log.stored[0].1), is_at_least_once: false };
    log.send(&[LogCommand::Sent { session: sessions[0], exchanges: vec![sent] }]);
    log.subscribe(&sessions[1..], &filter, Some(1));
    log.send(&[LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("c/0") })]);
    log.complete(&LogCommand::Tick);
    assert_eq!(log.log.read(&sessions[1]), "unsent");
}

#[test]
fn another_tenants_timer_does_not_wait_for_the_removal_of_subscriptions() {
    let (mut log, _) = fleet(SESSIONS, &names("a", 1_000));
    log.complete(&ENABLE);
    log.complete(&LogCommand::Purge(PURGE));
    let retained = expiring("a", QoS::AtLeastOnce, true, "x", Some(1));
    log.send(&[LogCommand::Publish(PublishCommand { tenant: "u", ..plain_publish(&retained) })]);
    log.log.time += 2_000;
    assert_eq!(log.log.apply_as_leader(LogCommand::Tick), Outcome::More);
    assert_eq!(query::tenant_usage(&log, "u").expect("the read succeeds").retained, 0);
}

#[test]
fn a_nodes_command_waits_for_one_step_of_a_long_tick_or_of_the_loss_of_a_process() {
    let mut now = Duration::ZERO;
    let mut leader = LogLeader::new(now, 1, 0, Duration::from_secs(10), []);
    let mut log = TestLog::new();
    let mut queue = CommandQueue::default();
    queue.open(Vec::new());
    leader.open(now, A);
    for _ in 0..10 {
        leader.command(&LogCommand::Tick);
        leader.handle_holders(now, [B]);
    }
    assert_eq!(leader.own_commands_pending(), 3, "the registration, one tick and one loss");
    queue.enqueue(PLACEHOLDER_COMMAND.to_vec(), false);
    now += Duration::from_secs(1);
    let frame = queue.poll_frame(now).expect("a command waits");
    leader.handle_frame(now, A.node, &frame.into()).expect("the frame is valid");
    let mut senders = Vec::new();
    for _ in 0..3 {
        let entry = leader.next_entry(0, log.limits).expect("an entry is due");
        let parsed = revoq_rows::decode::<MessageLogEntry<'_>>(&entry).expect("the entry is valid");
        senders.extend(parsed.batches.iter().map(|batch| batch.from));
        let mut effects = log.apply(&entry.into());
        for effect in &mut effects {
            if let Effect::Answer { to: None, outcome, .. } = effect {
                *outcome = Outcome::More;
            }
        }
        now += Duration::from_secs(1);
        leader.handle_applied(now, log.index, &effects);
        leader.handle_entry_completed(now);
    }
    assert_eq!(senders, [None, None, None, Some(A)]);
}
