//! Queries about the cluster.

mod administrators;
mod authority;
mod kept_fences;
pub(crate) mod lease_settings;
mod nodes;
mod settings;

use revoq_credentials::{Millis, NodeId, Outcome, Refusal, SealedTicketKeys};
use revoq_rows::{ReadError, Reader};

use super::idempotency::{IdempotentRequest, StoredOutcome};
use super::key_rotation::SealingKeys;
use super::keys;
use super::rows::Cluster;
use crate::counts::counts;
use crate::error::Error;
use crate::limits::REQUESTS_KEPT_MAX;
use crate::read::row;
pub use administrators::{
    administrator_by_fingerprint, administrator_within, administrators, administrators_named, sign_in,
    sign_ins,
};
pub use authority::{authority_renewals, awaits_confirmation, previous_authority_users};
pub use kept_fences::{deleted_fences_before, kept_fence, kept_fences, kept_fences_after};
pub use lease_settings::{PastSetting, lease_settings};
pub use nodes::{
    desired_replicas, drained, join_token, join_tokens, message_log_bootstrap_replica, node,
    node_by_fingerprint, node_fence, node_fences, nodes,
};
pub use settings::{
    event_settings, events_since, limit, message_access, quota_settings, setting, settings, stored_setting,
    strictest_message_access, tenant_quota_settings,
};

/// The stored outcome of a completed request. Refuses a key that a different request has used.
pub fn stored_outcome(
    reader: &dyn Reader,
    once: &IdempotentRequest,
    time: Millis,
) -> Result<Option<Outcome>, Error> {
    let stored: Option<StoredOutcome> = row(reader, &keys::request(&once.key))?;
    let Some(stored) = stored.filter(|stored| time < stored.until) else { return Ok(None) };
    if stored.request != once.request {
        // This text is frozen because `apply` writes it to the audit log.
        let remedy = "give each request a key of its own";
        return Err(
            Refusal::precondition("the idempotency key", "was that of another request", remedy).into()
        );
    }
    Ok(Some(stored.outcome))
}

/// Whether a published message may store its idempotency key. The last tenth of the limit is reserved for other
/// requests, so that messages cannot block a revocation that has a key. An expired outcome always makes room.
pub fn has_room_for_message_key(reader: &dyn Reader, time: Millis) -> Result<bool, ReadError> {
    let from = keys::requests_until(Millis(0));
    let to = keys::requests_until(time.plus(1));
    Ok(stored_outcome_count(reader)? < REQUESTS_KEPT_MAX * 9 / 10 || !reader.scan(&from, &to, 1)?.is_empty())
}

/// The number of stored request outcomes.
pub(crate) fn stored_outcome_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::stored_outcome_count())?.unwrap_or_default())
}

/// The cluster; `None` before it is initialized.
pub fn cluster(reader: &dyn Reader) -> Result<Option<Cluster>, ReadError> {
    row(reader, &keys::cluster())
}

/// The TLS session ticket keys.
pub fn ticket_keys(reader: &dyn Reader) -> Result<Option<SealedTicketKeys>, ReadError> {
    row(reader, &keys::ticket_keys())
}

/// The key-encryption keys in use.
pub fn sealing_keys(reader: &dyn Reader) -> Result<SealingKeys, ReadError> {
    Ok(row(reader, &keys::sealing_keys())?.unwrap_or_default())
}

/// Whether an id is taken, but has no row of any kind, as after a removal before node fencing was in use.
pub fn has_left_no_row(reader: &dyn Reader, id: NodeId) -> Result<bool, ReadError> {
    Ok(id <= counts(reader)?.last_node && node(reader, id)?.is_none() && node_fence(reader, id)?.is_none())
}
