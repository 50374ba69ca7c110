//! Limits on the payload bytes that one entry reads and copies.

use std::cell::Cell;

use revoq_credentials::settings::quota::Overflow;
use revoq_message_log::{
    Command, Discard, Effect, Fetch, Position, Rule, Session, Share, Stands, Subscribe, apply,
};
use revoq_mqtt::QoS;
use revoq_rows::{ReadError, Reader, Rows};

use crate::quotas::quotas;
use crate::rig::*;

const MIB: usize = 1024 * 1024;
const GROUP: u64 = 7;

fn rig_with_quotas() -> Rig {
    let mut rig = Rig::new();
    rig.lead(Command::Enable(Rule::Quotas));
    rig.lead(Command::SetQuotas(quotas(Overflow::DropOldest, 1_000_000_000)));
    rig
}

fn large(topic: &str, retain: bool) -> Vec<u8> {
    message(topic, QoS::AtLeastOnce, retain, &"x".repeat(MIB))
}

fn join(rig: &mut Rig, id: &'static str) -> Session<'static> {
    let (session, terms) = (rig.claim(A, claim(id)), terms(QoS::AtLeastOnce));
    let subscribe = Subscribe { session, filter: "$share/g/a", terms: &terms, group: Some(GROUP) };
    rig.ask(A, Command::Subscribe(subscribe));
    session
}

fn share(message: &[u8]) -> Command<'_> {
    Command::Share(Share { tenant: "t", message, groups: vec![GROUP] })
}

#[test]
fn redistribution_continues_in_a_later_entry() {
    let (mut rig, message) = (rig_with_quotas(), large("a", false));
    let offline = join(&mut rig, "offline");
    for _ in 0..10 {
        rig.ask(A, share(&message));
    }
    rig.ask(A, Command::Detach(detach(client("offline"), &offline)));
    join(&mut rig, "online");
    for expected in [8, 2, 0] {
        rig.tick(1);
        let moved = rig.news.iter().filter(|effect| matches!(effect, Effect::Stored { .. }));
        assert_eq!(moved.count(), expected);
    }
    assert_eq!(rig.sums().queued, 10);
}

#[test]
fn shared_messages_beyond_the_budget_are_resent() {
    let (mut rig, message) = (rig_with_quotas(), large("a", false));
    join(&mut rig, "member");
    let commands = vec![share(&message); 10];
    assert_eq!(rig.send_as(B, 1, &commands).len(), 8);
    assert!(rig.news.contains(&Effect::Gap { to: B, expected: 9 }));
    assert_eq!(rig.send_as(B, 9, &commands[8..]).len(), 2);
    assert_eq!(rig.sums().queued, 10);
}

#[test]
fn fetches_beyond_the_budget_are_deferred() {
    let mut rig = rig_with_quotas();
    rig.publish_as(&large("a", true));
    let position = Position::new(rig.index, 0);
    let mut commands = Vec::new();
    for id in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"] {
        let session = rig.claim(A, claim(id));
        rig.subscribe(session, "+", QoS::AtLeastOnce);
        let messages = vec![Stands { position, topic: "a" }];
        commands.push(Command::Fetch(Fetch { session, filter: "+", messages, next: None }));
    }
    assert_eq!(rig.send(A, &commands).len(), 8);
    assert!(rig.news.iter().any(|effect| matches!(effect, Effect::Gap { .. })));
    assert_eq!(rig.sums().queued, 8);
}

/// Records the size of the largest scan, in bytes.
struct Measuring<'a>(&'a Rig, Cell<usize>);

impl Reader for Measuring<'_> {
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
    let mut rig = Rig::new();
    for topic in ["a", "b", "c", "d"] {
        rig.publish_as(&large(topic, true));
    }
    let forget = Command::Discard(Discard::Tenant { tenant: "t", until: Position::end_of(rig.index) });
    let entry = rig.entry(&[(None, 1, &encoded(&[forget]))]);
    let measuring = Measuring(&rig, Cell::default());
    apply(&measuring, rig.index + 1, &entry).expect("the read succeeds");
    assert!((MIB..2 * MIB).contains(&measuring.1.get()), "{} bytes", measuring.1.get());
    rig.apply(&entry);
    assert_eq!(rig.sums().retained, 0);
}
