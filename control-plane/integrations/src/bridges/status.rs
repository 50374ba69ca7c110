//! The status of a bridge, which any replica derives from the two replicated states.

use revoq_credentials::{Millis, SessionStorageMode};
use revoq_message_log::bridge::digest;
use revoq_message_log::query::webhooks::{self as log, WebhookBacklog};
use revoq_message_log::webhook::{WebhookId, WebhookSubscription};
use revoq_rows::{ReadError, Reader};
use revoq_state::bridges::Bridge;
use revoq_state::query;

use crate::webhooks::{self, NOT_CONFIRMED, NOT_SUBSCRIBED};

const NOT_REPLICATED: &str = "bridges send no new messages while the setting `sessions` is `node`";

/// A bridge is also pending until its first connection works or fails.
pub type BridgeState = webhooks::WebhookState;

pub struct BridgeStatus {
    pub state: BridgeState,
    /// Why the bridge is not active.
    pub reason: String,
    pub subscription: Option<WebhookSubscription>,
    /// Whether every broker node knows the current outbound filters.
    pub is_confirmed: bool,
    pub backlog: WebhookBacklog,
}

impl BridgeStatus {
    pub fn read(
        credentials: &dyn Reader,
        messages: &dyn Reader,
        bridge: &Bridge,
    ) -> Result<BridgeStatus, ReadError> {
        let subscription = log::subscription(messages, &subscription_id(bridge))?;
        let has_rules = subscription.as_ref().is_some_and(|found| found.has_rules(&bridge.config.rules));
        let (is_confirmed, backlog) = match &subscription {
            Some(found) => (has_rules && log::is_confirmed(messages, found)?, log::measure(messages, found)?),
            None => (false, WebhookBacklog::default()),
        };
        let progress = subscription.as_ref().and_then(|found| found.progress.bridge.as_ref());
        let progress = progress.filter(|progress| progress.revision >= bridge.revision.0);
        let is_connected = progress.is_some_and(|progress| progress.connected_since.is_some());
        let is_replicated = query::settings(credentials)?.sessions == SessionStorageMode::Replicated;
        let problem = progress.and_then(|progress| progress.problem.clone());
        let (state, reason) = match (pause_reason(credentials, bridge)?, problem) {
            _ if !is_replicated => (BridgeState::Inactive, NOT_REPLICATED.to_owned()),
            _ if !has_rules => (BridgeState::Pending, NOT_SUBSCRIBED.to_owned()),
            _ if !is_confirmed => (BridgeState::Pending, NOT_CONFIRMED.to_owned()),
            (Some(reason), _) => (BridgeState::Paused, reason),
            (_, Some(problem)) => (BridgeState::Failing, problem),
            _ if !is_connected => {
                (BridgeState::Pending, "the bridge is connecting, or copying retained messages".to_owned())
            }
            _ => (BridgeState::Active, String::new()),
        };
        Ok(BridgeStatus { state, reason, subscription, is_confirmed, backlog })
    }
}

/// Returns why a bridge may not be connected now.
pub fn pause_reason(credentials: &dyn Reader, bridge: &Bridge) -> Result<Option<String>, ReadError> {
    if let Some(reason) = webhooks::pause_reason(credentials, &bridge.tenant)? {
        return Ok(Some(reason.to_owned()));
    }
    let Some(device) = &bridge.device else { return Ok(None) };
    // The token of a bridge never expires.
    let denial = query::bridge_denial(credentials, &bridge.tenant, device, Millis(0))?;
    Ok(denial.map(|cause| {
        format!(
            "the bridge's device {} is denied ({cause}); end a suspension, or run `revoqctl bridge update {} --device ID`",
            device.name, bridge.name
        )
    }))
}

pub fn subscription_id(bridge: &Bridge) -> WebhookId {
    WebhookId { tenant: bridge.tenant.to_string(), revision: bridge.id.0 }
}

/// Differs between clusters, but not for a bridge that is created again, which must recognize the retained messages
/// that it has left at the peer.
pub fn loop_mark(credentials: &dyn Reader, bridge: &Bridge) -> Result<u32, ReadError> {
    let cluster = query::cluster(credentials)?.map_or_default(|cluster| cluster.authority_der);
    let name = format!("{} {} {}", bridge.tenant, bridge.name, bridge.config.address);
    Ok((digest(name.bytes().chain(cluster)) >> 32) as u32)
}
