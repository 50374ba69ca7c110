//! Whether the cluster is closed, and which parts of its history are lost.

use revoq_credentials::Millis;
use revoq_credentials::lineage::{HistoryGap, HistoryPosition};
use revoq_rows::{ReadError, Reader};

use super::keys;
use super::rows::RestoreState;
use crate::audit::query::audit_head;
use crate::format::derives_denials;
use crate::read::row;

/// Whether the cluster has been recovered, and has format 4.
pub fn tracks_lost_certificates(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(!gaps(reader)?.is_empty() && derives_denials(reader)?)
}

/// The gaps in the cluster's history, oldest first. Empty if it was never recovered.
pub(crate) fn gaps(reader: &dyn Reader) -> Result<Vec<HistoryGap>, ReadError> {
    Ok(row(reader, &keys::history_gaps())?.unwrap_or_default())
}

/// The position of a certificate that is signed now.
pub fn position(reader: &dyn Reader) -> Result<HistoryPosition, ReadError> {
    Ok(HistoryPosition::new(&gaps(reader)?, audit_head(reader)?.map_or(0, |head| head.number)))
}

/// Whether something that has this creation time was certainly created after the latest recovery.
pub fn follows_recoveries(reader: &dyn Reader, created: Millis, now: Millis) -> Result<bool, ReadError> {
    Ok(created <= now && gaps(reader)?.last().is_some_and(|gap| gap.from.max(gap.until) < created))
}

/// The number of transitions that are kept for lost certificates.
pub fn pending_transition_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::pending_transition_count())?.unwrap_or_default())
}

/// The state of a restore, until the lost cluster's audit log has been replayed.
pub fn restored(reader: &dyn Reader) -> Result<Option<RestoreState>, ReadError> {
    row(reader, &keys::restored())
}
