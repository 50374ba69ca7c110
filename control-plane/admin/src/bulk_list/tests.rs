use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use revoq_credentials::{Fingerprint, Serial};

use super::*;

/// The entries as text, or the errors.
fn revocations(text: &str, has_issuer: bool) -> Result<String, String> {
    let mut findings = Findings::default();
    let options = RevocationListOptions { has_issuer, serial_format: None };
    let entries = parse_revocations(
        &Location::of(Path::new("list")),
        &revoq_proto::input::normalized(text),
        options,
        &mut findings,
    );
    let describe = |(_, target)| match target {
        RevocationTarget::Fingerprint(fingerprint) => format!("{fingerprint:.4}"),
        RevocationTarget::Serial(issuer, serial) => format!("{serial}{}", issuer.unwrap_or_default()),
        RevocationTarget::Device(name) => name.to_string(),
    };
    let entries: Vec<_> = entries.into_iter().map(describe).collect();
    if findings.errors.is_empty() { Ok(entries.join(" ")) } else { Err(findings.to_string()) }
}

#[test]
fn lists_are_read_as_people_save_them() {
    let fingerprint = Fingerprint([0xab; 32]).to_string();
    for (text, has_issuer, expected) in [
        ("FP\n\nsha256 Fingerprint=FP\n", false, "abab"),
        (
            "sep=;\nStolen in May;;\nDevice Name;SHA-256 Fingerprint;Note\npump;FP;\"a\nb\"\n;;\n",
            false,
            "abab",
        ),
        ("fingerprint,device\nFP,\n,pump\n", false, "abab pump"),
        ("device\n# stolen\n#12\n\u{feff}device\npump 7\n", false, "#12 pump 7"),
        ("Serial (hex)\n10\n1E15\n=\"0020\"\n'30\n3f a9\n", true, "0x10 0x1e15 0x20 0x30 0x3fa9"),
        ("issuer,serial_decimal\n\"CN=a,O=b\",10\n", false, "0x0aCN=a,O=b"),
        ("0x10\n3F:A9\nserial=11\n", true, "0x10 0x3fa9 0x11"),
        ("serial_hex\n1234567890123450\n1234567890123451\n", true, "0x1234567890123450 0x1234567890123451"),
    ] {
        assert_eq!(
            revocations(&text.replace("FP", &fingerprint), has_issuer).as_deref(),
            Ok(expected),
            "{text}"
        );
    }
}

#[test]
fn damaged_and_ambiguous_lists_are_errors() {
    for (text, has_issuer, expected) in [
        ("serial_hex\n10\n1.23E+15\n", true, "line 3: a spreadsheet has rounded"),
        ("serial_decimal\n1,23E+15\n", true, "line 2: a spreadsheet has rounded"),
        ("device\n3.5E+14\n", false, "line 2: a spreadsheet has rounded"),
        ("serial_decimal\n1234567890123450000\n", true, "line 2: a spreadsheet may have rounded"),
        ("serial\n10\n", true, "line 2: the file does not declare"),
        ("serial_decimal\n1a\n", true, "not a decimal"),
        ("serial_hex\n#N/A\n", true, "not a hexadecimal"),
        ("serial_hex\n10\n", false, "has no issuer"),
        ("serial_hex,issuer\n10,CN=a,O=b\n", false, "more fields"),
        ("serial_hex,serial_decimal\n10,16\n", true, "same meaning"),
        ("device,serial_hex\na,10\nb,\n", true, "line 3: the row does not identify"),
        ("device,number\na,10\n", true, "need serial numbers"),
        ("pump\ndevice\nvalve\n", false, "line 1: this could be an entry"),
        ("device\n\"a\nb\n", false, "no closing quote"),
        ("device\n", false, "no entries"),
    ] {
        let error = revocations(text, has_issuer).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn serial_numbers_survive_any_neighbouring_cell(number: u128, is_hex: bool, separator in "[,;\t]", note in "[a\",;\t\n# ]{0,12}") {
        let number = number | 1;
        let (title, digits) = if is_hex { ("hex", format!("{number:X}")) } else { ("decimal", number.to_string()) };
        let text = format!("note{separator}serial {title}\n\"{}\"{separator}{digits}\n", note.replace('"', "\"\""));
        prop_assert_eq!(revocations(&text, true), Ok(Serial::from_bytes(&number.to_be_bytes())?.to_string()));
    }
}

/// A root, its intermediate and a leaf, in PEM.
fn chain() -> [String; 3] {
    let mut above: Option<Issuer<'_, KeyPair>> = None;
    ["root", "intermediate", "leaf"].map(|name| {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = if name == "leaf" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
        let signed =
            above.as_ref().map_or_else(|| params.self_signed(&key), |above| params.signed_by(&key, above));
        above = Some(Issuer::new(params, key));
        revoq_credentials::pem::encode_certificates(&[signed.expect("signed").der()])
    })
}

#[test]
fn bundles_directories_and_tables_yield_leaves_with_their_intermediates() {
    let directory = tempfile::tempdir().expect("a directory");
    let [root, intermediate, leaf] = chain();
    let read = |name: &str, text: String| {
        let path = directory.path().join(name);
        let mut findings = Findings::default();
        if !name.is_empty() {
            std::fs::write(&path, text).expect("written");
        }
        let listed =
            read_certificates(&path, CertificateListOptions::default(), &mut findings).expect("readable");
        let shapes: Vec<_> =
            listed.iter().map(|one| (one.intermediates.len(), one.device.is_some())).collect();
        (shapes, findings.to_string())
    };
    let base64: String = leaf.lines().filter(|line| !line.starts_with('-')).collect();
    for (name, text, expected) in [
        ("all.pem", format!("Certificate:\n{root}{leaf}{intermediate}{leaf}"), (1, false)),
        ("leaf.crt", leaf.replace('\n', "\r\n"), (0, false)),
        ("table.txt", format!("device;certificate\npump;\"{leaf}{intermediate}\"\n"), (1, true)),
        ("paths.csv", "file,device\nleaf.crt,pump\n".to_owned(), (0, true)),
        ("nbsp.csv", format!("certificate\n\"{}\"\n", leaf.replace(' ', "\u{a0}")), (0, false)),
        ("base64.csv", format!("certificate\n{base64}\n"), (0, false)),
        ("", String::new(), (1, false)),
    ] {
        assert_eq!(read(name, text), (vec![expected], String::new()), "{name}");
    }
    for (name, text, expected) in [
        ("cut.pem", format!("\n\n{leaf:.200}"), "line 3: the PEM block CERTIFICATE is truncated"),
        ("root.pem", root, "--allow-ca"),
        ("twice.csv", "file,device\nleaf.crt,a\nleaf.crt,b\n".to_owned(), "line 3: line 2 gives"),
    ] {
        let (_, errors) = read(name, text);
        assert!(errors.contains(expected), "{name}: {errors}");
    }
}

/// Returns the statuses and the errors of an export, whose placeholders stand for a new certificate.
fn read_export(text: &str) -> (Vec<crate::source_status::SourceStatus>, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let [_, intermediate, leaf] = chain();
    let der = revoq_credentials::pem::der_or_pem("leaf", "CERTIFICATE", leaf.as_bytes()).expect("PEM");
    let path = directory.path().join("export");
    let mut findings = Findings::default();
    let text = text
        .replace("<id>", &Fingerprint::of(&der).to_string())
        .replace("<ca>", &format!("{intermediate:?}"));
    std::fs::write(&path, text.replace("<json>", &format!("{leaf:?}")).replace("<pem>", &leaf))
        .expect("written");
    let listed =
        read_certificates(&path, CertificateListOptions::default(), &mut findings).expect("readable");
    assert_eq!(findings.may_hide_denial, !findings.errors.is_empty(), "no such error may be skipped");
    (listed.iter().map(|one| one.status).collect(), findings.to_string())
}

#[test]
fn a_status_is_kept_or_is_an_error() {
    use crate::source_status::SourceStatus::{Accepted, Revoked, Suspended};
    for (text, expected) in [
        (r#"{"certificatePem": <json>, "keyPair": {}}"#, Accepted),
        (r#"{"pem": <json>, "status": {}, "revoked": []}"#, Accepted),
        (r#"[{"status": "PENDING_ACTIVATION", "certificatePem": <json>}]"#, Suspended),
        (r#"{"pem": <json>, "status": "ACTIVE"} {"pem": <json>, "status": "REVOKED"}"#, Revoked),
        (r#"{"pem": <json>} {"certificates": [{"certificateId": "<id>", "status": "INACTIVE"}]}"#, Suspended),
        (
            r#"{"data": {"certificate": <json>, "ca_chain": [<ca>, <ca>, <ca>], "revocation_time": 0}}"#,
            Accepted,
        ),
        (r#"{"data": {"certificate": <json>, "revocation_time": 1700000000}}"#, Revoked),
        (r#"{"enabled": false, "credentials": [{"certificate": <json>}]}"#, Suspended),
        ("certificate,Revoked at,status\n\"<pem>\",0001-01-01 00:00:00,good\n", Accepted),
        ("certificate,revoked\n\"<pem>\",\n\"<pem>\",x\n", Revoked),
        ("certificate,status,reason\n\"<pem>\",revoked,expired\n", Revoked),
        (r#"{"pem": <json>, "certRevoked": false, "note": "it replaces the revoked one"}"#, Accepted),
        ("certificate;Is active\n\"<pem>\";FALSE\n", Suspended),
    ] {
        assert_eq!(read_export(text), (vec![expected], String::new()), "{text}");
    }
    for (text, expected) in [
        ("[\n{\"status\": \"RETIRED\", \"pem\": <json>}]", "line 2: the status is not understood"),
        (r#"{"status": {"state": "revoked"}, "pem": <json>}"#, "the status is not understood"),
        (r#"{"revoked": [<json>]}"#, "the status is not understood"),
        (
            r#"{"pemCertificate": <json>, "revocationDetails": {"revocationState": "KEY_COMPROMISE"}}"#,
            "the status is not understood",
        ),
        ("certificate,status\n\"<pem>\",0\n", "line 2: the status is not understood"),
        ("{\"pem\": <json>,\n\"status\": \"REV", "line 2: the JSON is not valid"),
        ("certificatePem: |\n<pem>status: INACTIVE\n", "marks a certificate as denied"),
        ("pem: |\n<pem>certState: revoked\n", "marks a certificate as denied"),
        ("certificate,Cert State\n\"<pem>\",Revoked\n", "marks a certificate as denied"),
        ("device,certificate,Cert State\na,\"<pem>\",Revoked\n", "line 2: an ignored field says `revoked`"),
        ("device,certificate,Cert Revoked\na,\"<pem>\",yes\n", "line 2: an ignored field says `revoked`"),
        ("CERTIFICATEDESCRIPTION\t<pem>\t1\tREVOKED\n", "marks a certificate as denied"),
    ] {
        let (listed, errors) = read_export(text);
        assert!(listed.is_empty() && errors.contains(expected), "{text}: {errors}");
    }
    for field in [
        r#""certState": "REVOKED""#,
        r#""provisioningStatus": "disabled""#,
        r#""twin": {"status": "disabled"}"#,
        r#""certState": "CERT_REVOKED""#,
        r#""certState": "Revoked (keyCompromise)""#,
        r#""certRevoked": true"#,
        r#""revokedCertificates": ["a"]"#,
    ] {
        let text = format!(r#"{{"pem": <json>, {field}}}"#);
        assert!(read_export(&text).1.contains("line 1: an ignored field says"), "{text}");
        assert_eq!(
            crate::source_status::denying_line(&text.replace("<json>", "\"BEGIN\"")),
            Some(1),
            "{text}"
        );
    }
}

#[test]
fn a_bundle_may_have_indefinite_lengths() {
    let chain = chain().map(|text| {
        revoq_credentials::pem::der_or_pem("chain", "CERTIFICATE", text.as_bytes()).expect("PEM")
    });
    let content_type = |number: u8| [0x30, 0x80, 6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, number];
    let start = [
        &content_type(2)[..],
        &[0xa0, 0x80, 0x30, 0x80, 2, 1, 1, 0x31, 0],
        &content_type(1),
        &[0, 0, 0xa0, 0x80],
    ];
    let ber = [start.concat(), chain.concat(), vec![0, 0, 0x31, 0, 0, 0, 0, 0, 0, 0]].concat();
    let found = revoq_credentials::pem::der_or_all_pem("bundle", "CERTIFICATE", &ber).expect("a bundle");
    assert!(found.iter().eq(chain.iter().rev()), "the leaf must be first");
}
