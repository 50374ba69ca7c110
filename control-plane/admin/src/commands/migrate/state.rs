//! Reads the state of the cluster that an import is planned against.

use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::bridges_client::BridgesClient;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::settings_client::SettingsClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use revoq_proto::v1::topic_maps_client::TopicMapsClient;
use tonic::Code;

use crate::api::{ControlPlaneClient, rpc};
use crate::commands::logins::password;
use crate::commands::pages::{self, FetchedPage};
use crate::error::Error;
use crate::mosquitto::steps::{ClusterState, Surroundings};

/// `api` must not be limited to a tenant.
pub(super) async fn read(api: &ControlPlaneClient, tenant: &TenantName) -> Result<ClusterState, Error> {
    let tenants = api.read(v1::ListTenantsRequest {}, rpc!(TenantsClient::list)).await?.tenants;
    let settings = api.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await?.settings;
    let mut state = ClusterState {
        tenant: tenant.clone(),
        has_tenant: tenants.iter().any(|it| it.name == tenant.as_str()),
        settings: settings.into_iter().map(|setting| (setting.key, setting.value)).collect(),
        ..ClusterState::default()
    };
    read_bridges(api, tenant.as_str(), &mut state).await;
    if state.has_tenant {
        read_credentials(api, tenant.as_str(), &mut state).await?;
        read_policies(api, tenant.as_str(), &mut state).await?;
    }
    if api.confirmed_scope().await?.is_none() {
        let status = api.read(v1::ClusterStatusRequest {}, rpc!(ClusterClient::status)).await?;
        // The tenant `default` always exists, so it counts only if it has devices.
        let is_other =
            |it: &v1::Tenant| it.name != tenant.as_str() && it.name != TenantName::default().as_str();
        state.surroundings = Some(Surroundings {
            has_other_tenants: tenants.iter().any(is_other) || status.devices > state.devices.len() as u64,
            has_broker_nodes: status.nodes.iter().any(|node| node.kind() == v1::NodeKind::Broker),
        });
    }
    Ok(state)
}

/// This needs the message log, whose outage must not stop the import of a CRL or the removal of a password.
async fn read_bridges(api: &ControlPlaneClient, tenant: &str, state: &mut ClusterState) {
    match api.read(v1::ListBridgesRequest { tenant: tenant.into() }, rpc!(BridgesClient::list)).await {
        Ok(listed) => state.bridges = listed.bridges.into_iter().map(|bridge| bridge.name).collect(),
        Err(Error::Status(status)) if status.code() == Code::NotFound => {}
        Err(error) => state.bridge_error = Some(error.to_string()),
    }
}

async fn read_credentials(
    api: &ControlPlaneClient,
    tenant: &str,
    state: &mut ClusterState,
) -> Result<(), Error> {
    let fetch = async |page_size, page_token| {
        let request =
            v1::ListDevicesRequest { tenant: tenant.into(), page_size, page_token, ..Default::default() };
        let page = api.read(request, rpc!(DevicesClient::list)).await?;
        Ok(FetchedPage {
            items: page.devices,
            next_page_token: page.next_page_token,
            revision: page.revision,
        })
    };
    let devices = pages::collect("devices", None, fetch).await?.items;
    state.devices = devices.into_iter().map(|it| (it.name.clone(), it)).collect();
    let request = v1::ListPasswordsRequest { tenant: tenant.into(), ..Default::default() };
    let passwords = password::collect::<v1::Password>(api, &request, None).await?.items;
    state.passwords = passwords.into_iter().map(|it| (it.username.clone(), it)).collect();
    let request = v1::ListAuthoritiesRequest { tenant: tenant.into() };
    let authorities = api.read(request, rpc!(AuthoritiesClient::list)).await?.authorities;
    state.authorities = authorities.into_iter().map(|it| (it.name.clone(), it)).collect();
    Ok(())
}

async fn read_policies(
    api: &ControlPlaneClient,
    tenant: &str,
    state: &mut ClusterState,
) -> Result<(), Error> {
    let request = v1::ListTopicMapsRequest { tenant: tenant.into() };
    state.has_topic_maps = !api.read(request, rpc!(TopicMapsClient::list)).await?.maps.is_empty();
    let request = v1::ListPoliciesRequest { tenant: tenant.into() };
    for listed in api.read(request, rpc!(PoliciesClient::list)).await?.policies {
        let mut policy = listed.policy.unwrap_or_default();
        let mut clients = listed.clients;
        // A long list omits texts.
        if policy.text.is_empty() && ClusterState::needs_text(&policy.name) {
            let request = v1::PolicyName { tenant: tenant.into(), name: policy.name };
            let shown = api.read(request, rpc!(PoliciesClient::show)).await?;
            policy = shown.policy.ok_or(Error::IncompleteResponse("the policy"))?;
            clients = shown.clients;
        }
        state.policies.insert(policy.name, (policy.text, clients));
    }
    Ok(())
}
