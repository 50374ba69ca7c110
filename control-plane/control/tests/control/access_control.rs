//! Access control over real connections, the calls of broker nodes, and the HTTP endpoints.

use std::net::SocketAddr;
use std::time::Duration;

use crate::lookups::SingleLookups;
use crate::support::{
    TENANT, TestCluster, administrator, expect_error, tenant_administrator, transition_request, until,
};
use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_control::NodeKind;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::settings_client::SettingsClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

async fn audited_rejections(replicas: &TestCluster, actor: &str) -> Result<Vec<String>> {
    let mut client = AuditClient::new(replicas.channel(0)?);
    let entries = client.list(v1::ListAuditRequest::default()).await?.into_inner().entries;
    let refused = entries.into_iter().filter(|entry| entry.actor == actor && entry.outcome != "ok");
    Ok(refused.map(|entry| entry.outcome).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_limit_what_callers_may_do() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let anonymous = replicas.channel_as(0, &replicas.anonymous()?)?;
    let root = ClusterClient::new(anonymous.clone()).root(v1::ClusterRootRequest {}).await?.into_inner();
    ensure!(!root.certificate.is_empty());
    let listing = SettingsClient::new(anonymous).list(v1::ListSettingsRequest {}).await;
    expect_error(
        listing,
        Code::Unauthenticated,
        &["Settings.List", "auditor", "without a client certificate"],
    )?;

    let operator = administrator(&replicas, "otto", v1::Role::Operator, 60_000).await?;
    let operator = replicas.channel_as(0, &operator)?;
    let mut settings = SettingsClient::new(operator.clone());
    settings.list(v1::ListSettingsRequest {}).await?;
    let set = v1::SetSettingRequest { key: "lease".into(), value: "6s".into(), before: None };
    expect_error(settings.set(set).await, Code::PermissionDenied, &["otto", "operator", "administrator"])?;
    let suspend = transition_request(v1::Transition::Suspend, v1::selector::Selector::Tenant(TENANT.into()));
    let refusal = CredentialsClient::new(operator.clone()).transition(suspend).await;
    expect_error(refusal, Code::PermissionDenied, &["tenant default", "administrator", "otto"])?;
    until("both rejections are in the audit log", async || {
        Ok((audited_rejections(&replicas, "otto").await? == ["permission_denied"; 2]).then_some(()))
    })
    .await?;

    let mut administrators = AdministratorsClient::new(replicas.channel(0)?);
    administrators.remove(v1::RemoveAdministratorRequest { name: "otto".into() }).await?;
    let listing = SettingsClient::new(operator).list(v1::ListSettingsRequest {}).await;
    expect_error(listing, Code::Unauthenticated, &["otto", "no longer", "administrator issue"])?;
    let last = v1::RemoveAdministratorRequest { name: "administrator".into() };
    expect_error(administrators.remove(last).await, Code::FailedPrecondition, &["last", "issue another"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_administrator_gets_an_explanatory_error() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let short = administrator(&replicas, "short", v1::Role::Auditor, 1_000).await?;
    let old = replicas.channel_as(0, &short)?;
    let list = async |channel| SettingsClient::new(channel).list(v1::ListSettingsRequest {}).await;
    let status = until("the certificate expires", async || Ok(list(old.clone()).await.err())).await?;
    let names = ["short", "expired at", "administrator issue"];
    expect_error(Err::<(), _>(status), Code::Unauthenticated, &names)?;
    // A new handshake succeeds too, so that the response can give the reason.
    expect_error(list(replicas.channel_as(0, &short)?).await, Code::Unauthenticated, &names)?;
    until("the rejections are in the audit log", async || {
        Ok(audited_rejections(&replicas, "short")
            .await?
            .contains(&"unauthenticated".to_owned())
            .then_some(()))
    })
    .await?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_join_look_up_and_get_server_certificates() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let token = replicas.get(0).create_join_token(NodeKind::Broker, None, Duration::from_secs(60)).await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?.der().to_vec();
    let join = v1::JoinRequest {
        token,
        kind: v1::NodeKind::Broker.into(),
        name: "broker-1".into(),
        csr: csr.clone().into(),
        features: revoq_credentials::features::known(),
        ..Default::default()
    };
    let mut anonymous = NodeClient::new(replicas.channel_as(0, &replicas.anonymous()?)?);
    let joined = anonymous.join(join.clone()).await?.into_inner();
    ensure!(
        joined.node > 1 && joined.key_encryption_key.is_empty() && joined.replicas.is_empty(),
        "{joined:?}"
    );
    let forged = v1::JoinRequest { token: format!("{}x", &join.token[..join.token.len() - 1]), ..join };
    ensure!(anonymous.join(forged).await.is_err(), "a token with the wrong secret is rejected");

    let broker = replicas.identity(&joined.certificates, key.serialized_der())?;
    let broker = replicas.channel_as(0, &broker)?;
    let mut node = NodeClient::new(broker.clone());
    let unknown = v1::LookUpRequest { fingerprint: vec![7; 32].into() };
    ensure!(SingleLookups(broker.clone()).look_up(unknown).await?.into_inner().certificate.is_none());
    let leaf = CertificateParams::default()
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .der()
        .to_vec();
    let mut certificates = CertificatesClient::new(replicas.channel(0)?);
    let register = v1::RegisterCertificateRequest {
        tenant: TENANT.into(),
        device: "odd".into(),
        certificate: leaf.into(),
    };
    let chain = revoq_credentials::pem::encode_certificates(&vec![register.certificate.clone(); 34]);
    let long = v1::RegisterCertificateRequest { certificate: chain.into(), ..register.clone() };
    expect_error(certificates.register(long).await, Code::InvalidArgument, &["at most 32"])?;
    let registered =
        certificates.register(register.clone()).await?.into_inner().certificate.context("a leaf")?;
    expect_error(certificates.register(register).await, Code::AlreadyExists, &["odd"])?;
    let found = SingleLookups(broker.clone())
        .look_up(v1::LookUpRequest { fingerprint: registered.fingerprint.clone() })
        .await?
        .into_inner();
    ensure!(found.certificate.is_some_and(|found| found.id == registered.id));
    ensure!(found.effective == i32::from(v1::State::Inactive));

    let server = |names: &[&str]| v1::IssueServerCertificateRequest {
        csr: csr.clone().into(),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
    };
    let issued = node.issue_server_certificate(server(&["localhost", "127.0.0.1"])).await?.into_inner();
    ensure!(issued.certificates.len() == 2, "leaf and issuing authority");
    let refusal = node.issue_server_certificate(server(&["control-plane.revoq"])).await;
    expect_error(refusal, Code::InvalidArgument, &["control-plane.revoq", "reserved for replicas"])?;
    let listing = SettingsClient::new(broker).list(v1::ListSettingsRequest {}).await;
    expect_error(listing, Code::PermissionDenied, &["broker-1", "a broker node"])?;
    let as_administrator = SingleLookups(replicas.channel(0)?);
    let look_up = v1::LookUpRequest { fingerprint: registered.fingerprint };
    expect_error(
        as_administrator.look_up(look_up).await,
        Code::PermissionDenied,
        &["Lookups.Find", "a broker node"],
    )?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_grpc_messages_are_rejected() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let huge = v1::RegisterCertificateRequest {
        tenant: TENANT.into(),
        device: "x".into(),
        certificate: vec![0; 5 * 1_024 * 1_024].into(),
    };
    let result = CertificatesClient::new(replicas.channel(0)?).register(huge).await;
    expect_error(result, Code::OutOfRange, &["4194304"])?;
    replicas.stop().await;
    Ok(())
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_serves_health_metrics_and_root_certificates() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let address = replicas.get(0).http_address().context("an HTTP address")?;
    let create =
        v1::CreateAuthorityRequest { tenant: TENANT.into(), name: "factory".into(), ..Default::default() };
    v1::authorities_client::AuthoritiesClient::new(replicas.channel(0)?).create(create).await?;
    let is_ready = async || Ok(get(address, "/readyz").await?.starts_with("HTTP/1.1 200").then_some(()));
    until("the replica has caught up", is_ready).await?;
    for (path, expected) in [
        ("/healthz", "ok"),
        ("/readyz", "ready"),
        ("/metrics", "revoq_control_leader 1"),
        ("/metrics", "revoq_control_calls_total{service=\"revoq.v1.Authorities\",method=\"Create\"} 1"),
        ("/root.pem", "-----BEGIN CERTIFICATE-----"),
        ("/authorities/default/factory/root.pem", "-----BEGIN CERTIFICATE-----"),
    ] {
        let answer = get(address, path).await?;
        ensure!(answer.starts_with("HTTP/1.1 200") && answer.contains(expected), "{path}: {answer}");
    }
    for path in ["/authorities/default/nobody/root.pem", "/authorities/No%20Name/x/root.pem", "/nothing"] {
        let answer = get(address, path).await?;
        ensure!(answer.starts_with("HTTP/1.1 404"), "{path}: {answer}");
    }
    let pem = get(address, "/root.pem").await?;
    ensure!(pem.ends_with(&replicas.bundle()?.authority), "the root matches the bundle");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_ends_when_its_administrator_is_removed() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let watcher = administrator(&replicas, "wanda", v1::Role::Auditor, 60_000).await?;
    let mut client = CredentialsClient::new(replicas.channel_as(0, &watcher)?);
    let mut events = client.watch(v1::WatchRequest { revision: 0 }).await?.into_inner();
    replicas.set(0, "lease", "6s").await?;
    let event = events.message().await?.context("an event")?;
    ensure!(event.action == "setting.set" && event.actor == "administrator", "{event:?}");
    let mut administrators = AdministratorsClient::new(replicas.channel(0)?);
    administrators.remove(v1::RemoveAdministratorRequest { name: "wanda".into() }).await?;
    expect_error(events.message().await, Code::Unauthenticated, &["wanda", "removed"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_handshakes_do_not_delay_other_clients() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(replicas.get(0).address()).await?;
        stream.write_all(&[0x16, 3, 1]).await?;
        stalled.push(stream);
    }
    replicas.status(0).await?;
    for stream in stalled {
        let read = stream.into_std()?.peek(&mut [0]).map_err(|error| error.kind());
        ensure!(read == Err(std::io::ErrorKind::WouldBlock), "the call waited for a handshake to time out");
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_administrator_cannot_see_or_change_other_tenants() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut tenants = TenantsClient::new(replicas.channel(0)?);
    for name in ["acme", "other"] {
        tenants.create(v1::CreateTenantRequest { name: name.into() }).await?;
    }
    let nobodys = tenant_administrator(&replicas, "nina", "nowhere").await;
    ensure!(nobodys.is_err_and(|error| error.to_string().contains("nowhere")), "there is no such tenant");
    let olga = tenant_administrator(&replicas, "olga", "acme").await?;
    let issue = |tenant: &str| v1::IssueCertificateRequest {
        tenant: tenant.into(),
        device: "pump".into(),
        ..Default::default()
    };
    let mut certificates = CertificatesClient::new(olga.clone());
    certificates.issue(issue("acme")).await?;
    expect_error(
        certificates.issue(issue("other")).await,
        Code::PermissionDenied,
        &["Certificates.Issue", "tenant other", "acme/olga"],
    )?;
    let foreign = CertificatesClient::new(replicas.channel(0)?).issue(issue("other")).await?.into_inner();
    let foreign = foreign.certificate.context("issued")?;
    let device = v1::DeviceName { tenant: "other".into(), name: "pump".into() };
    // Naming another tenant is denied. An identifier is "not found", so that its tenant is not revealed.
    let selectors = [
        (v1::selector::Selector::CertificateId(foreign.id.clone()), Code::NotFound, "of your tenant"),
        (v1::selector::Selector::Fingerprint(foreign.fingerprint.clone()), Code::NotFound, "of your tenant"),
        (v1::selector::Selector::Device(device), Code::PermissionDenied, "tenant other"),
    ];
    for (selector, code, text) in selectors {
        let request = transition_request(v1::Transition::Revoke, selector.clone());
        let selector = v1::Selector { selector: Some(selector) };
        let refusal = CredentialsClient::new(olga.clone()).transition(request).await;
        expect_error(refusal, code, &[text])?;
        expect_error(certificates.show(selector).await, Code::NotFound, &["of your tenant"])?;
    }
    let suspend = transition_request(v1::Transition::Suspend, v1::selector::Selector::Tenant("acme".into()));
    let refusal = CredentialsClient::new(olga.clone()).transition(suspend).await;
    expect_error(refusal, Code::PermissionDenied, &["whole cluster"])?;
    let refusal = ClusterClient::new(olga.clone()).status(v1::ClusterStatusRequest {}).await;
    expect_error(refusal, Code::PermissionDenied, &["whole cluster"])?;

    let seen = TenantsClient::new(olga.clone()).list(v1::ListTenantsRequest {}).await?.into_inner().tenants;
    ensure!(seen.len() == 1 && seen[0].name == "acme", "{seen:?}");
    let log = AuditClient::new(olga).list(v1::ListAuditRequest::default()).await?.into_inner();
    let subjects: Vec<_> = log.entries.iter().map(|entry| entry.subject.as_str()).collect();
    ensure!(log.tenant == "acme" && log.until == log.last, "{log:?}");
    ensure!(subjects.len() >= 3 && subjects.iter().all(|subject| subject.contains("acme")), "{subjects:?}");
    let by_olga = log.entries.iter().any(|entry| entry.actor == "acme/olga" && entry.action == "issue");
    ensure!(by_olga, "the actor includes the tenant: {log:?}");
    replicas.stop().await;
    Ok(())
}
