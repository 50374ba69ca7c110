//! The console's queries about clients, traffic and policy changes.

use async_trait::async_trait;
use revoq_credentials::{DeviceName, TenantName};
use revoq_proto::v1;
use revoq_proto::v1::SessionOrder;

use crate::caller::AuthenticatedCaller;
use crate::error::ApiError;

/// Some of the connected clients.
pub struct InspectedClients {
    /// Each connection with its activity, and its persistent session if the message log stores one.
    pub clients: Vec<(v1::Session, Option<v1::KeptSession>)>,
    /// The number of matching connections, including those that are not listed.
    pub total: u64,
    /// The broker nodes that did not respond.
    pub missing: Vec<String>,
    /// Whether the message log did not respond, so that persistent sessions are missing.
    pub is_log_missing: bool,
    /// Empty on the last page.
    pub next_page_token: String,
}

/// A page of the persistent sessions whose clients are offline.
pub struct OfflineSessions {
    /// The sessions, ordered by device and then by client identifier.
    pub sessions: Vec<v1::KeptSession>,
    /// The number on all pages, unless the message log is still counting them after an upgrade.
    pub total: Option<u64>,
    /// Empty on the last page.
    pub next_page_token: String,
}

/// The recent traffic of the broker nodes.
pub struct Traffic {
    /// The sums over all nodes, newest first.
    pub samples: Vec<v1::TrafficSample>,
    /// The messages that quotas evicted or rejected in each interval, newest first, without trailing zeros.
    pub quota_drops: Vec<u64>,
    /// The broker nodes that did not respond.
    pub missing: Vec<String>,
}

/// A request that changes a tenant's policies.
pub type PolicyChange = v1::rehearse_policy_request::Change;

/// The effect of a policy change on a client, from the most to the least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyEffect {
    /// The client loses the permission to connect.
    LockedOut,
    /// The client gains every topic that no statement denies.
    Unrestricted,
    /// The client gains the permission to connect.
    Admitted,
    /// Different statements apply to the client.
    Changed,
}

/// The effect that a [`PolicyChange`] would have.
#[derive(Default)]
pub struct PolicyPreview {
    /// The number of devices that were examined.
    pub examined: u64,
    /// Whether the tenant has more devices than were examined.
    pub is_partial: bool,
    /// The number of affected devices.
    pub affected: u64,
    /// The number of devices that lose the permission to connect.
    pub locked_out: u64,
    /// Some of the affected devices, most severely affected first.
    pub devices: Vec<(PolicyEffect, DeviceName)>,
    /// The effect on anonymous clients, if the settings accept any.
    pub anonymous: Option<PolicyEffect>,
    /// The live sessions that would be cut, and the warnings.
    pub cut: v1::ListSessionsResponse,
}

/// Each method authorizes its caller, and is limited to the caller's scope.
#[async_trait]
pub trait OperatorQueries {
    /// Inspects the connected clients with this identifier, or all of them if it is empty.
    async fn inspect_clients(
        &self,
        caller: &AuthenticatedCaller,
        client_id: &str,
    ) -> Result<InspectedClients, ApiError>;

    /// Inspects a page of the connected clients whose identifier, device or address contains `text`, in any case.
    async fn search_clients(
        &self,
        caller: &AuthenticatedCaller,
        text: &str,
        order: SessionOrder,
        page_token: &str,
    ) -> Result<InspectedClients, ApiError>;

    /// Returns a page of a tenant's offline sessions.
    async fn offline_sessions(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        page_token: &str,
    ) -> Result<OfflineSessions, ApiError>;

    /// Returns the number of audit entries. A tenant's entries are not counted.
    async fn count_audit(&self, caller: &AuthenticatedCaller) -> Result<Option<u64>, ApiError>;

    /// Returns the recent traffic.
    async fn traffic(&self, caller: &AuthenticatedCaller) -> Result<Traffic, ApiError>;

    /// Returns the IDs of the broker nodes that have shed connections in the last 30 s.
    async fn shedding_nodes(&self, caller: &AuthenticatedCaller) -> Result<Vec<u64>, ApiError>;

    /// Returns the newest audit entries, without routine ones such as sign-ins and key rotations.
    async fn notable_changes(
        &self,
        caller: &AuthenticatedCaller,
        rows: usize,
    ) -> Result<Vec<v1::AuditEntry>, ApiError>;

    /// Reports who a change would affect. Changes nothing.
    async fn preview_policies(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
    ) -> Result<PolicyPreview, ApiError>;

    /// Evaluates a client's request as if the change had been made. Changes nothing.
    async fn test_policy_change(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, ApiError>;
}
