//! The move to the defaults of release 0.8.0.

use revoq_credentials::policy::built_in;
use revoq_credentials::*;
use revoq_state::query::KeptDefault;
use revoq_state::*;

use crate::support::*;

fn adopt() -> Operation {
    Operation::AdoptDefaults { initial: built_in::initial(), open: built_in::allow_all() }
}

fn attached(plane: &TestControlPlane, tenant: &str) -> Vec<String> {
    let all = query::attachments(&plane.store, &name(tenant), None).expect("reads");
    all.into_iter().map(|(_, policy)| policy.to_string()).collect()
}

#[test]
fn tenants_are_migrated_in_bounded_steps_and_none_is_closed_before_the_last() {
    let mut plane = TestControlPlane::new();
    for number in 0..150 {
        let tenant = format!("t{number}");
        plane.run_unchecked(Operation::CreateTenant { name: name(&tenant) }).expect("creates");
        plane.run_unchecked(create_device(&tenant, "d", &[])).expect("creates");
    }
    let own = Policy::parse(name("allow-all"), "allow connect").expect("a policy");
    plane
        .run(Operation::ApplyPolicy {
            tenant: name("t7"),
            policy: own.clone(),
            attachment: None,
            beside: None,
        })
        .expect("applies");
    let mut steps = 0;
    while !query::has_safe_defaults(&plane.store).expect("reads") {
        assert!(!plane.view.denies_by_default());
        assert!(query::is_connect_allowed(&plane.store, &name("t99")).expect("reads"));
        plane.run(adopt()).expect("takes a step");
        assert!(plane.changes().len() <= 300, "{}", plane.changes().len());
        steps += 1;
    }
    assert_eq!(steps, 3);
    assert!(plane.view.denies_by_default());
    assert_eq!(plane.run_unchecked(adopt()).expect("is repeatable").changed, 0);
    assert_eq!(attached(&plane, "default"), ["services", "own-topics"], "it is unused");
    assert_eq!(attached(&plane, "t99"), ["allow-all"]);
    assert_eq!(attached(&plane, "t7"), ["allow-all-2"]);
    assert_eq!(query::policy(&plane.store, &name("t7"), &own.name).expect("reads"), Some(own));

    let kept = |plane: &TestControlPlane| query::kept_defaults(&plane.store).expect("reads");
    assert_eq!(kept(&plane).iter().filter(|it| matches!(it, KeptDefault::OpenTenant(..))).count(), 150);
    let isolate = Operation::SetAttachment {
        tenant: name("t7"),
        policy: name("allow-all"),
        attachment: Attachment::Tenant,
        attached: true,
    };
    plane.run(isolate).expect("attaches");
    assert_eq!(attached(&plane, "t7"), ["allow-all"], "the first other policy replaces the built-in one");
    assert!(!kept(&plane).contains(&KeptDefault::OpenTenant(name("t7"), name("allow-all-2"))));
}
