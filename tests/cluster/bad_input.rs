//! Invalid API requests. Each returns the right status code with the field, value and remedy, changes
//! nothing, and is audited where required.

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::passwords_client::PasswordsClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::tokens_client::TokensClient;
use revoq_proto::v1::{self, Transition};
use revoq_tests::InProcessTestCluster;
use revoq_tests::access::TENANT;
use revoq_tests::process::run_with;
use revoq_tests::scram::{set_password, verifier};
use tokio::process::Command;
use tonic::{Code, Status};

/// Checks that `result` is an error with `code` whose message contains all of `names`.
fn expect_error<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, names: &[&str]) -> Result<()> {
    let status = match result {
        Ok(response) => anyhow::bail!("expected {code:?} {names:?}, got {response:?}"),
        Err(status) => status,
    };
    ensure!(status.code() == code, "expected {code:?} {names:?}, got {status:?}");
    for name in names {
        ensure!(status.message().contains(name), "the message lacks {name:?}: {}", status.message());
    }
    Ok(())
}

async fn object_counts(lab: &InProcessTestCluster) -> Result<(u64, u64)> {
    let mut client = v1::cluster_client::ClusterClient::new(lab.channel(0)?);
    let status = client.status(v1::ClusterStatusRequest {}).await?.into_inner();
    Ok((status.devices, status.certificates))
}

async fn openssl_csr(lab: &InProcessTestCluster, arguments: &[&str]) -> Result<Vec<u8>> {
    let mut command = Command::new("openssl");
    command.args(["req", "-new", "-nodes", "-subj", "/CN=x", "-keyout", "x.key", "-out", "x.csr"]);
    let done = run_with(command.args(arguments).current_dir(lab.directory())).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(std::fs::read(lab.directory().join("x.csr"))?)
}

fn sign_request(csr: Vec<u8>) -> v1::SignCertificateRequest {
    v1::SignCertificateRequest {
        tenant: TENANT.into(),
        device: "x".into(),
        csr: csr.into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_certificates_and_signing_requests_are_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let known = lab.issue("known").await?;
    let der = known.leaf.chain[0].as_ref().to_vec();
    let before = object_counts(&lab).await?;

    expect_error(lab.register("x", b"").await, Code::InvalidArgument, &["certificate"])?;
    let garbage = b"-----BEGIN CERTIFICATE-----\nnonsense!\n-----END CERTIFICATE-----\n";
    expect_error(lab.register("x", garbage).await, Code::InvalidArgument, &["certificate"])?;
    expect_error(
        lab.register("x", &[0x30, 0x03, 0x02, 0x01]).await,
        Code::InvalidArgument,
        &["certificate"],
    )?;
    let trailing: Vec<u8> = der.iter().copied().chain([0, 0]).collect();
    expect_error(lab.register("x", &trailing).await, Code::InvalidArgument, &["certificate", "trailing"])?;
    expect_error(lab.register("x", &der).await, Code::AlreadyExists, &["known"])?;
    expect_error(lab.register("no/slash", &der).await, Code::InvalidArgument, &["device", "no/slash"])?;

    let mut client = CertificatesClient::new(lab.channel(0)?);
    expect_error(client.sign(sign_request(b"nonsense".to_vec())).await, Code::InvalidArgument, &["csr"])?;
    let weak = openssl_csr(&lab, &["-newkey", "rsa:1024"]).await?;
    expect_error(client.sign(sign_request(weak)).await, Code::InvalidArgument, &["csr", "1024", "2048"])?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let good = CertificateParams::default().serialize_request(&key)?.der().to_vec();
    let mut forged = good.clone();
    *forged.last_mut().context("a request is not empty")? ^= 1;
    expect_error(client.sign(sign_request(forged)).await, Code::InvalidArgument, &["csr", "signature"])?;
    let trailing: Vec<u8> = good.iter().copied().chain([0]).collect();
    expect_error(client.sign(sign_request(trailing)).await, Code::InvalidArgument, &["csr"])?;
    let unknown = v1::SignCertificateRequest { authority: "nobody".into(), ..sign_request(good) };
    expect_error(client.sign(unknown).await, Code::NotFound, &["nobody"])?;

    ensure!(object_counts(&lab).await? == before, "a rejected certificate changed the state");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_names_ids_and_sizes_are_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let mut devices = DevicesClient::new(lab.channel(0)?);
    let device =
        |name: &str| v1::CreateDeviceRequest { tenant: TENANT.into(), name: name.into(), labels: vec![] };
    let long = "x".repeat(129);
    expect_error(devices.create(device(&long)).await, Code::InvalidArgument, &["device", "128"])?;
    expect_error(devices.create(device("")).await, Code::InvalidArgument, &["device"])?;
    devices.create(device("twice")).await?;
    expect_error(devices.create(device("twice")).await, Code::AlreadyExists, &["twice"])?;
    let nowhere = v1::CreateDeviceRequest { tenant: "nowhere".into(), name: "x".into(), labels: vec![] };
    expect_error(devices.create(nowhere).await, Code::NotFound, &["nowhere"])?;
    let labels = vec![v1::Label { key: "k".repeat(64), value: String::new() }];
    let labelled = v1::CreateDeviceRequest { tenant: TENANT.into(), name: "x".into(), labels };
    expect_error(devices.create(labelled).await, Code::InvalidArgument, &["label", "63"])?;

    let unknown = "0".repeat(32);
    let by_id = Selector::CertificateId(unknown.clone());
    expect_error(lab.transition(0, Transition::Suspend, by_id, false).await, Code::NotFound, &[&unknown])?;
    let odd = Selector::CertificateId("xyz".into());
    expect_error(
        lab.transition(0, Transition::Suspend, odd, false).await,
        Code::InvalidArgument,
        &["xyz", "32"],
    )?;
    let short = Selector::Fingerprint(vec![1, 2, 3].into());
    expect_error(
        lab.transition(0, Transition::Suspend, short, false).await,
        Code::InvalidArgument,
        &["fingerprint"],
    )?;

    let huge = lab.register("x", &vec![0; 5 * 1024 * 1024]).await;
    expect_error(huge, Code::OutOfRange, &["4194304"])?;

    let mut settings = v1::settings_client::SettingsClient::new(lab.channel(0)?);
    let set =
        |key: &str, value: &str| v1::SetSettingRequest { key: key.into(), value: value.into(), before: None };
    expect_error(settings.set(set("no_such", "1")).await, Code::InvalidArgument, &["no_such"])?;
    let refused = settings.set(set("client_certificate", "maybe")).await;
    expect_error(refused, Code::InvalidArgument, &["client_certificate", "maybe", "required"])?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// Issues an administrator's certificate, and returns the chain and key as PEM.
async fn administrator(
    lab: &InProcessTestCluster,
    name: &str,
    role: v1::Role,
    ttl_ms: u64,
) -> Result<(String, String)> {
    let request =
        v1::IssueAdministratorRequest { name: name.into(), role: role.into(), ttl_ms, ..Default::default() };
    let issued = AdministratorsClient::new(lab.channel(0)?).issue(request).await?.into_inner();
    let chain = revoq_credentials::pem::encode_certificates(&issued.certificates);
    Ok((chain, revoq_credentials::pem::encode(revoq_credentials::pem::PRIVATE_KEY, &issued.private_key)))
}

async fn audit_entries(lab: &InProcessTestCluster, actor: &str) -> Result<Vec<v1::AuditEntry>> {
    let mut client = v1::audit_client::AuditClient::new(lab.channel(0)?);
    let entries = client
        .list(v1::ListAuditRequest { page_size: 1_000, ..Default::default() })
        .await?
        .into_inner()
        .entries;
    Ok(entries.into_iter().filter(|entry| entry.actor.contains(actor)).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_without_the_required_role_are_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let device = lab.issue("device").await?;
    let by_id = v1::Selector { selector: Some(Selector::CertificateId(device.certificate.id.clone())) };
    let suspend = || v1::TransitionRequest {
        transition: Transition::Suspend.into(),
        selector: Some(by_id.clone()),
        ..Default::default()
    };
    let (certificate, key) = administrator(&lab, "olga", v1::Role::Auditor, 3_600_000).await?;
    let auditor = lab.channel_as(0, &certificate, &key)?;
    let mut credentials = v1::credentials_client::CredentialsClient::new(auditor.clone());
    expect_error(
        credentials.transition(suspend()).await,
        Code::PermissionDenied,
        &["olga", "auditor", "operator"],
    )?;
    CertificatesClient::new(auditor.clone()).show(by_id.clone()).await?;

    let (certificate, key) = administrator(&lab, "otto", v1::Role::Operator, 3_600_000).await?;
    let operator = lab.channel_as(0, &certificate, &key)?;
    let mut settings = v1::settings_client::SettingsClient::new(operator.clone());
    let set = v1::SetSettingRequest { key: "lease".into(), value: "6s".into(), before: None };
    expect_error(settings.set(set).await, Code::PermissionDenied, &["otto", "operator", "administrator"])?;
    v1::credentials_client::CredentialsClient::new(operator.clone()).transition(suspend()).await?;

    let entries = audit_entries(&lab, "olga").await?;
    ensure!(
        entries.iter().any(|entry| entry.outcome != "ok"),
        "the refusal is not in the audit log: {entries:#?}"
    );

    // A removed administrator is rejected from the next call on.
    let mut administrators = AdministratorsClient::new(lab.channel(0)?);
    administrators.remove(v1::RemoveAdministratorRequest { name: "otto".into() }).await?;
    let mut credentials = v1::credentials_client::CredentialsClient::new(operator);
    expect_error(credentials.transition(suspend()).await, Code::Unauthenticated, &["otto"])?;

    // A device certificate is not signed by the cluster authority.
    let directory = lab.write_pem(&device)?;
    let chain = directory.join("chain.pem");
    let key = directory.join("key.pem");
    let stranger = lab.channel_as(0, &std::fs::read_to_string(chain)?, &std::fs::read_to_string(key)?)?;
    let result = CertificatesClient::new(stranger).show(by_id).await;
    ensure!(result.is_err(), "a device certificate was accepted as an administrator's");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_administrator_gets_an_explanatory_error() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let (certificate, key) = administrator(&lab, "short", v1::Role::Auditor, 2_000).await?;
    let channel = lab.channel_as(0, &certificate, &key)?;
    let expired = revoq_tests::until("the expiry", std::time::Duration::from_secs(60), || async {
        let result =
            v1::settings_client::SettingsClient::new(channel.clone()).list(v1::ListSettingsRequest {}).await;
        Ok(result.err())
    })
    .await?;
    expect_error(Err::<(), _>(expired), Code::Unauthenticated, &["short", "expired", "administrator issue"])?;
    // A new connection gets the same error instead of a failed handshake.
    let fresh = lab.channel_as(0, &certificate, &key)?;
    let result = v1::settings_client::SettingsClient::new(fresh).list(v1::ListSettingsRequest {}).await;
    expect_error(result, Code::Unauthenticated, &["short", "expired"])?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_tokens_and_passwords_are_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    set_password(&lab, "kiosk-4", "kiosk", "pencil").await?;
    lab.create_token("meter", "known-token").await?;
    let before = object_counts(&lab).await?;
    let mut tokens = TokensClient::new(lab.channel(0)?);
    let token = |device: &str, text: &str| v1::CreateTokenRequest {
        tenant: TENANT.into(),
        device: device.into(),
        text: text.into(),
        ..Default::default()
    };
    for text in ["short", "has space", "has/slash", "has+plus", "zähler-7", &"x".repeat(129)] {
        let refused = tokens.create(token("other", text)).await;
        let message = refused.as_ref().err().map_or_default(|status| status.message().to_owned());
        expect_error(refused, Code::InvalidArgument, &["text", "6 to 128"])?;
        ensure!(!message.contains(text), "the error reveals the token: {message}");
    }
    expect_error(
        tokens.create(token("other", "kiosk-4")).await,
        Code::InvalidArgument,
        &["token", "username"],
    )?;
    expect_error(tokens.create(token("other", "known-token")).await, Code::AlreadyExists, &["meter"])?;
    expect_error(tokens.create(token("no/slash", "")).await, Code::InvalidArgument, &["device", "no/slash"])?;
    let past = v1::CreateTokenRequest { not_after_ms: 1, ..token("other", "") };
    expect_error(tokens.create(past).await, Code::InvalidArgument, &["end of the token", "has passed"])?;
    let unknown = v1::ShowTokenRequest { id: "0".repeat(32) };
    expect_error(tokens.show(unknown).await, Code::NotFound, &[&"0".repeat(32)])?;

    let mut passwords = PasswordsClient::new(lab.channel(0)?);
    let password = |username: &str, verifier| v1::SetPasswordRequest {
        tenant: TENANT.into(),
        username: username.into(),
        device: "other".into(),
        verifier,
        client_id: String::new(),
        ..Default::default()
    };
    let valid = verifier("pencil")?;
    let weak = v1::Verifier { iterations: 1, ..valid.clone() };
    expect_error(
        passwords.set(password("other", Some(weak))).await,
        Code::InvalidArgument,
        &["verifier", "4096"],
    )?;
    expect_error(passwords.set(password("other", None)).await, Code::InvalidArgument, &["verifier"])?;
    let same = passwords.set(password("known-token", Some(valid))).await.map(drop);
    expect_error(same.clone(), Code::InvalidArgument, &["username", "the token of a device"])?;
    ensure!(!format!("{same:?}").contains("known-token"), "the error reveals the token: {same:?}");
    let audit = format!("{:?}", audit_entries(&lab, "").await?);
    ensure!(audit.contains("kiosk-4") && !audit.contains("known-token"), "audit has a token: {audit}");
    ensure!(object_counts(&lab).await? == before, "a rejected credential changed the state");
    lab.cluster.shutdown().await;
    Ok(())
}
