//! Server certificates from files, as OpenSSL and Java write them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice::from_ref;
use std::time::{Duration, Instant};

use revoq_credentials::pem;

use super::certificates::{TestAuthority, setting, view};
use super::server_names::{certified, generate, presented, presented_chain};
use super::*;
use crate::config::{Config, Passphrase};
use crate::transport::tls::files::CertificateFiles;

const PASSPHRASE: &str = "open sesame";

fn tls() -> TestTlsServer {
    TestTlsServer::new(view([setting("client_certificate", "off")]))
}

fn files(certificates: &[PathBuf], keys: &[PathBuf], passphrase: Option<Passphrase>) -> CertificateFiles {
    let config = Config {
        tls_certificate: certificates.to_vec(),
        tls_key: keys.to_vec(),
        tls_passphrase: passphrase,
        ..Config::default()
    };
    CertificateFiles::new(&config).expect("certificate files should be configured")
}

fn passphrase(text: &str) -> Option<Passphrase> {
    Some(Passphrase::new(text).expect("a non-empty passphrase"))
}

/// Writes the certificate and key files with this number, and returns the leaf.
fn write(directory: &Path, number: usize, name: &str) -> CertificateDer<'static> {
    let (certificate, key) = generate(&[name]);
    let [leaf, secret] = pair(directory, number);
    std::fs::write(leaf, certificate.pem()).expect("write failed");
    std::fs::write(secret, key.serialize_pem()).expect("write failed");
    certificate.der().clone()
}

fn pair(directory: &Path, number: usize) -> [PathBuf; 2] {
    ["certificate", "key"].map(|kind| directory.join(format!("{kind}-{number}.pem")))
}

/// Waits until a client that requests `name` is presented with `leaf`.
async fn until_presented(tls: &TestTlsServer, name: &str, leaf: &CertificateDer<'_>) {
    let start = Instant::now();
    while presented(tls, Some(name)) != *leaf {
        assert!(start.elapsed() < Duration::from_secs(30), "the certificate was not reloaded");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Runs a command in a directory, with the passphrase in its environment.
fn run(directory: &Path, binary: &str, arguments: &str) {
    let mut command = Command::new(binary);
    command.args(arguments.split(' ')).current_dir(directory).env("PASSPHRASE", PASSPHRASE);
    match command.output() {
        Ok(output) => assert!(output.status.success(), "{binary} {arguments}: {output:?}"),
        Err(error) => panic!("this test needs {binary}: {error}"),
    }
}

fn openssl(directory: &Path, arguments: &str) {
    run(directory, "openssl", arguments);
}

/// Returns a directory with `leaf.pem`, `key.pem` and `issuers.pem` (root first), and the chain (leaf first).
fn chain() -> (tempfile::TempDir, Vec<CertificateDer<'static>>) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let root = TestAuthority::new("root");
    let issuer = root.intermediate("issuer", 4000);
    let leaf = issuer.issue("urn:server");
    for (name, text) in [
        ("leaf.pem", pem::encode_certificates(&[&leaf.der])),
        ("key.pem", pem::encode(pem::PRIVATE_KEY, leaf.key().secret_der())),
        ("issuers.pem", pem::encode_certificates(&[&root.der, &issuer.der])),
    ] {
        std::fs::write(directory.path().join(name), text).expect("write failed");
    }
    (directory, [leaf.der, issuer.der, root.der].map(CertificateDer::from).to_vec())
}

#[tokio::test(start_paused = true)]
async fn certificate_files_are_reloaded_when_they_change() {
    let tls = tls();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first = write(directory.path(), 0, "one.example");
    write(directory.path(), 1, "two.example");
    let [certificates, keys] =
        [0, 1].map(|kind| [0, 1].map(|number| pair(directory.path(), number)[kind].clone()));
    let mut both = files(&certificates, &keys, None);
    both.load(&tls.certificate).expect("the key should match");
    assert_eq!(presented(&tls, Some("one.example")), first);
    // A change made before the node has joined is picked up too.
    let renewed = write(directory.path(), 1, "two.example");
    let watcher = tokio::spawn(both.watch(tls.certificate.clone()));
    until_presented(&tls, "two.example", &renewed).await;
    watcher.abort();
    // With one mismatched key, nothing is replaced, not even the valid pair.
    std::fs::copy(&keys[0], &keys[1]).expect("copy failed");
    write(directory.path(), 0, "one.example");
    let mut both = files(&certificates, &keys, None);
    let error = both.load(&tls.certificate).expect_err("the key should not match").to_string();
    assert!(error.contains("certificate-1.pem"), "{error}");
    assert_eq!(presented(&tls, Some("one.example")), first);
}

#[test]
fn pem_files_load_in_any_encoding_and_line_ending() {
    let tls = tls();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let leaf = write(directory.path(), 0, "one.example");
    let [certificate, key] = pair(directory.path(), 0);
    let texts = [&certificate, &key].map(|path| std::fs::read_to_string(path).expect("read failed"));
    let forms: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| [b"# Ger\xe4t\n  ", text.replace('\n', "\n  ").as_bytes()].concat(),
        |text| text.replace('\n', "\r").into_bytes(),
    ];
    let mut files = files(from_ref(&certificate), from_ref(&key), None);
    for form in forms {
        for (path, text) in [&certificate, &key].into_iter().zip(&texts) {
            std::fs::write(path, form(text)).expect("write failed");
        }
        tls.certificate.set(certified(&["other.example"]), Vec::new());
        files.load(&tls.certificate).expect("the key should match");
        assert_eq!(presented(&tls, Some("one.example")), leaf);
    }
}

/// OpenSSL options for building PKCS#12 files from the files of [`chain`].
const PKCS12: [&str; 5] = [
    "",
    " -legacy",
    " -nomac",
    " -keypbe NONE -certpbe NONE",
    " -keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1",
];

fn export(directory: &Path, options: &str) {
    let export = "pkcs12 -export -in leaf.pem -inkey key.pem -certfile issuers.pem -out server.p12 -passout env:PASSPHRASE";
    openssl(directory, &format!("{export}{options}"));
}

#[test]
fn pkcs12_holds_chain_and_key() {
    let tls = tls();
    let (directory, chain) = chain();
    let file = directory.path().join("server.p12");
    let read = |how: &str| {
        tls.certificate.set(certified(&["other.example"]), Vec::new());
        for keys in [&[][..], from_ref(&file)] {
            let mut files = files(from_ref(&file), keys, passphrase(PASSPHRASE));
            files.load(&tls.certificate).unwrap_or_else(|error| panic!("{how:?}: {error}"));
            assert_eq!(presented_chain(&tls, None), chain, "{how:?}");
        }
    };
    for options in PKCS12 {
        export(directory.path(), options);
        read(options);
    }
    openssl(directory.path(), "pkcs12 -export -in leaf.pem -inkey key.pem -out server.p12 -passout pass:");
    files(&[file], &[], None).load(&tls.certificate).expect("an empty passphrase should be the default");
}

#[test]
fn pkcs12_can_be_written_with_keytool() {
    let tls = tls();
    let (directory, chain) = chain();
    export(directory.path(), "");
    let import = "-importkeystore -srckeystore server.p12 -srcstorepass:env PASSPHRASE -destkeystore java.p12 \
                  -deststoretype PKCS12 -deststorepass:env PASSPHRASE";
    run(directory.path(), "keytool", import);
    let file = directory.path().join("java.p12");
    files(&[file], &[], passphrase(PASSPHRASE)).load(&tls.certificate).expect("the file should load");
    assert_eq!(presented_chain(&tls, None), chain);
}

/// OpenSSL commands that encrypt a key with a passphrase.
const ENCRYPTED: [&str; 9] = [
    "pkcs8 -topk8 -in key.pem",
    "pkcs8 -topk8 -in key.pem -v2 des3",
    "pkcs8 -topk8 -in key.pem -v2 aes-128-cbc -v2prf hmacWithSHA1",
    "pkcs8 -topk8 -in key.pem -scrypt",
    "ec -in key.pem -aes128",
    "ec -in key.pem -aes192",
    "ec -in key.pem -aes256",
    "ec -in key.pem -des3",
    "pkey -in key.pem -traditional -aes256",
];

#[test]
fn encrypted_keys_are_decrypted() {
    let tls = tls();
    let (directory, chain) = chain();
    let [leaf, key] = ["leaf.pem", "server.key"].map(|name| directory.path().join(name));
    for how in ENCRYPTED {
        openssl(directory.path(), &format!("{how} -out server.key -passout env:PASSPHRASE"));
        let read =
            |given: Option<Passphrase>| files(from_ref(&leaf), from_ref(&key), given).load(&tls.certificate);
        tls.certificate.set(certified(&["other.example"]), Vec::new());
        read(passphrase(PASSPHRASE)).unwrap_or_else(|error| panic!("{how}: {error}"));
        assert_eq!(presented_chain(&tls, None), chain[..1], "{how}");
        let missing = read(None).expect_err("the key should need a passphrase").to_string();
        for part in ["server.key: line 1: ", "passphrase is missing", "tls_passphrase_file", "openssl pkey"] {
            assert!(missing.contains(part), "{how}: {missing}");
        }
        // With a cipher that has no checksum, a few of many wrong passphrases appear to decrypt.
        for number in 0..if how.starts_with("ec") { 600 } else { 1 } {
            let wrong = read(passphrase(&format!("wrong {number}")))
                .expect_err("the passphrase is wrong")
                .to_string();
            assert!(
                wrong.contains("server.key: line 1: ") && wrong.contains("passphrase is wrong"),
                "{wrong}"
            );
            assert!(!wrong.contains("wrong 0"), "{wrong}");
        }
    }
}

#[test]
fn a_missing_or_wrong_pkcs12_passphrase_is_reported() {
    let tls = tls();
    let (directory, _) = chain();
    let file = directory.path().join("server.p12");
    for options in &PKCS12[..3] {
        export(directory.path(), options);
        for (given, expected) in
            [(None, "passphrase is missing"), (passphrase("wrong"), "passphrase is wrong")]
        {
            let error = files(from_ref(&file), &[], given).load(&tls.certificate);
            let error = error.expect_err(expected).to_string();
            assert!(error.contains("server.p12: ") && error.contains(expected), "{options}: {error}");
        }
    }
}

#[test]
fn a_wrong_passphrase_that_yields_valid_padding_is_reported_as_wrong() {
    let tls = tls();
    let (directory, _) = chain();
    let file = directory.path().join("server.p12");
    for options in [" -iter 1 -nomac", " -iter 1 -nomac -certpbe AES-256-CBC"] {
        export(directory.path(), options);
        for number in 0..2_000 {
            let error =
                files(from_ref(&file), &[], passphrase(&format!("wrong {number}"))).load(&tls.certificate);
            let error = error.expect_err("the passphrase is wrong").to_string();
            assert!(error.contains("passphrase is wrong"), "{options}: {error}");
        }
    }
}

#[test]
fn unsupported_files_are_rejected_with_a_remedy() {
    let tls = tls();
    let (directory, _) = chain();
    let file = directory.path().join("server");
    let exported = |options: &str| {
        export(directory.path(), options);
        std::fs::read(directory.path().join("server.p12")).expect("the output file should exist")
    };
    let certificate = std::fs::read(directory.path().join("leaf.pem")).expect("read failed");
    let without_key = exported(" -nokeys");
    for (content, expected) in [
        (&b"\xfe\xed\xfe\xed\0\0\0\x02"[..], "`keytool -importkeystore -srckeystore FILE -destkeystore"),
        (b"\xce\xce\xce\xce\0\0\0\x02", "-srcstoretype JCEKS"),
        (&without_key, "holds no private key"),
        (b"\x30\x82\x01\0\x02\x01\x03\x30\0", "`openssl pkcs12 -in FILE -out NEW.pem`"),
        (&certificate, "each tls_certificate needs a tls_key"),
        (b"hello", "no PEM block"),
    ] {
        std::fs::write(&file, content).expect("write failed");
        let mut files = files(from_ref(&file), &[], passphrase(PASSPHRASE));
        let error = files.load(&tls.certificate).expect_err(expected).to_string();
        assert!(error.contains("server: ") && error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_file_with_a_new_passphrase_is_read_without_a_restart() {
    let tls = tls();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("server.p12");
    let secret = directory.path().join("passphrase");
    let make = |passphrase: &str| {
        let leaf = write(directory.path(), 0, "one.example");
        std::fs::write(&secret, format!("{passphrase}\n")).expect("write failed");
        openssl(
            directory.path(),
            "pkcs12 -export -in certificate-0.pem -inkey key-0.pem -out server.p12 -passout file:passphrase",
        );
        leaf
    };
    let first = make("first");
    let given = Passphrase::read(&secret).expect("a passphrase file");
    let mut files = files(&[file], &[], Some(given));
    files.load(&tls.certificate).expect("the file should load");
    assert_eq!(presented(&tls, None), first);
    let watcher = tokio::spawn(files.watch(tls.certificate.clone()));
    let second = make("a second one");
    until_presented(&tls, "one.example", &second).await;
    watcher.abort();
}
