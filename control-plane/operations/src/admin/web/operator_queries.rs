//! The console's queries about clients, traffic and policy changes.

use async_trait::async_trait;
use revoq_api::{
    AdminAction, ApiError, AuthenticatedCaller, InspectedClients, OfflineSessions, OperatorQueries,
    PolicyChange, PolicyPreview, Traffic,
};
use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_proto::v1::SessionOrder;

use crate::admin::AdminOperations;

#[async_trait]
impl OperatorQueries for AdminOperations {
    async fn inspect_clients(
        &self,
        caller: &AuthenticatedCaller,
        client_id: &str,
    ) -> Result<InspectedClients, ApiError> {
        Ok(self.inspect_clients(caller, client_id).await?)
    }

    async fn search_clients(
        &self,
        caller: &AuthenticatedCaller,
        text: &str,
        order: SessionOrder,
        page_token: &str,
    ) -> Result<InspectedClients, ApiError> {
        Ok(self.search_clients(caller, text, order, page_token).await?)
    }

    async fn offline_sessions(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        page_token: &str,
    ) -> Result<OfflineSessions, ApiError> {
        Ok(self.offline_sessions(caller, tenant.clone(), page_token.to_owned()).await?)
    }

    async fn count_audit(&self, caller: &AuthenticatedCaller) -> Result<Option<u64>, ApiError> {
        Ok(self.count_audit(caller).await?)
    }

    async fn traffic(&self, caller: &AuthenticatedCaller) -> Result<Traffic, ApiError> {
        Ok(self.traffic(caller).await?)
    }

    async fn shedding_nodes(&self, caller: &AuthenticatedCaller) -> Result<Vec<u64>, ApiError> {
        self.access.permit(caller, AdminAction::ShowCluster)?;
        Ok(self.brokers.load.of_cluster().await.into_keys().collect())
    }

    async fn notable_changes(
        &self,
        caller: &AuthenticatedCaller,
        rows: usize,
    ) -> Result<Vec<v1::AuditEntry>, ApiError> {
        Ok(self.notable_changes(caller, rows).await?)
    }

    async fn preview_policies(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
    ) -> Result<PolicyPreview, ApiError> {
        Ok(self.preview_policies(caller, change).await?)
    }

    async fn test_policy_change(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, ApiError> {
        Ok(self.test_policy_change(caller, change, test).await?)
    }
}
