//! The size of a tenant's revocations, and their removal with the tenant.

use super::*;

fn count(plane: &TestControlPlane, table: &[u8]) -> usize {
    plane.store.rows().filter(|(key, _)| key.starts_with(table)).count()
}

/// Revokes an ID without updating the view, which would be slow for so many.
fn revoke_in_store(plane: &mut TestControlPlane, tenant: &TenantName, id: &str) {
    plane.revision.0 += 1;
    let command = Command::new("alice", plane.time, revoke(id).on(tenant, &name("idp")));
    let applied = apply(&plane.store, plane.revision, &command).expect("reads");
    applied.result.expect("a revocation is never refused");
    plane.store.commit(&applied.writes);
}

#[test]
fn a_revocation_beyond_the_list_cuts_sessions_and_is_permanent() {
    let mut plane = migrated(plane());
    let tenant = TenantName::default();
    let long_id = |number: u64| format!("{number:0JWT_TEXT_BYTES_MAX$}");
    let total = JWT_REVOKED_BYTES_MAX / JWT_TEXT_BYTES_MAX as u64;
    (0..total).for_each(|number| revoke_in_store(&mut plane, &tenant, &long_id(number)));
    assert!(query::jwt::is_revocation_list_full(&plane.store, &tenant).expect("reads"));
    let listed = count(&plane, b"jr");
    let session = session(&plane, &token(&json!({})));
    let commit = |plane: &mut TestControlPlane, step: JwtStep| {
        plane.run_unchecked(step.on(&tenant, &name("idp"))).expect("applies").changed
    };
    assert_eq!([commit(&mut plane, revoke("1")), commit(&mut plane, revoke("1"))], [1, 0]);
    assert_eq!(count(&plane, b"jr"), listed);
    assert!(plane.view.ends_session(&session));

    commit(&mut plane, change(Transition::Delete));
    plane.time = START.plus(JWT_CONNECTION_MS_MAX + DENIED_AFTER_EXPIRY_MS + 1);
    commit(&mut plane, create());
    while query::counts(&plane.store).expect("reads").denied > 0 {
        commit(&mut plane, configure(config()));
    }
    for id in (0..total).step_by(50).map(long_id).chain(["1".to_owned()]) {
        assert_result(&plane, &token(&json!({"jti": id, "iat": plane.time.0 / 1_000})), "JWT revoked");
        assert_result(&plane, &token(&json!({"jti": format!("x{}", &id[1..])})), "OK");
    }
}

#[test]
fn the_repair_removes_the_remaining_rows_of_a_deleted_tenant() {
    let tenant = name::<TenantName>("acme");
    for (mut plane, rows) in [(migrated(TestControlPlane::new()), 3_500), (TestControlPlane::new(), 100_001)]
    {
        plane.run(Operation::CreateTenant { name: tenant.clone() }).expect("creates");
        plane.run(create().on(&tenant, &name("idp"))).expect("creates");
        (0..rows).for_each(|id: u32| revoke_in_store(&mut plane, &tenant, &id.to_string()));
        let selector = Selector::Tenant(tenant.clone());
        let transition = Transition::Delete;
        plane.run_unchecked(change_state(selector, transition)).expect("deletes");
        assert!(count(&plane, b"jr") > 0);
        let mut plane = migrated(plane);
        while query::needs_repair(&plane.store, plane.time).expect("reads") {
            plane.run_unchecked(Operation::Repair {}).expect("repairs");
        }
        assert_eq!(count(&plane, b"j"), 0);
    }
}

#[test]
fn a_token_reads_the_same_rows_however_many_ids_are_revoked() {
    let [few, many] = [100, 1_000].map(|count| {
        let mut plane = migrated(plane());
        let tenant = TenantName::default();
        (0..count).for_each(|id: u32| revoke_in_store(&mut plane, &tenant, &format!("other-{id}")));
        let open = |sealed: &[u8]| Some(SealingKeyId::split(sealed).1.to_vec());
        crate::costs::rows_read(&plane, |reader| {
            let verdict =
                query::jwt::evaluate(reader, &tenant, token(&json!({})).as_bytes(), plane.time, &open);
            verdict.expect("reads").expect("accepted");
        })
    });
    assert_eq!(few, many);
}

#[test]
fn a_token_reads_each_issuer_once_and_tries_each_key_of_its_own_once() {
    let [few, many] = [1, 10].map(|count: u8| {
        let mut plane = TestControlPlane::new();
        let tenant = TenantName::default();
        let keys = Vec::from_iter((0..3 * count).map(|number| secret_key(&[number; 32])));
        for number in 0..count {
            let issuer = if number == 0 { config().issuer } else { format!("other-{number}") };
            let create =
                JwtStep::Create { config: JwtIssuerConfig { issuer, ..config() }, keys: keys.clone() };
            plane.run_unchecked(create.on(&tenant, &name(&format!("idp-{number}")))).expect("creates");
        }
        let opened = std::cell::Cell::new(0);
        let open = |sealed: &[u8]| {
            opened.update(|count| count + 1);
            Some(SealingKeyId::split(sealed).1.to_vec())
        };
        let rows = crate::costs::rows_read(&plane, |reader| {
            let verdict =
                query::jwt::evaluate(reader, &tenant, token(&json!({})).as_bytes(), plane.time, &open);
            verdict.expect("reads").expect_err("no key matches");
        });
        (rows, opened.get())
    });
    assert!(many.0 <= few.0 + 9 && many.1 <= 30, "{few:?} and {many:?}");
}

#[test]
fn a_change_of_keys_reads_the_same_rows_however_many_keys_are_known_and_removed() {
    let [few, many] = [20, 200].map(|count: u8| {
        let mut plane = migrated(plane());
        let on_issuer = |step: JwtStep| step.on(&TenantName::default(), &name("idp"));
        let key = |number| secret_key(&[number; 32]);
        let replace = |number| {
            on_issuer(JwtStep::Update { config: config(), keys: Some(vec![key(number)]), expected: None })
        };
        for number in 0..count {
            plane.run_unchecked(replace(number)).expect("replaces");
            plane
                .run_unchecked(on_issuer(JwtStep::RemoveKey { thumbprint: key(number).thumbprint() }))
                .expect("removes");
        }
        crate::costs::cost(&plane, replace(count))
    });
    assert_eq!(few, many);
}
