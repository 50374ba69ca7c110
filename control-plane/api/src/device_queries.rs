//! The queries of the console's device and credential pages.

use async_trait::async_trait;
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, TenantName};
use revoq_proto::current as v1;

use crate::caller::AuthenticatedCaller;
use crate::error::ApiError;

/// Queries that are not part of the gRPC API. Each authorizes its caller.
#[async_trait]
pub trait DeviceQueries {
    /// Returns up to `limit` matching certificates and tokens within the caller's scope.
    async fn find_credentials(
        &self,
        caller: &AuthenticatedCaller,
        query: IdentifierQuery,
        limit: usize,
    ) -> Result<Vec<DeviceCredential>, ApiError>;

    /// Like `Diagnostics.ListPresence`, for the devices whose names contain `text` in any case. `order` is empty for
    /// names, or `descending`, `newest`, `oldest` or `state`.
    async fn search_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPresenceRequest,
        text: &str,
        order: &str,
    ) -> Result<v1::ListPresenceResponse, ApiError>;

    /// Returns the TCP and TLS listeners that a tenant's devices can connect to.
    async fn listeners(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<Vec<v1::MqttListener>, ApiError>;
}
