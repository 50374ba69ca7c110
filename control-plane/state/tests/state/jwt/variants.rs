//! Audience claims and device formats.

use super::*;

const DOMAIN: &str = "spiffe://example.org";

fn with_variant(audience_claim: &str, format: &str) -> JwtIssuerConfig {
    let variant = JwtVariant { audience_claim: audience_claim.to_owned(), device_format: name(format) };
    JwtIssuerConfig { variant: Some(variant), ..config() }
}

fn plane_with(config: JwtIssuerConfig) -> TestControlPlane {
    let mut plane = plane();
    run(&mut plane, configure(config)).expect("sets");
    plane
}

fn device_of(plane: &TestControlPlane, subject: &Value) -> Option<String> {
    evaluate(plane, token(&json!({"sub": subject}))).ok().map(|jwt| jwt.device.to_string())
}

#[test]
fn another_claim_names_the_audience_but_cannot_override_aud() {
    let standard = plane();
    let cognito = plane_with(with_variant("client_id", "string"));
    for (plane, changes, expected) in [
        (&standard, json!({"aud": null, "client_id": "mqtt"}), "`aud` is missing"),
        (&cognito, json!({"aud": null, "client_id": "mqtt"}), "OK"),
        (&cognito, json!({"aud": ["web", "mqtt"], "client_id": "mqtt"}), "OK"),
        (&cognito, json!({"aud": "web", "client_id": "mqtt"}), "claim `aud`"),
        (&cognito, json!({"aud": null, "client_id": "web"}), "claim `client_id`"),
        (&cognito, json!({"aud": "mqtt"}), "`client_id` is missing"),
    ] {
        assert_result(plane, &token(&changes), expected);
    }
}

#[test]
fn an_integer_has_one_spelling_and_is_never_rounded() {
    assert_result(&plane(), &token(&json!({"sub": 42})), "device format");
    let plane = plane_with(with_variant("aud", "integer"));
    for number in [0, 42, 1 << 53, (1 << 53) + 1, u64::MAX] {
        assert_eq!(device_of(&plane, &json!(number)), Some(number.to_string()));
    }
    for other in [json!("42"), json!(42.0), json!(-1), json!(2e19), json!([42]), json!(true)] {
        assert_eq!(device_of(&plane, &other), None, "{other}");
    }
}

#[test]
fn only_valid_spiffe_ids_within_the_root_name_devices() {
    let plane = plane_with(with_variant("aud", "spiffe://example.org/iot/"));
    let device = |rest: &str| device_of(&plane, &json!(format!("{DOMAIN}/iot{rest}")));
    let longest = format!("/{}", "a".repeat(DeviceName::LENGTH_MAX - "example.org/iot/".len()));
    for rest in ["", "/a/b", "/a.b", "/A/b", &longest] {
        assert_eq!(device(rest), Some(format!("example.org:iot{}", rest.replace('/', ":"))));
    }
    for rest in ["2/a", "/", "/a:b", "/a//b", "/a/", "/a%2Fb", "/../a", "/a?b", "/#", "/a ", &(longest + "a")]
    {
        assert_eq!(device(rest), None, "{rest}");
    }
    for other in
        ["example.org:iot", "spiffe://example.org", "spiffe://example.com/iot", "SPIFFE://example.org/iot"]
    {
        assert_eq!(device_of(&plane, &json!(other)), None, "{other}");
    }
    for format in ["", "spiffe", "spiffe://", "spiffe://Example.org", "spiffe://example.org:443"] {
        format.parse::<DeviceFormat>().expect_err(format);
    }
}

#[test]
fn only_an_svid_may_omit_its_issuer() {
    let svid = token(&json!({"iss": null, "sub": "spiffe://example.org/pump", "name": "pump"}));
    let issuer = DOMAIN.to_owned();
    let device_claim = "name".to_owned();
    for (config, expected) in [
        (JwtIssuerConfig { issuer: issuer.clone(), ..with_variant("aud", DOMAIN) }, "OK"),
        (with_variant("aud", DOMAIN), "no JWT issuer"),
        (JwtIssuerConfig { issuer, device_claim, ..config() }, "claim `iss`"),
    ] {
        assert_result(&plane_with(config), &svid, expected);
    }
}

#[test]
fn changing_a_variant_withdraws_its_sessions() {
    for new in [config(), with_variant("azp", "string"), with_variant("client_id", "integer")] {
        let mut plane = plane_with(with_variant("client_id", "string"));
        let session = session(&plane, &token(&json!({"client_id": "mqtt"})));
        run(&mut plane, configure(new)).expect("sets");
        assert_eq!(plane.view.verdict(&session, START), AdmissionVerdict::Deny(RejectionCause::JwtWithdrawn));
    }
}
