//! The audit log: its contents and tamper detection.

use revoq_credentials::audit::{AuditChainError, AuditChainVerifier, hash, verify};
use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

fn chain() -> (TestControlPlane, Vec<AuditEntry>) {
    let mut plane = TestControlPlane::new();
    let new = plane.add("d1", 1, Some("ca"));
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect("suspends");
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect_err("is suspended");
    plane.transition(Selector::Id(new.id), REVOKE).expect("revokes");
    let entries = query::audit(&plane.store, 0, 1_000).expect("reads");
    (plane, entries)
}

#[test]
fn a_chain_verifies_from_any_entry() {
    let (_, entries) = chain();
    assert!(entries.len() >= 8);
    for first in 0..entries.len() {
        assert_eq!(verify(&entries[first..]), Ok(()));
    }
    let mut verifier = AuditChainVerifier::new();
    entries.iter().try_for_each(|entry| verifier.check(entry)).expect("the chain is intact");
    let last = entries.last().expect("not empty");
    assert_eq!(verifier.last(), Some((last.number, last.hash)));
}

#[test]
fn tampering_is_detected() {
    let (_, entries) = chain();
    let changes: [fn(&mut AuditEntry); 9] = [
        |entry| entry.revision.0 += 1,
        |entry| entry.time.0 += 1,
        |entry| entry.actor.push('x'),
        |entry| entry.action.push('x'),
        |entry| entry.subject.push('x'),
        |entry| entry.before.push('x'),
        |entry| entry.after.push('x'),
        |entry| entry.detail.push('x'),
        |entry| entry.outcome.push('x'),
    ];
    for change in changes {
        let mut entries = entries.clone();
        change(&mut entries[3]);
        assert_eq!(verify(&entries), Err(AuditChainError::Hash { number: 4 }));
        entries[3].hash = hash(&entries[3]);
        assert_eq!(verify(&entries), Err(AuditChainError::Chain { number: 5 }), "rehashed");
    }
    let mut moved = entries.clone();
    let AuditEntry { subject, action, .. } = &mut moved[3];
    std::mem::swap(subject, action);
    assert_eq!(verify(&moved[..4]), Err(AuditChainError::Hash { number: 4 }), "texts moved between fields");
    let mut dropped = entries.clone();
    dropped.remove(2);
    assert_eq!(verify(&dropped), Err(AuditChainError::Number { expected: 3, found: 4 }));
    let mut forged = entries;
    forged[0].previous_hash = [7; 32];
    forged[0].hash = hash(&forged[0]);
    assert_eq!(verify(&forged[..1]), Err(AuditChainError::Chain { number: 1 }));
}

#[test]
fn the_hash_is_stable() {
    let entry = AuditEntry {
        record: None,
        number: 1,
        revision: Revision(2),
        time: Millis(3),
        actor: "alice".to_owned(),
        action: "suspend".to_owned(),
        subject: "certificate x".to_owned(),
        before: "active".to_owned(),
        after: "suspended".to_owned(),
        detail: String::new(),
        outcome: "ok".to_owned(),
        previous_hash: [0; 32],
        hash: [0; 32],
        target: None,
    };
    // The `sha256sum` of `revoq-audit-1\n` followed by the fields, as the `audit` module documents them.
    assert_eq!(
        Fingerprint(hash(&entry)).to_string(),
        "e83cf840e1f1356f2e31fae595fc33ba656f735fee34af1c6d4ac6f651e00c39"
    );
}

#[test]
fn entries_say_who_what_and_why() {
    let mut plane = TestControlPlane::new();
    let new = plane.add("d1", 1, Some("ca"));
    let entry = plane.last_entry();
    assert_eq!(
        (entry.action.as_str(), entry.outcome.as_str(), entry.actor.as_str()),
        ("issue", "ok", "alice")
    );
    assert_eq!(entry.subject, format!("certificate {} of device default/d1", new.id));
    assert_eq!((entry.revision, entry.time), (plane.revision, plane.time));
    let selector = Selector::Id(new.id);
    let comment = "lost in the field".to_owned();
    plane.run(Operation::Transition { selector, transition: REVOKE, comment }).expect("revokes");
    let entry = plane.last_entry();
    assert_eq!((entry.before.as_str(), entry.after.as_str()), ("inactive", "revoked"));
    assert_eq!(entry.detail, "1 changed, 0 unchanged; reason keyCompromise; comment lost in the field");
}

#[test]
fn a_recorded_refusal_only_adds_an_audit_entry() {
    let mut plane = TestControlPlane::new();
    let operation = Operation::RecordRefusal {
        target: None,
        action: "authority.create".to_owned(),
        subject: "authority default/x".to_owned(),
        code: "permission_denied".to_owned(),
        detail: "ä".repeat(2_000),
    };
    plane.run(operation.clone()).expect("is recorded");
    let entry = plane.last_entry();
    assert_eq!((entry.action.as_str(), entry.outcome.as_str()), ("authority.create", "permission_denied"));
    assert_eq!(entry.detail.len(), limits::AUDIT_TEXT_BYTES_MAX, "long text is truncated");
    assert_eq!(plane.event, None);
    let mut plane = crate::epochs::migrated();
    plane.run(operation).expect("is recorded");
    assert_eq!(plane.last_entry().detail, "ä".repeat(510) + "…");
}

#[test]
fn an_entry_names_its_tenant() {
    let (_, entries) = chain();
    let of = |subject: &str| {
        let entry = AuditEntry { subject: subject.to_owned(), ..entries[0].clone() };
        query::audit_target(&entry).tenant.map(|tenant| tenant.to_string())
    };
    for subject in [
        "tenant acme",
        "device acme/pump 7",
        "authority acme/factory",
        "administrator acme/olga",
        "password acme/pump of device acme/pump",
        "certificate 00ff of device acme/pump, selected as label a=b of tenant other",
        "certificates of tenant acme issued before 2026-01-01",
        "certificates of authority acme/factory issued before 2026-01-01",
        "label site=north of tenant acme",
        "sessions of device acme/pump",
    ] {
        assert_eq!(of(subject).as_deref(), Some("acme"), "{subject}");
    }
    for subject in [
        "",
        "setting lease",
        "administrator otto",
        "node 3",
        "certificate 5 of issuer CN=device acme/pump",
        "certificate with fingerprint 00ff",
        "sessions of client tenant acme",
    ] {
        assert_eq!(of(subject), None, "{subject}");
    }
}

#[test]
fn pruning_is_batched_and_keeps_the_chain() {
    let mut plane = TestControlPlane::new();
    plane.run(Operation::PruneAudit { until: 1 }).expect_err("the migration needs the log");
    plane.run_unchecked(Operation::Repair {}).expect("migrates");
    for number in 0..1_500 {
        plane.run_unchecked(create_device("default", &format!("d{number}"), &[])).expect("creates");
    }
    let last = plane.last_entry();
    let pruned = [(); 3]
        .map(|()| plane.run_unchecked(Operation::PruneAudit { until: last.number }).expect("prunes").changed);
    assert_eq!(pruned, [1_000, last.number - 1_000, 0]);
    assert_eq!(plane.store.rows().filter(|(key, _)| key.starts_with(b"an")).count(), 2);
    let left = query::audit(&plane.store, 0, 10).expect("reads");
    assert_eq!(verify([&last].into_iter().chain(&left)), Ok(()));
    plane.run(Operation::PruneAudit { until: last.number + 9 }).expect_err("beyond the end");
}
