//! The validation of JWTs, and what the model test omits: secrets, limits, pruning and persistent sessions.

mod bounds;
mod history;
mod recovery;
mod variants;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proptest::prelude::*;
use revoq_credentials::limits::*;
use revoq_credentials::login::jwt::*;
use revoq_credentials::*;
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealingKeyId};
use revoq_state::logins::*;
use revoq_state::query::jwt::JwtRejection;
use revoq_state::recovery::replay;
use revoq_state::*;
use serde_json::{Value, json};

use crate::renewal::migrate;
use crate::support::*;

const SECRET: &[u8; 32] = b"a secret of thirty-two bytes ...";
const NOW: u64 = START.0 / 1_000;

fn config() -> JwtIssuerConfig {
    JwtIssuerConfig {
        issuer: "provider".to_owned(),
        audiences: vec!["mqtt".to_owned()],
        algorithms: vec![JwtAlgorithm::Hs256, JwtAlgorithm::EdDsa],
        device_claim: "sub".to_owned(),
        create_devices: true,
        jwks_url: None,
        refresh_ms: None,
        ca_certificates: None,
        variant: None,
        sealed_authorization: None,
    }
}

/// Sealing is the identity function in these tests.
fn secret_key(secret: &[u8]) -> JwtKey {
    let material = JwtKeyMaterial::Secret { digest: Fingerprint::of(secret), sealed: secret.to_vec() };
    JwtKey { id: None, algorithm: None, material }
}

fn run(plane: &mut TestControlPlane, step: JwtStep) -> Result<Outcome, Refusal> {
    plane.run(step.on(&TenantName::default(), &name("idp")))
}

fn set_keys(keys: Vec<JwtKey>) -> JwtStep {
    JwtStep::Update { config: config(), keys: Some(keys), expected: None }
}

fn configure(config: JwtIssuerConfig) -> JwtStep {
    JwtStep::Update { config, keys: None, expected: None }
}

fn revoke(id: &str) -> JwtStep {
    JwtStep::RevokeId { id: id.to_owned(), reason: RevocationReason::Unspecified, comment: String::new() }
}

fn change(transition: Transition) -> JwtStep {
    JwtStep::Transition { transition, comment: String::new() }
}

fn create() -> JwtStep {
    JwtStep::Create { config: config(), keys: vec![secret_key(SECRET)] }
}

fn plane() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    run(&mut plane, create()).expect("creates the issuer");
    plane
}

fn migrated(mut plane: TestControlPlane) -> TestControlPlane {
    plane.run_unchecked(Operation::Repair {}).expect("repairs");
    migrate(&mut plane);
    plane
}

/// Signs valid claims with `changes`, in which `null` removes a claim.
fn sign(header: &Value, changes: &Value) -> String {
    let mut claims = json!({"iss": "provider", "aud": "mqtt", "sub": "pump", "jti": "1", "exp": 2 * NOW});
    let all = claims.as_object_mut().expect("an object");
    all.extend(changes.as_object().cloned().expect("an object"));
    all.retain(|_, value| !value.is_null());
    let signed = [header, &claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    with_signature(&signed, hmac::HMAC_SHA256, SECRET)
}

fn with_signature(signed: &str, algorithm: hmac::Algorithm, secret: &[u8]) -> String {
    let signature = hmac::sign(&hmac::Key::new(algorithm, secret), signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn token(changes: &Value) -> String {
    sign(&json!({"alg": "HS256"}), changes)
}

fn evaluate(plane: &TestControlPlane, token: impl AsRef<[u8]>) -> Result<VerifiedJwt, JwtRejection> {
    let open = |sealed: &[u8]| Some(SealingKeyId::split(sealed).1.to_vec());
    query::jwt::evaluate(&plane.store, &TenantName::default(), token.as_ref(), plane.time, &open)
        .expect("reads")
}

fn session(plane: &TestControlPlane, token: &str) -> Principal {
    Principal { secret: Some((&evaluate(plane, token).expect("accepted")).into()), ..anonymous("default") }
}

#[track_caller]
fn assert_result(plane: &TestControlPlane, token: &str, expected: &str) {
    let result = evaluate(plane, token).map_or_else(|why| why.to_string(), |_| "OK".to_owned());
    assert!(result.contains(expected), "{token}: expected `{expected}`, got `{result}`");
}

#[test]
fn claims_are_validated() {
    let plane = plane();
    for (changes, expected) in [
        (json!({"exp": NOW + 1}), "OK"),
        (json!({"exp": NOW as f64 + 0.5}), "OK"),
        (json!({"exp": NOW}), "expired"),
        (json!({"exp": null}), "`exp`"),
        (json!({"exp": "9999999999"}), "`exp`"),
        (json!({"exp": -1}), "`exp`"),
        (json!({"nbf": NOW + 10, "iat": NOW + 10}), "OK"),
        (json!({"nbf": NOW + 11}), "not valid yet"),
        (json!({"iat": NOW + 11}), "not valid yet"),
        (json!({"nbf": "soon"}), "`nbf`"),
        (json!({"aud": ["web", "mqtt"]}), "OK"),
        (json!({"aud": "MQTT"}), "audience"),
        (json!({"aud": null}), "audience"),
        (json!({"iss": "provider/"}), "no JWT issuer"),
        (json!({"iss": null}), "no JWT issuer"),
        (json!({"sub": null}), "`sub`"),
        (json!({"sub": "a/#"}), "`sub`"),
        (json!({"sub": "Kiosk \u{e9}"}), "OK"),
        (json!({"sub": "Kiosk "}), "NFC"),
        (json!({"sub": "\u{a0}Kiosk"}), "NFC"),
        (json!({"sub": "\u{212a}iosk"}), "NFC"),
        (json!({"sub": "Kiosk e\u{301}"}), "NFC"),
        (json!({"aud": ["mqtt", 1]}), "audience"),
        (json!({"aud": []}), "audience"),
        (json!({"exp": 1e300}), "`exp`"),
        (json!({"jti": 1}), "`jti` must be a string of at most"),
        (json!({"jti": "j".repeat(JWT_TEXT_BYTES_MAX)}), "OK"),
        (json!({"jti": "j".repeat(JWT_TEXT_BYTES_MAX + 1)}), "`jti`"),
    ] {
        assert_result(&plane, &token(&changes), expected);
    }
    let largest = format!("{:JWT_BYTES_MAX$}", token(&json!({})) + "\r\n");
    assert!(UnverifiedJwt::is_plausible(largest.as_bytes()));
    assert_result(&plane, &largest, "OK");
    assert_result(&plane, &(largest + " "), "jwt_bytes_max");
}

#[test]
fn the_device_claim_may_be_nested_or_a_url() {
    let mut plane = plane();
    let token = token(&json!({"a": {"b": "valve"}, "https://a.example/b": "fan"}));
    for (claim, device) in [("/a/b", "valve"), ("https://a.example/b", "fan")] {
        run(&mut plane, configure(JwtIssuerConfig { device_claim: claim.to_owned(), ..config() }))
            .expect("sets");
        assert_eq!(evaluate(&plane, &token).expect("accepted").device.as_str(), device);
    }
}

#[test]
fn an_address_or_phone_number_that_is_marked_unverified_names_no_device() {
    let mut plane = plane();
    for claim in ["email", "/email", "phone_number", "https://a.example/email"] {
        run(&mut plane, configure(JwtIssuerConfig { device_claim: claim.to_owned(), ..config() }))
            .expect("sets");
        let name = claim.trim_start_matches('/');
        let with_flag = |flag: Value| token(&json!({name: "valve", format!("{name}_verified"): flag}));
        for flag in [json!(true), json!("true"), Value::Null] {
            assert_result(&plane, &with_flag(flag), "OK");
        }
        for flag in [json!(false), json!("false")] {
            assert_result(&plane, &with_flag(flag), &format!("`{claim}_verified` is false"));
        }
    }
    run(&mut plane, configure(config())).expect("sets");
    assert_result(&plane, &token(&json!({"email": "valve", "email_verified": false})), "OK");
}

#[test]
fn the_header_cannot_choose_how_a_key_is_used() {
    let mut plane = plane();
    for (header, expected) in [
        (json!({"alg": "none"}), "algorithm"),
        (json!({}), "algorithm"),
        (json!({"alg": "HS512"}), "algorithm"),
        (json!({"alg": "EdDSA"}), "key is unknown"),
        (json!({"alg": "HS256", "crit": ["b64"]}), "critical"),
        (json!({"alg": "HS256", "crit": []}), "critical"),
        (json!({"alg": "hs256"}), "algorithm"),
        (json!({"alg": "HS256", "kid": 1}), "`kid`"),
        (json!({"alg": "HS256", "cty": "JWT"}), "`cty`"),
        (json!({"alg": "HS256", "enc": "A128GCM"}), "`enc`"),
        (json!({"alg": "HS256", "zip": "DEF"}), "`zip`"),
        (json!({"alg": "HS256", "b64": false}), "`b64`"),
        (json!({"alg": "HS256", "typ": "at+jwt", "cty": "json", "unknown": 1}), "OK"),
    ] {
        assert_result(&plane, &sign(&header, &json!({})), expected);
    }
    let public = JwtKey { id: None, algorithm: None, material: JwtKeyMaterial::Ed25519(SECRET.to_vec()) };
    run(&mut plane, set_keys(vec![public])).expect("sets");
    assert_result(&plane, &token(&json!({})), "key is unknown");
}

#[test]
fn the_serialization_is_strict_and_the_last_duplicate_counts() {
    let plane = plane();
    let valid = token(&json!({}));
    let claims = valid.split('.').nth(1).expect("three parts");
    let encode = |text: &[u8]| URL_SAFE_NO_PAD.encode(text);
    let header = encode(br#"{"alg": "HS256"}"#);
    for (signed, expected) in [
        (format!("{header}.{claims}"), "OK"),
        (format!("{header}==.{claims}"), "not a signed JWT"),
        (format!("{header}.\n{claims}"), "not a signed JWT"),
        (format!("{header}...{claims}"), "not a signed JWT"),
        (format!("{header}.{}", encode(valid.as_bytes())), "not a signed JWT"),
        (format!("{header}.{}", encode(b"{\"iss\":\"\xff\"}")), "not a signed JWT"),
        (format!("{header}.{}", encode(br#"{"iss":"provider","iss":"other"}"#)), "no JWT issuer"),
        (format!("{}.{claims}", encode(br#"{"alg":"HS256","alg":"none"}"#)), "algorithm"),
    ] {
        assert_result(&plane, &with_signature(&signed, hmac::HMAC_SHA256, SECRET), expected);
    }
    assert_result(&plane, &format!("{valid}="), "signature is invalid");
}

#[test]
fn a_secret_must_be_as_long_as_the_hash() {
    let mut plane = plane();
    for (alg, algorithm, least) in [("HS384", hmac::HMAC_SHA384, 48), ("HS512", hmac::HMAC_SHA512, 64)] {
        for (secret, expected) in [(vec![7; least - 1], "needs a secret"), (vec![7; least], "OK")] {
            let config = JwtIssuerConfig { algorithms: vec![name(alg)], ..config() };
            let keys = Some(vec![secret_key(&secret)]);
            run(&mut plane, JwtStep::Update { config, keys, expected: None }).expect("sets");
            let token = sign(&json!({"alg": alg}), &json!({}));
            let signed = token.rsplit_once('.').expect("three parts").0;
            assert_result(&plane, &with_signature(signed, algorithm, &secret), expected);
        }
    }
}

proptest! {
    #[test]
    fn a_damaged_jwt_is_rejected(at: prop::sample::Index, flipped in 1..=u8::MAX) {
        let plane = plane();
        let mut token = token(&json!({})).into_bytes();
        let at = at.index(token.len());
        prop_assert!(evaluate(&plane, &token[..at]).is_err());
        token[at] ^= flipped;
        prop_assert!(evaluate(&plane, &token).is_err());
    }
}

#[test]
fn only_permanent_denials_end_the_persistent_session() {
    for (step, cause, ends) in [
        (change(Transition::Suspend), RejectionCause::JwtIssuer(State::Suspended), false),
        (set_keys(vec![secret_key(b"other")]), RejectionCause::JwtWithdrawn, false),
        (
            configure(JwtIssuerConfig { issuer: "new".to_owned(), ..config() }),
            RejectionCause::JwtWithdrawn,
            false,
        ),
        (change(Transition::Delete), RejectionCause::JwtIssuer(State::Deleted), true),
        (revoke("1"), RejectionCause::Jwt(State::Revoked), true),
    ] {
        let mut plane = plane();
        let session = session(&plane, &token(&json!({})));
        run(&mut plane, step).expect("applies");
        assert!(plane.event.as_ref().is_some_and(Event::is_awaited));
        assert_eq!(query::audit_target(&plane.last_entry()).tenant, Some(TenantName::default()));
        assert_eq!(plane.view.verdict(&session, START), AdmissionVerdict::Deny(cause));
        assert_eq!(plane.view.ends_session(&session), ends, "{cause}");
    }
}

#[test]
fn a_revocation_outlives_its_denial_and_its_issuer() {
    let mut plane = plane();
    let token = token(&json!({"jti": null}));
    let session = session(&plane, &token);
    run(&mut plane, revoke(&session.jwt().expect("a JWT").id)).expect("revokes");
    run(&mut plane, change(Transition::Delete)).expect("deletes");
    plane.time = START.plus(JWT_CONNECTION_MS_MAX + DENIED_AFTER_EXPIRY_MS + 1);
    run(&mut plane, create()).expect("creates");
    assert_eq!(plane.view.denied_len(), 0);
    assert_eq!(plane.view.verdict(&session, START), AdmissionVerdict::Deny(RejectionCause::TokenExpired));
    assert_result(&plane, &token, "JWT revoked");
}

#[test]
fn a_deleted_device_needs_an_administrator_and_a_new_jwt() {
    let mut plane = plane();
    run(&mut plane, JwtStep::FirstUse { device: name("pump") }).expect("creates the device");
    plane.transition(device("pump"), Transition::Delete).expect("deletes");
    plane.time = START.plus(60_000);
    assert_result(&plane, &token(&json!({"iat": NOW + 11})), "does not exist");
    run(&mut plane, JwtStep::FirstUse { device: name("pump") }).expect_err("the device was deleted");
    plane.run(create_device("default", "pump", &[])).expect("creates");
    for (issued, expected) in [(None, "deleted"), (Some(NOW + 10), "deleted"), (Some(NOW + 11), "OK")] {
        assert_result(&plane, &token(&json!({"iat": issued})), expected);
    }
}

#[test]
fn a_replay_removes_a_replaced_secret_without_knowing_the_new_one() {
    let new = b"the next secret";
    for (mut keys, expected) in [(vec![], "key is unknown"), (vec![secret_key(SECRET)], "OK")] {
        let mut lost = plane();
        let mut restored = plane();
        keys.push(secret_key(new));
        run(&mut lost, set_keys(keys)).expect("sets");
        let record = lost.last_entry().record.expect("a record");
        assert!(!record.windows(6).any(|bytes| bytes == b"secret"));
        let action = replay::action_for(&lost.last_entry()).expect("the record is intact");
        assert!(action.is_lost);
        restored.run(action.operation.expect("an operation")).expect("replays");
        assert_result(&restored, &token(&json!({})), expected);
    }
}

#[test]
fn a_key_rotation_reseals_secrets() {
    let mut plane = plane();
    let before = evaluate(&plane, token(&json!({})));
    let rotate = |plane: &mut TestControlPlane, step| {
        plane.run_unchecked(Operation::RotateKey { step }).expect("applies")
    };
    let key = SealingKeyId(rotate(&mut plane, KeyRotationStep::Begin).revision.0);
    let ticket_keys = SealedTicketKeys(key.label(vec![1]));
    rotate(&mut plane, KeyRotationStep::Activate { ticket_keys, cluster_authority: vec![9] });
    run(&mut plane, set_keys(vec![secret_key(SECRET)])).expect_err("sealed with the previous key");
    let values = plan::values_to_reseal(&plane.store).expect("reads");
    assert!(values.iter().any(|value| value.sealed == SECRET));
    let values = values.into_iter().map(|value| (value.clone(), key.label(value.sealed).into()));
    rotate(&mut plane, KeyRotationStep::Reseal(values.collect()));
    assert_eq!(plan::values_to_reseal(&plane.store).expect("reads"), []);
    assert_eq!(evaluate(&plane, token(&json!({}))), before);
}

#[test]
fn conflicting_changes_are_refused() {
    let mut plane = plane();
    let expected = Some(plane.revision);
    plane.run(create().on(&TenantName::default(), &name("second"))).expect_err("the same `iss`");
    run(&mut plane, JwtStep::RemoveKey { thumbprint: secret_key(SECRET).thumbprint() }).expect("removes");
    run(&mut plane, set_keys(vec![secret_key(SECRET)])).expect_err("the key was removed");
    run(&mut plane, JwtStep::Fetched { keys: Vec::new(), expected }).expect_err("the fetch is outdated");
}

#[test]
fn issuers_are_limited() {
    let mut plane = plane();
    for excess in 0..2 {
        let keys = (0..JWT_KEYS_MAX + excess).map(|key| secret_key(&key.to_be_bytes())).collect();
        assert_eq!(run(&mut plane, set_keys(keys)).is_ok(), excess == 0);
        let audiences = (0..JWT_AUDIENCES_MAX + excess).map(|audience| audience.to_string()).collect();
        assert_eq!(
            run(&mut plane, configure(JwtIssuerConfig { audiences, ..config() })).is_ok(),
            excess == 0
        );
    }
    for number in 1..=JWT_ISSUERS_PER_TENANT_MAX {
        let config = JwtIssuerConfig { issuer: number.to_string(), ..config() };
        let create = JwtStep::Create { config, keys: Vec::new() }
            .on(&TenantName::default(), &name(&number.to_string()));
        assert_eq!(plane.run(create).is_ok(), number < JWT_ISSUERS_PER_TENANT_MAX);
    }
    for number in 0..=JWT_REMOVED_KEYS_MAX {
        let key = secret_key(&number.to_be_bytes());
        let remove = JwtStep::RemoveKey { thumbprint: key.thumbprint() };
        run(&mut plane, set_keys(vec![key])).expect("sets");
        assert_eq!(run(&mut plane, remove).is_ok(), number < JWT_REMOVED_KEYS_MAX);
    }
}

#[test]
fn deleting_a_tenant_removes_its_rows() {
    let mut plane = migrated(TestControlPlane::new());
    let tenant = name::<TenantName>("acme");
    plane.run(Operation::CreateTenant { name: tenant.clone() }).expect("creates");
    for step in [create(), revoke("1"), JwtStep::FirstUse { device: name("pump") }] {
        plane.run(step.on(&tenant, &name("idp"))).expect("applies");
    }
    for selector in
        [Selector::Device { tenant: tenant.clone(), name: name("pump") }, Selector::Tenant(tenant)]
    {
        plane.transition(selector, Transition::Delete).expect("deletes");
    }
    assert!(plane.store.rows().all(|(key, _)| !key.starts_with(b"j")));
}

#[test]
fn a_slow_fetch_or_login_cannot_undo_a_later_command() {
    let refresh = |secret: &[u8], expected| JwtStep::Fetched { keys: vec![secret_key(secret)], expected };
    let tenant = TenantName::default();
    let idp = name("idp");
    let stored = |plane: &TestControlPlane| {
        query::jwt::issuer(&plane.store, &tenant, &idp).expect("reads").expect("exists")
    };
    let mut plane = migrated(plane());
    for later in [refresh(SECRET, None), configure(config()), change(Transition::Suspend)] {
        let expected = Some(stored(&plane).revision);
        plane.run_unchecked(later.on(&tenant, &idp)).expect("applies");
        let result = stored(&plane);
        run(&mut plane, refresh(b"dropped since", expected)).expect_err("the fetch is outdated");
        let failure = JwtStep::FetchFailed { problem: "timeout".to_owned(), expected };
        plane.run_unchecked(failure.on(&tenant, &idp)).expect("is ignored");
        assert_eq!(stored(&plane), result);
        plane.run_unchecked(refresh(SECRET, expected).on(&tenant, &idp)).expect("equal keys do not conflict");
    }
    run(&mut plane, JwtStep::FirstUse { device: name("pump") }).expect_err("the issuer is suspended");
}
