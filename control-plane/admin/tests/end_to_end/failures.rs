//! Exit codes and error messages of commands that fail.
use revoq_proto::v1;
use tonic::{Code, Status};

use super::commands::fence;
use super::{CliTestEnv, MockResponses};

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
        let env = CliTestEnv::start([MockResponses::rejecting(Status::new(code, "the text"))]).await;
        let done = env.ctl(SUSPEND).await;
        assert_eq!(done.code, expected, "{code:?}: {done:?}");
        assert!(done.stderr.contains(text) && done.stderr.contains(remedy), "{code:?}: {done:?}");
        assert_eq!(done.stdout, "", "{code:?}");
    }
}

#[tokio::test]
async fn replica_without_quorum_is_skipped() {
    let env = CliTestEnv::start([
        MockResponses::rejecting(Status::unavailable("no quorum")),
        MockResponses::default(),
    ])
    .await;
    let requests = || [0, 1].map(|n| env.servers[n].transition_requests().len());
    env.ok(SUSPEND).await;
    // The first replica is tried again if the connection to the second is slow.
    let [skipped, accepted] = requests();
    assert!(skipped >= 1 && accepted == 1, "{skipped} and {accepted} requests");
    let chosen = env.servers[1].address.clone();
    env.ok(&format!("--endpoint {chosen} {SUSPEND}")).await;
    assert_eq!(requests(), [skipped, 2]);
}

#[tokio::test]
async fn unreachable_endpoint_is_reported() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let done = env.ctl(&format!("--endpoint 127.0.0.1:1 {SUSPEND}")).await;
    assert_eq!(done.code, 6, "{done:?}");
    assert!(done.stderr.contains("127.0.0.1:1") && done.stderr.contains("refused"), "{done:?}");
}

#[tokio::test]
async fn unconfirmed_fence_names_the_node() {
    let fence = vec![Ok(fence(&[v1::FenceState::Confirmed, v1::FenceState::Unconfirmed], true))];
    let env = CliTestEnv::start([MockResponses { fence, ..MockResponses::default() }]).await;
    for line in ["setting set lease 7s --wait", "device suspend pump --wait"] {
        let done = env.ctl(line).await;
        assert_eq!(done.code, 7, "{done:?}");
        assert!(done.stdout.contains("broker-2  unconfirmed"), "{done:?}");
        assert!(done.stderr.contains("1 of 2 broker nodes have not confirmed"), "{done:?}");
        assert!(done.stderr.contains("revoqctl cluster fence 18"), "{done:?}");
    }
}

#[tokio::test]
async fn interrupted_fence_resumes_on_another_replica() {
    let waiting = fence(&[], false);
    let done = fence(&[v1::FenceState::Confirmed], true);
    let scripts =
        [vec![Ok(waiting)], vec![Ok(done)]].map(|fence| MockResponses { fence, ..MockResponses::default() });
    let env = CliTestEnv::start(scripts).await;
    let out = env.ok("device suspend pump --wait").await;
    assert!(out.contains("broker-1  confirmed"), "{out}");
}

/// The change is committed, so the exit code must not indicate that nothing was changed.
#[tokio::test]
async fn change_is_shown_even_if_waiting_for_the_fence_fails() {
    for (status, text) in [
        (Status::permission_denied("not for auditors"), "permission denied: not for auditors"),
        (Status::unavailable("nobody leads"), "control plane unavailable: nobody leads"),
    ] {
        let env =
            CliTestEnv::start([MockResponses { fence: vec![Err(status)], ..MockResponses::default() }]).await;
        for line in ["device suspend pump --wait", "setting set lease 7s --wait"] {
            let done = env.ctl(line).await;
            assert_eq!(done.code, 7, "{done:?}");
            assert!(done.stdout.contains("revision 18"), "{done:?}");
            let expected = format!("revision 18 is committed, but its fence cannot be followed: {text}");
            assert!(done.stderr.contains(&expected), "{done:?}");
            assert!(done.stderr.contains("revoqctl cluster fence 18"), "{done:?}");
        }
        let done = env.ctl("cluster fence 18").await;
        assert!([5, 6].contains(&done.code), "this command changes nothing: {done:?}");
    }
}

#[tokio::test]
async fn usage_errors_are_reported_before_any_request() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    for (line, expected) in [
        ("certificate suspend", "nothing is selected"),
        ("certificate suspend --device a --tenant-all", "more than one selector"),
        ("certificate revoke --device a --reason because", "keyCompromise"),
        ("certificate suspend --device a --dry-run --wait", "cannot be used with"),
        ("certificate revoke --certificates-only", "--device"),
        ("certificate revoke --certificates-only --from list.csv", "cannot be used with"),
        ("certificate revoke --certificates-only --device a --tenant-all", "more than one selector"),
        ("certificate approve", "--all"),
        ("certificate show", "name a certificate"),
        ("device suspend a --no-wait --wait-timeout 5s", "cannot be used with"),
        ("device suspend a --timeout soon", "90s"),
        ("tenant create Über", "a-z 0-9"),
        ("session disconnect", "--client-id"),
        ("session list --limit 0", "from 1 to 10000"),
        ("setting set lease", "VALUE"),
        ("certificate issue a --replace", "--out"),
        ("nonsense", "unrecognized"),
    ] {
        env.fails(line, 2, expected).await;
    }
    assert!(env.servers[0].transition_requests().is_empty());
}

#[tokio::test]
async fn rejected_issue_leaves_no_directories_behind() {
    let refused = Status::from(revoq_api::ApiError::invalid("ttl", "7300d", "ask for at most 3649d"));
    let env = CliTestEnv::start([MockResponses { issued: Err(refused), ..MockResponses::default() }]).await;
    std::fs::create_dir(env.path("there")).expect("created");
    for directory in ["new", "new/er", "there", "there/new"] {
        let line = format!("certificate issue pump --ttl 7300d --out {{}}/{directory}");
        env.fails(&line, 2, "--ttl `7300d` is not valid").await;
        assert!(!env.path("new").exists() && !env.path("there/new").exists(), "{directory} was left behind");
    }
    assert!(env.path("there").exists(), "an existing directory is kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_by_serial_number_prompts_for_confirmation() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    for (answer, asked, code) in [("no\n", 1, 4), ("yes\n", 3, 0)] {
        let line = "certificate revoke --issuer CN=Factory --serial 0x01";
        let (found, text) = env.run_in_terminal(line, answer).await;
        assert!(text.contains("Type yes to continue"), "{text}");
        assert_eq!(found, Some(code), "{text}");
        let seen = env.servers[0].transition_requests();
        assert_eq!(seen.len(), asked, "{seen:?}");
        assert_eq!(seen.last().map(|request| request.dry_run), Some(code != 0));
    }
}

#[tokio::test]
async fn missing_resources_are_reported() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    for (line, expected) in [
        ("certificate show 00112233445566778899aabbccddeeff", "not found: there is no certificate"),
        ("setting get lesae", "setting \"lesae\" does not exist"),
    ] {
        let done = env.ctl(line).await;
        assert_eq!(done.code, 3, "{line}: {done:?}");
        assert!(done.stderr.contains(expected) && done.stderr.contains("next: "), "{line}: {done:?}");
    }
    let done = env.run("--context {}/absent.toml setting get").await;
    assert!(done.code == 1 && done.stderr.contains("absent.toml"), "{done:?}");
}

#[tokio::test]
async fn explain_succeeds_for_a_rejected_certificate() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let out = env.ok("certificate explain 00112233445566778899aabbccddeeff").await;
    assert!(out.contains("REFUSED  certificate 00  revoked") && out.contains("would be rejected"), "{out}");
}

#[tokio::test]
async fn audit_log_with_gaps_fails_verification() {
    let entry = |number| v1::AuditEntry { number, ..Default::default() };
    for audit in [vec![entry(1)], vec![entry(5)]] {
        let env = CliTestEnv::start([MockResponses { audit, ..MockResponses::default() }]).await;
        env.fails("audit verify", 9, "failed verification").await;
    }
}
