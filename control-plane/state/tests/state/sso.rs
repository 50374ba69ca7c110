//! The limits, timeouts and races of single sign-on.

use revoq_credentials::records::IDLE_TIMEOUT_MS;
use revoq_credentials::*;
use revoq_state::sso::*;
use revoq_state::*;

use crate::support::*;

fn mapping(group: &str, role: Role) -> SsoMapping {
    SsoMapping { tenant: None, group: group.to_owned(), role }
}

fn run(plane: &mut TestControlPlane, step: SsoStep) -> &'static str {
    plane.run_unchecked(Operation::Sso(step)).map_or_else(|refusal| refusal.code(), |_| "ok")
}

fn configured() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    assert_eq!(run(&mut plane, SsoStep::Configure(Box::default())), "ok");
    assert_eq!(run(&mut plane, SsoStep::Map(mapping("g", Role::Operator))), "ok");
    plane
}

fn sign_in(plane: &mut TestControlPlane, subject: u64) -> &'static str {
    sign_in_as(plane, subject, mapping("g", Role::Operator))
}

fn sign_in_as(plane: &mut TestControlPlane, subject: u64, mapping: SsoMapping) -> &'static str {
    let session = SsoSession {
        cookie: Fingerprint::of(&plane.revision.0.to_be_bytes()),
        person: SsoPerson { subject: subject.to_string(), name: "p".to_owned() },
        mapping,
        used: plane.time,
        not_after: plane.time.plus(DAY),
    };
    run(plane, SsoStep::SignIn(session.into(), SsoProvider::default().fingerprint()))
}

fn sessions(plane: &TestControlPlane) -> Vec<SsoSession> {
    query::sso_sessions(&plane.store, None).expect("reads")
}

#[test]
fn sessions_are_limited_and_only_activity_keeps_them() {
    let mut plane = configured();
    for _ in 0..=SSO_SESSIONS_PER_PERSON_MAX {
        assert_eq!(sign_in(&mut plane, 0), "ok");
    }
    assert_eq!(sessions(&plane).len(), SSO_SESSIONS_PER_PERSON_MAX);
    let start = plane.time;
    for subject in SSO_SESSIONS_PER_PERSON_MAX as u64..=SSO_SESSIONS_MAX {
        plane.time = start;
        assert_eq!(sign_in(&mut plane, subject), if subject < SSO_SESSIONS_MAX { "ok" } else { "limit" });
    }
    // The second use comes too late.
    for session in &sessions(&plane)[..2] {
        plane.time = plane.time.plus(IDLE_TIMEOUT_MS * 2 / 3);
        assert_eq!(run(&mut plane, SsoStep::Use(session.cookie)), "ok");
    }
    assert_eq!((sign_in(&mut plane, 1), sessions(&plane).len()), ("ok", 2));
}

#[test]
fn a_tenant_that_fills_the_limit_blocks_only_itself() {
    let mut plane = configured();
    let own = SsoMapping { tenant: Some(TenantName::default()), ..mapping("t", Role::Auditor) };
    assert_eq!(run(&mut plane, SsoStep::Map(own.clone())), "ok");
    assert_eq!([sign_in(&mut plane, 0), sign_in_as(&mut plane, 1, own.clone())], ["ok", "ok"]);
    let later = plane.time.plus(1);
    for subject in 2..SSO_SESSIONS_MAX {
        plane.time = later;
        assert_eq!(sign_in_as(&mut plane, subject, own.clone()), "ok");
    }
    assert_eq!([sign_in(&mut plane, 0), sign_in_as(&mut plane, 1, own)], ["ok", "limit"]);
    let left = sessions(&plane);
    let count = |subject: &str| left.iter().filter(|one| one.person.subject == subject).count();
    assert_eq!((left.len() as u64, count("0"), count("1")), (SSO_SESSIONS_MAX, 2, 0));
}

#[test]
fn mappings_are_limited_and_keep_their_role_and_issuer() {
    let mut plane = configured();
    let other = SsoProvider { issuer: "other".to_owned(), ..SsoProvider::default() };
    assert_eq!(run(&mut plane, SsoStep::Configure(other.into())), "exists");
    let mut map = |group: &str| run(&mut plane, SsoStep::Map(mapping(group, Role::Auditor)));
    assert_eq!([map("g"), map(&"x".repeat(SSO_TEXT_BYTES_MAX + 1))], ["failed_precondition", "invalid"]);
    for number in 1..=SSO_MAPPINGS_MAX {
        assert_eq!(map(&number.to_string()), if number < SSO_MAPPINGS_MAX { "ok" } else { "limit" });
    }
    assert_eq!(map("1"), "ok");
}

#[test]
fn a_withdrawal_ends_sessions_and_the_sign_ins_in_progress() {
    let other = SsoProvider { groups_claim: "other".to_owned(), ..SsoProvider::default() };
    for step in [SsoStep::Unmap(None, "g".to_owned()), SsoStep::Remove, SsoStep::Configure(other.into())] {
        let mut plane = configured();
        assert_eq!(
            [sign_in(&mut plane, 1), run(&mut plane, step), sign_in(&mut plane, 1)],
            ["ok", "ok", "failed_precondition"]
        );
        assert!(sessions(&plane).is_empty());
    }
}

#[test]
fn the_highest_role_counts_and_a_cluster_wide_one_covers_the_tenants() {
    let mut plane = configured();
    for (group, role) in [("a", Role::Auditor), ("b", Role::Operator), ("c", Role::Administrator)] {
        let own = SsoMapping { tenant: Some(TenantName::default()), ..mapping(group, role) };
        assert_eq!(run(&mut plane, SsoStep::Map(own)), "ok");
    }
    for (groups, expected) in [("G", ""), ("ab", "b"), ("abg", "g"), ("bcg", "cg")] {
        let roles =
            query::sso_roles(&plane.store, &groups.chars().map(String::from).collect()).expect("reads");
        assert_eq!(roles.into_iter().map(|one| one.group).collect::<String>(), expected);
    }
}
