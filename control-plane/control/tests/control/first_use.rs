//! Registration on first use over gRPC: which certificates are accepted, and who may set the rules.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey as _};
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::credential_query::Query;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::jwts_client::JwtsClient;
use revoq_proto::v1::lookup_result::Found;
use revoq_proto::v1::lookups_client::LookupsClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use tonic::Code;
use tonic::transport::Channel;

use crate::lookups::SingleLookups;
use crate::support::{TENANT, TestCluster, administrator, expect_error, tenant_administrator};

const DAY_MS: u64 = 86_400_000;

struct FactoryAuthority {
    der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl FactoryAuthority {
    fn new() -> Result<FactoryAuthority> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Factory");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(FactoryAuthority {
            der: params.self_signed(&key)?.der().to_vec(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Returns the request that a broker node sends for a new, unregistered certificate.
    fn first_use_request(&self, common_name: &str) -> Result<v1::FirstUseRequest> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let leaf = params.signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, &self.issuer)?;
        Ok(v1::FirstUseRequest { chain: vec![leaf.der().to_vec().into()] })
    }

    fn trust(&self, tenant: &str) -> v1::TrustAuthorityRequest {
        let tenant = tenant.to_owned();
        let name = "factory".to_owned();
        let certificate = self.der.clone().into();
        v1::TrustAuthorityRequest { tenant, name, certificate, first_use: Some(v1::FirstUse::default()) }
    }
}

/// Returns the number of the last audit entry.
async fn last_audit_number(channel: &Channel) -> Result<u64> {
    Ok(AuditClient::new(channel.clone()).list(v1::ListAuditRequest::default()).await?.into_inner().last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_use_registers_a_certificate_once() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let channel = replicas.channel(0)?;
    let factory = FactoryAuthority::new()?;
    AuthoritiesClient::new(channel.clone()).trust(factory.trust(TENANT)).await?;
    let one = replicas.join_broker("broker-1").await?;
    let other = replicas.join_broker("broker-2").await?;
    replicas.catch_up().await?;
    let one = SingleLookups(replicas.channel_as(0, &one)?);
    let other = SingleLookups(replicas.channel_as(1, &other)?);
    for number in 0..5 {
        let request = factory.first_use_request(&format!("pump {number}"))?;
        let (first, second) = tokio::join!(one.first_use(request.clone()), other.first_use(request));
        let first = first?.into_inner();
        let second = second?.into_inner();
        ensure!(first.certificate == second.certificate, "{first:?} and {second:?}");
        let certificate = first.certificate.context("the certificate is not registered")?;
        ensure!((&*certificate.device, &*certificate.authority) == (&*format!("pump {number}"), "factory"));
        ensure!(first.effective == v1::State::Inactive as i32 && first.refusal.is_empty());
    }

    // The control plane verifies what a broker node submits, and rejections do not fill the audit log.
    let before = last_audit_number(&channel).await?;
    let mut forged = factory.first_use_request("forged")?;
    let last = forged.chain[0].len() - 1;
    let mut bytes = forged.chain[0].to_vec();
    bytes[last] ^= 1;
    forged.chain[0] = bytes.into();
    for (request, expected) in [
        (forged, "certificate not registered"),
        (FactoryAuthority::new()?.first_use_request("stranger")?, "certificate not registered"),
        (factory.first_use_request("a/b")?, "device `a/b` is not valid"),
        (v1::FirstUseRequest { chain: vec![vec![1, 2].into()] }, "certificate not valid"),
    ] {
        let answer = one.first_use(request).await?.into_inner();
        ensure!(answer.certificate.is_none() && answer.refusal.contains(expected), "{answer:?}");
    }
    let device = v1::CreateDeviceRequest { tenant: TENANT.into(), name: "taken".into(), labels: Vec::new() };
    DevicesClient::new(channel.clone()).create(device).await?;
    let before = before + 1;
    let answer = one.first_use(factory.first_use_request("taken")?).await?.into_inner();
    ensure!(answer.refused_device.is_some_and(|device| device.name == "taken"), "{}", answer.refusal);
    expect_error(one.first_use(v1::FirstUseRequest::default()).await, Code::InvalidArgument, &["chain"])?;
    ensure!(last_audit_number(&channel).await? == before, "a rejection was written to the audit log");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_use_rules_require_an_administrator_of_the_tenant() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    TenantsClient::new(channel.clone()).create(v1::CreateTenantRequest { name: "acme".into() }).await?;
    let bound = tenant_administrator(&replicas, "olga", "acme").await?;
    let factory = FactoryAuthority::new()?;
    let refusal = AuthoritiesClient::new(bound.clone()).trust(factory.trust(TENANT)).await;
    expect_error(refusal, Code::PermissionDenied, &["default"])?;
    AuthoritiesClient::new(bound.clone()).trust(factory.trust("acme")).await?;

    let rule = |tenant: &str, device: &str| v1::SetFirstUseRequest {
        tenant: tenant.into(),
        name: "factory".into(),
        first_use: Some(v1::FirstUse { device: device.into(), ..Default::default() }),
    };
    let operator = administrator(&replicas, "otto", v1::Role::Operator, DAY_MS).await?;
    let operator = replicas.channel_as(0, &operator)?;
    let refusal = AuthoritiesClient::new(operator).set_first_use(rule("acme", "${san.dns}")).await;
    expect_error(refusal, Code::PermissionDenied, &["administrator"])?;
    let refusal = AuthoritiesClient::new(bound.clone()).set_first_use(rule(TENANT, "${san.dns}")).await;
    expect_error(refusal, Code::PermissionDenied, &["default"])?;
    let refusal = AuthoritiesClient::new(bound.clone()).set_first_use(rule("acme", "pump")).await;
    expect_error(refusal, Code::InvalidArgument, &["`pump`", "at least one field"])?;
    AuthoritiesClient::new(bound.clone()).set_first_use(rule("acme", "${san.dns}")).await?;
    let list = v1::ListAuthoritiesRequest { tenant: "acme".into() };
    let listed = AuthoritiesClient::new(bound).list(list).await?.into_inner().authorities;
    ensure!(listed[0].first_use.as_ref().is_some_and(|rule| rule.device == "${san.dns}"), "{listed:?}");

    // The tenant's rule applies on any broker node.
    let broker = replicas.join_broker("broker-1").await?;
    let node = SingleLookups(replicas.channel_as(0, &broker)?);
    let answer = node.first_use(factory.first_use_request("pump")?).await?.into_inner();
    ensure!(answer.refusal.contains("the certificate has no ${san.dns}"), "{answer:?}");
    let refusal = SingleLookups(channel).first_use(factory.first_use_request("pump")?).await;
    expect_error(refusal, Code::PermissionDenied, &["Lookups.Register", "a broker node"])?;
    replicas.stop().await;
    Ok(())
}

/// Counts the audit entries that follow a number, and the commits that wrote them.
async fn entries_and_commits(channel: &Channel, after: u64) -> Result<(usize, usize)> {
    let request = v1::ListAuditRequest { after, page_size: 1_000, ..Default::default() };
    let entries = AuditClient::new(channel.clone()).list(request).await?.into_inner().entries;
    Ok((entries.len(), entries.iter().map(|entry| entry.revision).collect::<BTreeSet<_>>().len()))
}

fn certificates(response: tonic::Response<v1::LookupResults>) -> Vec<Option<v1::Certificate>> {
    let certificate = |result: v1::LookupResult| match result.found {
        Some(Found::Certificate(found)) => found.certificate,
        _ => None,
    };
    response.into_inner().results.into_iter().map(certificate).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_uses_share_commits_and_fail_independently() -> Result<()> {
    let mut replicas = TestCluster::start(3).await?;
    let channel = replicas.channel(0)?;
    let factory = FactoryAuthority::new()?;
    AuthoritiesClient::new(channel.clone()).trust(factory.trust(TENANT)).await?;
    let device = v1::CreateDeviceRequest { tenant: TENANT.into(), name: "pump-0".into(), labels: Vec::new() };
    DevicesClient::new(channel.clone()).create(device).await?;
    let broker = replicas.join_broker("broker-1").await?;
    replicas.catch_up().await?;
    let mut one = LookupsClient::new(replicas.channel_as(1, &broker)?);
    let mut other = LookupsClient::new(replicas.channel_as(2, &broker)?);
    let mut chains =
        (0..100).map(|n| factory.first_use_request(&format!("pump-{n}"))).collect::<Result<Vec<_>>>()?;
    chains[1] = FactoryAuthority::new()?.first_use_request("stranger")?;
    chains[2] = chains[3].clone();
    let request = |range: std::ops::Range<usize>| v1::FirstUsesRequest { chains: chains[range].to_vec() };
    expect_error(one.register(request(0..65)).await, Code::InvalidArgument, &["at most 64"])?;

    let before = last_audit_number(&channel).await?;
    let found = certificates(one.register(request(0..64)).await?);
    ensure!(found[..2] == [None, None] && found[2] == found[3]);
    ensure!((3..64).all(|n| found[n].as_ref().is_some_and(|own| own.device == format!("pump-{n}"))));
    ensure!(certificates(other.register(request(0..64)).await?) == found);
    ensure!(entries_and_commits(&channel, before).await? == (61, 1));

    // The response to a usage report follows its commit.
    let fingerprints: Vec<_> = found.into_iter().flatten().map(|own| own.fingerprint).collect();
    one.record_usage(v1::RecordUsageRequest { fingerprints: fingerprints.clone() }).await?;
    ensure!(entries_and_commits(&channel, before).await? == (122, 2));
    let query = |fingerprint| v1::CredentialQuery {
        query: Some(Query::Certificate(v1::LookUpRequest { fingerprint })),
    };
    let queries = fingerprints.into_iter().chain([vec![7].into()]).map(query).collect();
    let used = other.find(v1::FindCredentialsRequest { queries }).await?;
    ensure!(Code::from(used.get_ref().results[62].error_code) == Code::InvalidArgument);
    ensure!(certificates(used).iter().flatten().filter(|own| own.state() == v1::State::Active).count() == 62);

    let (first, second) = tokio::join!(one.register(request(64..90)), other.register(request(80..100)));
    let first = certificates(first?);
    let second = certificates(second?);
    ensure!(first.iter().chain(&second).all(Option::is_some) && first[16..] == second[..10]);
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_uses_of_jwts_share_a_commit() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let channel = replicas.channel(0)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
    let issuer = v1::ConfigureJwtIssuerRequest {
        tenant: TENANT.into(),
        name: "sso".into(),
        issuer: Some("sso".into()),
        audiences: vec!["mqtt".into()],
        create_devices: Some(true),
        keys: vec![key.public_key_pem().into()],
        create_only: true,
        ..Default::default()
    };
    JwtsClient::new(channel.clone()).configure(issuer).await?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    let mut logins = Vec::new();
    for n in 0..30 {
        let device = format!("pump-{}", n % 20);
        let audience = if n == 0 { "web" } else { "mqtt" };
        let claims = serde_json::json!({ "iss": "sso", "aud": audience, "sub": device, "exp": now + 3_600 });
        let signed = [r#"{"alg":"EdDSA"}"#, &claims.to_string()]
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part))
            .join(".");
        let jwt = format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())?)).into();
        logins.push(v1::JwtLoginRequest { tenant: TENANT.into(), jwt, refreshes_keys: false });
    }
    let broker = replicas.join_broker("broker-1").await?;
    let mut client = LookupsClient::new(replicas.channel_as(0, &broker)?);
    let before = last_audit_number(&channel).await?;
    for _ in 0..2 {
        let response = client.verify_jwts(v1::JwtLoginsRequest { logins: logins.clone() }).await?;
        for (n, result) in response.get_ref().results.iter().enumerate() {
            ensure!(
                matches!(&result.found, Some(Found::Jwt(jwt)) if jwt.accepted.is_some() == (n > 0)),
                "{result:?}"
            );
        }
        ensure!(entries_and_commits(&channel, before).await? == (20, 1));
    }
    replicas.stop().await;
    Ok(())
}
