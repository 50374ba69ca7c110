//! The queries of the console's device and credential pages.

use async_trait::async_trait;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, DeviceQueries};
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, TenantName};
use revoq_proto::current as v1;
use revoq_replica::blocking::run_blocking;
use revoq_state::query::{DeviceOrder, search};

use crate::admin::AdminOperations;

#[async_trait]
impl DeviceQueries for AdminOperations {
    async fn find_credentials(
        &self,
        caller: &AuthenticatedCaller,
        query: IdentifierQuery,
        limit: usize,
    ) -> Result<Vec<DeviceCredential>, ApiError> {
        let permit = self.access.permit(caller, AdminAction::ShowCertificate)?;
        let (reader, tenant) = (self.read(permit).await?, permit.tenant().cloned());
        Ok(run_blocking(move || Ok(search::credentials(&reader, tenant.as_ref(), &query, limit)?)).await?)
    }

    async fn search_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPresenceRequest,
        text: &str,
        order: &str,
    ) -> Result<v1::ListPresenceResponse, ApiError> {
        let order = match order {
            "" => DeviceOrder::Name,
            "descending" => DeviceOrder::NameDescending,
            "newest" => DeviceOrder::Newest,
            "oldest" => DeviceOrder::Oldest,
            "state" => DeviceOrder::State,
            other => return Err(ApiError::invalid("sort", other, "select an order from the list")),
        };
        let needs_scan = !text.is_empty() || order != DeviceOrder::Name || request.state != 0;
        Ok(self.search_presence(caller, request, needs_scan.then(|| (text.to_owned(), order))).await?)
    }

    async fn listeners(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<Vec<v1::MqttListener>, ApiError> {
        self.access.permit_in(caller, AdminAction::ShowDevice, tenant)?;
        let mut listeners = self.brokers.listeners().await;
        listeners.retain(|listener| listener.tenant.is_empty() || listener.tenant == tenant.as_str());
        Ok(listeners)
    }
}
