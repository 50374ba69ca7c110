//! Commands that succeed.
use std::os::unix::fs::PermissionsExt as _;

use revoq_credentials::audit::{GENESIS, hash};
use revoq_credentials::{AuditEntry, Millis, Revision, pem};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde_json::Value;

use super::{CliTestEnv, MockResponses};

pub(crate) fn fence(states: &[v1::FenceState], complete: bool) -> v1::FenceUpdate {
    let node = |(state, n): (&v1::FenceState, u64)| v1::FenceNode {
        node: n,
        name: format!("broker-{n}"),
        state: (*state).into(),
        sessions_cut: 3,
        gate_micros: 140,
        ..Default::default()
    };
    v1::FenceUpdate { revision: 18, nodes: states.iter().zip(1..).map(node).collect(), complete }
}

#[tokio::test]
async fn suspend_with_wait_reports_the_fence() {
    use v1::FenceState::{Confirmed, Fenced, Waiting};
    let fence = vec![
        Ok(fence(&[Waiting, Waiting], false)),
        Ok(fence(&[Confirmed, Waiting], false)),
        Ok(fence(&[Confirmed, Fenced], true)),
    ];
    let env = CliTestEnv::start([MockResponses { fence, ..MockResponses::default() }]).await;
    let expected = ["2 credentials; revision 18", "broker-1  confirmed", "broker-2  fenced"];
    env.prints("certificate suspend --label site=north --wait --comment lost", &expected).await;
    let json = env.json("device suspend pump --wait").await;
    assert_eq!(json["fence"]["effective"], true, "{json:#}");
    assert_eq!(json["fence"]["nodes"][0]["gate_micros"], 140, "{json:#}");

    let seen = env.servers[0].transition_requests();
    assert_eq!(seen[0].comment, "lost");
    let label = v1::Label { key: "site".to_owned(), value: "north".to_owned() };
    let expected = v1::DeviceLabel { tenant: "default".to_owned(), label: Some(label) };
    assert_eq!(seen[0].selector.as_ref().and_then(|s| s.selector.clone()), Some(Selector::Label(expected)));
    assert_eq!(seen[1].transition(), v1::Transition::Suspend);
}

#[tokio::test]
async fn every_resource_type_supports_every_transition() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let verbs = ["suspend", "reactivate", "revoke --yes --reason superseded", "delete --yes"];
    let things = [
        ("certificate", "00112233445566778899aabbccddeeff"),
        ("device", "pump"),
        ("authority", "factory"),
        ("tenant", "acme"),
    ];
    for (thing, name) in things {
        for verb in verbs {
            let (verb, flags) = verb.split_once(' ').unwrap_or((verb, ""));
            env.ok(&format!("{thing} {verb} {name} {flags}")).await;
        }
    }
    let seen = env.servers[0].transition_requests();
    assert_eq!(seen.len(), 16);
    let reasons = seen.iter().filter(|request| request.reason() == v1::RevocationReason::Superseded).count();
    assert_eq!(reasons, 4);
}

#[tokio::test]
async fn dry_run_is_requested_and_labelled_in_the_output() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let out = env.ok("tenant revoke acme --dry-run").await;
    assert!(
        out.starts_with("dry run: revoke tenant acme: 2 credentials, 0 live sessions would be cut"),
        "{out}"
    );
    assert!(env.servers[0].transition_requests()[0].dry_run);
}

fn issued() -> v1::IssueCertificateResponse {
    v1::IssueCertificateResponse {
        certificate: Some(v1::Certificate { id: "00".repeat(16), state: 1, ..Default::default() }),
        chain: vec![vec![0x30, 1].into(), vec![0x30, 2].into()],
        private_key: vec![0x30, 3].into(),
        revision: 9,
        ..Default::default()
    }
}

#[tokio::test]
async fn issued_certificates_are_written_to_files() {
    let env = CliTestEnv::start([MockResponses { issued: Ok(issued()), ..MockResponses::default() }]).await;
    env.ok("certificate issue pump --ttl 30d --san DNS:pump.local --out {}/pump").await;
    let read = |name: &str| std::fs::read_to_string(env.path(name)).expect(name);
    assert_eq!(read("pump/cert.pem"), pem::encode(pem::CERTIFICATE, &[0x30, 1]));
    assert_eq!(read("pump/chain.pem"), pem::encode_certificates(&[[0x30, 1], [0x30, 2]]));
    assert_eq!(read("pump/key.pem"), pem::encode(pem::PRIVATE_KEY, &[0x30, 3]));
    let mode = std::fs::metadata(env.path("pump/key.pem")).expect("present").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    env.fails("certificate issue pump --out {}/pump", 2, "--replace").await;
    env.ok("certificate issue pump --out {}/pump --replace").await;

    std::fs::write(env.path("csr.pem"), "any").expect("written");
    env.ok("certificate sign pump --csr {}/csr.pem --out {}/signed").await;
    assert!(env.path("signed/chain.pem").exists() && !env.path("signed/key.pem").exists());
}

#[tokio::test]
async fn issued_certificates_are_printed_without_out() {
    let env = CliTestEnv::start([MockResponses { issued: Ok(issued()), ..MockResponses::default() }]).await;
    let done = env.ctl("certificate issue pump").await;
    let labels: Vec<String> =
        pem::decode("out", &done.stdout).expect("PEM").into_iter().map(|b| b.label).collect();
    assert_eq!(labels, ["PRIVATE KEY", "CERTIFICATE", "CERTIFICATE"]);
    assert!(done.stderr.contains("shown only once"), "{done:?}");
    let json = env.json("certificate issue pump").await;
    assert!(json["key_pem"].is_string() && json["revision"] == 9, "{json:#}");
}

#[tokio::test]
async fn issue_reports_a_created_authority_and_a_shortened_lifetime() {
    let response = v1::IssueCertificateResponse {
        ends_with_authority: true,
        created_authority: "devices".to_owned(),
        ..issued()
    };
    let env = CliTestEnv::start([MockResponses { issued: Ok(response), ..MockResponses::default() }]).await;
    let done = env.ctl("certificate issue pump --ttl 3650d --out {}/pump").await;
    for expected in ["had no authority, so devices was created", "cannot outlive its authority"] {
        assert!(done.code == 0 && done.stderr.contains(expected), "{done:?}");
    }
    let json = env.json("certificate issue pump").await;
    assert_eq!((&json["created_authority"], &json["ends_with_authority"]), (&"devices".into(), &true.into()));
}

#[tokio::test]
async fn authority_trust_explains_its_effects_and_validates_arguments() {
    let authority = v1::Authority { name: "partner".to_owned(), ..Default::default() };
    let trusted = v1::CreateAuthorityResponse {
        warnings: Vec::new(),
        authority: Some(authority),
        revision: 18,
        linked: 2,
    };
    let env = CliTestEnv::start([MockResponses { trusted, ..MockResponses::default() }]).await;
    let one = pem::encode(pem::CERTIFICATE, &[0x30, 0]);
    std::fs::write(env.path("one.pem"), &one).expect("written");
    std::fs::write(env.path("two.pem"), one.repeat(2)).expect("written");
    let expected =
        ["signed 2 registered certificates", "every certificate that it signed", "certificate register"];
    env.prints("authority trust partner --certificate {}/one.pem", &expected).await;
    let out = env.ok("authority trust partner --certificate {}/one.pem --registration on-first-use").await;
    assert!(out.contains("registered when they first connect"), "{out}");
    for (arguments, expected) in [
        ("--label site=${dn.L}", "require registration on-first-use or on-approval"),
        ("--registration on-approval --device-name ${device}", "one of ${cn}"),
        ("--registration never", "on-first-use"),
    ] {
        env.fails(&format!("authority trust partner --certificate {{}}/one.pem {arguments}"), 2, expected)
            .await;
    }
    env.fails("authority trust partner --certificate {}/two.pem", 2, "the file contains 2 certificates")
        .await;
}

/// The request carries the issuer's certificate and both readings of an ambiguous serial number. The output
/// shows the serial number from the response.
#[tokio::test]
async fn serial_number_selector_sends_the_issuer_and_both_readings() {
    let transition = Ok(v1::TransitionResponse {
        revision: 18,
        credentials: 1,
        serial: vec![16].into(),
        ..Default::default()
    });
    let env = CliTestEnv::start([MockResponses { transition, ..MockResponses::default() }]).await;
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "Factory");
    let authority = params
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("keys"))
        .expect("signed");
    std::fs::write(env.path("ca.pem"), authority.pem()).expect("written");
    let out = env.ok("certificate revoke --yes --issuer {}/ca.pem --serial 10").await;
    assert!(out.starts_with("revoke certificate 0x10 of issuer CN=Factory"), "{out}");
    env.ok("certificate revoke --yes --issuer CN=Factory --serial serial=10").await;
    let seen = env.servers[0].transition_requests();
    let number = |n: usize| match seen[n].selector.clone().and_then(|selector| selector.selector) {
        Some(Selector::Serial(number)) => number,
        other => panic!("{other:?}"),
    };
    assert_eq!((&number(0).serial[..], &number(0).serial_in_hexadecimal[..]), (&[10][..], &[16][..]));
    assert_eq!(number(0).issuer_certificate, authority.der().to_vec());
    let plain = v1::SerialNumber {
        issuer_text: "CN=Factory".to_owned(),
        serial: vec![16].into(),
        ..Default::default()
    };
    assert_eq!(number(1), plain);
}

#[tokio::test]
async fn long_lists_are_fetched_across_pages() {
    let env = CliTestEnv::start([MockResponses { certificates: 2_500, ..MockResponses::default() }]).await;
    assert_eq!(env.ok("certificate list").await.lines().count(), 2_501);
    assert_eq!(env.ok("certificate list --limit 1200").await.lines().count(), 1_201);
    let yaml = env.ok("-o yaml certificate list --limit 1").await;
    assert!(yaml.starts_with("revision: 5\nitems:\n- id: '00000000000000000000000000000000'\n"), "{yaml}");
}

fn log(count: u64) -> Vec<v1::AuditEntry> {
    let mut previous_hash = GENESIS;
    let entry = |number| {
        let text = || "x".to_owned();
        let mut entry = AuditEntry {
            record: None,
            number,
            revision: Revision(number),
            time: Millis(number),
            actor: text(),
            action: text(),
            subject: text(),
            before: text(),
            after: text(),
            detail: text(),
            outcome: "ok".to_owned(),
            previous_hash,
            hash: GENESIS,
            target: None,
        };
        entry.hash = hash(&entry);
        previous_hash = entry.hash;
        v1::AuditEntry::from(&entry)
    };
    (1..=count).map(entry).collect()
}

#[tokio::test]
async fn audit_log_verifies_online_and_from_an_export() {
    let env = CliTestEnv::start([MockResponses { audit: log(10), ..MockResponses::default() }]).await;
    let out = env.ok("audit verify").await;
    assert!(out.starts_with("10 entries verified, 1 to 10\n"), "{out}");
    assert_eq!(
        env.ok("audit list --limit 4").await.lines().nth(1).expect("a row").split(' ').next(),
        Some("7")
    );
    std::fs::write(env.path("export.json"), env.ok("-o json audit list --all").await).expect("written");
    let offline = env.run("audit verify {}/export.json").await;
    assert_eq!((offline.code, offline.stdout), (0, out));
}

#[tokio::test]
async fn an_audit_export_after_a_number_is_complete_unless_it_is_limited() {
    let env = CliTestEnv::start([MockResponses { audit: log(60), ..MockResponses::default() }]).await;
    for (arguments, rows) in
        [("--after 2", 58), ("--after 2 --all", 58), ("--after 2 --limit 3", 3), ("", 50)]
    {
        assert_eq!(
            env.ok(format!("audit list {arguments}").trim()).await.lines().count(),
            rows + 1,
            "{arguments}"
        );
    }
}

#[tokio::test]
async fn watch_resumes_on_another_replica() {
    let event = |revision| v1::Event { revision, action: "suspend".to_owned(), ..Default::default() };
    let dies = vec![Ok(event(18)), Ok(event(19)), Err(tonic::Status::unavailable("shutting down"))];
    let lives = vec![Ok(event(18)), Ok(event(19)), Ok(event(20))];
    let scripts = [dies, lives].map(|events| MockResponses { events, ..MockResponses::default() });
    let env = CliTestEnv::start(scripts).await;
    let out = env.ok("-o json watch --after 17 --count 3").await;
    let revisions: Vec<Value> = out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("JSON")["revision"].clone())
        .collect();
    assert_eq!(revisions, [18, 19, 20]);
}

#[tokio::test]
async fn settings_can_be_listed_read_set_and_reset() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    assert_eq!(env.ok("setting get").await.lines().count(), 3);
    assert!(env.ok("setting get lease -o yaml").await.contains("value: 5s"));
    assert!(env.ok("setting set lease 7s").await.contains("lease is set to 7s; revision 18"));
    assert!(env.ok("setting set lease --default").await.contains("its default"));
}

#[tokio::test]
async fn contexts_are_added_from_a_bundle_selected_and_removed() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let run = async |line: &str| {
        let done = env.run(line).await;
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.stdout
    };
    run("context add north {}/administrator.toml").await;
    run("context add south {}/administrator.toml").await;
    assert!(run("context list").await.contains("*        north"));
    run("setting get lease").await;
    run("context use south").await;
    let shown = run("context show").await;
    assert!(shown.contains("name:           south") && !shown.contains("PRIVATE"), "{shown}");
    run("--context north setting get lease").await;
    run("context remove south").await;
    assert_eq!(env.run("setting get lease").await.code, 1, "there is no current context");
    assert_eq!(
        env.run("context add north {}/administrator.toml").await.code,
        1,
        "the context already exists"
    );
}

/// The TLS library skips a PEM block that is indented or follows a byte order mark.
#[tokio::test]
async fn context_add_accepts_irregular_pem_files() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let text = std::fs::read_to_string(env.path("administrator.toml")).expect("readable");
    let bundle = revoq_proto::context::Bundle::parse(&text).expect("a bundle");
    let windows = format!("\u{feff}{}", bundle.authority.replace('\n', "\r\n"));
    std::fs::write(env.path("authority.pem"), windows).expect("written");
    let latin = [b"# J\xfcrgen\n", bundle.certificate.as_bytes()].concat();
    std::fs::write(env.path("certificate.pem"), latin).expect("written");
    std::fs::write(env.path("key.pem"), format!("  {}", bundle.key.replace('\n', "\n  "))).expect("written");
    let parts = "--authority {}/authority.pem --certificate {}/certificate.pem --key {}/key.pem";
    let done = env.run(&format!("context add parts {parts} --endpoint {}", env.servers[0].address)).await;
    assert_eq!(done.code, 0, "{done:?}");
    let done = env.run("setting get lease").await;
    assert!(done.code == 0 && done.stdout.contains("5s"), "{done:?}");
    let done =
        env.run(&format!("context add worse {} --endpoint a:1", parts.replace("/key", "/authority"))).await;
    assert!(
        done.code == 2 && done.stderr.contains("authority.pem: expected a PEM block PRIVATE KEY"),
        "{done:?}"
    );
}

#[tokio::test]
async fn completions_are_generated_for_each_shell() {
    let env = CliTestEnv::start([]).await;
    for shell in ["bash", "zsh", "fish"] {
        let done = env.run(&format!("completion {shell}")).await;
        assert!(done.code == 0 && done.stdout.contains("reactivate"), "{shell}");
    }
}
