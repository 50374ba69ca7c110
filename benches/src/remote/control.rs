//! The administrative calls that a load test makes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use revoq_admin::api::ControlPlaneClient;
use revoq_admin::contexts;
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::bulk_client::BulkClient;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::jwts_client::JwtsClient;
use revoq_proto::v1::passwords_client::PasswordsClient;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::settings_client::SettingsClient;
use revoq_proto::v1::tenants_client::TenantsClient;

use super::arguments::ControlArguments;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const FENCE_TIMEOUT: Duration = Duration::from_secs(60);
const PAGE_SIZE: u32 = 1_000;

/// Makes a call with [`ControlPlaneClient::read`] or [`ControlPlaneClient::change`].
macro_rules! call {
    ($control:ident.$kind:ident, $Client:ident::$method:ident, $request:expr) => {{
        let rpc = |channel, request| async move { $Client::new(channel).$method(request).await };
        $control.0.$kind($request, rpc).await.map_err(|error| with_remedy(&error))
    }};
}

/// A client for the replicas. Clones share their connections.
#[derive(Clone)]
pub(crate) struct ControlPlane(Arc<ControlPlaneClient>);

impl ControlPlane {
    pub(crate) fn new(arguments: &ControlArguments) -> Result<ControlPlane> {
        let mut bundle = read_context(&arguments.context).map_err(|error| with_remedy(&error))?;
        if !arguments.endpoints.is_empty() {
            bundle.endpoints.clone_from(&arguments.endpoints);
        }
        ControlPlane::with_bundle(bundle)
    }

    pub(crate) fn with_bundle(bundle: Bundle) -> Result<ControlPlane> {
        Ok(ControlPlane(Arc::new(ControlPlaneClient::new(bundle, CALL_TIMEOUT)?.quiet())))
    }

    pub(crate) fn bundle(&self) -> &Bundle {
        self.0.bundle()
    }

    /// Returns the names of the replicas and broker nodes.
    pub(crate) async fn nodes(&self) -> Result<Vec<String>> {
        let status = call!(self.read, ClusterClient::status, v1::ClusterStatusRequest {});
        let nodes = status.context("reading the cluster's status")?.nodes;
        Ok(nodes.into_iter().map(|node| node.name).collect())
    }

    pub(crate) async fn tenants(&self) -> Result<Vec<v1::Tenant>> {
        Ok(call!(self.read, TenantsClient::list, v1::ListTenantsRequest {})?.tenants)
    }

    pub(crate) async fn authorities(&self, tenant: &str) -> Result<Vec<String>> {
        let request = v1::ListAuthoritiesRequest { tenant: tenant.to_owned() };
        let list = call!(self.read, AuthoritiesClient::list, request)?;
        Ok(list.authorities.into_iter().map(|authority| authority.name).collect())
    }

    pub(crate) async fn devices(&self, tenant: &str) -> Result<Vec<String>> {
        let mut request =
            v1::ListDevicesRequest { tenant: tenant.to_owned(), page_size: PAGE_SIZE, ..Default::default() };
        let mut names = Vec::new();
        loop {
            let page = call!(self.read, DevicesClient::list, request.clone())?;
            names.extend(page.devices.into_iter().map(|device| device.name));
            if page.next_page_token.is_empty() {
                return Ok(names);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Creates a tenant in which every client may use every topic.
    pub(crate) async fn create_tenant(&self, name: &str) -> Result<()> {
        call!(self.change, TenantsClient::create, v1::CreateTenantRequest { name: name.to_owned() })?;
        let initial =
            call!(self.read, PoliciesClient::list, v1::ListPoliciesRequest { tenant: name.to_owned() })?;
        // Before release 0.8.0, a new tenant had no policy and was open.
        if !initial.policies.is_empty() {
            call!(self.change, PoliciesClient::apply, crate::servers::admin::allow_all(name))?;
        }
        Ok(())
    }

    pub(crate) async fn create_authority(&self, request: v1::CreateAuthorityRequest) -> Result<()> {
        call!(self.change, AuthoritiesClient::create, request).map(drop)
    }

    pub(crate) async fn issue(
        &self,
        request: v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse> {
        call!(self.change, CertificatesClient::issue, request)
    }

    pub(crate) async fn trust_authority(&self, request: v1::TrustAuthorityRequest) -> Result<()> {
        call!(self.change, AuthoritiesClient::trust, request).map(drop)
    }

    pub(crate) async fn import(&self, request: v1::ImportCertificatesRequest) -> Result<()> {
        call!(self.change, BulkClient::import, request).map(drop)
    }

    pub(crate) async fn set_password(&self, request: v1::SetPasswordRequest) -> Result<()> {
        call!(self.change, PasswordsClient::set, request).map(drop)
    }

    pub(crate) async fn configure_jwt_issuer(&self, request: v1::ConfigureJwtIssuerRequest) -> Result<()> {
        call!(self.change, JwtsClient::configure, request).map(drop)
    }

    pub(crate) async fn revoke_jwt(&self, request: v1::RevokeJwtRequest) -> Result<()> {
        call!(self.change, JwtsClient::revoke, request).map(drop)
    }

    /// Returns the revision of the change.
    pub(crate) async fn transition_jwt_issuer(&self, request: v1::TransitionJwtIssuerRequest) -> Result<u64> {
        Ok(call!(self.change, JwtsClient::transition, request)?.revision)
    }

    /// Changes a setting of the whole cluster, and returns the revision. Only for a cluster that the benchmark
    /// started.
    pub(crate) async fn set(&self, key: &str, value: &str) -> Result<u64> {
        let request = v1::SetSettingRequest { key: key.into(), value: value.into(), before: None };
        Ok(call!(self.change, SettingsClient::set, request)?.revision)
    }

    /// Returns the revision of the change.
    pub(crate) async fn transition(&self, transition: v1::Transition, selector: Selector) -> Result<u64> {
        let request = v1::TransitionRequest {
            transition: transition.into(),
            selector: Some(v1::Selector { selector: Some(selector) }),
            comment: "load test".to_owned(),
            ..Default::default()
        };
        Ok(call!(self.change, CredentialsClient::transition, request)?.revision)
    }

    /// Waits until every broker node has confirmed `revision` or is fenced.
    pub(crate) async fn fence(&self, revision: u64) -> Result<()> {
        let follow = async {
            let mut updates = call!(self.read, CredentialsClient::fence, v1::FenceRequest { revision })?;
            while let Some(update) = updates.message().await? {
                if update.complete {
                    return Ok(update.nodes.iter().all(|node| node.state() != v1::FenceState::Unconfirmed));
                }
            }
            bail!("the replica ended the fence's stream early")
        };
        ensure!(
            tokio::time::timeout(FENCE_TIMEOUT, follow).await.unwrap_or(Ok(false))?,
            "not every broker node confirmed the change within {FENCE_TIMEOUT:?}: see `revoqctl cluster nodes`"
        );
        Ok(())
    }
}

fn read_context(context: &str) -> Result<Bundle, revoq_admin::error::Error> {
    if contexts::looks_like_path(context) {
        return contexts::read_bundle(context.as_ref());
    }
    let [file, home] = ["REVOQ_CONFIG", "HOME"].map(|name| std::env::var_os(name).map(PathBuf::from));
    Ok(contexts::resolve(Some(context), &contexts::path(file.as_deref(), home.as_deref())?)?.1)
}

fn with_remedy(error: &revoq_admin::error::Error) -> anyhow::Error {
    match error.remedy() {
        Some(remedy) => anyhow!("{error}; {remedy}"),
        None => anyhow!("{error}"),
    }
}
