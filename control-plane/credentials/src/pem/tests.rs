use super::keys::{ENCRYPTED, KEY_LABELS};
use super::*;

/// Returns a SEQUENCE with the size of a small certificate.
fn der(fill: u8) -> Vec<u8> {
    [&[0x30, 0x81, 200][..], &[fill; 200]].concat()
}

fn chain() -> String {
    encode_certificates(&[der(1), der(2)])
}

#[test]
fn round_trip_of_every_length() {
    for length in 0..200_u8 {
        let der: Vec<u8> = (0..length).collect();
        let text = format!("Subject: somebody\n{}trailing\n", encode(CERTIFICATE, &der));
        assert!(text.lines().all(|line| line.len() <= LINE_LEN));
        assert_eq!(decode_all("certificate", CERTIFICATE, &text).expect("round trip"), [der]);
    }
}

/// The first certificate of a chain is the device's. If that certificate were skipped, its issuer would be
/// registered instead.
#[test]
fn the_leaf_comes_first_in_every_supported_text_format() {
    let plain = chain();
    let utf16 = |text: &str, mark: &[u8], bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        mark.iter().copied().chain(text.encode_utf16().flat_map(bytes)).collect()
    };
    for (form, saved) in [
        ("unmodified", plain.clone().into_bytes()),
        ("a byte-order mark", ["\u{feff}", &plain].concat().into_bytes()),
        ("byte-order marks between blocks", plain.replace("-----BEGIN", "\u{feff}-----BEGIN").into_bytes()),
        ("UTF-16", utf16(&plain, &[0xff, 0xfe], u16::to_le_bytes)),
        ("UTF-16, big-endian", utf16(&plain, &[0xfe, 0xff], u16::to_be_bytes)),
        ("a comment in Latin-1", [b"# Ger\xe4t\n", plain.as_bytes()].concat()),
        ("Windows line endings", plain.replace('\n', "\r\n").into_bytes()),
        ("old Mac line endings", plain.replace('\n', "\r").into_bytes()),
        ("trailing spaces", plain.replace('\n', " \t\n").into_bytes()),
        ("no final newline", plain.trim_end().as_bytes().to_vec()),
        ("no newline between blocks", plain.replace("-----\n-----", "----------").into_bytes()),
        ("YAML", format!("tls:\n  chain: |\n    {}", plain.replace('\n', "\n    ")).into_bytes()),
        (
            "JSON",
            format!("{{\"chain\":\"{}\"}}", plain.replace('\n', "\\n").replace('/', "\\/")).into_bytes(),
        ),
        ("C", format!("\"{}\";", plain.trim_end().replace('\n', "\\n\" \\\n  \"")).into_bytes()),
        ("mail", format!("Hello,\n> {}", plain.replace('\n', "\n> ")).into_bytes()),
        ("one line", plain.replace('\n', " ").into_bytes()),
        ("no line breaks", plain.replace('\n', "").into_bytes()),
        ("no-break spaces", plain.replace(' ', "\u{a0}").into_bytes()),
        ("lost padding", plain.replace('=', "").into_bytes()),
    ] {
        let first =
            der_or_pem("chain.pem", CERTIFICATE, &saved).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(first, der(1), "{form}");
        let all =
            decode_all("chain.pem", CERTIFICATE, &text_encoding::pem_text(&saved).expect(form)).expect(form);
        assert_eq!(all, [der(1), der(2)], "{form}");
    }
}

#[test]
fn a_damaged_leaf_is_refused_and_not_replaced_by_its_issuer() {
    let plain = chain();
    for (saved, cause) in [
        (plain.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16 without a byte-order mark"),
        (plain.replacen("-----", "\u{2014}\u{2014}-", 4).into_bytes(), "line 1: the PEM block CERTIFICATE"),
        (plain.replacen("-----", "\u{2014}", 4).into_bytes(), "line 1: the PEM block CERTIFICATE"),
        ([b"\x97\x97", &plain.as_bytes()[5..]].concat(), "line 1: the PEM block CERTIFICATE"),
        (plain.replacen("-----", "", 4).into_bytes(), "line 1: the PEM block CERTIFICATE"),
    ] {
        let error = der_or_pem("chain.pem", CERTIFICATE, &saved).expect_err(cause).to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn boundaries_in_comments_are_ignored() {
    let comment = "# From -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----: the device's own.\n\
                   # Begins with ---- BEGIN CERTIFICATE ---- and holds /etc/ssl/certs/device.pem\n";
    let disabled = chain().replace('\n', "\n# ");
    let other = "-----BEGIN PGP SIGNATURE-----\nVersion: 1\n\niQ==\n=abcd\n-----END PGP SIGNATURE-----\n";
    let text = format!("{comment}# {disabled}\n{other}{}", encode(CERTIFICATE, &der(3)));
    assert_eq!(decode_all("file", CERTIFICATE, &text).expect("one"), [der(3)]);
}

#[test]
fn errors_describe_the_malformed_block() {
    let whole = format!("# two\n{}{}", encode(CERTIFICATE, &[7; 100]), chain());
    let first_line_lost = chain().split_once('\n').expect("several lines").1.to_owned();
    for (text, expected) in [
        (whole.replacen("-----END", "-----FIN", 1), "line 2: the PEM block CERTIFICATE is truncated"),
        (whole.replace("BwcH", "B*cH"), "line 2: the PEM block CERTIFICATE is not base64"),
        (first_line_lost, "line 1: the PEM block CERTIFICATE is truncated"),
        (String::from("hello"), "no PEM block"),
        (encode(PRIVATE_KEY, &[1]), "found PRIVATE KEY"),
        (String::from("-----BEGIN CERTIFICATE-----END CERTIFICATE-----"), "no PEM block"),
    ] {
        let error = decode_all("certificate", CERTIFICATE, &text).expect_err(expected).to_string();
        assert!(error.starts_with("certificate: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn only_unencrypted_keys_in_supported_formats_are_accepted() {
    let parameters = encode("EC PARAMETERS", &[6, 1]);
    for label in KEY_LABELS {
        let text = format!("{parameters}{}{}", encode(label, &der(5)), chain());
        let key = private_key("key", &text).expect(label);
        assert_eq!((key.label.as_str(), key.der), (label, der(5)));
    }
    let old =
        encode("RSA PRIVATE KEY", &der(5)).replacen('\n', "\nProc-Type: 4,ENCRYPTED\nDEK-Info: x\n\n", 1);
    for (text, expected) in [
        (encode(ENCRYPTED, &der(5)), "line 1: the PEM block ENCRYPTED PRIVATE KEY is encrypted"),
        (old, "line 1: the PEM block RSA PRIVATE KEY is encrypted"),
        (
            encode("OPENSSH PRIVATE KEY", &der(5)),
            "expected a PEM block PRIVATE KEY, found OPENSSH PRIVATE KEY",
        ),
        (chain(), "found CERTIFICATE, CERTIFICATE"),
    ] {
        let error = private_key("key", &text).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_encrypted_key_reports_its_encryption_scheme() {
    let headers = "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00FF\n\n";
    let old = encode("EC PRIVATE KEY", &der(5)).replacen('\n', headers, 1);
    let traditional = Encryption::Traditional { cipher: "AES-128-CBC".to_owned(), iv: "00FF".to_owned() };
    for (text, encryption, label) in [
        (encode(ENCRYPTED, &der(5)), Encryption::Pkcs8, ENCRYPTED),
        (old.clone(), traditional.clone(), "EC PRIVATE KEY"),
        (old.replace('\n', "\r\n  "), traditional.clone(), "EC PRIVATE KEY"),
        (old.replace('\n', "\\n"), traditional.clone(), "EC PRIVATE KEY"),
        (old.replace('\n', " "), traditional, "EC PRIVATE KEY"),
    ] {
        let key = any_private_key("key", &format!("{}{text}", chain())).expect(&text);
        let PrivateKey::Encrypted(key) = key else { panic!("not encrypted: {text}") };
        assert_eq!((key.encryption, key.block.label.as_str()), (encryption, label), "{text}");
        assert_eq!(key.block.der, der(5), "{text}");
        assert!(key.place.ends_with(&format!(": the PEM block {label}")), "{}", key.place);
    }
    let both = format!("{old}{}", encode(PRIVATE_KEY, &der(6)));
    let error = private_key("key", &both).expect_err("the first is encrypted").to_string();
    assert!(error.contains("line 1") && error.contains("openssl pkey"), "{error}");
}

#[test]
fn both_csr_labels_are_accepted() {
    for label in [CERTIFICATE_REQUEST, "NEW CERTIFICATE REQUEST"] {
        let text = encode(label, &der(6));
        assert_eq!(der_or_pem("csr", CERTIFICATE_REQUEST, text.as_bytes()).expect(label), der(6));
    }
}

#[test]
fn der_is_returned_unchanged() {
    assert_eq!(der_or_pem("c", CERTIFICATE, &[0x30, 0]).expect("DER"), [0x30, 0]);
    let pem = encode(CERTIFICATE, &[0x30, 0]);
    assert_eq!(der_or_pem("c", CERTIFICATE, pem.as_bytes()).expect("PEM"), [0x30, 0]);
    let quoting = [&[0x30, 0x82, 2, 0][..], chain().as_bytes()].concat();
    assert_eq!(der_or_pem("c", CERTIFICATE, &quoting).expect("DER that holds PEM"), quoting);
}

#[test]
fn damaged_pkcs7_and_any_pkcs12_are_named() {
    let pkcs7 =
        [&[0x30, 0x82, 2, 0][..], &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2], &[0; 500]].concat();
    let pkcs12 = [&[0x30, 0x82, 2, 0, 2, 1, 3, 0x30][..], &[0; 500]].concat();
    for (export, expected) in [
        (encode("PKCS7", &pkcs7).into_bytes(), "the PKCS#7 bundle is truncated"),
        (pkcs7, "the PKCS#7 bundle is truncated"),
        (pkcs12, "PKCS#12 (.pfx, .p12): `openssl pkcs12"),
    ] {
        let error = der_or_pem("export", CERTIFICATE, &export).expect_err(expected).to_string();
        assert!(error.starts_with("export: ") && error.contains(expected), "{error}");
    }
}

/// Untrusted input must be parsed in linear time. Quadratic parsing would take hours here, and the test
/// runner would report a hang.
#[test]
fn adversarial_input_is_parsed_in_linear_time() {
    for piece in
        ["END", "END ", "-----BEGIN A-----", "-----END A-----\n", "BEGIN A-", "BEGIN \u{2014}", "BEGIN A\\n"]
    {
        let text = piece.repeat((1 << 20) / piece.len());
        // Input without a block is passed on as DER.
        let parsed = der_or_pem("c", CERTIFICATE, text.as_bytes()).ok();
        assert!(parsed.is_none_or(|der| der == text.as_bytes()), "{piece}");
    }
}
