//! Parsing of DER certificates, distinguished names and device URIs.

use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, DnType, DnValue, IsCa, KeyPair, SanType};
use revoq_credentials::x509::{DeviceUri, Fields, X509Error, parse, spellings, verify_path};
use revoq_credentials::{Millis, NameError, TenantName};

use crate::support::device_name;

/// `openssl x509 -req -signkey`: version 1, no extensions, serial 256, a comma in the organisation.
const V1: &[u8] = include_bytes!("../fixtures/v1.der");

fn leaf(change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
    let mut params = CertificateParams::new(vec!["d1.example".to_owned()]).expect("a DNS name");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Plant #1");
    params.distinguished_name.push(DnType::CommonName, " d1+x ");
    params.serial_number = Some(vec![0, 0x80, 1].into());
    change(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("generates");
    params.self_signed(&key).expect("signs").der().to_vec()
}

#[test]
fn version_3() {
    let uri = "urn:revoq:default:d1";
    let der = leaf(|params| {
        params.subject_alt_names.push(SanType::URI("https://example.com".try_into().expect("a URI")));
        params.subject_alt_names.push(SanType::URI(uri.try_into().expect("a URI")));
    });
    let parsed = parse(&der).expect("a certificate");
    assert_eq!((parsed.version, parsed.is_ca), (3, false));
    assert_eq!(parsed.serial.as_bytes(), [0x80, 1]);
    assert_eq!(parsed.subject_text, "CN=\\ d1\\+x\\ ,O=Plant #1");
    assert_eq!((&parsed.issuer, &parsed.issuer_text), (&parsed.subject, &parsed.subject_text));
    assert_eq!(parsed.common_name.as_deref(), Some(" d1+x "));
    assert!(parsed.key.can_authenticate() && parsed.key.to_string() == "P-256");
    assert_eq!(parsed.uris, ["https://example.com", uri]);
    assert_eq!(parsed.device_uri().expect("a device URI").to_string(), uri);
    assert!(der.windows(parsed.spki.len()).any(|part| part == parsed.spki));
}

/// A name in older string types, as openssl prints it and as the first release stored it.
#[test]
fn names_in_older_string_types() {
    let der = leaf(|params| {
        let name = &mut params.distinguished_name;
        *name = rcgen::DistinguishedName::new();
        name.push(DnType::CountryName, "DE");
        name.push(DnType::OrganizationName, DnValue::TeletexString("Plant & Co".try_into().expect("ASCII")));
        name.push(DnType::CommonName, DnValue::BmpString("Gr\u{f6}\u{df}e".try_into().expect("16 bits")));
    });
    let parsed = parse(&der).expect("a certificate");
    assert_eq!(parsed.issuer_text, "CN=Gr\u{f6}\u{df}e,O=Plant & Co,C=DE");
    assert_eq!(parsed.common_name.as_deref(), Some("Gr\u{f6}\u{df}e"));
    let released = "CN=#0047007200f600df0065,O=#506c616e74202620436f,C=DE";
    let as_openssl_prints_it = "C = DE, O = Plant & Co, CN = Gr\\C3\\B6\\C3\\9Fe";
    for pasted in [
        as_openssl_prints_it.to_owned(),
        format!("issuer={as_openssl_prints_it}"),
        format!("Issuer: {as_openssl_prints_it}\n"),
        "issuer= /C=DE/O=Plant & Co/CN=Gr\u{f6}\u{df}e".to_owned(),
        "C=DE\nO=Plant & Co\nCN=Gr\u{f6}\u{df}e".to_owned(),
        released.to_owned(),
        "C=DE,O=#140a506c616e74202620436f,CN=#1e0a0047007200f600df0065".to_owned(),
    ] {
        let found = spellings(&pasted);
        let is_there = |text: &str| {
            let reversed = text.split(',').rev().collect::<Vec<_>>().join(",");
            found.iter().any(|one| one.replace("\\#", "#") == text || one.replace("\\#", "#") == reversed)
        };
        assert!(is_there(&parsed.issuer_text) && is_there(released), "{pasted}: {found:#?}");
    }
}

#[test]
fn pasted_names_may_use_attribute_aliases_and_unescaped_values() {
    for (pasted, plain) in [
        ("CN=a+OU=b,O=c", "CN=a+OU=b,O=c"),
        ("CN = a + OU = b, O = c", "CN=a+OU=b,O=c"),
        ("CN=a, O=Acme, Inc., C=US", "CN=a,O=Acme\\, Inc.,C=US"),
        ("CN=a, O=\"Acme, Inc.\", S=Texas", "CN=a,O=Acme\\, Inc.,ST=Texas"),
        ("E=a@b, OID.2.5.4.97=x, 2.5.4.3=y, title = z", "emailAddress=a@b,2.5.4.97=x,CN=y,2.5.4.12=z"),
        ("/CN=a/b/O=c", "CN=a/b,O=c"),
        ("issuer", ""),
    ] {
        assert_eq!(spellings(pasted)[0], plain, "{pasted}");
    }
    let long = (0..100).map(|number| format!("OU={number}")).collect::<Vec<_>>().join(",");
    let found = spellings(&long);
    assert!(found.len() <= 1_000 && found[0] == long, "{}", found.len());
}

#[test]
fn the_ca_flag_is_parsed() {
    let der = leaf(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    assert!(parse(&der).expect("a certificate").is_ca);
}

#[test]
fn version_1() {
    let parsed = parse(V1).expect("a certificate");
    assert_eq!((parsed.version, parsed.is_ca), (1, false));
    assert_eq!(parsed.serial.as_bytes(), [1, 0]);
    assert_eq!(
        parsed.issuer_text, "CN=v1 leaf,O=Plant\\, Inc.,C=DE",
        "as openssl prints it with -nameopt rfc2253"
    );
    assert!(parsed.uris.is_empty());
    assert_eq!(parsed.not_after.0 - parsed.not_before.0, 36_500 * 86_400_000);
}

#[test]
fn times() {
    let der = leaf(|params| {
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(9999, 12, 31);
    });
    let parsed = parse(&der).expect("a certificate");
    assert_eq!(parsed.not_before, Millis(1_767_225_600_000));
    assert_eq!(parsed.not_after.to_string(), "9999-12-31T00:00:00.000Z");
    let old = leaf(|params| params.not_before = rcgen::date_time_ymd(1960, 1, 1));
    assert_eq!(parse(&old).expect("a certificate").not_before, Millis(0));
    let never = leaf(|params| params.not_after = rcgen::date_time_ymd(1970, 1, 1));
    assert!(matches!(parse(&never), Err(X509Error::Field { field: "validity", .. })));
}

#[test]
fn input_must_be_exactly_one_certificate() {
    let good = leaf(|_| {});
    assert_eq!(parse(&[]), Err(X509Error::Empty));
    assert_eq!(parse(b"\n-----BEGIN CERTIFICATE-----"), Err(X509Error::Pem));
    assert_eq!(parse(&vec![0x30; 20_000]), Err(X509Error::TooLong(20_000)));
    let two = [good.as_slice(), &good].concat();
    assert_eq!(parse(&two), Err(X509Error::TrailingBytes(good.len())));
    let one_more = [good.as_slice(), &[0]].concat();
    assert_eq!(
        parse(&one_more).expect_err("a byte too many").to_string(),
        "1 bytes follow the certificate; give exactly one certificate in DER"
    );
    for garbage in [&b"hello"[..], &[0x30, 0x80, 0, 0], &[0xff; 64], &V1[1..]] {
        assert!(matches!(parse(garbage), Err(X509Error::Malformed(_))), "{garbage:?}");
    }
}

#[test]
fn corrupt_certificates_cause_no_panic() {
    for der in [V1.to_vec(), leaf(|_| {})] {
        for length in 0..der.len() {
            assert!(parse(&der[..length]).is_err(), "truncated to {length} bytes");
        }
        for index in 0..der.len() {
            for bit in [1, 0x20, 0x80] {
                let mut damaged = der.clone();
                damaged[index] ^= bit;
                let _ = (parse(&damaged), Fields::of(&damaged));
                let _ = verify_path(&damaged, &[damaged.clone()], &der, Millis(1_767_225_600_000));
            }
        }
    }
}

#[test]
fn device_uris() {
    let uri: DeviceUri = "urn:revoq:t1:00:11:22@x".parse().expect("valid");
    assert_eq!((uri.tenant.as_str(), uri.device.as_str()), ("t1", "00:11:22@x"));
    assert_eq!(uri.to_string().parse(), Ok(uri));
    for bad in ["", "urn:revoq:t1", "urn:revoq:T1:d", "urn:revoq:t1:", "urn:other:t1:d", "URN:revoq:t1:d"] {
        let error: NameError = bad.parse::<DeviceUri>().expect_err("not a device URI");
        assert!(!error.rule.is_empty());
    }
}

#[test]
fn device_uris_have_one_canonical_percent_encoding() {
    for (device, encoded) in [
        ("Pumpe 7 (S\u{fc}d)", "Pumpe%207%20%28S%C3%BCd%29"),
        ("CN=x, O=y", "CN%3Dx%2C%20O%3Dy"),
        ("100%~", "100%25~"),
        ("-_.:@", "-_.:@"),
    ] {
        let uri = DeviceUri { tenant: TenantName::default(), device: device.parse().expect("valid") };
        let text = format!("urn:revoq:default:{encoded}");
        assert_eq!(uri.to_string(), text);
        assert_eq!(text.parse(), Ok(uri));
    }
    for bad in [
        "S%c3%bcd",  // lower case
        "%61",       // needs no encoding
        "a b",       // must be encoded
        "S\u{fc}d",  // must be encoded
        "Su%CC%88d", // not in normal form
        "%20a",      // white space at an end
        "a%2Fb",     // a slash
        "a%00",      // a control character
        "%FC",       // not UTF-8
        "100%",
        "%2",
        "%zz",
    ] {
        format!("urn:revoq:default:{bad}").parse::<DeviceUri>().expect_err(bad);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_device_name_round_trips_through_a_uri(device in device_name()) {
        let uri = DeviceUri { tenant: TenantName::default(), device };
        let text = uri.to_string();
        prop_assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:@%".contains(&byte)), "{}", text);
        prop_assert_eq!(text.parse(), Ok(uri));
    }
}

#[test]
fn null_parameters_of_ecdsa_are_named_as_the_problem() {
    const ECDSA: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
    let element = |tag: u8, content: &[u8]| match u16::try_from(content.len())
        .expect("a short element")
        .to_be_bytes()
    {
        [0, length @ ..0x80] => [&[tag, length], content].concat(),
        [0, length] => [&[tag, 0x81, length], content].concat(),
        [high, low] => [&[tag, 0x82, high, low], content].concat(),
    };
    let content = |der: &[u8]| {
        let (start, length) = match der[1] {
            0x81 => (3, usize::from(der[2])),
            _ => (4, usize::from(u16::from_be_bytes([der[2], der[3]]))),
        };
        der[start..start + length].to_vec()
    };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("generates");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&key).expect("signs");
    let issuer = rcgen::Issuer::new(params, &key);
    let usual = CertificateParams::default()
        .signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("generates"), &issuer)
        .expect("signs");
    let now = Millis(1_767_225_600_000);
    assert_eq!(verify_path(usual.der(), &[], authority.der(), now), Ok(()));

    let mut fields = content(&content(usual.der()));
    let with_null = element(0x30, &[&ECDSA[2..], b"\x05\x00"].concat());
    let at = fields.windows(ECDSA.len()).position(|part| part == ECDSA).expect("an algorithm");
    fields.splice(at..at + ECDSA.len(), with_null.clone());
    let signed = element(0x30, &fields);
    let signature = [vec![0], rcgen::SigningKey::sign(&key, &signed).expect("signs")].concat();
    let leaf = element(0x30, &[signed, with_null, element(3, &signature)].concat());
    let problem =
        verify_path(&leaf, &[], authority.der(), now).expect_err("webpki does not know the algorithm");
    assert!(problem.contains("RFC 5758 forbids parameters"), "{problem}");
}
