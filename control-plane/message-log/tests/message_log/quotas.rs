//! Quotas: which queues lose messages when storage is full, and how the limits are derived.

use revoq_credentials::settings::quota::{Overflow, QuotaSettings};
use revoq_message_log::query::{self, Consumer, Drops, STALLED_AFTER_MS, Sums};
use revoq_message_log::quota::{DiskSpace, MESSAGE_OVERHEAD};
use revoq_message_log::{
    Claim, Command, Effect, Fetch, Outcome, Position, Publish, Quotas, Rule, Session, Stands, Subscribe,
};
use revoq_mqtt::QoS;

use crate::random::Random;
use crate::rig::*;

const GB: u64 = 1_000_000_000;
const LARGE_DISK: DiskSpace = DiskSpace { spare: 57 * GB, used: 0 };
const STORED: Outcome = Outcome::Published(true);

/// The limits of a cluster with large disks.
pub(crate) fn quotas(overflow: Overflow, queue_bytes: u64) -> Quotas {
    let settings =
        QuotaSettings { overflow: Some(overflow), queue_bytes: Some(queue_bytes), ..Default::default() };
    Quotas::derive(None, &settings, &[LARGE_DISK], &[])
}

/// The bytes charged for a message of [`TestLog::fill`], whose topic has one letter.
fn unit() -> u64 {
    message("a", QoS::AtLeastOnce, false, "000").len() as u64 + MESSAGE_OVERHEAD
}

fn publish_command<'b>(message: &'b [u8], groups: &[u64]) -> Command<'b> {
    Command::Publish(Publish { tenant: "t", session: None, packet_id: 0, message, groups: groups.to_vec() })
}

impl Rig {
    /// Creates a log whose tenants have room for this many messages of [`TestLog::fill`].
    fn with_quota(overflow: Overflow, messages: u64) -> Rig {
        let mut rig = Rig::new();
        rig.set_quotas(quotas(overflow, messages * unit()));
        rig
    }

    fn set_quotas(&mut self, quotas: Quotas) {
        self.lead(Command::Enable(Rule::Quotas));
        assert_eq!(self.lead(Command::SetQuotas(quotas)), Outcome::Done);
    }

    fn online(&mut self, id: &'static str, filter: &str) -> Session<'static> {
        let session = self.claim(A, claim(id));
        self.subscribe(session, filter, QoS::AtLeastOnce);
        session
    }

    fn offline(&mut self, id: &'static str, filter: &str) -> Session<'static> {
        let session = self.online(id, filter);
        self.ask(A, Command::Detach(detach(client(id), &session)));
        session
    }

    /// Publishes messages numbered from 0, and returns how many were accepted.
    fn fill(&mut self, topic: &str, count: usize) -> usize {
        (0..count).filter(|number| self.publish(topic, &format!("{number:03}")) == STORED).count()
    }

    fn consume(&mut self, session: Session<'_>) -> usize {
        let positions: Vec<_> = self.waiting(&session).iter().map(|one| one.position).collect();
        self.finish(session, Position::end_of(self.index), &positions);
        positions.len()
    }

    /// Evicts as the leader does.
    fn evict(&mut self) {
        let mut commands = Vec::new();
        query::evictions(&self.store, "t", self.time, |evict| commands.push(evict))
            .expect("the read succeeds");
        for evict in commands {
            while self.lead(Command::Evict(evict.clone())) == Outcome::More {}
        }
    }

    fn drops(&self, session: &Session<'_>) -> (u64, u64) {
        let Drops { evicted, rejected } =
            query::drops(&self.store, "t", session.number).expect("the read succeeds");
        (evicted, rejected)
    }
}

#[test]
fn the_largest_offline_queue_loses_its_oldest_messages() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let (large, small) = (rig.offline("large", "a"), rig.offline("small", "b"));
    assert_eq!((rig.fill("b", 5), rig.fill("a", 59)), (5, 59));
    rig.evict();
    assert_eq!(rig.sums().dropped, 0, "the quota is reached, but not exceeded");
    rig.fill("b", 1);
    rig.evict();
    assert_eq!(rig.news, [Effect::Dropped { tenant: "t".to_owned(), evicted: 5, rejected: 0 }]);
    assert!(rig.read(&large).starts_with("005 006 "), "{}", rig.read(&large));
    assert_eq!((rig.waiting(&small).len(), rig.drops(&small), rig.drops(&large)), (6, (0, 0), (5, 0)));

    let listed = query::largest_queues(&rig.store, "t", rig.time, 1).expect("the read succeeds");
    let [queue] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((queue.filter.as_str(), queue.messages, queue.bytes), ("a", 54, 54 * unit()));
    assert_eq!(
        (queue.consumer, &queue.client),
        (Consumer::Offline, &Some(("d".to_owned(), "large".to_owned())))
    );
    let late = rig.online("late", "a");
    assert_eq!(rig.drops(&late), (0, 0), "the session subscribed after the eviction");
}

#[test]
fn a_larger_queue_that_is_being_consumed_is_spared_until_it_stalls() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let (busy, offline) = (rig.online("busy", "a"), rig.offline("offline", "b"));
    rig.fill("a", 45);
    rig.fill("b", 20);
    rig.evict();
    assert_eq!((rig.drops(&busy), rig.drops(&offline)), ((0, 0), (5, 0)));
    rig.time += STALLED_AFTER_MS;
    rig.fill("b", 5);
    rig.evict();
    assert_eq!((rig.drops(&busy), rig.drops(&offline)), ((5, 0), (5, 0)));
}

#[test]
fn a_message_just_above_the_quota_is_rejected_and_evicts_nothing() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let offline = rig.offline("offline", "a");
    rig.fill("a", 10);
    let size = usize::try_from(64 * unit()).expect("the size is small");
    assert_eq!(rig.publish("a", &"x".repeat(size)), Outcome::Full);
    rig.evict();
    assert_eq!(rig.consume(offline), 10);
}

#[test]
fn a_slow_consumer_cannot_displace_small_offline_queues() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let (slow, offline) = (rig.online("slow", "a"), rig.offline("offline", "b"));
    rig.fill("b", 3);
    rig.fill("a", 65);
    rig.evict();
    assert_eq!((rig.drops(&slow), rig.drops(&offline)), ((8, 0), (0, 0)));
}

#[test]
fn apply_bounds_the_overshoot_while_the_leader_does_not_evict() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let (offline, online) = (rig.offline("offline", "a"), rig.online("online", "b"));
    assert_eq!(rig.fill("a", 200), 200);
    assert!(rig.sums().queued <= 72 && rig.read(&offline).ends_with(" 198 199"), "{}", rig.read(&offline));
    assert_eq!(rig.drops(&offline).0 + rig.sums().queued, 200);
    assert_eq!((rig.fill("b", 20), rig.consume(online)), (20, 20));
}

#[test]
fn reject_refuses_only_publishes_that_match_a_full_queue() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 64);
    let settings = QuotaSettings { overflow: Some(Overflow::Reject), ..Default::default() };
    rig.lead(Command::SetTenantQuota { tenant: "t", settings });
    let (full, small, online) =
        (rig.offline("full", "a"), rig.offline("small", "b"), rig.online("online", "c"));
    assert_eq!((rig.fill("a", 70), rig.fill("b", 2), rig.fill("c", 10)), (64, 2, 10));
    assert_eq!(rig.publish_as(&message("a", QoS::AtLeastOnce, true, "new")), Outcome::Full);
    assert_eq!(rig.sums().retained, 0, "a rejected message has no effect");
    rig.evict();
    assert_eq!([full, small, online].map(|session| rig.drops(&session)), [(0, 7), (0, 0), (0, 0)]);
    assert_eq!((rig.consume(online), rig.waiting(&full).len()), (10, 64));
}

#[test]
fn offline_sessions_never_cause_drops_for_an_active_consumer() {
    const OFFLINE: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    for (seed, overflow) in (0..6).zip([Overflow::DropOldest, Overflow::Reject].into_iter().cycle()) {
        let (mut rig, mut random) = (Rig::with_quota(overflow, 64), Random(seed));
        let (offline, online) = (OFFLINE.map(|name| rig.offline(name, name)), rig.online("online", "z"));
        let mut accepted = 0;
        for _ in 0..30 {
            accepted += rig.fill(random.pick(&OFFLINE), random.below(20));
            rig.time += random.pick(&[1, 2 * STALLED_AFTER_MS]);
            let count = random.below(8);
            assert_eq!(rig.fill("z", count), count, "seed {seed}");
            if random.one_in(2) {
                rig.evict();
            }
            assert_eq!(rig.consume(online), count, "seed {seed}");
        }
        let kept_or_evicted = offline.iter().map(|one| rig.waiting(one).len() as u64 + rig.drops(one).0);
        assert_eq!(kept_or_evicted.sum::<u64>(), accepted as u64, "seed {seed}");
    }
}

#[test]
fn a_resent_publish_keeps_its_outcome() {
    let mut rig = Rig::with_quota(Overflow::Reject, 16);
    rig.offline("full", "a");
    rig.online("online", "b");
    rig.fill("a", 16);
    let messages = ["a", "b", "a", "a"].map(|topic| message(topic, QoS::AtLeastOnce, false, "new"));
    let commands: Vec<_> = messages.iter().map(|message| publish_command(message, &[])).collect();
    for _ in 0..2 {
        assert_eq!(rig.send_as(B, 1, &commands), [Outcome::Full, STORED, Outcome::Full, Outcome::Full]);
    }
    assert_eq!((rig.sums().queued, rig.sums().dropped), (17, 3));
}

#[test]
fn outcomes_are_remembered_for_all_unanswered_commands() {
    let mut rig = Rig::with_quota(Overflow::Reject, 16);
    rig.offline("full", "a");
    rig.fill("a", 16);
    let messages = ["b", "a"].map(|topic| message(topic, QoS::AtLeastOnce, false, "new"));
    let commands: Vec<_> =
        messages.iter().cycle().take(512).map(|message| publish_command(message, &[])).collect();
    for _ in 0..8 {
        assert_eq!(rig.send(B, &commands).len(), 512);
    }
    assert_eq!(rig.send_as(B, 1, &commands[..2]), [STORED, Outcome::Full]);
}

#[test]
fn the_length_of_a_queue_can_be_limited() {
    for (overflow, kept) in [(Overflow::DropOldest, "002 003 004"), (Overflow::Reject, "000 001 002")] {
        let (mut rig, mut limits) = (Rig::new(), quotas(overflow, GB));
        limits.defaults.queue_messages = 3;
        rig.set_quotas(limits);
        let session = rig.offline("c", "a");
        rig.fill("a", 5);
        assert_eq!((rig.read(&session).as_str(), rig.sums().dropped), (kept, 2));
    }
}

#[test]
fn shared_subscriptions_are_subject_to_the_quota() {
    for (overflow, accepted, drops) in [(Overflow::DropOldest, 17, (2, 0)), (Overflow::Reject, 16, (0, 1))] {
        let mut rig = Rig::with_quota(overflow, 16);
        let (session, terms) = (rig.claim(A, claim("member")), terms(QoS::AtLeastOnce));
        rig.ask(
            A,
            Command::Subscribe(Subscribe { session, filter: "$share/g/a", terms: &terms, group: Some(7) }),
        );
        rig.ask(A, Command::Detach(detach(client("member"), &session)));
        let message = message("a", QoS::AtLeastOnce, false, "000");
        let outcomes = rig.send(A, &vec![publish_command(&message, &[7]); 17]);
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == STORED).count(), accepted);
        rig.evict();
        assert_eq!(rig.drops(&session), drops);
        if overflow == Overflow::Reject {
            let other = rig.online("other", "a");
            assert_eq!(rig.ask(A, publish_command(&message, &[7])), Outcome::Full);
            assert_eq!(rig.read(&other), "", "a message goes to all of its queues or to none");
        }
    }
}

#[test]
fn a_will_skips_only_the_full_queue() {
    let mut rig = Rig::with_quota(Overflow::Reject, 16);
    let full = rig.offline("full", "a");
    rig.fill("a", 16);
    let (online, last) = (rig.online("online", "+"), message("a", QoS::AtLeastOnce, false, "end"));
    let mortal = rig.claim(A, Claim { will: will(&last, 0), ..claim("mortal") });
    rig.ask(A, Command::Detach(detach(client("mortal"), &mortal)));
    assert_eq!((rig.read(&online).as_str(), rig.drops(&full)), ("end", (0, 1)));
}

#[test]
fn copies_of_retained_messages_are_evicted_and_counted() {
    for (overflow, drops) in [(Overflow::DropOldest, (2, 0)), (Overflow::Reject, (0, 1))] {
        let mut rig = Rig::with_quota(overflow, 16);
        let topics: Vec<String> = ('a'..='q').map(String::from).collect();
        let mut messages = Vec::new();
        for topic in &topics {
            rig.publish_as(&message(topic, QoS::AtLeastOnce, true, "000"));
            messages.push(Stands { position: Position::new(rig.index, 0), topic });
        }
        let session = rig.online("c", "+");
        rig.ask(A, Command::Fetch(Fetch { session, filter: "+", messages, next: None }));
        rig.evict();
        assert_eq!(rig.drops(&session), drops);
        rig.ask(A, Command::Unsubscribe { session, filter: "+" });
        rig.sweep("t");
        assert_eq!(rig.tables("t"), "APRSX");
    }
}

#[test]
fn a_lowered_retained_quota_still_allows_replacement() {
    let mut rig = Rig::new();
    let retain = |rig: &mut Rig, topic| rig.publish_as(&message(topic, QoS::AtMostOnce, true, "1"));
    retain(&mut rig, "a");
    retain(&mut rig, "b");
    let mut limits = quotas(Overflow::DropOldest, GB);
    limits.defaults.retained_messages = 1;
    rig.set_quotas(limits);
    retain(&mut rig, "a");
    retain(&mut rig, "c");
    assert_eq!(rig.news, [Effect::Dropped { tenant: "t".to_owned(), evicted: 0, rejected: 1 }]);
    assert_eq!(rig.sums().retained, 2);
}

#[test]
fn low_disk_space_stops_growth_but_not_consumers() {
    let mut rig = Rig::with_quota(Overflow::DropOldest, 1000);
    let (_, online) = (rig.offline("offline", "a"), rig.online("online", "b"));
    let disk_room = i64::try_from(10 * unit()).expect("the size is small");
    rig.set_quotas(Quotas { disk_room, ..quotas(Overflow::DropOldest, GB) });
    assert_eq!((rig.fill("a", 12), rig.fill("b", 5), rig.consume(online)), (10, 5, 5));
    assert_eq!(rig.publish_as(&message("c", QoS::AtLeastOnce, true, "1")), Outcome::Full);
    assert_eq!(rig.ask(A, Command::Claim(claim("new"))), Outcome::Full);
    rig.claim(A, Claim { expiry_s: 0, ..claim("clean") });
    let back = rig.claim(A, claim("offline"));
    assert_eq!((rig.consume(back), rig.fill("a", 3)), (10, 3));
}

#[test]
fn queues_from_before_the_rule_are_estimated_and_evicted() {
    let mut rig = Rig::new();
    let (many, large) = (rig.offline("many", "a"), rig.offline("large", "b"));
    rig.fill("a", 20);
    for _ in 0..10 {
        rig.publish("b", &"x".repeat(5_000));
    }
    let before = rig.sums();
    assert_eq!(rig.lead(Command::SetQuotas(quotas(Overflow::DropOldest, 1))), Outcome::Unknown);
    rig.set_quotas(quotas(Overflow::DropOldest, before.queue_usage()));
    rig.fill("b", 1);
    rig.evict();
    assert_eq!((rig.drops(&many), rig.drops(&large), rig.waiting(&large).len()), ((0, 0), (1, 0), 10));
}

fn using(bytes: u64) -> Sums {
    Sums { queued_bytes: bytes, ..Sums::default() }
}

#[test]
fn defaults_follow_the_smallest_disk() {
    let none = QuotaSettings::default();
    let derived = Quotas::derive(None, &none, &[DiskSpace { spare: 900 * GB, used: 0 }, LARGE_DISK], &[]);
    let quota = derived.of(&none, &Sums::default());
    assert!((11 * GB..19 * GB).contains(&quota.queue_bytes), "{quota:?}");
    assert_eq!((derived.total_bytes, quota.queue_messages), (19 * GB, u64::MAX));
    let filled = DiskSpace { spare: 37 * GB, used: 20 * GB };
    let later = Quotas::derive(Some(&derived), &none, &[filled], &[using(10 * GB)]);
    assert_eq!(later.defaults, derived.defaults, "the log's own files do not lower its quota");
    let jitter = DiskSpace { spare: filled.spare - 1_000_000, ..filled };
    assert_eq!(Quotas::derive(Some(&later), &none, &[jitter], &[using(10 * GB)]), later);
}

#[test]
fn an_upgrade_evicts_nothing_from_a_backlog_above_the_default() {
    let (none, disk) = (QuotaSettings::default(), [DiskSpace { spare: GB, used: 5 * GB }]);
    let limit = |quotas: &Quotas, bytes| quotas.of(&none, &using(bytes)).queue_bytes;
    let upgraded = Quotas::derive(None, &none, &disk, &[using(4 * GB)]);
    assert_eq!(limit(&upgraded, 4 * GB), 5 * GB);
    let grown = Quotas::derive(Some(&upgraded), &none, &disk, &[using(5 * GB)]);
    assert_eq!(limit(&grown, 5 * GB), 5 * GB, "the allowance does not grow with the backlog");
    let drained = Quotas::derive(Some(&grown), &none, &disk, &[using(0)]);
    assert_eq!(limit(&drained, 0), 1_500_000_000);
}

#[test]
fn the_total_limit_restricts_only_tenants_above_their_fair_share() {
    let settings = QuotaSettings { total_bytes: Some(12 * GB), ..Default::default() };
    let tenants = [using(2 * GB), using(6 * GB), using(8 * GB)];
    let derived = Quotas::derive(None, &settings, &[LARGE_DISK], &tenants);
    assert_eq!(tenants.map(|sums| derived.of(&QuotaSettings::default(), &sums).queue_bytes), [5 * GB; 3]);
}
