//! Quotas: which queues lose messages when storage is full, and how the limits are derived.

use revoq_credentials::settings::quota::{QueueOverflowPolicy, QuotaSettings};
use revoq_message_log::query::{self, ConsumerState, DropCounts, STALLED_AFTER_MS, TenantUsage};
use revoq_message_log::quota::{DiskSpace, MESSAGE_OVERHEAD};
use revoq_message_log::{
    ClaimCommand, Client, ClusterQuotas, CopyInFlightCommand, DetachCommand, Effect, FetchRetainedCommand,
    InFlightCopy, InFlightMessage, LogCommand, Outcome, Position, PublishCommand, RetainedRef, Session,
    SubscribeCommand, UpgradeRule, Will,
};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::random::SeededRng;

const GB: u64 = 1_000_000_000;
const LARGE_DISK: DiskSpace = DiskSpace { spare: 57 * GB, used: 0 };
const STORED: Outcome = Outcome::Published(true);

/// The limits of a cluster with large disks.
pub(crate) fn quotas(overflow: QueueOverflowPolicy, queue_bytes: u64) -> ClusterQuotas {
    let settings =
        QuotaSettings { overflow: Some(overflow), queue_bytes: Some(queue_bytes), ..Default::default() };
    ClusterQuotas::derive(None, &settings, &[LARGE_DISK], &[])
}

/// The bytes charged for a message of [`TestLog::fill`], whose topic has one letter.
fn unit() -> u64 {
    message("a", QoS::AtLeastOnce, false, "000").len() as u64 + MESSAGE_OVERHEAD
}

fn publish_command<'b>(message: &'b [u8], groups: &[u64]) -> LogCommand<'b> {
    LogCommand::Publish(PublishCommand { groups: groups.to_vec(), ..plain_publish(message) })
}

impl TestLog {
    /// Creates a log whose tenants have room for this many messages of [`TestLog::fill`].
    fn with_quota(overflow: QueueOverflowPolicy, messages: u64) -> TestLog {
        let mut log = TestLog::new();
        log.set_quotas(quotas(overflow, messages * unit()));
        log
    }

    fn set_quotas(&mut self, quotas: ClusterQuotas) {
        self.apply_as_leader(LogCommand::Enable(UpgradeRule::Quotas));
        assert_eq!(self.apply_as_leader(LogCommand::SetQuotas(quotas)), Outcome::Done);
    }

    fn online(&mut self, id: &'static str, filter: &str) -> Session<'static> {
        self.subscriber(id, filter, QoS::AtLeastOnce)
    }

    fn offline(&mut self, id: &'static str, filter: &str) -> Session<'static> {
        let session = self.online(id, filter);
        self.request(A, LogCommand::Detach(detach(client(id), &session)));
        session
    }

    /// Publishes messages numbered from 0, and returns how many were accepted.
    fn fill(&mut self, topic: &str, count: usize) -> usize {
        (0..count).filter(|number| self.publish(topic, &format!("{number:03}")) == STORED).count()
    }

    fn consume(&mut self, session: Session<'_>) -> usize {
        let positions: Vec<_> = self.queued(&session).iter().map(|one| one.position).collect();
        self.finish(session, Position::end_of(self.index), &positions);
        positions.len()
    }

    /// Evicts as the leader does.
    fn evict(&mut self) {
        let mut commands = Vec::new();
        query::evictions(&self.store, "t", self.time, |evict| commands.push(evict))
            .expect("the read succeeds");
        for evict in commands {
            while self.apply_as_leader(LogCommand::Evict(evict.clone())) == Outcome::More {}
        }
    }

    fn drops(&self, session: &Session<'_>) -> (u64, u64) {
        let DropCounts { evicted, rejected } =
            query::drops(&self.store, "t", session.number).expect("the read succeeds");
        (evicted, rejected)
    }
}

#[test]
fn the_largest_offline_queue_loses_its_oldest_messages() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let large = log.offline("large", "a");
    let small = log.offline("small", "b");
    assert_eq!((log.fill("b", 5), log.fill("a", 59)), (5, 59));
    log.evict();
    assert_eq!(log.usage().dropped, 0, "the quota is reached, but not exceeded");
    log.fill("b", 1);
    log.evict();
    assert_eq!(log.effects, [Effect::Dropped { tenant: "t".to_owned(), evicted: 5, rejected: 0 }]);
    assert!(log.read(&large).starts_with("005 006 "), "{}", log.read(&large));
    assert_eq!((log.queued(&small).len(), log.drops(&small), log.drops(&large)), (6, (0, 0), (5, 0)));

    let listed = query::largest_queues(&log.store, "t", log.time, 1).expect("the read succeeds");
    let [queue] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((queue.filter.as_str(), queue.messages, queue.bytes), ("a", 54, 54 * unit()));
    assert_eq!(
        (queue.consumer, &queue.client),
        (ConsumerState::Offline, &Some(("d".to_owned(), "large".to_owned())))
    );
    let late = log.online("late", "a");
    assert_eq!(log.drops(&late), (0, 0), "the session subscribed after the eviction");
}

#[test]
fn a_larger_queue_that_is_being_consumed_is_spared_until_it_stalls() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let busy = log.online("busy", "a");
    let offline = log.offline("offline", "b");
    log.fill("a", 45);
    log.fill("b", 20);
    log.evict();
    assert_eq!((log.drops(&busy), log.drops(&offline)), ((0, 0), (5, 0)));
    log.time += STALLED_AFTER_MS;
    log.fill("b", 5);
    log.evict();
    assert_eq!((log.drops(&busy), log.drops(&offline)), ((5, 0), (5, 0)));
}

#[test]
fn a_message_just_above_the_quota_is_rejected_and_evicts_nothing() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let offline = log.offline("offline", "a");
    log.fill("a", 10);
    let size = usize::try_from(64 * unit()).expect("the size is small");
    assert_eq!(log.publish("a", &"x".repeat(size)), Outcome::Full);
    log.evict();
    assert_eq!(log.consume(offline), 10);
}

#[test]
fn a_slow_consumer_cannot_displace_small_offline_queues() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let slow = log.online("slow", "a");
    let offline = log.offline("offline", "b");
    log.fill("b", 3);
    log.fill("a", 65);
    log.evict();
    assert_eq!((log.drops(&slow), log.drops(&offline)), ((8, 0), (0, 0)));
}

#[test]
fn apply_bounds_the_overshoot_while_the_leader_does_not_evict() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let offline = log.offline("offline", "a");
    let online = log.online("online", "b");
    assert_eq!(log.fill("a", 200), 200);
    assert!(log.usage().queued <= 72 && log.read(&offline).ends_with(" 198 199"), "{}", log.read(&offline));
    assert_eq!(log.drops(&offline).0 + log.usage().queued, 200);
    assert_eq!((log.fill("b", 20), log.consume(online)), (20, 20));
}

#[test]
fn reject_refuses_only_publishes_that_match_a_full_queue() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 64);
    let settings = QuotaSettings { overflow: Some(QueueOverflowPolicy::Reject), ..Default::default() };
    log.apply_as_leader(LogCommand::SetTenantQuota { tenant: "t", settings });
    let full = log.offline("full", "a");
    let small = log.offline("small", "b");
    let online = log.online("online", "c");
    assert_eq!((log.fill("a", 70), log.fill("b", 2), log.fill("c", 10)), (64, 2, 10));
    assert_eq!(log.publish_as(&message("a", QoS::AtLeastOnce, true, "new")), Outcome::Full);
    assert_eq!(log.usage().retained, 0, "a rejected message has no effect");
    log.evict();
    assert_eq!([full, small, online].map(|session| log.drops(&session)), [(0, 7), (0, 0), (0, 0)]);
    assert_eq!((log.consume(online), log.queued(&full).len()), (10, 64));
}

#[test]
fn offline_sessions_never_cause_drops_for_an_active_consumer() {
    const OFFLINE: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    for (seed, overflow) in
        (0..6).zip([QueueOverflowPolicy::DropOldest, QueueOverflowPolicy::Reject].into_iter().cycle())
    {
        let mut log = TestLog::with_quota(overflow, 64);
        let mut random = SeededRng(seed);
        let offline = OFFLINE.map(|name| log.offline(name, name));
        let online = log.online("online", "z");
        let mut accepted = 0;
        for _ in 0..30 {
            accepted += log.fill(random.pick(&OFFLINE), random.below(20));
            log.time += random.pick(&[1, 2 * STALLED_AFTER_MS]);
            let count = random.below(8);
            assert_eq!(log.fill("z", count), count, "seed {seed}");
            if random.one_in(2) {
                log.evict();
            }
            assert_eq!(log.consume(online), count, "seed {seed}");
        }
        let kept_or_evicted = offline.iter().map(|one| log.queued(one).len() as u64 + log.drops(one).0);
        assert_eq!(kept_or_evicted.sum::<u64>(), accepted as u64, "seed {seed}");
    }
}

#[test]
fn a_resent_publish_keeps_its_outcome() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::Reject, 16);
    log.offline("full", "a");
    log.online("online", "b");
    log.fill("a", 16);
    let messages = ["a", "b", "a", "a"].map(|topic| message(topic, QoS::AtLeastOnce, false, "new"));
    let commands: Vec<_> = messages.iter().map(|message| publish_command(message, &[])).collect();
    for _ in 0..2 {
        assert_eq!(log.send_as(B, 1, &commands), [Outcome::Full, STORED, Outcome::Full, Outcome::Full]);
    }
    assert_eq!((log.usage().queued, log.usage().dropped), (17, 3));
}

#[test]
fn outcomes_are_remembered_for_all_unanswered_commands() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::Reject, 16);
    log.offline("full", "a");
    log.fill("a", 16);
    let messages = ["b", "a"].map(|topic| message(topic, QoS::AtLeastOnce, false, "new"));
    let commands: Vec<_> =
        messages.iter().cycle().take(512).map(|message| publish_command(message, &[])).collect();
    for _ in 0..8 {
        assert_eq!(log.send(B, &commands).len(), 512);
    }
    assert_eq!(log.send_as(B, 1, &commands[..2]), [STORED, Outcome::Full]);
}

#[test]
fn the_length_of_a_queue_can_be_limited() {
    for (overflow, kept) in
        [(QueueOverflowPolicy::DropOldest, "002 003 004"), (QueueOverflowPolicy::Reject, "000 001 002")]
    {
        let mut log = TestLog::new();
        let mut limits = quotas(overflow, GB);
        limits.defaults.queue_messages = 3;
        log.set_quotas(limits);
        let session = log.offline("c", "a");
        log.fill("a", 5);
        assert_eq!((log.read(&session).as_str(), log.usage().dropped), (kept, 2));
    }
}

#[test]
fn shared_subscriptions_are_subject_to_the_quota() {
    for (overflow, accepted, drops) in
        [(QueueOverflowPolicy::DropOldest, 17, (2, 0)), (QueueOverflowPolicy::Reject, 16, (0, 1))]
    {
        let mut log = TestLog::with_quota(overflow, 16);
        let session = log.claim(A, claim("member"));
        let terms = terms(QoS::AtLeastOnce);
        log.request(
            A,
            LogCommand::Subscribe(SubscribeCommand {
                session,
                filter: "$share/g/a",
                terms: &terms,
                group: Some(7),
            }),
        );
        log.request(A, LogCommand::Detach(detach(client("member"), &session)));
        let message = message("a", QoS::AtLeastOnce, false, "000");
        let outcomes = log.send(A, &vec![publish_command(&message, &[7]); 17]);
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == STORED).count(), accepted);
        log.evict();
        assert_eq!(log.drops(&session), drops);
        if overflow == QueueOverflowPolicy::Reject {
            let other = log.online("other", "a");
            assert_eq!(log.request(A, publish_command(&message, &[7])), Outcome::Full);
            assert_eq!(log.read(&other), "", "a message goes to all of its queues or to none");
        }
    }
}

#[test]
fn a_will_skips_only_the_full_queue() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::Reject, 16);
    let full = log.offline("full", "a");
    log.fill("a", 16);
    let online = log.online("online", "+");
    let last = message("a", QoS::AtLeastOnce, false, "end");
    let mortal = log.claim(A, ClaimCommand { will: will(&last, 0), ..claim("mortal") });
    log.request(A, LogCommand::Detach(detach(client("mortal"), &mortal)));
    assert_eq!((log.read(&online).as_str(), log.drops(&full)), ("end", (0, 1)));
}

#[test]
fn copies_of_retained_messages_are_evicted_and_counted() {
    for (overflow, drops) in
        [(QueueOverflowPolicy::DropOldest, (2, 0)), (QueueOverflowPolicy::Reject, (0, 1))]
    {
        let mut log = TestLog::with_quota(overflow, 16);
        let topics: Vec<String> = ('a'..='q').map(String::from).collect();
        let mut messages = Vec::new();
        for topic in &topics {
            log.publish_as(&message(topic, QoS::AtLeastOnce, true, "000"));
            messages.push(RetainedRef { position: Position::new(log.index, 0), topic });
        }
        let session = log.online("c", "+");
        log.request(
            A,
            LogCommand::FetchRetained(FetchRetainedCommand { session, filter: "+", messages, next: None }),
        );
        log.evict();
        assert_eq!(log.drops(&session), drops);
        log.request(A, LogCommand::Unsubscribe { session, filter: "+" });
        log.sweep("t");
        assert_eq!(log.tables("t"), "APRSX");
    }
}

#[test]
fn a_lowered_retained_quota_still_allows_replacement() {
    let mut log = TestLog::new();
    let retain = |log: &mut TestLog, topic| log.publish_as(&message(topic, QoS::AtMostOnce, true, "1"));
    retain(&mut log, "a");
    retain(&mut log, "b");
    let mut limits = quotas(QueueOverflowPolicy::DropOldest, GB);
    limits.defaults.retained_messages = 1;
    log.set_quotas(limits);
    retain(&mut log, "a");
    retain(&mut log, "c");
    assert_eq!(log.effects, [Effect::Dropped { tenant: "t".to_owned(), evicted: 0, rejected: 1 }]);
    assert_eq!(log.usage().retained, 2);
}

#[test]
fn low_disk_space_stops_growth_but_not_consumers() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, 1000);
    let _ = log.offline("offline", "a");
    let online = log.online("online", "b");
    let disk_room = i64::try_from(10 * unit()).expect("the size is small");
    log.set_quotas(ClusterQuotas { disk_room, ..quotas(QueueOverflowPolicy::DropOldest, GB) });
    assert_eq!((log.fill("a", 12), log.fill("b", 5), log.consume(online)), (10, 5, 5));
    assert_eq!(log.publish_as(&message("c", QoS::AtLeastOnce, true, "1")), Outcome::Full);
    assert_eq!(log.request(A, LogCommand::Claim(claim("new"))), Outcome::Full);
    log.claim(A, ClaimCommand { expiry_s: 0, ..claim("clean") });
    let back = log.claim(A, claim("offline"));
    assert_eq!((log.consume(back), log.fill("a", 3)), (10, 3));
}

#[test]
fn queues_from_before_the_rule_are_estimated_and_evicted() {
    let mut log = TestLog::new();
    let many = log.offline("many", "a");
    let large = log.offline("large", "b");
    log.fill("a", 20);
    for _ in 0..10 {
        log.publish("b", &"x".repeat(5_000));
    }
    let before = log.usage();
    assert_eq!(
        log.apply_as_leader(LogCommand::SetQuotas(quotas(QueueOverflowPolicy::DropOldest, 1))),
        Outcome::Unknown
    );
    log.set_quotas(quotas(QueueOverflowPolicy::DropOldest, before.queue_usage()));
    log.fill("b", 1);
    log.evict();
    assert_eq!((log.drops(&many), log.drops(&large), log.queued(&large).len()), ((0, 0), (1, 0), 10));
}

fn using(bytes: u64) -> TenantUsage {
    TenantUsage { queued_bytes: bytes, ..TenantUsage::default() }
}

#[test]
fn defaults_follow_the_smallest_disk() {
    let none = QuotaSettings::default();
    let derived =
        ClusterQuotas::derive(None, &none, &[DiskSpace { spare: 900 * GB, used: 0 }, LARGE_DISK], &[]);
    let quota = derived.for_tenant(&none, &TenantUsage::default());
    assert!((11 * GB..19 * GB).contains(&quota.queue_bytes), "{quota:?}");
    assert_eq!((derived.total_bytes, quota.queue_messages), (19 * GB, u64::MAX));
    let filled = DiskSpace { spare: 37 * GB, used: 20 * GB };
    let later = ClusterQuotas::derive(Some(&derived), &none, &[filled], &[using(10 * GB)]);
    assert_eq!(later.defaults, derived.defaults, "the log's own files do not lower its quota");
    let jitter = DiskSpace { spare: filled.spare - 1_000_000, ..filled };
    assert_eq!(ClusterQuotas::derive(Some(&later), &none, &[jitter], &[using(10 * GB)]), later);
}

#[test]
fn an_upgrade_evicts_nothing_from_a_backlog_above_the_default() {
    let none = QuotaSettings::default();
    let disk = [DiskSpace { spare: GB, used: 5 * GB }];
    let limit = |quotas: &ClusterQuotas, bytes| quotas.for_tenant(&none, &using(bytes)).queue_bytes;
    let upgraded = ClusterQuotas::derive(None, &none, &disk, &[using(4 * GB)]);
    assert_eq!(limit(&upgraded, 4 * GB), 5 * GB);
    let grown = ClusterQuotas::derive(Some(&upgraded), &none, &disk, &[using(5 * GB)]);
    assert_eq!(limit(&grown, 5 * GB), 5 * GB, "the allowance does not grow with the backlog");
    let drained = ClusterQuotas::derive(Some(&grown), &none, &disk, &[using(0)]);
    assert_eq!(limit(&drained, 0), 1_500_000_000);
}

#[test]
fn the_total_limit_restricts_only_tenants_above_their_fair_share() {
    let settings = QuotaSettings { total_bytes: Some(12 * GB), ..Default::default() };
    let tenants = [using(2 * GB), using(6 * GB), using(8 * GB)];
    let derived = ClusterQuotas::derive(None, &settings, &[LARGE_DISK], &tenants);
    assert_eq!(
        tenants.map(|sums| derived.for_tenant(&QuotaSettings::default(), &sums).queue_bytes),
        [5 * GB; 3]
    );
}

#[test]
fn copies_of_in_flight_messages_count_against_the_quota() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::Reject, 10);
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    let session = log.claim(A, claim("c"));
    let position = Position(u64::MAX);
    let exchanges = vec![InFlightMessage { packet_id: 1, message: Some(position), is_at_least_once: true }];
    log.request(A, LogCommand::Sent { session, exchanges });
    for (units, outcome, stored) in [(20, Outcome::Full, 0), (5, Outcome::Done, 1)] {
        let delivery = vec![0; usize::try_from(units * unit()).expect("the value is small")];
        let copies = vec![InFlightCopy { position, delivery: &delivery }];
        let copy = CopyInFlightCommand { session, copies, cursors: Vec::new() };
        assert_eq!((log.request(A, LogCommand::CopyInFlight(copy)), log.usage().queued), (outcome, stored));
    }
}

#[test]
fn the_sessions_of_a_tenant_leave_disk_room_for_another() {
    let mut log = TestLog::with_quota(QueueOverflowPolicy::DropOldest, GB);
    let limits = ClusterQuotas { disk_room: 100_000, ..quotas(QueueOverflowPolicy::DropOldest, GB) };
    log.claim(A, claim("earlier"));
    assert_eq!(log.usage().session_bytes, None);
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::SessionSpace));
    log.set_quotas(limits);
    let will = |message| Some(Will { message, delay_s: 10 });
    let large = message("w", QoS::AtLeastOnce, false, &"x".repeat(2_000));
    let small = message("w", QoS::AtLeastOnce, false, "x");
    let session = log.claim(A, ClaimCommand { will: will(&large), ..claim("first") });
    // A cluster's only tenant has no share.
    for number in 0..500 {
        log.subscribe(session, &number.to_string(), QoS::AtLeastOnce);
    }

    log.set_quotas(ClusterQuotas { is_shared: Some(true), ..limits });
    let terms = terms(QoS::AtLeastOnce);
    for refused in [
        LogCommand::Claim(claim("new")),
        LogCommand::Claim(ClaimCommand { will: will(&large), ..claim("earlier") }),
        LogCommand::Subscribe(SubscribeCommand { session, filter: "new", terms: &terms, group: None }),
    ] {
        assert_eq!(log.request(A, refused), Outcome::Full);
    }
    let other =
        log.claim(A, ClaimCommand { client: Client { tenant: "u", ..client("new") }, ..claim("new") });
    log.subscribe(other, "new", QoS::AtLeastOnce);
    log.claim(A, ClaimCommand { will: will(&small), ..claim("earlier") });
    let session = log.claim(A, ClaimCommand { will: will(&large), ..claim("first") });
    log.subscribe(session, "0", QoS::AtMostOnce);
    assert_eq!(log.request(A, LogCommand::Unsubscribe { session, filter: "1" }), Outcome::Unsubscribed(true));

    for id in ["first", "earlier"] {
        let session = log.claim(A, ClaimCommand { clean_start: true, expiry_s: 0, ..claim(id) });
        log.request(A, LogCommand::Detach(DetachCommand { expiry_s: 0, ..detach(client(id), &session) }));
    }
    assert_eq!(log.usage().session_bytes, Some(0));
    log.claim(A, claim("new"));
}
