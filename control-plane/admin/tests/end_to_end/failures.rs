//! Exit codes and error messages of commands that fail.
use revoq_proto::v1;
use tonic::{Code, Status};

use super::{Lab, Script};

const SUSPEND: &str = "certificate suspend --device pump";

#[tokio::test]
async fn each_status_code_has_an_exit_code_and_a_remedy() {
    let table = [
        (Code::InvalidArgument, 2, "revoqctl: the text", ""),
        (Code::NotFound, 3, "not found: the text", "`list` command"),
        (Code::AlreadyExists, 4, "refused: the text", ""),
        (Code::FailedPrecondition, 4, "refused: the text", ""),
        (Code::ResourceExhausted, 4, "limit reached: the text", ""),
        (Code::PermissionDenied, 5, "permission denied: the text", "context list"),
        (Code::Unauthenticated, 5, "not authenticated: the text", "administrator issue"),
        (Code::Unavailable, 6, "the text", "nothing was changed"),
        (Code::Unknown, 8, "connection lost: the text", "before you retry"),
        (Code::DeadlineExceeded, 8, "timed out: the text", "before you retry"),
        (Code::Internal, 1, "the control plane failed (Internal): the text", ""),
    ];
    for (code, expected, text, remedy) in table {
        let lab = Lab::start([Script::refusing(Status::new(code, "the text"))]).await;
        let done = lab.ctl(SUSPEND).await;
        assert_eq!(done.code, expected, "{code:?}: {done:?}");
        assert!(done.notes.contains(text) && done.notes.contains(remedy), "{code:?}: {done:?}");
        assert_eq!(done.out, "", "{code:?}");
    }
}

#[tokio::test]
async fn replica_without_quorum_is_skipped() {
    let lab = Lab::start([Script::refusing(Status::unavailable("no quorum")), Script::default()]).await;
    lab.ok(SUSPEND).await;
    assert_eq!((lab.servers[0].seen().len(), lab.servers[1].seen().len()), (1, 1));
    let chosen = lab.servers[1].address.clone();
    lab.ok(&format!("--endpoint {chosen} {SUSPEND}")).await;
    assert_eq!((lab.servers[0].seen().len(), lab.servers[1].seen().len()), (1, 2));
}

#[tokio::test]
async fn unreachable_endpoint_is_reported() {
    let lab = Lab::start([Script::default()]).await;
    let done = lab.ctl(&format!("--timeout 100ms --endpoint 127.0.0.1:1 {SUSPEND}")).await;
    assert_eq!(done.code, 6, "{done:?}");
    assert!(done.notes.contains("127.0.0.1:1") && done.notes.contains("refused"), "{done:?}");
}

#[tokio::test]
async fn unconfirmed_fence_names_the_node() {
    let node = |n: u64, state: v1::FenceState| v1::FenceNode {
        node: n,
        name: format!("broker-{n}"),
        state: state.into(),
        ..Default::default()
    };
    let nodes = vec![node(1, v1::FenceState::Confirmed), node(2, v1::FenceState::Unconfirmed)];
    let fence = vec![Ok(v1::FenceUpdate { revision: 18, nodes, complete: true })];
    let lab = Lab::start([Script { fence, ..Script::default() }]).await;
    for line in ["setting set lease 7s --wait", "device suspend pump --wait"] {
        let done = lab.ctl(line).await;
        assert_eq!(done.code, 7, "{done:?}");
        assert!(done.out.contains("broker-2  unconfirmed"), "{done:?}");
        assert!(done.notes.contains("1 of 2 broker nodes have not confirmed"), "{done:?}");
        assert!(done.notes.contains("revoqctl cluster fence 18"), "{done:?}");
    }
}

#[tokio::test]
async fn interrupted_fence_resumes_on_another_replica() {
    let waiting = v1::FenceUpdate { revision: 18, nodes: Vec::new(), complete: false };
    let node = v1::FenceNode { name: "broker-1".to_owned(), state: 2, ..Default::default() };
    let done = v1::FenceUpdate { revision: 18, nodes: vec![node], complete: true };
    let scripts = [vec![Ok(waiting)], vec![Ok(done)]].map(|fence| Script { fence, ..Script::default() });
    let lab = Lab::start(scripts).await;
    let out = lab.ok("device suspend pump --wait").await;
    assert!(out.contains("broker-1  confirmed"), "{out}");
}

/// The change is committed, so the exit code must not indicate that nothing was changed.
#[tokio::test]
async fn change_is_shown_even_if_waiting_for_the_fence_fails() {
    for (status, text) in [
        (Status::permission_denied("not for auditors"), "permission denied: not for auditors"),
        (Status::unavailable("nobody leads"), "control plane unavailable: nobody leads"),
    ] {
        let lab = Lab::start([Script { fence: vec![Err(status)], ..Script::default() }]).await;
        for line in ["device suspend pump --wait", "setting set lease 7s --wait"] {
            let done = lab.ctl(&format!("--timeout 300ms {line}")).await;
            assert_eq!(done.code, 7, "{done:?}");
            assert!(done.out.contains("revision 18"), "{done:?}");
            let expected = format!("revision 18 is committed, but its fence cannot be followed: {text}");
            assert!(done.notes.contains(&expected), "{done:?}");
            assert!(done.notes.contains("revoqctl cluster fence 18"), "{done:?}");
        }
        let done = lab.ctl("--timeout 300ms cluster fence 18").await;
        assert!([5, 6].contains(&done.code), "this command changes nothing: {done:?}");
    }
}

#[tokio::test]
async fn usage_errors_are_reported_before_any_request() {
    let lab = Lab::start([Script::default()]).await;
    for (line, expected) in [
        ("certificate suspend", "nothing is selected"),
        ("certificate suspend --device a --tenant-all", "more than one selector"),
        ("certificate revoke --device a --reason because", "keyCompromise"),
        ("certificate suspend --device a --dry-run --wait", "cannot be used with"),
        ("certificate show", "name a certificate"),
        ("device suspend a --wait-timeout 5s", "--wait"),
        ("device suspend a --timeout soon", "90s"),
        ("tenant create Über", "a-z 0-9"),
        ("session disconnect", "--client-id"),
        ("session list --limit 0", "from 1 to 10000"),
        ("setting set lease", "VALUE"),
        ("certificate issue a --replace", "--out"),
        ("nonsense", "unrecognized"),
    ] {
        let done = lab.ctl(line).await;
        assert_eq!(done.code, 2, "{line}: {done:?}");
        assert!(done.notes.contains(expected), "{line}: {done:?}");
    }
    assert!(lab.servers[0].seen().is_empty());
}

#[tokio::test]
async fn rejected_issue_leaves_no_directories_behind() {
    let refused = Status::invalid_argument("ttl `7300d` is not valid: ask for at most 3649d");
    let lab = Lab::start([Script { issued: Err(refused), ..Script::default() }]).await;
    std::fs::create_dir(lab.path("there")).expect("created");
    for folder in ["new", "new/er", "there", "there/new"] {
        let done = lab.ctl(&format!("certificate issue pump --ttl 7300d --out {{}}/{folder}")).await;
        assert!(done.code == 2 && done.notes.contains("--ttl `7300d` is not valid"), "{done:?}");
        assert!(!lab.path("new").exists() && !lab.path("there/new").exists(), "{folder} was left behind");
    }
    assert!(lab.path("there").exists(), "an existing directory is kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_by_serial_number_prompts_for_confirmation() {
    let lab = Lab::start([Script::default()]).await;
    for (answer, asked, code) in [("no\n", 1, 4), ("yes\n", 3, 0)] {
        let line = "certificate revoke --issuer CN=Factory --serial 0x01";
        let (found, text) = lab.on_a_terminal(line, answer).await;
        assert!(text.contains("Type yes to continue"), "{text}");
        assert_eq!(found, Some(code), "{text}");
        let seen = lab.servers[0].seen();
        assert_eq!(seen.len(), asked, "{seen:?}");
        assert_eq!(seen.last().map(|request| request.dry_run), Some(code != 0));
    }
}

#[tokio::test]
async fn missing_resources_are_reported() {
    let lab = Lab::start([Script::default()]).await;
    for (line, expected) in [
        ("certificate show 00112233445566778899aabbccddeeff", "not found: there is no certificate"),
        ("setting get lesae", "setting \"lesae\" does not exist"),
    ] {
        let done = lab.ctl(line).await;
        assert_eq!(done.code, 3, "{line}: {done:?}");
        assert!(done.notes.contains(expected) && done.notes.contains("next: "), "{line}: {done:?}");
    }
    let done = lab.run("--context {}/absent.toml setting get").await;
    assert!(done.code == 1 && done.notes.contains("absent.toml"), "{done:?}");
}

#[tokio::test]
async fn explain_succeeds_for_a_rejected_certificate() {
    let lab = Lab::start([Script::default()]).await;
    let out = lab.ok("certificate explain 00112233445566778899aabbccddeeff").await;
    assert!(out.contains("REFUSED  certificate 00  revoked") && out.contains("would be rejected"), "{out}");
}

#[tokio::test]
async fn audit_log_with_gaps_fails_verification() {
    let entry = |number| v1::AuditEntry { number, ..Default::default() };
    for audit in [vec![entry(1)], vec![entry(5)]] {
        let lab = Lab::start([Script { audit, ..Script::default() }]).await;
        let done = lab.ctl("audit verify").await;
        assert!(done.code == 9 && done.notes.contains("failed verification"), "{done:?}");
    }
}
