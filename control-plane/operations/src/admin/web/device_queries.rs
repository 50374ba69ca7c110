//! The queries of the console's device and credential pages.

use async_trait::async_trait;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, DeviceCriteria, DeviceQueries, Total};
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, DeviceName, State, TenantName};
use revoq_proto::v1;
use revoq_replica::blocking::run_blocking;
use revoq_state::query::{DeviceOrder, search};

use super::{approvals, totals};
use crate::admin::AdminOperations;
use crate::admin::cancellation::CancellableReader;

#[async_trait]
impl DeviceQueries for AdminOperations {
    async fn find_credentials(
        &self,
        caller: &AuthenticatedCaller,
        query: IdentifierQuery,
        limit: usize,
    ) -> Result<Vec<DeviceCredential>, ApiError> {
        let permit = self.access.permit(caller, AdminAction::ShowCertificate)?;
        let reader = self.read(permit).await?;
        let tenant = permit.tenant().cloned();
        Ok(run_blocking(move || Ok(search::credentials(&reader, tenant.as_ref(), &query, limit)?)).await?)
    }

    async fn search_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPresenceRequest,
        criteria: &DeviceCriteria,
    ) -> Result<v1::ListPresenceResponse, ApiError> {
        let order = match criteria.order.as_str() {
            "" => DeviceOrder::Name,
            "descending" => DeviceOrder::NameDescending,
            "newest" => DeviceOrder::Newest,
            "oldest" => DeviceOrder::Oldest,
            "state" => DeviceOrder::State,
            other => return Err(ApiError::invalid("sort", other, "select an order from the list")),
        };
        let needs_scan = !criteria.text.is_empty()
            || criteria.among.is_some()
            || order != DeviceOrder::Name
            || request.state != 0;
        Ok(self
            .acting_for(caller)
            .search_presence(request, needs_scan.then(|| criteria.clone()), order)
            .await?)
    }

    async fn count_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: &v1::ListPresenceRequest,
        criteria: &DeviceCriteria,
    ) -> Result<Total, ApiError> {
        let tenant: TenantName = request.tenant.parse()?;
        let reader = self.read(self.access.permit_in(caller, AdminAction::ListDevices, &tenant)?).await?;
        let request = request.clone();
        let criteria = criteria.clone();
        Ok(run_blocking(move || totals::devices(&reader, &tenant, &request, &criteria)).await?)
    }

    async fn count_certificates(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        state: Option<State>,
    ) -> Result<Total, ApiError> {
        let reader = self.read(self.access.permit_in(caller, AdminAction::ListCertificates, tenant)?).await?;
        let tenant = tenant.clone();
        Ok(run_blocking(move || Ok(totals::certificates(&reader, &tenant, state)?)).await?)
    }

    async fn awaiting_approval(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        among: Option<Vec<DeviceName>>,
        limit: usize,
    ) -> Result<Vec<DeviceName>, ApiError> {
        let reader = self.read(self.access.permit_in(caller, AdminAction::ListCertificates, tenant)?).await?;
        let tenant = tenant.clone();
        let (reader, _cancel_on_drop) = CancellableReader::new(reader);
        Ok(run_blocking(move || Ok(approvals::pending_devices(&reader, &tenant, among, limit)?)).await?)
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
