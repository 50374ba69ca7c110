//! Registration on first use over gRPC: which certificates are accepted, and who may set the rules.

use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use tonic::Code;
use tonic::transport::Channel;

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
        let key = KeyPair::generate()?;
        Ok(FactoryAuthority {
            der: params.self_signed(&key)?.der().to_vec(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Returns the request that a broker node sends for a new, unregistered certificate.
    fn first_use_request(&self, common_name: &str) -> Result<v1::FirstUseRequest> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let leaf = params.signed_by(&KeyPair::generate()?, &self.issuer)?;
        Ok(v1::FirstUseRequest { chain: vec![leaf.der().to_vec().into()] })
    }

    fn trust(&self, tenant: &str) -> v1::TrustAuthorityRequest {
        let (tenant, name) = (tenant.to_owned(), "factory".to_owned());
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
    let (one, other) = (replicas.join_broker("broker-1").await?, replicas.join_broker("broker-2").await?);
    let mut one = NodeClient::new(replicas.channel_as(0, &one)?);
    let mut other = NodeClient::new(replicas.channel_as(1, &other)?);
    for number in 0..5 {
        let request = factory.first_use_request(&format!("pump {number}"))?;
        let (first, second) = tokio::join!(one.first_use(request.clone()), other.first_use(request));
        let (first, second) = (first?.into_inner(), second?.into_inner());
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
    let mut node = NodeClient::new(replicas.channel_as(0, &broker)?);
    let answer = node.first_use(factory.first_use_request("pump")?).await?.into_inner();
    ensure!(answer.refusal.contains("the certificate has no ${san.dns}"), "{answer:?}");
    let refusal = NodeClient::new(channel).first_use(factory.first_use_request("pump")?).await;
    expect_error(refusal, Code::PermissionDenied, &["Node.FirstUse", "a broker node"])?;
    replicas.stop().await;
    Ok(())
}
