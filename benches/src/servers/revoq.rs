//! Prepares a cluster for the benchmarks' clients.

use anyhow::Result;
use revoq_credentials::Attachment;
use revoq_proto::v1;
use tonic::transport::Channel;

use crate::client::tls::ClientTlsCredentials;
use crate::servers::admin::{AUTHORITY, TENANT, fence, issue_certificate, set};

/// The username and password that devices may send in addition to their certificate.
pub(crate) const LOGIN: (&str, &str) = ("device", "pencil");
/// The device that TLS clients authenticate as.
pub(super) const DEVICE: &str = "device";
/// The SCRAM iteration count of the password.
const ITERATIONS: u32 = 4_096;

/// Applies a policy to all clients. Only its last statement allows the benchmark's topics.
pub(super) async fn apply_policy(channel: &Channel) -> Result<()> {
    let others = ('a'..='r').map(|level| format!("allow publish devices/{level}/#\n"));
    let text = format!("allow connect\n{}allow publish,subscribe #\n", others.collect::<String>());
    let policy = v1::Policy { tenant: TENANT.into(), name: "bench".into(), text };
    let clients = v1::PolicyClients::from(&Attachment::Tenant);
    let request = v1::ApplyPolicyRequest {
        policy: Some(policy),
        clients: Some(clients),
        beside: None,
        ..Default::default()
    };
    let applied = v1::policies_client::PoliciesClient::new(channel.clone()).apply(request).await?;
    fence(channel, applied.into_inner().revision).await.map(drop)
}

/// Allows plain TCP clients, issues a certificate for TLS clients, and sets a password for its device.
pub(super) async fn credentials(channel: Channel, root: Vec<u8>) -> Result<ClientTlsCredentials> {
    set(&channel, "anonymous", "allow").await?;
    set(&channel, "client_certificate", "optional").await?;
    let leaf = issue_certificate(channel.clone(), AUTHORITY, DEVICE.into()).await?.leaf;
    let (username, password) = LOGIN;
    let request = v1::SetPasswordRequest {
        tenant: TENANT.into(),
        username: username.into(),
        device: DEVICE.into(),
        verifier: Some((&revoq_admin::scram::verifier(password, ITERATIONS)?).into()),
        client_id: String::new(),
        ..Default::default()
    };
    v1::passwords_client::PasswordsClient::new(channel).set(request).await?;
    Ok(ClientTlsCredentials { root, leaf })
}
