use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::{CertificateParams, KeyPair, PublicKeyData as _};
use serde_json::json;

use super::*;

type TestResult = Result<(), Box<dyn std::error::Error>>;

fn ec_jwk(point: &[u8]) -> Value {
    let [x, y] = [&point[1..33], &point[33..]].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    json!({"kty": "EC", "crv": "P-256", "x": x, "y": y})
}

fn with(member: &str, value: impl Into<Value>) -> Value {
    let mut jwk = ec_jwk(&[7; 65]);
    jwk[member] = value.into();
    jwk
}

fn published(entries: &[Value]) -> Result<KeySet, KeyError> {
    parse_published(json!({"keys": entries}).to_string().as_bytes(), false)
}

/// One key in every format and text encoding.
fn files(pair: &KeyPair) -> Result<Vec<Vec<u8>>, rcgen::Error> {
    let certificate = CertificateParams::default().self_signed(pair)?;
    let jwk = ec_jwk(pair.public_key_raw());
    let mut files = vec![pair.subject_public_key_info(), certificate.der().to_vec()];
    for text in
        [pair.public_key_pem(), certificate.pem(), format!("{jwk:#}"), json!({"keys": [jwk]}).to_string()]
    {
        let windows = format!("\u{feff}\n{text}\n").replace('\n', "\r\n");
        files.extend([
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into(),
            text.into(),
        ]);
    }
    Ok(files)
}

#[test]
fn every_format_gives_the_same_key() -> TestResult {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let keyring = Keyring::generate()?;
    for file in files(&pair)? {
        assert_eq!(
            parse_file(&file, &keyring, false)?.keys,
            [unnamed(JwtKeyMaterial::P256(pair.public_key_raw().to_vec()))?]
        );
    }
    Ok(())
}

#[test]
fn damage_at_any_byte_gives_an_error_or_well_formed_keys() -> TestResult {
    let keyring = Keyring::generate()?;
    for file in files(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)? {
        for at in 0..file.len() {
            let flipped = |mask: u8| [&file[..at], &[file[at] ^ mask], &file[at + 1..]].concat();
            for damaged in [file[..at].to_vec(), flipped(1), flipped(0x80)] {
                parse_file(&damaged, &keyring, false)
                    .unwrap_or_default()
                    .keys
                    .iter()
                    .try_for_each(JwtKey::check)?;
            }
        }
    }
    Ok(())
}

#[test]
fn another_spelling_does_not_make_a_removed_key_new() -> TestResult {
    let modulus = |n: String| json!({"kty": "RSA", "e": "AQAB", "n": n});
    let padded = STANDARD.encode([[0].as_slice(), &[0xff; 256]].concat());
    let x = |zeros: usize| with("x", STANDARD.encode([vec![0; zeros], vec![7; 31]].concat()));
    let set = published(&[modulus(URL_SAFE_NO_PAD.encode([0xff; 256])), modulus(padded), x(0), x(1), x(2)])?;
    assert_eq!((set.keys.len(), set.skipped.len()), (2, 0));
    Ok(())
}

#[test]
fn unusable_entries_are_skipped_and_reported() -> TestResult {
    for (entry, cause) in [
        (with("use", "enc"), "not for signatures"),
        (with("use", "jwt-svid"), "device format"),
        (with("key_ops", vec!["encrypt"]), "not for signatures"),
        (with("key_ops", "encrypt"), "`key_ops`"),
        (with("key_ops", vec!["verify", "verify"]), "`key_ops`"),
        (json!({"kty": "RSA", "e": "AQAB", "n": STANDARD.encode([0x7f; 256])}), "2048"),
        (with("p", "AQAB"), "private key"),
        (with("d", "AQAB"), "private key"),
        (with("crv", "P-521"), "type is not supported"),
        (with("alg", "none"), "`alg`"),
        (with("alg", "HS256"), "another key type"),
        (with("kid", 7), "`kid`"),
        (with("x", "?"), "`x`"),
        (json!({"kty": "RSA", "e": "AQAB", "n": STANDARD.encode([0xff; 128])}), "2048"),
        (json!({"kty": "oct", "k": STANDARD.encode([1; 32])}), "not accepted from a URL"),
    ] {
        let set = published(&[entry, with("kid", "good")])?;
        assert!(set.keys.len() == 1 && set.skipped[0].contains(cause), "{cause}: {set:?}");
    }
    Ok(())
}

#[test]
fn a_spiffe_bundle_gives_only_its_jwt_keys() -> TestResult {
    for (usage, count) in [("jwt-svid", 1), ("sig", 1), ("x509-svid", 0)] {
        let bundle = json!({"keys": [with("use", usage)], "spiffe_sequence": 1}).to_string();
        assert_eq!(parse_published(bundle.as_bytes(), true)?.keys.len(), count);
    }
    Ok(())
}

#[test]
fn a_broken_response_is_never_an_empty_set() {
    for body in ["", "{}", "null", "[]", r#"{"keys":null}"#, r#"{"keys":["a"]}"#, r#"{"keys":["#] {
        parse_published(body.as_bytes(), false).expect_err(body);
    }
    assert_eq!(published(&[]), Ok(KeySet::default()));
}

#[test]
fn sets_and_secrets_are_limited() -> TestResult {
    let keys: Vec<_> = (0..=JWT_KEYS_MAX).map(|n| with("kid", n.to_string())).collect();
    for entries in [keys, vec![json!({}); ENTRIES_MAX + 1]] {
        published(&entries[1..])?;
        assert_eq!(published(&entries), Err(KeyError::TooMany));
    }
    let keyring = Keyring::generate()?;
    let accepted = [31, 32, 1_024, 1_025].map(|length| seal_secret(&vec![1; length], &keyring).is_ok());
    assert_eq!(accepted, [false, true, true, false]);
    Ok(())
}

#[test]
fn private_keys_chains_and_public_secrets_are_rejected() -> TestResult {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let keyring = Keyring::generate()?;
    assert_eq!(parse_file(pair.serialize_pem().as_bytes(), &keyring, false), Err(KeyError::Private));
    let chain = CertificateParams::default().self_signed(&pair)?.pem().repeat(2);
    parse_file(chain.as_bytes(), &keyring, false).expect_err("a chain");
    seal_secret(pair.public_key_pem().as_bytes(), &keyring).expect_err("a public key");
    Ok(())
}
