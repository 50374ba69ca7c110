//! Epochs: the unbroken stretches of a cluster's history.
//!
//! A restore or a forced recovery continues from an older state, so it begins an epoch. Its revisions start
//! above any that the lost history can have reached, and a revision therefore names one state forever.
//!
//! ```text
//!   1 ─────────── kept ┄┄┄ lost ┄┄┄▶        first ───────────▶
//!                   └────────── recovery ─────┘
//! ```
//!
//! A restored cluster is closed until an operator opens it. After a forced recovery the cluster is open. Both take
//! the denials that the archive lacked back from the views of broker nodes (`repeat_denial`). A backup without
//! segments relies on the [replay](crate::recovery::replay) of the audit log instead.

use minicbor::{Decode, Encode};
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{AuditEntry, Millis, NodeFencing, Revision};
use revoq_rows::{ReadError, Reader};

use super::rows::{RestoreState, RestoredArchive};
use super::{keys, query};
use crate::keys::table;
use crate::{audit, cluster, format, read};

/// A recovered log continues at the time multiplied by this. No log grows that fast, so indexes never go
/// backwards, even if every copy of the previous log is lost.
pub const INDEXES_PER_MS: u64 = 64;

/// An epoch that a recovery began. A cluster's original epoch has no row.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Epoch {
    /// The first revision, which identifies the epoch.
    #[n(0)]
    pub first: Revision,
    /// The last earlier revision that is known to have survived.
    #[n(1)]
    pub kept: Revision,
    /// The time of the recovery.
    #[n(2)]
    pub time: Millis,
    /// The number of the last audit entry before the recovery.
    #[n(3)]
    pub last_entry: u64,
    /// False after a restore from a backup.
    #[n(4)]
    pub is_forced: bool,
    /// After a forced recovery, the replay of the lost audit entries, until an administrator finishes it.
    #[n(5)]
    pub lost_log: Option<RestoreState>,
    /// The number of lost denials that broker nodes reported, and that are in force again.
    #[n(6)]
    pub repeated: u64,
    /// The number of reported denials that could not be repeated.
    #[n(7)]
    pub failed: u64,
    /// Present after a restore from an archive with segments.
    #[n(9)]
    pub archive: Option<RestoredArchive>,
}

impl Epoch {
    /// Whether no replay must account for the changes after `kept`, so that only broker nodes may know them.
    pub fn has_unknown_tail(&self) -> bool {
        self.is_forced || self.archive.is_some()
    }
}

/// The index at which a log continues that had reached `last` at the time `then`.
///
/// The second term matters only after a clock error. It still outruns the lost log, and differs between two
/// recoveries from the same state.
pub fn first_index(last: u64, then: Millis, now: Millis) -> u64 {
    let skipped = (now.0.abs_diff(then.0) + 1).saturating_mul(INDEXES_PER_MS);
    now.0.saturating_mul(INDEXES_PER_MS).max(last.saturating_add(skipped))
}

/// The first revision of an epoch that begins now, from the state at the revision `last`.
pub fn first_revision(reader: &dyn Reader, last: Revision, now: Millis) -> Result<Revision, ReadError> {
    let number = audit::query::audit_head(reader)?.map_or(0, |head| head.number);
    let then = read::row::<AuditEntry>(reader, &audit::keys::audit(number))?.map_or(now, |entry| entry.time);
    Ok(Revision(first_index(last.0, then, now)))
}

fn all(reader: &dyn Reader) -> Result<Vec<Epoch>, ReadError> {
    read::rows(reader, table(keys::EPOCHS), usize::MAX)
}

/// The epoch of the latest recovery, if there was one.
pub fn current(reader: &dyn Reader) -> Result<Option<Epoch>, ReadError> {
    Ok(all(reader)?.pop())
}

/// Whether the history that the latest recovery lost may have lasted until `time`.
pub fn may_have_lasted(reader: &dyn Reader, time: Millis) -> Result<bool, ReadError> {
    Ok(query::gaps(reader)?.pop().is_some_and(|gap| time <= gap.end()))
}

/// When the cluster was opened, if the latest recovery was a restore. It is not recorded before format 4.
pub fn opened(reader: &dyn Reader) -> Result<Option<Millis>, ReadError> {
    Ok(query::gaps(reader)?.pop().and_then(|gap| gap.opened))
}

/// Whether the operator has declared that the recovery which began an epoch lost nothing.
pub fn lost_nothing(reader: &dyn Reader, epoch: &Epoch) -> Result<bool, ReadError> {
    Ok(query::gaps(reader)?.iter().all(|gap| gap.revision != epoch.first))
}

/// Whether registration on first use waits for an operator to end a forced recovery, which may have lost rules.
pub fn pauses_first_use(reader: &dyn Reader) -> Result<bool, ReadError> {
    let Some(epoch) = current(reader)?.filter(|epoch| epoch.lost_log.is_some()) else { return Ok(false) };
    Ok(!format::precedes_format_5(reader, epoch.first)?)
}

/// Whether a lost history has no known end.
pub fn has_unconfirmed_time(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(query::gaps(reader)?.iter().any(|gap| gap.confirmed.is_none()))
}

/// Whether a lost history has no known end, and `RecoveryStep::ConfirmTime` would give it one.
pub fn awaits_confirmed_time(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(has_unconfirmed_time(reader)? && query::restored(reader)?.is_none() && format::has_format_4(reader)?)
}

/// Whether a view at this revision predates the current epoch, so that only a snapshot can update it.
pub fn is_earlier(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(current(reader)?.is_some_and(|epoch| revision < epoch.first))
}

/// The epoch whose recovery lost this revision, if any.
pub fn lost_by(reader: &dyn Reader, revision: Revision) -> Result<Option<Epoch>, ReadError> {
    Ok(all(reader)?.into_iter().find(|epoch| epoch.kept < revision && revision < epoch.first))
}

/// Whether a view at this revision may have denials that a recovery lost.
pub fn awaits_report(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(lost_by(reader, revision)?.is_some_and(|epoch| epoch.has_unknown_tail()))
}

/// Whether broker nodes that joined in a lost history may still be running.
pub fn awaits_unknown_brokers(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(cluster::query::node_fence(reader, UNKNOWN_BROKERS)?
        .is_some_and(|row| row.state == NodeFencing::Pending))
}
