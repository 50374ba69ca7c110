//! The checks of provider metadata and of claims.

use revoq_credentials::Millis;
use revoq_state::sso::SSO_NAME_BYTES_MAX;
use serde_json::{Value, json};

use super::*;

const ISSUER: &str = "https://sso.example";

fn provider() -> SsoProvider {
    let [issuer, client_id, groups_claim, name_claim] =
        [ISSUER, "c", "/realm/roles", "email"].map(String::from);
    SsoProvider { issuer, client_id, groups_claim, name_claim, ..SsoProvider::default() }
}

#[test]
fn an_id_token_needs_every_claim() {
    let check = |name: &str, value: Value| {
        let mut token = json!({"iss": ISSUER, "aud": "c", "nonce": "n", "sub": "1", "iat": 160, "exp": 101});
        token[name] = value;
        claims::check(&token, &provider(), "n", Millis(100_000)).map_err(|error| error.to_string())
    };
    assert_eq!(check("aud", json!(["c"])), Ok(()));
    assert!(check("aud", json!(["c", "d"])).expect_err("no authorized party").contains("`azp`"));
    let wrong = json!({"iss": "https://sso.example/", "aud": "d", "azp": "d", "nonce": "m", "sub": 1, "iat": 161, "nbf": 161, "exp": 100});
    for (name, value) in wrong.as_object().expect("an object") {
        for value in [value.clone(), Value::Null] {
            assert!(check(name, value).expect_err(name).contains(&format!("`{name}`")), "{name}");
        }
    }
}

#[test]
fn the_name_is_a_verified_address_or_the_subject() {
    let token = json!({"sub": "1", "realm": {"roles": "a b"}});
    let longest = "x".repeat(SSO_NAME_BYTES_MAX);
    for (userinfo, expected) in [
        (Value::Null, Some("subject 1")),
        (json!({"sub": "1", "email": "ö@x", "realm": {"roles": ["other"]}}), Some("subject 1 (ö@x)")),
        (json!({"sub": "1", "email": "ö@x", "email_verified": false}), Some("subject 1 (ö@x)")),
        (json!({"sub": "1", "email": "ö@x", "email_verified": "true"}), Some("ö@x")),
        (json!({"sub": "1", "email": "subject 2", "email_verified": true}), Some("subject 1 (subject 2)")),
        (json!({"sub": "1", "email": longest, "email_verified": true}), Some(longest.as_str())),
        (json!({"sub": "1", "email": format!("{longest}x"), "email_verified": true}), None),
        (json!({"sub": "1", "email": "a\nb"}), None),
        (json!({"sub": "2"}), None),
    ] {
        let found = claims::person(&token, &userinfo, &provider()).ok();
        assert_eq!(found.as_ref().map(|(person, _)| person.name.as_str()), expected, "{userinfo}");
        assert!(found.is_none_or(|(_, groups)| Vec::from_iter(groups) == ["a b"]));
    }
}

#[test]
fn a_verified_address_vouches_for_no_other_name() {
    let token = json!({"sub": "1", "email": "ada@x", "nickname": "ada@x"});
    let userinfo = json!({"sub": "1", "email": "eve@x", "email_verified": true});
    for name_claim in ["email", "/email", "nickname"].map(String::from) {
        let (person, _) =
            claims::person(&token, &userinfo, &SsoProvider { name_claim, ..provider() }).expect("valid");
        assert_eq!(person.name, "subject 1 (ada@x)");
        assert!(person.is_called("1") && person.is_called("Ada@x") && !person.is_called("ada"));
    }
}

#[test]
fn an_address_or_phone_number_is_a_group_only_if_it_is_verified() {
    for claim in ["email", "/email", "phone_number"] {
        let provider =
            SsoProvider { groups_claim: claim.to_owned(), name_claim: "sub".to_owned(), ..provider() };
        let name = claim.trim_start_matches('/');
        let claims =
            |value: &str, flag: Value| json!({"sub": "1", name: value, format!("{name}_verified"): flag});
        let groups = |token: &Value, userinfo: Value| {
            Vec::from_iter(claims::person(token, &userinfo, &provider).expect("valid").1)
        };
        for token in [json!(true), json!("true")].map(|flag| claims("ada", flag)) {
            assert!(claims::is_complete(&token, &provider));
            assert_eq!(groups(&token, Value::Null), ["ada"]);
        }
        for token in [json!(false), json!("false"), Value::Null].map(|flag| claims("ada", flag)) {
            assert!(!claims::is_complete(&token, &provider));
            assert!(groups(&token, Value::Null).is_empty() && groups(&token, token.clone()).is_empty());
            assert_eq!(groups(&token, claims("eve", json!(true))), ["eve"]);
        }
    }
}

#[test]
fn metadata_must_name_the_issuer_and_use_https() {
    let apply = |name: &str, value: Value| {
        let mut document = json!({"issuer": ISSUER, "authorization_endpoint": ISSUER, "token_endpoint": ISSUER, "jwks_uri": ISSUER});
        document[name] = value;
        let mut provider = provider();
        discovery::apply_metadata(&mut provider, document.to_string().as_bytes()).ok().map(|()| provider)
    };
    for name in ["authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint"] {
        assert_eq!(apply(name, json!("http://sso.example")), None, "{name}");
    }
    assert_eq!(apply("issuer", json!("https://other.example")), None);
    assert!(apply("issuer", json!("https://sso.example/")).expect("valid").issuer.ends_with('/'));
    assert_eq!(
        apply("scopes_supported", json!(["groups"])).expect("valid").scopes.join(" "),
        "openid email profile groups"
    );
    assert!(
        apply("token_endpoint_auth_methods_supported", json!(["client_secret_post"]))
            .expect("valid")
            .endpoints
            .posts_secret
    );
}

#[test]
fn reading_a_response_is_linear_in_its_groups_and_in_its_error() {
    let cost = |count: usize| {
        let groups: Vec<_> = (0..count).map(|number| format!("group-{number}")).collect();
        let error = groups.join(" ");
        let token = json!({"sub": "1", "realm": {"roles": groups}});
        let used = allocation_counter::measure(|| {
            assert_eq!(claims::person(&token, &Value::Null, &provider()).expect("a person").1.len(), count);
            assert!(describe_error(&error, None).ends_with("…`"));
        });
        used.count_total
    };
    assert!(cost(10_000) <= 15 * cost(1_000));
}
