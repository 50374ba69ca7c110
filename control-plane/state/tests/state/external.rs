//! Selecting the external authority for a certificate, and applying its first-use rule.

use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use revoq_credentials::*;

use crate::support::*;

struct TestAuthority {
    der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn signer(common_name: &str, above: Option<&TestAuthority>) -> TestAuthority {
    let mut params = params(common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let certificate = match above {
        Some(above) => params.signed_by(&key, &above.issuer),
        None => params.self_signed(&key),
    };
    TestAuthority { der: certificate.expect("signs").der().to_vec(), issuer: Issuer::new(params, key) }
}

fn leaf(by: &TestAuthority, change: impl FnOnce(&mut CertificateParams)) -> UnregisteredCertificate {
    let mut params = params("pump 7");
    change(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let leaf = params.signed_by(&key, &by.issuer).expect("signs").der().to_vec();
    UnregisteredCertificate { leaf, intermediates: Vec::new() }
}

fn template(text: &str) -> Template {
    text.parse().expect(text)
}

fn rule(device: &str) -> Option<FirstUse> {
    Some(FirstUse::new(false, template(device), [].into()).expect("a rule"))
}

/// An external authority as broker nodes see it.
fn view(tenant: &str, named: &str, signer: &TestAuthority, first_use: Option<FirstUse>) -> AuthorityView {
    let der = signer.der.clone();
    let fingerprint = Fingerprint::of(&der);
    let row = Authority { der, fingerprint, sealed_key: None, first_use, ..authority(tenant, named) };
    AuthorityView::from(&row)
}

fn external<const N: usize>(views: [AuthorityView; N]) -> ExternalAuthorities {
    ExternalAuthorities::from_authorities(views.into_iter())
}

/// The name of the authority that registers the certificate, or the reason why none does.
fn registering_authority(authorities: &ExternalAuthorities, newcomer: &UnregisteredCertificate) -> String {
    match authorities.registering_authority(newcomer, START) {
        Ok(authority) => authority.name.to_string(),
        Err(not_taken) => not_taken.to_string(),
    }
}

#[test]
fn a_long_chain_cannot_hide_the_link_to_a_denied_authority() {
    let root = signer("Root", None);
    let plant = signer("Plant", Some(&root));
    let line = signer("Line 7", Some(&plant));
    let denied = AuthorityView { state: State::Revoked, ..view("default", "root", &root, None) };
    let authorities = external([denied, view("default", "line", &line, rule("${cn}"))]);
    for (padding, expected) in [(7, "authority revoked"), (8, "companions_max"), (50, "companions_max")] {
        let chain =
            [vec![leaf(&line, |_| {}).leaf], vec![line.der.clone(); padding], vec![plant.der.clone()]];
        let newcomer = UnregisteredCertificate::from_chain(chain.concat()).expect("a leaf");
        let verdict = registering_authority(&authorities, &newcomer);
        assert!(verdict.contains(expected), "{padding}: {verdict}");
    }
}

#[test]
fn the_nearest_authority_decides() {
    let root = signer("Root", None);
    let line = signer("Line 7", Some(&root));
    let direct = leaf(&root, |_| {});
    let alone = leaf(&line, |_| {});
    let whole =
        UnregisteredCertificate { intermediates: vec![line.der.clone(), root.der.clone()], ..alone.clone() };
    let stranger = leaf(&signer("Root", None), |_| {});
    let of_root = external([view("default", "root", &root, rule("${cn}"))]);
    for (newcomer, expected) in [
        (&direct, "root"),
        (&whole, "root"),
        (&alone, "certificate not registered; the CA certificate `CN=Line 7` is missing"),
        (
            &stranger,
            "certificate not registered; it names the issuer `CN=Root`, but was signed with another key",
        ),
    ] {
        let text = registering_authority(&of_root, newcomer);
        assert!(text.starts_with(expected), "{text}");
    }
    let both =
        external([view("default", "root", &root, rule("${cn}")), view("default", "line", &line, None)]);
    let text = registering_authority(&both, &whole);
    assert!(text.starts_with("certificate not registered; authority default/line is closer"), "{text}");
    let both =
        external([view("default", "root", &root, None), view("default", "line", &line, rule("${cn}"))]);
    assert_eq!(registering_authority(&both, &alone), "line");
    assert!(
        both.has_first_use_rule() && !external([view("default", "root", &root, None)]).has_first_use_rule()
    );
}

#[test]
fn a_chain_that_spans_tenants_is_rejected() {
    let root = signer("Root", None);
    let line = signer("Line 7", Some(&root));
    let whole = UnregisteredCertificate { intermediates: vec![line.der.clone()], ..leaf(&line, |_| {}) };
    let authorities =
        external([view("acme", "root", &root, None), view("other", "line", &line, rule("${cn}"))]);
    let text = registering_authority(&authorities, &whole);
    assert!(text.contains("authority other/line and authority acme/root both signed it"), "{text}");
}

#[test]
fn each_refusal_has_its_cause() {
    let root = signer("Root", None);
    let good = view("default", "root", &root, rule("${cn}"));
    let authorities = external([good.clone()]);
    let server = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    let ca = |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (newcomer, expected) in [
        (leaf(&root, |params| params.not_after = date_time_ymd(2020, 1, 1)), "it expired at 2020"),
        (leaf(&root, |params| params.not_before = date_time_ymd(2030, 1, 1)), "it is not valid before 2030"),
        (leaf(&root, ca), "it is a CA certificate"),
        (
            UnregisteredCertificate { leaf: root.der.clone(), intermediates: Vec::new() },
            "it is a CA certificate",
        ),
        (leaf(&root, server), "its extended key usage excludes client authentication"),
        (
            UnregisteredCertificate { leaf: vec![1, 2, 3], intermediates: Vec::new() },
            "not an X.509 certificate",
        ),
    ] {
        let text = registering_authority(&authorities, &newcomer);
        assert!(text.contains(expected), "{expected}: {text}");
    }
    let good_leaf = leaf(&root, |_| {});
    let suspended = external([AuthorityView { state: State::Suspended, ..good.clone() }]);
    assert_eq!(registering_authority(&suspended, &good_leaf), "authority suspended; authority default/root");
    let expired = external([AuthorityView { not_after: START.minus(1), ..good }]);
    assert!(
        registering_authority(&expired, &good_leaf)
            .starts_with("authority expired; authority default/root expired at")
    );
}

#[test]
fn an_intermediate_that_is_not_a_ca_is_rejected() {
    let root = signer("Root", None);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let device = params("Device");
    let der = device.signed_by(&key, &root.issuer).expect("signs").der().to_vec();
    let device = TestAuthority { der, issuer: Issuer::new(device, key) };
    let forged = UnregisteredCertificate { intermediates: vec![device.der.clone()], ..leaf(&device, |_| {}) };
    let text = registering_authority(&external([view("default", "root", &root, rule("${cn}"))]), &forged);
    assert!(text.starts_with("certificate not valid for authority default/root; "), "{text}");
}

#[test]
fn an_ecdsa_certificate_has_one_equally_valid_twin() {
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let mut root = params("Root");
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(algorithm).expect("a key");
        let der = root.self_signed(&key).expect("signs").der().to_vec();
        let root = TestAuthority { der, issuer: Issuer::new(root, key) };
        for _ in 0..20 {
            let leaf = leaf(&root, |_| {}).leaf;
            let twin = x509::twin(&leaf).expect("an ECDSA certificate has a twin");
            assert!(twin != leaf && x509::twin(&twin).as_ref() == Some(&leaf));
            x509::verify_path(&twin, &[], &root.der, START).expect("the twin is valid");
        }
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
    assert_eq!(x509::twin(params("Root").self_signed(&key).expect("signs").der()), None);
}

#[test]
fn templates_expand_certificate_fields() {
    let root = signer("Root", None);
    let newcomer = leaf(&root, |params| {
        let name = &mut params.distinguished_name;
        *name = rcgen::DistinguishedName::new();
        name.push(DnType::CommonName, " Pu\u{308}mpe 7 ");
        name.push(DnType::OrganizationalUnitName, "\u{412}\u{43e}\u{434}\u{430}");
        name.push(DnType::LocalityName, "north");
        name.push(DnType::OrganizationName, "a/b");
        params.subject_alt_names = vec![
            SanType::DnsName("p7.example".try_into().expect("ASCII")),
            SanType::URI("urn:uuid:7".try_into().expect("ASCII")),
            SanType::Rfc822Name("p7@example".try_into().expect("ASCII")),
        ];
    });
    let describe = |device: &str, site: &str| {
        let labels = [(name("site"), template(site))].into();
        let rule = FirstUse::new(false, template(device), labels).expect("a rule");
        let described = rule.describe(&newcomer.leaf).map_err(|error| error.to_string())?;
        let site = described.1.get(&name::<LabelKey>("site")).map_or_default(ToString::to_string);
        Ok::<_, String>(format!("{}|{site}", described.0))
    };
    for (device, site, expected) in [
        ("${cn}", "${dn.L}", "P\u{fc}mpe 7|north"),
        ("pump-${san.dns}", "line-${dn.l}", "pump-p7.example|line-north"),
        ("${san.uri}", "7", "urn:uuid:7|7"),
        ("${dn.OU} ${san.email}", "${dn.C}", "\u{412}\u{43e}\u{434}\u{430} p7@example|"),
    ] {
        assert_eq!(describe(device, site).as_deref(), Ok(expected));
    }
    for (device, site, expected) in [
        ("${dn.O}", "7", "device `a/b` is not valid: 1 to 128 characters"),
        ("${dn.serialNumber}", "7", "the certificate has no ${dn.serialNumber}"),
        ("${cn}", "${dn.O}", "label value `a/b` is not valid: at most 63"),
    ] {
        let error = describe(device, site).expect_err(expected);
        assert!(error.starts_with("cannot create a device; ") && error.contains(expected), "{error}");
    }
}

#[test]
fn invalid_templates_are_rejected() {
    for (text, expected) in [
        ("${cn", "`${` has no closing `}`"),
        ("${}", "one of ${cn}"),
        ("${device}", "field `${device}` is not valid: one of ${cn}"),
        ("${dn.}", "one of ${cn}"),
        ("${dn.XY}", "any attribute of the subject"),
        (&"x".repeat(257), "at most 256 bytes"),
    ] {
        let error = text.parse::<Template>().expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
    for text in ["${cn}", "a ${dn.OU}-${dn.2.5.4.97}", "${san.dns}${san.uri}", "$ { }", ""] {
        assert_eq!(template(text).to_string(), text);
    }
    for (device, label, expected) in [
        ("pump", "", "use at least one field"),
        ("site/${cn}", "", "which separates tenant and device"),
        ("${cn}", "a/b", "label value `a/b` is not valid"),
    ] {
        let labels = [(name("site"), template(label))].into();
        let error = FirstUse::new(false, template(device), labels).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_a_template_or_refused(text in "([a-z$ ]|\\$\\{|\\}|cn|dn\\.|san\\.dns|\\PC){0,12}") {
        if let Ok(template) = text.parse::<Template>() {
            prop_assert_eq!(template.to_string().parse(), Ok(template));
        }
    }
}
