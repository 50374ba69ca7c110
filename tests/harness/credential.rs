//! A credential of any kind, for tests that apply to all kinds.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use rustls::{ClientConfig, SupportedProtocolVersion};
use tonic::Code;

use crate::access::{ClusterAccess, DeviceWithCertificate, TENANT};
use crate::mqtt;
use crate::scram::set_password;

const PASSWORD: &str = "pencil";

/// The kind of a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    /// A certificate issued by the cluster.
    Certificate,
    /// A password sent in CONNECT.
    Password,
    /// A token sent as the username in CONNECT.
    Token,
}

impl CredentialKind {
    /// All kinds.
    pub const ALL: [CredentialKind; 3] =
        [CredentialKind::Certificate, CredentialKind::Password, CredentialKind::Token];
}

/// A credential with its own device. Passwords and tokens require `client_certificate` to be optional.
pub struct TestCredential {
    /// The kind of credential.
    pub kind: CredentialKind,
    /// Selects the credential in state transitions.
    pub selector: Selector,
    certificate: Option<DeviceWithCertificate>,
    username: Option<String>,
}

impl TestCredential {
    /// Creates a credential for `device` in the tenant `default`.
    pub async fn new(access: &ClusterAccess, kind: CredentialKind, device: &str) -> Result<TestCredential> {
        let mut certificate = None;
        let mut username = None;
        let selector = match kind {
            CredentialKind::Certificate => {
                let issued = access.issue(device).await?;
                let selector = Selector::CertificateId(issued.certificate.id.clone());
                certificate = Some(issued);
                selector
            }
            CredentialKind::Password => {
                set_password(access, device, device, PASSWORD).await?;
                username = Some(device.to_owned());
                Selector::Password(v1::PasswordName { tenant: TENANT.into(), username: device.into() })
            }
            CredentialKind::Token => {
                let text = format!("token-of-{device}");
                let token = access.create_token(device, &text).await?;
                username = Some(text);
                Selector::TokenId(token.id)
            }
        };
        Ok(TestCredential { kind, selector, certificate, username })
    }

    /// Returns a TLS configuration for `versions` that presents the certificate, if there is one.
    pub fn tls(
        &self,
        access: &ClusterAccess,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<Arc<ClientConfig>> {
        mqtt::tls(&access.root, self.certificate.as_ref().map(|device| &device.leaf), versions)
    }

    /// Builds a CONNECT that carries the password or token, if there is one.
    pub fn connect(&self, version: Version, client_id: &str) -> Result<Connect> {
        let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse()?) };
        connect.username = self.username.as_ref().map(|username| username.parse()).transpose()?;
        connect.password =
            (self.kind == CredentialKind::Password).then_some(Bytes::from_static(PASSWORD.as_bytes()));
        Ok(connect)
    }

    /// Returns the credential's own state, or the status code of the failed query.
    pub async fn state(&self, access: &ClusterAccess) -> Result<Result<v1::State, Code>> {
        let channel = access.channel(0)?;
        let shown = match &self.selector {
            Selector::Password(name) => {
                let mut client = v1::passwords_client::PasswordsClient::new(channel);
                client.show(name.clone()).await.map(|password| password.into_inner().state())
            }
            Selector::TokenId(id) => {
                let mut client = v1::tokens_client::TokensClient::new(channel);
                let shown = client.show(v1::ShowTokenRequest { id: id.clone() }).await;
                shown.map(|token| token.into_inner().state())
            }
            selector => {
                let selector = v1::Selector { selector: Some(selector.clone()) };
                let mut client = v1::certificates_client::CertificatesClient::new(channel);
                client.show(selector).await.map(|certificate| certificate.into_inner().state())
            }
        };
        Ok(shown.map_err(|status| status.code()))
    }
}
