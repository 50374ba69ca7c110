//! Administrative calls to one replica of a local cluster. They are not retried, so they can be timed.

use anyhow::{Context, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_credentials::Attachment;
use revoq_credentials::policy::built_in;
use revoq_proto::convert::policies::to_policy;
use revoq_proto::v1;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::selector::Selector;
use tonic::transport::Channel;

use crate::client::tls::{ClientCertificate, ExternalCa, external_ca};

/// The authority of generated certificates, in the tenant `default`.
pub(crate) const AUTHORITY: &str = "factory";
pub(crate) const TENANT: &str = "default";
/// A broker node joins with its token again after each restart.
const TOKEN_TTL_MS: u64 = 24 * 3_600_000;
const ISSUES_IN_FLIGHT: usize = 64;

/// Changes a setting, and returns the revision.
pub(crate) async fn set(channel: &Channel, key: &str, value: &str) -> Result<u64> {
    let request = v1::SetSettingRequest { key: key.into(), value: value.into(), before: None };
    Ok(v1::settings_client::SettingsClient::new(channel.clone()).set(request).await?.into_inner().revision)
}

/// Lets every client of a new tenant use every topic. Before release 0.8.0, a tenant had no policy and was open.
pub(crate) async fn open_tenant(channel: &Channel, tenant: &str) -> Result<()> {
    let mut client = v1::policies_client::PoliciesClient::new(channel.clone());
    let initial = client.list(v1::ListPoliciesRequest { tenant: tenant.into() }).await?.into_inner().policies;
    if !initial.is_empty() {
        client.apply(allow_all(tenant)).await?;
    }
    for policy in initial.into_iter().filter_map(|listed| listed.policy) {
        client.delete(v1::PolicyName { tenant: policy.tenant, name: policy.name }).await?;
    }
    Ok(())
}

/// The request that attaches `allow-all` to all clients.
pub(crate) fn allow_all(tenant: &str) -> v1::ApplyPolicyRequest {
    let policy = Some(to_policy(&tenant.parse().expect("a tenant name"), &built_in::allow_all()));
    v1::ApplyPolicyRequest {
        policy,
        clients: Some((&Attachment::Tenant).into()),
        beside: None,
        ..Default::default()
    }
}

pub(crate) async fn create_authority(channel: &Channel, name: &str) -> Result<()> {
    let request =
        v1::CreateAuthorityRequest { tenant: TENANT.into(), name: name.into(), ..Default::default() };
    v1::authorities_client::AuthoritiesClient::new(channel.clone()).create(request).await?;
    Ok(())
}

/// Trusts the new CAs `root` and `intermediate`, and returns the latter.
pub(crate) async fn trust_hierarchy(channel: &Channel) -> Result<ExternalCa> {
    let root = external_ca("root", None)?;
    let intermediate = external_ca("intermediate", Some(&root))?;
    for (name, ca) in [("root", &root), ("intermediate", &intermediate)] {
        let tenant = TENANT.into();
        let name = name.into();
        let certificate = ca.der().to_vec().into();
        let request = v1::TrustAuthorityRequest { tenant, name, certificate, ..Default::default() };
        v1::authorities_client::AuthoritiesClient::new(channel.clone()).trust(request).await?;
    }
    Ok(intermediate)
}

/// Makes a transition and waits for its fence. Returns the number of affected credentials.
pub(crate) async fn fenced(channel: &Channel, change: v1::Transition, selector: Selector) -> Result<u64> {
    let done = transition(channel, change, selector).await?;
    fence(channel, done.revision).await.map(|_| done.credentials)
}

pub(crate) async fn transition(
    channel: &Channel,
    transition: v1::Transition,
    selector: Selector,
) -> Result<v1::TransitionResponse> {
    let selector = Some(v1::Selector { selector: Some(selector) });
    let request = v1::TransitionRequest { transition: transition.into(), selector, ..Default::default() };
    Ok(CredentialsClient::new(channel.clone())
        .transition(revoq_proto::without_wait(request))
        .await?
        .into_inner())
}

/// Waits until the fence is complete, and returns its last update.
pub(crate) async fn fence(channel: &Channel, revision: u64) -> Result<v1::FenceUpdate> {
    let mut client = CredentialsClient::new(channel.clone());
    let mut updates = client.fence(v1::FenceRequest { revision }).await?.into_inner();
    loop {
        let update = updates.message().await?.context("the fence ended early")?;
        if update.complete {
            return Ok(update);
        }
    }
}

/// A certificate and the selector by which it is suspended.
pub(crate) struct IssuedCertificate {
    pub(crate) leaf: ClientCertificate,
    pub(crate) selector: Selector,
}

pub(crate) async fn issue_certificate(
    channel: Channel,
    authority: &str,
    device: String,
) -> Result<IssuedCertificate> {
    issue_certificate_in(channel, TENANT, authority, device).await
}

pub(crate) async fn issue_certificate_in(
    channel: Channel,
    tenant: &str,
    authority: &str,
    device: String,
) -> Result<IssuedCertificate> {
    let request = v1::IssueCertificateRequest {
        tenant: tenant.into(),
        device,
        authority: authority.into(),
        ..Default::default()
    };
    let issued = v1::certificates_client::CertificatesClient::new(channel).issue(request).await?.into_inner();
    // Only the leaf is needed, because brokers know the authority.
    let chain = vec![issued.chain.first().context("the response has no chain")?.to_vec()];
    let selector =
        Selector::Fingerprint(issued.certificate.context("the response has no certificate")?.fingerprint);
    Ok(IssuedCertificate { leaf: ClientCertificate { chain, key: issued.private_key.to_vec() }, selector })
}

/// Issues one certificate for each of `count` devices, which are named after the authority.
pub(crate) async fn issue_many(
    channel: &Channel,
    authority: &str,
    count: usize,
) -> Result<Vec<IssuedCertificate>> {
    let one = |n| issue_certificate(channel.clone(), authority, format!("{authority}-{n}"));
    stream::iter(0..count).map(one).buffered(ISSUES_IN_FLIGHT).try_collect().await
}

pub(crate) async fn join_token(channel: &Channel, kind: v1::NodeKind) -> Result<String> {
    // 0 is unlimited.
    let uses = u32::from(kind != v1::NodeKind::Broker);
    let request = v1::CreateJoinTokenRequest { kind: kind.into(), uses, ttl_ms: TOKEN_TTL_MS };
    let mut cluster = v1::cluster_client::ClusterClient::new(channel.clone());
    Ok(cluster.create_join_token(request).await?.into_inner().token)
}
