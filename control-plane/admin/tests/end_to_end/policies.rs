//! `revoqctl policy`: policy files, built-in policies, and evaluation for a client.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use revoq_proto::convert::policies as convert;
use revoq_proto::v1;
use revoq_proto::v1::apply_policy_request::Beside;
use revoq_proto::v1::policies_server;
use serde_json::Value;
use tonic::{Request, Response, Status};

use crate::CliTestEnv;
use crate::server::{MockResponses, Reply};

const TEXT: &str = "allow connect\nallow publish \"pumpe süd/${device}/#\"\n";

/// A mock of the `Policies` service. It stores each policy and its attachments by name.
#[derive(Clone, Default)]
pub(crate) struct MockPolicies(Arc<Mutex<BTreeMap<String, v1::ShowPolicyResponse>>>);

impl MockPolicies {
    /// Returns a policy's text and its attachments, formatted as `revoqctl` prints them.
    fn of(&self, name: &str) -> Option<(String, Vec<String>)> {
        let shown = self.0.lock().expect("the lock is not poisoned").get(name)?.clone();
        let clients =
            shown.clients.into_iter().map(|of| revoq_admin::view::PolicyClientSelector::from(of).to_string());
        Some((shown.policy?.text, clients.collect()))
    }

    fn change(
        &self,
        name: &str,
        change: impl FnOnce(&mut v1::ShowPolicyResponse),
    ) -> Reply<v1::ChangeResponse> {
        change(self.0.lock().expect("the lock is not poisoned").entry(name.to_owned()).or_default());
        Ok(Response::new(v1::ChangeResponse { revision: 18, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl policies_server::Policies for MockPolicies {
    async fn rehearse(
        &self,
        _: Request<v1::RehearsePolicyRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        Err(Status::unimplemented("the cluster tests cover dry runs"))
    }

    async fn apply(&self, request: Request<v1::ApplyPolicyRequest>) -> Reply<v1::ChangeResponse> {
        let v1::ApplyPolicyRequest { policy, clients, beside, .. } = request.into_inner();
        let (tenant, parsed) = convert::policy(&policy.unwrap_or_default()).expect("a policy");
        let name = parsed.name.to_string();
        let policy = Some(convert::to_policy(&tenant, &parsed));
        if let Some(Beside { policy, clients }) = beside {
            self.change(&policy, |known| known.clients = Vec::from_iter(clients))?;
        }
        self.change(&name, |known| {
            known.policy = policy;
            known.clients.extend(clients);
        })
    }

    async fn list(&self, _: Request<v1::ListPoliciesRequest>) -> Reply<v1::ListPoliciesResponse> {
        let known = self.0.lock().expect("the lock is not poisoned");
        let listed = |policy: &v1::ShowPolicyResponse| v1::list_policies_response::Listed {
            policy: policy.policy.clone(),
            clients: policy.clients.clone(),
            clients_count: if policy.clients.is_empty() { 0 } else { 40 },
        };
        Ok(Response::new(v1::ListPoliciesResponse {
            policies: known.values().map(listed).collect(),
            revision: 5,
        }))
    }

    async fn show(&self, request: Request<v1::PolicyName>) -> Reply<v1::ShowPolicyResponse> {
        let known = self.0.lock().expect("the lock is not poisoned");
        let found = known.get(&request.into_inner().name).cloned();
        found.map(Response::new).ok_or_else(|| Status::not_found("there is no such policy"))
    }

    async fn attach(&self, request: Request<v1::AttachPolicyRequest>) -> Reply<v1::ChangeResponse> {
        let request = request.into_inner();
        self.change(&request.policy, |known| {
            known.clients.retain(|clients| Some(clients) != request.clients.as_ref());
            known.clients.extend(request.clients.filter(|_| !request.detach));
        })
    }

    async fn delete(&self, request: Request<v1::PolicyName>) -> Reply<v1::ChangeResponse> {
        self.0.lock().expect("the lock is not poisoned").remove(&request.into_inner().name);
        Ok(Response::new(v1::ChangeResponse::default()))
    }

    /// Returns a deciding statement whose text describes the request.
    async fn test(&self, request: Request<v1::TestPolicyRequest>) -> Reply<v1::TestPolicyResponse> {
        let request = request.into_inner();
        let by = v1::PolicyStatement {
            policy: "echo".to_owned(),
            text: format!("{request:?}"),
            ..Default::default()
        };
        Ok(Response::new(v1::TestPolicyResponse {
            allowed: true,
            by: Some(by),
            revision: 5,
            ..Default::default()
        }))
    }

    async fn explain(&self, _: Request<v1::ExplainPolicyRequest>) -> Reply<v1::ExplainPolicyResponse> {
        Ok(Response::new(v1::ExplainPolicyResponse { revision: 5, ..Default::default() }))
    }
}

#[tokio::test]
async fn policy_files_accept_common_encodings_and_line_endings() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let windows = TEXT.replace('\n', "\r\n");
    let utf16 = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let forms: [(&str, Vec<u8>); 5] = [
        ("plain", TEXT.into()),
        ("marked", format!("\u{feff}{TEXT}").into()),
        ("crlf", windows.clone().into()),
        ("utf16", utf16(&windows)),
        ("commented", format!("# for pumps\n\n{}  # the end", TEXT.trim_end()).into()),
    ];
    for (name, content) in forms {
        std::fs::write(env.path(name), content).expect("written");
        let out = env.ok(&format!("policy apply {name} {{}}/{name} --label site=north")).await;
        assert_eq!(out, format!("policy {name} is applied and attached to label site=north; revision 18\n"));
        let expected = (TEXT.to_owned(), vec!["label site=north".to_owned()]);
        assert_eq!(env.servers[0].policies.of(name), Some(expected), "{name}");
    }
}

#[tokio::test]
async fn invalid_policy_file_is_reported_with_its_line() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    for (content, code, expected) in [
        (&b"allow connect\r\nallow publish"[..], 2, "file: line 2, at end of line: give a topic filter"),
        (b"alow connect", 2, "file: line 1, at `alow`: begin with allow or deny"),
        (b"", 2, "file: line 1, at end of line: give at least one statement"),
        (b"allow publish ${devise}/#", 2, "line 1, at `${devise}`: not a valid variable: one of ${device}"),
        (b"allow connect\nallow publish s\xfcd/#", 1, "line 2 is neither UTF-8 nor UTF-16"),
    ] {
        std::fs::write(env.path("file"), content).expect("written");
        env.fails("policy apply own {}/file", code, expected).await;
    }
    env.fails("policy apply own {}/nothing", 1, "nothing: No such file").await;
    assert_eq!(env.servers[0].policies.of("own"), None);
}

#[tokio::test]
async fn output_of_policy_show_can_be_applied() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    std::fs::write(env.path("file"), TEXT).expect("written");
    env.ok("policy apply own {}/file --device pump").await;
    env.ok("policy attach own --all").await;
    let shown = env.ok("policy show own").await;
    assert_eq!(shown, format!("# Policy own, attached to device pump, all clients\n{TEXT}"));
    std::fs::write(env.path("shown"), shown).expect("written");
    env.ok("policy apply again {}/shown").await;
    assert_eq!(env.servers[0].policies.of("again"), Some((TEXT.to_owned(), Vec::new())));
    let json: Value = serde_json::from_str(&env.ok("policy show own -o json").await).expect("JSON");
    assert_eq!(json["text"], TEXT);
    assert_eq!(json["clients"], serde_json::json!([{"device": "pump"}, {"all": true}]));
    assert!(env.ok("policy list").await.contains("own    device pump, all clients and 38 more\n"));

    assert_eq!(
        env.ok("policy detach own --all").await,
        "policy own is detached from all clients; revision 18\n"
    );
    assert_eq!(env.servers[0].policies.of("own").expect("present").1, ["device pump"]);
    env.ok("policy delete own").await;
    assert_eq!(env.servers[0].policies.of("own"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_attachment_prompts_for_confirmation() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    std::fs::write(env.path("file"), TEXT).expect("written");
    env.ok("policy apply allow-all").await;
    env.ok("policy apply own {}/file").await;
    let policies = &env.servers[0].policies;
    let attach = async |answer| env.run_in_terminal("policy attach own --device pump", answer).await;
    let (code, text) = attach("no\n").await;
    assert!(code == Some(4) && text.contains("will be denied everything"), "{text}");
    assert_eq!(policies.of("own").expect("present").1, Vec::<String>::new());
    let (code, text) = attach("yes\n").await;
    assert!(code == Some(0) && text.contains("is attached to device pump"), "{text}");
    let (code, text) = env.run_in_terminal("policy apply own-topics --label site", "").await;
    assert!(code == Some(0) && !text.contains("Type yes"), "a policy is already attached: {text}");
}

#[tokio::test]
async fn own_topics_also_allows_services_and_is_idempotent() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let policies = &env.servers[0].policies;
    let fence = env.ctl("policy apply own-topics --device pump").await;
    assert!(fence.code == 0 && fence.stdout.contains("is attached to device pump"), "{fence:?}");
    let (services, clients) = policies.of("services").expect("the policy exists");
    assert!(
        services.contains("allow publish,subscribe #\n") && clients == ["label service=yes"],
        "{services}"
    );

    // An administrator has since replaced the `services` policy.
    std::fs::write(env.path("file"), "allow connect").expect("written");
    env.ok("policy apply services {}/file").await;
    let again = env.ctl("policy apply own-topics").await;
    assert!(
        again.stdout.contains("--label service=yes") && again.stderr.contains("is left unchanged"),
        "{again:?}"
    );
    assert_eq!(
        policies.of("services"),
        Some(("allow connect\n".to_owned(), vec!["label service=yes".to_owned()]))
    );
    let (own, clients) = policies.of("own-topics").expect("the policy exists");
    assert_eq!(own, "allow connect\nallow publish,subscribe devices/${device}/#\n");
    assert_eq!(clients, ["device pump", "all clients"]);
}

#[tokio::test]
async fn policy_test_and_explain_report_client_permissions() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    let expected =
        ["yes: policy echo", "\"acme\"", "\"pump\"", "\"a/b\"", "\"x\"", "qos: 1", "retain: true", "Publish"];
    env.prints("policy test pump publish a/b --qos 1 --retain --client-id x --tenant acme", &expected).await;
    assert!(env.ok("policy test pump connect").await.contains("Connect"));
    let done = env.ctl("policy explain pump").await;
    assert!(
        done.code == 0 && done.stderr.contains("no statement applies to it, so everything is denied"),
        "{done:?}"
    );
}

#[tokio::test]
async fn invalid_arguments_are_rejected() {
    let env = CliTestEnv::start([MockResponses::default()]).await;
    for (line, expected) in [
        (
            "policy apply pumps",
            "name a built-in policy: own-topics, services, allow-all. For your own policy, give its file",
        ),
        ("policy apply Own {}/file", "starting with a letter or digit"),
        ("policy apply own-topics --all --device pump", "cannot be used with"),
        ("policy apply own-topics --label =x", "label key"),
        ("policy attach own", "--device <DEVICE>|--label <KEY[=VALUE]>|--all"),
        ("policy detach own --label a --all", "cannot be used with"),
        ("policy attach own --device a/b", "separates tenant and device"),
        ("policy test pump publish", "<TOPIC>"),
        ("policy test pump publish a --qos 3", "from 0 to 2"),
        ("policy test pump read a", "connect, publish, subscribe"),
        ("policy explain a/b", "none of them `/`"),
        ("policy show own --tenant A", "tenant"),
    ] {
        env.fails(line, 2, expected).await;
    }
}
