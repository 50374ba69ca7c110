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
        Ok(self.acting_for(caller).inspect_clients(client_id).await?)
    }

    async fn search_clients(
        &self,
        caller: &AuthenticatedCaller,
        text: &str,
        order: SessionOrder,
        page_token: &str,
    ) -> Result<InspectedClients, ApiError> {
        Ok(self.acting_for(caller).search_clients(text, order, page_token).await?)
    }

    async fn offline_sessions(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        page_token: &str,
    ) -> Result<OfflineSessions, ApiError> {
        Ok(self.acting_for(caller).offline_sessions(tenant.clone(), page_token.to_owned()).await?)
    }

    async fn count_audit(&self, caller: &AuthenticatedCaller) -> Result<Option<u64>, ApiError> {
        Ok(self.acting_for(caller).count_audit().await?)
    }

    async fn traffic(&self, caller: &AuthenticatedCaller) -> Result<Traffic, ApiError> {
        Ok(self.acting_for(caller).traffic().await?)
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
        Ok(self.acting_for(caller).notable_changes(rows).await?)
    }

    async fn preview_policies(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
    ) -> Result<PolicyPreview, ApiError> {
        Ok(self.acting_for(caller).preview_policies(change).await?)
    }

    async fn test_policy_change(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, ApiError> {
        Ok(self.acting_for(caller).test_policy_change(change, test).await?)
    }
}
