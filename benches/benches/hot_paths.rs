//! Measures applying an event, checking a credential and evaluating a policy, without sockets.
//!
//! Run with `cargo bench -p revoq-benches --bench hot_paths`.

use std::hint::black_box;
use std::sync::Arc;

use criterion::{Criterion, criterion_group, criterion_main};
use revoq_credentials::policy::{QoS, Value};
use revoq_credentials::{
    Attachment, Policy, Principal, Subject, TenantName, TenantPolicies, TransportCredential,
};
use revoq_credentials::{Change, Denial, Event, Fingerprint, Millis, Revision, State, View};

fn denial(n: u32) -> Change {
    Change::Denied(Denial {
        fingerprint: Fingerprint::of(&n.to_be_bytes()),
        state: State::Suspended,
        reason: None,
        not_after: Millis(u64::MAX),
    })
}

/// A broker node publishes a new view after each event. The new view shares all unchanged data with the
/// previous view.
fn event(c: &mut Criterion) {
    for denied in [100_u32, 10_000, 1_000_000] {
        let mut current = Arc::new(View::from_snapshot(Revision(1), (0..denied).map(denial)));
        let mut revision = 1;
        c.bench_function(&format!("apply and publish an event with {denied} denied certificates"), |b| {
            b.iter(|| {
                revision += 1;
                let number = u32::try_from(revision % 1_000).expect("in range") + denied;
                let change = match denial(number) {
                    Change::Denied(denial) if revision % 2_000 >= 1_000 => {
                        Change::Allowed(denial.fingerprint)
                    }
                    denied => denied,
                };
                let event = Event {
                    revision: Revision(revision),
                    time: Millis(0),
                    actor: String::new(),
                    action: String::new(),
                    changes: vec![change],
                };
                let mut next = View::clone(&current);
                black_box(next.apply(&event));
                current = Arc::new(next);
            });
        });
    }
    let snapshot: Vec<Change> = (0..10_000).map(denial).collect();
    c.bench_function("build a view from a snapshot with 10000 denied certificates", |b| {
        b.iter(|| View::from_snapshot(Revision(1), black_box(&snapshot).iter().cloned()));
    });
}

fn verdict(c: &mut Criterion) {
    for denied in [100_u32, 100_000] {
        let view = View::from_snapshot(Revision(1), (0..denied).map(denial));
        let credential = TransportCredential::Certificate {
            fingerprint: Fingerprint::of(b"another"),
            twin: None,
            authority: None,
            chain: None,
            position: None,
            not_before: Millis(0),
            not_after: Millis(u64::MAX),
        };
        let principal = Principal { tenant: TenantName::default(), device: None, credential, secret: None };
        c.bench_function(&format!("verdict with {denied} denied certificates"), |b| {
            b.iter(|| view.verdict(black_box(&principal), Millis(1)));
        });
    }
}

/// Evaluates 20 statements, of which the last matches. The statements differ in the first level, after the
/// device name, or after a wildcard.
fn publish(c: &mut Criterion) {
    let subject = Subject { device: Value::Known("pump-17"), ..Subject::default() };
    for (place, before, topic) in [
        ("first", "", "t/pump-17/temperature"),
        ("third", "devices/${device}/", "devices/pump-17/t/temperature"),
        ("second, after a wildcard,", "+/", "pump-17/t/temperature"),
    ] {
        let text: String = ('a'..='t').map(|level| format!("allow publish {before}{level}/#\n")).collect();
        let policy = Policy::parse("devices".parse().expect("a name"), &text).expect("a policy");
        let mut policies = TenantPolicies::default();
        policies.attach(policy.name.clone(), Attachment::Tenant);
        policies.set(policy);
        let rules = policies.rules(None, subject.labels, &subject);
        assert_eq!(rules.publish(topic, QoS::AtMostOnce, false).by, Some(19));
        c.bench_function(&format!("publish under 20 statements whose {place} levels differ"), |b| {
            b.iter(|| rules.publish(black_box(topic), QoS::AtMostOnce, false));
        });
    }
}

criterion_group!(benches, event, verdict, publish);
criterion_main!(benches);
