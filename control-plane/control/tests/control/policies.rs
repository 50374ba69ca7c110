//! Policies over gRPC: evaluation, attribute lookups by broker nodes, permissions, and invalid input.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::passwords_client::PasswordsClient;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::policy_clients::{All, Clients, WithLabel};
use revoq_proto::v1::tenants_client::TenantsClient;
use revoq_proto::v1::tokens_client::TokensClient;
use revoq_proto::v1::{self, PolicyAction};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::lookups::SingleLookups;
use crate::support::{TENANT, TestCluster, administrator, expect_error, tenant_administrator};

fn clients(clients: Clients) -> Option<v1::PolicyClients> {
    Some(v1::PolicyClients { clients: Some(clients) })
}

fn all() -> Option<v1::PolicyClients> {
    clients(Clients::All(All {}))
}

fn labelled(key: &str, value: Option<&str>) -> Option<v1::PolicyClients> {
    clients(Clients::Label(WithLabel { key: key.into(), value: value.map(str::to_owned) }))
}

fn policy(
    tenant: &str,
    name: &str,
    text: &str,
    clients: Option<v1::PolicyClients>,
) -> v1::ApplyPolicyRequest {
    let policy = v1::Policy { tenant: tenant.into(), name: name.into(), text: text.into() };
    v1::ApplyPolicyRequest { policy: Some(policy), clients, beside: None, ..Default::default() }
}

fn attach_own(tenant: &str) -> v1::AttachPolicyRequest {
    v1::AttachPolicyRequest { tenant: tenant.into(), policy: "own".into(), clients: all(), detach: false }
}

fn test_request(device: &str, action: PolicyAction, topic: &str) -> v1::TestPolicyRequest {
    let subject = v1::PolicySubject { tenant: TENANT.into(), device: device.into(), ..Default::default() };
    v1::TestPolicyRequest {
        subject: Some(subject),
        action: action.into(),
        topic: topic.into(),
        ..Default::default()
    }
}

/// Creates a device with a label, and returns its certificate and password.
async fn pump(channel: &Channel) -> Result<(v1::Certificate, v1::Password)> {
    let labels = vec![v1::Label { key: "site".into(), value: "north".into() }];
    let device = v1::CreateDeviceRequest { tenant: TENANT.into(), name: "pump".into(), labels };
    DevicesClient::new(channel.clone()).create(device).await?;
    let issue = v1::IssueCertificateRequest {
        tenant: TENANT.into(),
        device: "pump".into(),
        common_name: "Pump 7".into(),
        ..Default::default()
    };
    let issued = CertificatesClient::new(channel.clone()).issue(issue).await?.into_inner();
    let verifier = v1::Verifier {
        salt: vec![1; 16].into(),
        iterations: 4_096,
        stored_key: vec![2; 32].into(),
        server_key: vec![3; 32].into(),
        ..Default::default()
    };
    let set = v1::SetPasswordRequest {
        tenant: TENANT.into(),
        username: "pump-user".into(),
        device: "pump".into(),
        verifier: Some(verifier),
        client_id: String::new(),
        ..Default::default()
    };
    let set = PasswordsClient::new(channel.clone()).set(set).await?.into_inner();
    Ok((issued.certificate.context("a certificate")?, set.password.context("a password")?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_look_up_client_attributes() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    let (certificate, password) = pump(&channel).await?;
    let token = v1::CreateTokenRequest { tenant: TENANT.into(), device: "pump".into(), ..Default::default() };
    let token = TokensClient::new(channel.clone()).create(token).await?.into_inner();
    let broker = replicas.join_broker("broker-1").await?;
    let node = SingleLookups(replicas.channel_as(0, &broker)?);
    for (fingerprint, expected) in [
        (certificate.fingerprint, ["north", "", "Pump 7", "urn:revoq:default:pump"]),
        (password.fingerprint, ["north", "pump-user", "", ""]),
        (token.token.context("a token")?.fingerprint, ["north", "", "", ""]),
        (vec![7; 32].into(), [""; 4]),
    ] {
        let found = node.look_up_details(v1::LookUpDetailsRequest { fingerprint }).await?.into_inner();
        let site = found.labels.first().map_or_default(|label| label.value.clone());
        let found_values = [&site, &found.username, &found.common_name, &found.uri];
        ensure!(found_values == expected && found.revision > 0, "{expected:?}: {found:?}");
    }
    let short = v1::LookUpDetailsRequest { fingerprint: vec![7; 3].into() };
    expect_error(node.look_up_details(short).await, Code::InvalidArgument, &["fingerprint", "32 bytes"])?;
    let look_up = v1::LookUpDetailsRequest { fingerprint: vec![7; 32].into() };
    let refusal = SingleLookups(channel).look_up_details(look_up).await;
    expect_error(refusal, Code::PermissionDenied, &["Lookups.Find", "a broker node"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_are_evaluated_against_client_attributes() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    pump(&channel).await?;
    replicas.open_tenant().await?;
    let mut policies = PoliciesClient::new(channel);
    let open = policies.test(test_request("pump", PolicyAction::Publish, "any")).await?.into_inner();
    ensure!(
        open.allowed && open.is_open && open.by.as_ref().is_some_and(|by| by.policy == "allow-all"),
        "{open:?}"
    );

    let text = "allow connect\nallow publish ${device}/${username}/${cert.cn}/${label.site}/+ qos 1\n";
    policies.apply(policy(TENANT, "own", text, all())).await?;
    let north = "deny subscribe secret/#\nallow subscribe #\nallow publish ${label.none}/#";
    policies.apply(policy(TENANT, "north", north, labelled("site", Some("north")))).await?;
    policies.apply(policy(TENANT, "south", "allow publish #", labelled("site", Some("south")))).await?;
    let own = "pump/pump-user/Pump 7/north/x";
    for (action, topic, qos, allowed, by) in [
        (PolicyAction::Connect, "", 0, true, "own: allow connect"),
        (PolicyAction::Publish, own, 1, true, "own: allow publish ${device}"),
        (PolicyAction::Publish, own, 2, false, ""),
        (PolicyAction::Publish, "x", 0, false, ""),
        (PolicyAction::Subscribe, "a/#", 2, true, "north: allow subscribe #"),
        (PolicyAction::Subscribe, "$share/group/#", 0, false, "north: deny subscribe secret/#"),
    ] {
        let request = v1::TestPolicyRequest { qos, ..test_request("pump", action, topic) };
        let answer = policies.test(request).await?.into_inner();
        let found = answer.by.as_ref().map_or_default(|by| format!("{}: {}", by.policy, by.text));
        let agrees = answer.allowed == allowed && found.starts_with(by) && found.is_empty() == by.is_empty();
        ensure!(agrees && !answer.is_open, "{action:?} {topic}: {answer:?}");
    }
    let explain =
        v1::ExplainPolicyRequest { subject: test_request("pump", PolicyAction::Connect, "").subject };
    let explained = policies.explain(explain).await?.into_inner().statements;
    let filters: Vec<_> = explained.iter().map(|of| (of.policy.as_str(), of.filter.as_str())).collect();
    let expected = [
        ("north", "secret/#"),
        ("north", "#"),
        ("north", ""),
        ("own", ""),
        ("own", "pump/pump-user/Pump 7/north/+"),
    ];
    ensure!(filters == expected, "{explained:?}");
    ensure!(explained[0].clients == labelled("site", Some("north")), "{explained:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_are_listed_attached_and_deleted() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut policies = PoliciesClient::new(replicas.channel(0)?);
    for name in ["own-topics", "services"] {
        policies.delete(v1::PolicyName { tenant: TENANT.into(), name: name.into() }).await?;
    }
    let text = "allow connect\nallow publish \"a b/#\"\n";
    policies.apply(policy(TENANT, "own", text, None)).await?;
    let name = v1::PolicyName { tenant: TENANT.into(), name: "own".into() };
    let attach = |clients, detach| v1::AttachPolicyRequest { clients, detach, ..attach_own(TENANT) };
    for site in 0..12 {
        policies.attach(attach(labelled("site", Some(&site.to_string())), false)).await?;
    }
    policies.attach(attach(labelled("site", Some("3")), true)).await?;
    let list = v1::ListPoliciesRequest { tenant: TENANT.into() };
    let listed = policies.list(list.clone()).await?.into_inner().policies;
    let counts: Vec<_> = listed.iter().map(|policy| (policy.clients.len(), policy.clients_count)).collect();
    ensure!(counts == [(10, 11)], "{listed:?}");
    let shown = policies.show(name.clone()).await?.into_inner();
    ensure!(shown.clients.len() == 11 && shown.policy == listed[0].policy, "{shown:?}");
    ensure!(shown.policy.as_ref().is_some_and(|policy| policy.text == text), "{shown:?}");
    policies.delete(name.clone()).await?;
    ensure!(policies.list(list).await?.into_inner().policies.is_empty());
    expect_error(policies.show(name).await, Code::NotFound, &["policy", "default/own"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_is_reported_with_field_value_and_remedy() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    pump(&channel).await?;
    let mut policies = PoliciesClient::new(channel);
    let device = clients(Clients::Device("nobody".into()));
    for (request, code, names) in [
        (policy("nowhere", "own", "allow connect", None), Code::NotFound, &["tenant", "nowhere"][..]),
        (policy(TENANT, "Own", "allow connect", None), Code::InvalidArgument, &["policy.name", "Own", "a-z"]),
        (policy(TENANT, "own", "", None), Code::InvalidArgument, &["policy.text", "at least one statement"]),
        (
            policy(TENANT, "own", "allow connect\nalow publish #", None),
            Code::InvalidArgument,
            &["policy.text", "line 2", "alow", "allow or deny"],
        ),
        (
            policy(TENANT, "own", "deny publish a/*", None),
            Code::InvalidArgument,
            &["policy.text", "line 1", "# literal"],
        ),
        (policy(TENANT, "own", "allow connect", device), Code::NotFound, &["device", "nobody"]),
        (
            policy(TENANT, "own", "allow connect", Some(v1::PolicyClients::default())),
            Code::InvalidArgument,
            &["clients"],
        ),
        (
            policy(TENANT, "own", "allow connect", labelled("a b", None)),
            Code::InvalidArgument,
            &["clients.label.key", "a b"],
        ),
        (v1::ApplyPolicyRequest::default(), Code::InvalidArgument, &["policy"]),
    ] {
        expect_error(policies.apply(request).await, code, names)?;
    }
    let unknown = attach_own(TENANT);
    expect_error(policies.attach(unknown.clone()).await, Code::NotFound, &["policy", "default/own"])?;
    let nobody = v1::AttachPolicyRequest { clients: None, ..unknown };
    expect_error(policies.attach(nobody).await, Code::InvalidArgument, &["clients"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_test_request_is_reported_with_field_value_and_remedy() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    pump(&channel).await?;
    let mut policies = PoliciesClient::new(channel);
    let publish = |topic| test_request("pump", PolicyAction::Publish, topic);
    let long =
        Some(v1::PolicySubject { client_id: "x".repeat(1_025), ..publish("a").subject.unwrap_or_default() });
    let unknown = test_request("nobody", PolicyAction::Connect, "");
    expect_error(policies.test(unknown).await, Code::NotFound, &["device", "default/nobody"])?;
    for (request, names) in [
        (publish("a/#"), &["topic", "a/#", "must not contain + or #"][..]),
        (test_request("pump", PolicyAction::Subscribe, "#/a"), &["topic", "#/a", "# must be last"]),
        (test_request("pump", PolicyAction::Unspecified, ""), &["action", "connect, publish"]),
        (v1::TestPolicyRequest { qos: 3, ..publish("a") }, &["qos", "3", "0, 1 or 2"]),
        (v1::TestPolicyRequest { subject: long, ..publish("a") }, &["client_id", "1024"]),
        (v1::TestPolicyRequest { subject: None, ..publish("a") }, &["subject"]),
    ] {
        expect_error(policies.test(request).await, Code::InvalidArgument, names)?;
    }
    replicas.stop().await;
    Ok(())
}

/// Applies, attaches and deletes a policy, and returns the three results.
async fn changes(channel: Channel, tenant: &str) -> [Result<v1::ChangeResponse, Status>; 3] {
    let mut policies = PoliciesClient::new(channel);
    let name = v1::PolicyName { tenant: tenant.into(), name: "own".into() };
    let attach = attach_own(tenant);
    [
        policies.apply(policy(tenant, "own", "allow connect", None)).await,
        policies.attach(attach).await,
        policies.delete(name).await,
    ]
    .map(|answer| answer.map(tonic::Response::into_inner))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrators_change_policies_in_their_scope_and_auditors_only_read() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    pump(&channel).await?;
    TenantsClient::new(channel.clone()).create(v1::CreateTenantRequest { name: "acme".into() }).await?;
    let operator = administrator(&replicas, "otto", v1::Role::Operator, 60_000).await?;
    for refusal in changes(replicas.channel_as(0, &operator)?, TENANT).await {
        expect_error(refusal, Code::PermissionDenied, &["Policies.", "otto", "the role administrator"])?;
    }
    let auditor = administrator(&replicas, "olga", v1::Role::Auditor, 60_000).await?;
    let mut policies = PoliciesClient::new(replicas.channel_as(0, &auditor)?);
    policies.list(v1::ListPoliciesRequest { tenant: TENANT.into() }).await?;
    policies.test(test_request("pump", PolicyAction::Connect, "")).await?;

    let bound = tenant_administrator(&replicas, "anna", "acme").await?;
    for refusal in changes(bound.clone(), TENANT).await {
        expect_error(refusal, Code::PermissionDenied, &["Policies.", "acme/anna", "tenant default"])?;
    }
    let refusal =
        PoliciesClient::new(bound.clone()).test(test_request("pump", PolicyAction::Connect, "")).await;
    expect_error(refusal, Code::PermissionDenied, &["Policies.Test", "acme/anna"])?;
    for answer in changes(bound, "acme").await {
        answer?;
    }
    replicas.stop().await;
    Ok(())
}
