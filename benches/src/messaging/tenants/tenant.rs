//! A new tenant with one device.

use std::sync::Arc;

use anyhow::Result;
use revoq_credentials::pem;
use revoq_proto::client::{Identity, Options, Tls, endpoint};
use revoq_proto::v1;
use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};

use crate::client::tls::ClientTlsCredentials;
use crate::servers::ReleaseCluster;
use crate::servers::admin::{AUTHORITY, issue_certificate_in};

pub(super) const DEVICE: &str = "device";
const AUDITOR_TTL_MS: u64 = 3_600_000;

pub(super) struct Tenant {
    pub(super) name: String,
    /// The credentials of [`DEVICE`], which all clients share.
    pub(super) tls: Arc<ClientConfig>,
    /// The cluster administrator's connection.
    pub(super) channel: Channel,
}

impl Tenant {
    pub(super) async fn create(cluster: &ReleaseCluster, name: String) -> Result<Tenant> {
        let channel = cluster.channel.clone();
        let request = v1::CreateTenantRequest { name: name.clone() };
        v1::tenants_client::TenantsClient::new(channel.clone()).create(request).await?;
        crate::servers::admin::open_tenant(&channel, &name).await?;
        let request =
            v1::CreateAuthorityRequest { tenant: name.clone(), name: AUTHORITY.into(), ..Default::default() };
        v1::authorities_client::AuthoritiesClient::new(channel.clone()).create(request).await?;
        let issued = issue_certificate_in(channel.clone(), &name, AUTHORITY, DEVICE.into()).await?;
        let tls = ClientTlsCredentials { root: cluster.root.clone(), leaf: issued.leaf }.config(false)?;
        Ok(Tenant { name, tls, channel })
    }

    /// Creates an auditor of this tenant, and returns its endpoint on the first replica.
    pub(super) async fn create_auditor(&self) -> Result<Endpoint> {
        let request = v1::IssueAdministratorRequest {
            name: format!("{}-auditor", self.name),
            ttl_ms: AUDITOR_TTL_MS,
            within: Some(v1::RoleWithin { tenant: self.name.clone(), role: v1::Role::Auditor.into() }),
            ..Default::default()
        };
        let mut administrators = v1::administrators_client::AdministratorsClient::new(self.channel.clone());
        let issued = administrators.issue(request).await?.into_inner();
        let identity = Identity {
            certificates_pem: pem::encode_certificates(&issued.certificates),
            key_pem: pem::encode(pem::PRIVATE_KEY, &issued.private_key),
            authority_pem: pem::encode(pem::CERTIFICATE, &issued.cluster_authority),
        };
        Ok(endpoint(&issued.replicas[0], &Tls::Mutual(identity), Options::default())?)
    }
}
