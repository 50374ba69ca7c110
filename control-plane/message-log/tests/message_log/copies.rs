//! Limits on the payload bytes that one entry reads and copies.

use std::cell::Cell;

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{
    DiscardTarget, Effect, FetchRetainedCommand, LogCommand, Position, RetainedRef, Session,
    SharedPublishCommand, SubscribeCommand, UpgradeRule, apply,
};
use revoq_mqtt::QoS;
use revoq_rows::{ReadError, Reader, Rows};

use crate::harness::*;
use crate::quotas::quotas;

const MIB: usize = 1024 * 1024;
const GROUP: u64 = 7;

fn log_with_quotas() -> TestLog {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Quotas));
    log.apply_as_leader(LogCommand::SetQuotas(quotas(QueueOverflowPolicy::DropOldest, 1_000_000_000)));
    log
}

fn large(topic: &str, retain: bool) -> Vec<u8> {
    message(topic, QoS::AtLeastOnce, retain, &"x".repeat(MIB))
}

fn join(log: &mut TestLog, id: &'static str) -> Session<'static> {
    let session = log.claim(A, claim(id));
    let terms = terms(QoS::AtLeastOnce);
    let subscribe = SubscribeCommand { session, filter: "$share/g/a", terms: &terms, group: Some(GROUP) };
    log.request(A, LogCommand::Subscribe(subscribe));
    session
}

fn share(message: &[u8]) -> LogCommand<'_> {
    LogCommand::PublishShared(SharedPublishCommand {
        tenant: "t",
        message,
        groups: vec![GROUP],
        routed_groups: None,
    })
}

#[test]
fn redistribution_continues_in_a_later_entry() {
    let mut log = log_with_quotas();
    let message = large("a", false);
    let offline = join(&mut log, "offline");
    for _ in 0..10 {
        log.request(A, share(&message));
    }
    log.request(A, LogCommand::Detach(detach(client("offline"), &offline)));
    join(&mut log, "online");
    for expected in [8, 2, 0] {
        log.tick(1);
        let moved = log.effects.iter().filter(|effect| matches!(effect, Effect::Stored { .. }));
        assert_eq!(moved.count(), expected);
    }
    assert_eq!(log.usage().queued, 10);
}

#[test]
fn shared_messages_beyond_the_budget_are_resent() {
    let mut log = log_with_quotas();
    let message = large("a", false);
    join(&mut log, "member");
    let commands = vec![share(&message); 10];
    assert_eq!(log.send_as(B, 1, &commands).len(), 8);
    assert!(log.effects.contains(&Effect::Gap { to: B, expected: 9 }));
    assert_eq!(log.send_as(B, 9, &commands[8..]).len(), 2);
    assert_eq!(log.usage().queued, 10);
}

#[test]
fn fetches_beyond_the_budget_are_deferred() {
    let mut log = log_with_quotas();
    log.publish_as(&large("a", true));
    let position = Position::new(log.index, 0);
    let mut commands = Vec::new();
    for id in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"] {
        let session = log.claim(A, claim(id));
        log.subscribe(session, "+", QoS::AtLeastOnce);
        let messages = vec![RetainedRef { position, topic: "a" }];
        commands.push(LogCommand::FetchRetained(FetchRetainedCommand {
            session,
            filter: "+",
            messages,
            next: None,
        }));
    }
    assert_eq!(log.send(A, &commands).len(), 8);
    assert!(log.effects.iter().any(|effect| matches!(effect, Effect::Gap { .. })));
    assert_eq!(log.usage().queued, 8);
}

/// Records the size of the largest scan, in bytes.
struct ScanMeasuringReader<'a>(&'a TestLog, Cell<usize>);

impl Reader for ScanMeasuringReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.0.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rows = self.0.store.scan(from, to, limit)?;
        self.1.set(self.1.get().max(rows.iter().map(|(_, row)| row.len()).sum()));
        Ok(rows)
    }
}

#[test]
fn retained_messages_of_a_deleted_tenant_are_read_one_at_a_time() {
    let mut log = TestLog::new();
    for topic in ["a", "b", "c", "d"] {
        log.publish_as(&large(topic, true));
    }
    let forget =
        LogCommand::Discard(DiscardTarget::Tenant { tenant: "t", until: Position::end_of(log.index) });
    let entry = log.entry(&[(None, 1, &encoded(&[forget]))]);
    let measuring = ScanMeasuringReader(&log, Cell::default());
    apply(&measuring, log.index + 1, &entry).expect("the read succeeds");
    assert!((MIB..2 * MIB).contains(&measuring.1.get()), "{} bytes", measuring.1.get());
    log.apply(&entry);
    assert_eq!(log.usage().retained, 0);
}
