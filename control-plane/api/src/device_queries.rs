//! The queries of the console's device and credential pages.

use async_trait::async_trait;
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, DeviceName, State, TenantName};
use revoq_proto::v1;

use crate::caller::AuthenticatedCaller;
use crate::error::ApiError;

/// The length of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Total {
    /// All items were counted.
    Exactly(u64),
    /// Counting the rest would take too long.
    AtLeast(u64),
}

/// The conditions and the order of a list of devices, besides those of `Diagnostics.ListPresence`.
#[derive(Clone, Debug, Default)]
pub struct DeviceCriteria {
    /// A part of the name, in any case.
    pub text: String,
    /// Empty for names, or `descending`, `newest`, `oldest` or `state`.
    pub order: String,
    /// Only the devices with these names.
    pub among: Option<Vec<DeviceName>>,
}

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

    /// Like `Diagnostics.ListPresence`, with further criteria.
    async fn search_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPresenceRequest,
        criteria: &DeviceCriteria,
    ) -> Result<v1::ListPresenceResponse, ApiError>;

    /// Counts the devices of such a search, whatever their presence. The cost is bounded.
    async fn count_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: &v1::ListPresenceRequest,
        criteria: &DeviceCriteria,
    ) -> Result<Total, ApiError>;

    /// Counts a tenant's certificates, or those whose own state is `state`. The cost is bounded.
    async fn count_certificates(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        state: Option<State>,
    ) -> Result<Total, ApiError>;

    /// Returns up to `limit` active devices that have a certificate that awaits approval. Without `among`, this may
    /// read all certificates of the tenant.
    async fn awaiting_approval(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        among: Option<Vec<DeviceName>>,
        limit: usize,
    ) -> Result<Vec<DeviceName>, ApiError>;

    /// Returns the TCP and TLS listeners that a tenant's devices can connect to.
    async fn listeners(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<Vec<v1::MqttListener>, ApiError>;
}
