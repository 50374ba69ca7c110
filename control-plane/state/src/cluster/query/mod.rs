//! Queries about the cluster.

mod administrators;
mod authority;
mod kept_fences;
mod nodes;
mod sealing_keys;
mod settings;
mod snapshot;

use revoq_credentials::{Feature, Millis, Outcome, Refusal, Revision, SealedTicketKeys};
use revoq_rows::{ReadError, Reader};

use super::idempotency::{IdempotentRequest, StoredOutcome};
use super::restored::RestoreState;
use super::rows::{Cluster, ClusterRowCounts};
use crate::error::Error;
use crate::keys;
use crate::query::row;
pub use administrators::{
    administrator_by_fingerprint, administrator_within, administrators, administrators_named, sign_in,
    sign_ins,
};
pub use authority::{authority_renewals, awaits_confirmation, previous_authority_users};
pub use kept_fences::{deleted_fences_before, kept_fence, kept_fences, kept_fences_after};
pub use nodes::{
    desired_replicas, drained, join_token, join_tokens, message_log_bootstrap_replica, node,
    node_by_fingerprint, node_fence, node_fences, nodes,
};
pub use sealing_keys::{sealing_keys, values_to_reseal};
pub use settings::{
    control_setting, event_settings, events_since, is_switch_on, quota_settings, setting, settings,
    tenant_quota_settings,
};
pub use snapshot::{SnapshotCursor, snapshot};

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

/// The number of stored request outcomes.
pub(crate) fn stored_outcome_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::stored_outcome_count())?.unwrap_or_default())
}

/// The cluster; `None` before it is initialized.
pub fn cluster(reader: &dyn Reader) -> Result<Option<Cluster>, ReadError> {
    row(reader, &keys::cluster())
}

/// The cluster's row counts.
pub fn counts(reader: &dyn Reader) -> Result<ClusterRowCounts, ReadError> {
    Ok(row(reader, &keys::counts())?.unwrap_or_default())
}

/// Whether a feature is in use.
pub fn is_in_use(reader: &dyn Reader, feature: Feature) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::feature(feature.name()))?.is_some())
}

/// The revision that put a feature in use.
pub fn in_use_since(reader: &dyn Reader, feature: Feature) -> Result<Option<Revision>, ReadError> {
    row(reader, &keys::feature(feature.name()))
}

/// The names of the features in use; see [`features`](revoq_credentials::features).
pub fn features(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let (from, to) = revoq_rows::prefix(keys::table(keys::FEATURES));
    let name = |(key, _): (Vec<u8>, Vec<u8>)| {
        let name = key[keys::FEATURES.len()..].strip_suffix(&[0]).map(<[u8]>::to_vec);
        let name = name.and_then(|name| String::from_utf8(name).ok());
        name.ok_or_else(|| ReadError(format!("key {} has no valid feature name", key.escape_ascii())))
    };
    reader.scan(&from, &to, usize::MAX)?.into_iter().map(name).collect()
}

/// The state of a restore, until the lost cluster's audit log has been replayed.
pub fn restored(reader: &dyn Reader) -> Result<Option<RestoreState>, ReadError> {
    row(reader, &keys::restored())
}

/// The TLS session ticket keys.
pub fn ticket_keys(reader: &dyn Reader) -> Result<Option<SealedTicketKeys>, ReadError> {
    row(reader, &keys::ticket_keys())
}
