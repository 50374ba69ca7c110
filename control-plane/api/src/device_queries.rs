//! The queries of the console's device and credential pages.

use std::collections::BTreeSet;

use async_trait::async_trait;
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, DeviceName, TenantName};
use revoq_proto::v1;

use crate::caller::AuthenticatedCaller;
use crate::error::ApiError;

/// The devices that have a live session.
#[derive(Default)]
pub struct OnlineDevices {
    /// The device names.
    pub names: BTreeSet<String>,
    /// False if a broker node did not respond, so that other devices may be online too.
    pub is_complete: bool,
}

/// Queries that are not part of the gRPC API. Each authorizes its caller.
#[async_trait]
pub trait DeviceQueries {
    /// Returns which of the given devices are online. The cost does not depend on the size of the fleet.
    async fn online_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        names: Vec<DeviceName>,
    ) -> Result<OnlineDevices, ApiError>;

    /// Returns up to `limit` matching certificates and tokens within the caller's scope.
    async fn find_credentials(
        &self,
        caller: &AuthenticatedCaller,
        query: IdentifierQuery,
        limit: usize,
    ) -> Result<Vec<DeviceCredential>, ApiError>;

    /// Returns the TCP and TLS listeners that a tenant's devices can connect to.
    async fn listeners(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<Vec<v1::MqttListener>, ApiError>;
}
