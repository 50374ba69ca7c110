//! The denials of JWTs that a broker node reports after a forced recovery.

use revoq_state::recovery::reports;

use super::*;
use crate::epochs::{force, report};

#[test]
fn reported_denials_outlast_a_key_fetch_and_a_reactivation_of_the_device() {
    type Deny = fn(&mut TestControlPlane) -> Result<Outcome, Refusal>;
    let denials: [Deny; 5] = [
        |lost| run(lost, revoke("1")),
        |lost| run(lost, change(Transition::Suspend)),
        |lost| run(lost, JwtStep::RemoveKey { thumbprint: secret_key(SECRET).thumbprint() }),
        |lost| run(lost, configure(JwtIssuerConfig { audiences: vec!["other".to_owned()], ..config() })),
        |lost| lost.transition(device("pump"), Transition::Delete),
    ];
    for (number, deny) in denials.into_iter().enumerate() {
        let mut lost = migrated(plane());
        let token = token(&json!({}));
        lost.run(create_device("default", "pump", &[("site", "north")])).expect("creates");
        let mut survivor = crate::replay::copy(&lost);
        deny(&mut lost).expect("denies");
        force(&mut survivor);
        assert_result(&survivor, &token, "OK");
        report(&mut survivor, &lost.view, &reports::ChangesSinceRecovery::default());
        let keys = vec![secret_key(SECRET), secret_key(&[7; 32])];
        run(&mut survivor, JwtStep::Fetched { keys, expected: None }).expect("fetches");
        for transition in [Transition::Suspend, Transition::Reactivate] {
            survivor.transition(device("pump"), transition).expect("changes");
        }
        let label =
            Selector::Label { tenant: TenantName::default(), key: name("site"), value: name("north") };
        survivor.transition(label, Transition::Reactivate).expect("selects the device's JWTs");
        assert!(evaluate(&survivor, &token).is_err(), "denial {number} was lifted");
    }
}

#[test]
fn an_audit_replay_has_no_header_and_keeps_the_stored_one_only_for_its_origin() {
    let set = |url: &str, header: u8| {
        let jwks_url = Some(url.to_owned());
        let sealed_authorization = Some(vec![header].into());
        configure(JwtIssuerConfig { jwks_url, sealed_authorization, ..config() })
    };
    for (url, expected) in
        [("https://first.example/moved", Some(vec![7])), ("https://second.example/keys", None)]
    {
        let mut lost = migrated(plane());
        run(&mut lost, set("https://first.example/keys", 7)).expect("changes");
        let mut restored = crate::replay::restore(&crate::replay::copy(&lost));
        run(&mut lost, set(url, 8)).expect("changes");
        assert_eq!(crate::replay::replay(&mut restored, &lost), ["jwt-issuer default/idp"]);
        let config = query::jwt::all_issuers(&restored.store).expect("reads").remove(0).config;
        assert_eq!(config.jwks_url.as_deref(), Some(url));
        assert_eq!(config.sealed_authorization.as_deref(), expected.as_ref());
    }
}
