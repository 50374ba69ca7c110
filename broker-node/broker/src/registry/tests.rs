use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::{
    Change, Denial, Event, Millis, Revision, SecretCredential, SecretKind, SessionStorageMode, State,
    TenantName, TransportCredential, View,
};
use revoq_mqtt::Version;

use super::*;
use crate::access::evaluate;

const NOW: Millis = Millis(1_000);

fn view() -> View {
    let tenant = Change::Tenant { name: TenantName::default(), state: State::Active, created: Millis(0) };
    let optional = Change::Setting { key: "client_certificate".into(), value: "optional".into() };
    View::from_snapshot(Revision(1), [tenant, optional].into_iter())
}

fn event(revision: u64, change: Change) -> Event {
    let actor = String::new();
    let action = String::new();
    Event { revision: Revision(revision), time: NOW, actor, action, changes: vec![change] }
}

fn denied(fingerprint: Fingerprint) -> Change {
    Change::Denied(Denial { fingerprint, state: State::Suspended, reason: None, not_after: Millis(u64::MAX) })
}

fn new(fingerprint: Option<Fingerprint>) -> NewConnection {
    let credential = match fingerprint {
        None => TransportCredential::Anonymous,
        Some(fingerprint) => TransportCredential::Certificate {
            fingerprint,
            twin: None,
            authority: None,
            chain: None,
            position: None,
            not_before: Millis(0),
            not_after: Millis(u64::MAX),
        },
    };
    NewConnection {
        principal: Principal { tenant: TenantName::default(), device: None, credential, secret: None },
        client_id: "c".parse().expect("a client id"),
        masked_id: None,
        version: Version::V5,
        address: "127.0.0.1:1".parse().expect("an address"),
        transport: ClientTransportKind::Tcp,
        connected: NOW,
        is_persistent: false,
        storage: SessionStorageMode::Node,
    }
}

fn admitted(registry: &Arc<ConnectionRegistry>, fingerprint: Option<Fingerprint>) -> RegistrationGuard {
    let registered = registry.register(new(fingerprint));
    registered.entry().admit();
    registered
}

#[test]
fn a_sweep_finds_all_sessions_of_a_certificate_and_no_other() {
    let registry = ConnectionRegistry::new(Scheduler::new());
    let one = Fingerprint([1; 32]);
    let other = Fingerprint([65; 32]);
    let hit = [admitted(&registry, Some(one)), admitted(&registry, Some(one))];
    let missed = [admitted(&registry, Some(other)), admitted(&registry, None)];
    let mut view = view();
    let affected = view.apply(&event(2, denied(one)));
    let swept = registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
    assert_eq!((swept.sessions, swept.sessions_by(DisconnectCause::Denied)), (2, 2));
    assert!(hit.iter().all(|session| session.entry().gate.shut_by() == Some(DisconnectCause::Denied)));
    assert!(missed.iter().all(|session| session.entry().gate.is_open()));
    let again = registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
    assert_eq!(again.sessions, 0, "a session is cut once");
}

#[test]
fn a_connection_not_yet_accepted_is_shut_but_not_counted() {
    let registry = ConnectionRegistry::new(Scheduler::new());
    let waiting = registry.register(new(Some(Fingerprint([1; 32]))));
    let swept = registry.sweep(&[AffectedPrincipals::All], |_| Some(DisconnectCause::Denied));
    assert_eq!(swept.sessions, 0);
    assert!(!waiting.entry().gate.is_open());
}

#[test]
fn a_setting_change_re_evaluates_every_session() {
    let registry = ConnectionRegistry::new(Scheduler::new());
    let with = admitted(&registry, Some(Fingerprint([1; 32])));
    let without = admitted(&registry, None);
    let mut view = view();
    let required = Change::Setting { key: "client_certificate".into(), value: "required".into() };
    let affected = view.apply(&event(2, required));
    let swept = registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
    assert_eq!(swept.sessions_by(DisconnectCause::CertificateRequired), 1);
    assert!(with.entry().gate.is_open() && !without.entry().gate.is_open());
}

#[test]
fn dropping_the_guard_removes_the_connection_from_both_indexes() {
    let registry = ConnectionRegistry::new(Scheduler::new());
    let one = Fingerprint([1; 32]);
    let sessions: Vec<_> = (0..100).map(|_| registry.register(new(Some(one)))).collect();
    assert_eq!((registry.len(), registry.of_fingerprint(&one).len()), (100, 100));
    drop(sessions);
    assert_eq!((registry.len(), registry.of_fingerprint(&one).len()), (0, 0));
    assert!(registry.by_fingerprint.iter().all(|shard| shard.lock().is_empty()));
}

/// Two threads connect (register, then decide) while another suspends the certificate (apply, then sweep).
/// Afterwards, no accepted session may have an open gate.
#[test]
fn no_revocation_falls_between_registering_and_deciding() {
    let one = Fingerprint([1; 32]);
    for _ in 0..200 {
        let registry = ConnectionRegistry::new(Scheduler::new());
        let published = ArcSwap::from_pointee(view());
        let started = AtomicU64::new(0);
        let done = AtomicBool::new(false);
        let left = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !done.load(Ordering::SeqCst) {
                        let session = registry.register(new(Some(one)));
                        if evaluate(&published.load(), &session.entry().principal(), NOW).is_none() {
                            session.entry().admit();
                            left.lock().push(session);
                        }
                        started.fetch_add(1, Ordering::SeqCst);
                    }
                });
            }
            while started.load(Ordering::SeqCst) < 20 {
                std::thread::yield_now();
            }
            let mut view = View::clone(&published.load());
            let affected = view.apply(&event(2, denied(one)));
            published.store(Arc::new(view.clone()));
            registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
            done.store(true, Ordering::SeqCst);
        });
        let left = left.into_inner();
        assert!(!left.is_empty());
        assert!(
            left.iter().all(|session| !session.entry().gate.is_open()),
            "a session outlived its certificate"
        );
    }
}

#[test]
fn one_sweep_shuts_ten_thousand_gates() {
    let fingerprint = |number: u32| Fingerprint::of(&number.to_be_bytes());
    let mut view = view();
    let suspended =
        Change::Tenant { name: TenantName::default(), state: State::Suspended, created: Millis(0) };
    let affected = view.apply(&event(2, suspended));
    let registry = ConnectionRegistry::new(Scheduler::new());
    let sessions: Vec<_> = (0..10_000).map(|number| admitted(&registry, Some(fingerprint(number)))).collect();
    let swept = registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
    assert_eq!(swept.sessions, sessions.len() as u64);
    assert!(sessions.iter().all(|session| !session.entry().gate.is_open()));
}

#[test]
fn a_session_with_a_certificate_and_a_password_is_cut_if_either_is_denied() {
    let certificate = Fingerprint([1; 32]);
    let password = Fingerprint([2; 32]);
    for ended in [certificate, password] {
        let registry = ConnectionRegistry::new(Scheduler::new());
        let mut both = new(Some(certificate));
        both.principal.secret =
            Some(SecretCredential { kind: SecretKind::Password, fingerprint: password, not_after: None });
        let both = registry.register(both);
        both.entry().admit();
        let mut view = view();
        let affected = view.apply(&event(2, denied(ended)));
        let swept = registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
        assert_eq!((swept.sessions, both.entry().gate.shut_by()), (1, Some(DisconnectCause::Denied)));
        drop(both);
        assert!(
            registry.of_fingerprint(&certificate).is_empty() && registry.of_fingerprint(&password).is_empty()
        );
    }
}

fn secret(byte: u8) -> SecretCredential {
    let not_after = Some(NOW.plus(byte.into()));
    SecretCredential { kind: SecretKind::Token, fingerprint: Fingerprint([byte; 32]), not_after }
}

#[test]
fn the_index_and_the_expiry_follow_only_an_authorized_secret() {
    let registry = ConnectionRegistry::new(Scheduler::new());
    let mut session = admitted(&registry, Some(Fingerprint([0; 32])));
    let indexed = || [0, 1, 2].map(|byte| registry.of_fingerprint(&Fingerprint([byte; 32])).len());
    for (offered, verdict, current) in [(2, Ok(()), 2), (1, Err(()), 2), (2, Ok(()), 2), (1, Ok(()), 1)] {
        assert_eq!(session.replace_secret(secret(offered), |_| verdict), verdict);
        assert_eq!(indexed(), [1, usize::from(current == 1), usize::from(current == 2)]);
        assert_eq!(session.entry().not_after(), secret(current).not_after);
    }
    drop(session);
    assert_eq!(indexed(), [0; 3]);
}

/// The sweep starts after the verdict, but before the new secret is installed.
#[test]
fn no_revocation_falls_between_deciding_and_replacing_a_secret() {
    let mut view = view();
    let affected = view.apply(&event(2, denied(secret(2).fingerprint)));
    for _ in 0..200 {
        let registry = ConnectionRegistry::new(Scheduler::new());
        let has_started = std::sync::Barrier::new(2);
        let mut session = admitted(&registry, Some(Fingerprint([1; 32])));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                has_started.wait();
                registry.sweep(&affected, |principal| evaluate(&view, principal, NOW));
            });
            let replaced = session.replace_secret(secret(2), |_| {
                has_started.wait();
                std::thread::yield_now();
                Ok::<_, ()>(())
            });
            assert_eq!(replaced, Ok(()));
        });
        assert_eq!(session.entry().gate.shut_by(), Some(DisconnectCause::Denied));
    }
}
