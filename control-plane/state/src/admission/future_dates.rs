//! Dates that were recorded while cluster time was ahead, and that can hide certificates from a denial by time.

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{CertificateId, Millis, Selector, State};
use revoq_rows::{ReadError, Reader};

use super::renewals::{deleted_predecessors, imposed_by};
use super::select::time_index;
use crate::certificates::query::rows_of_index;
use crate::limits::{PAGE_SIZE_MAX, SKEW_TOLERANCE_MS};
use crate::read::KeyRange;
use crate::{certificates, recovery};

/// The date of a certificate, or of a recovery, whose lost certificates may have any date up to then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct FutureDate {
    /// The recorded time.
    #[n(0)]
    pub time: Millis,
    /// `None` for a recovery.
    #[n(1)]
    pub certificate: Option<CertificateId>,
}

/// A date that is in the future at `now`, and that a selector by time does not reach. `gaps` are those before the denial.
pub(crate) fn missed_by(
    reader: &dyn Reader,
    selector: &Selector,
    now: Millis,
    gaps: &[HistoryGap],
) -> Result<Option<FutureDate>, ReadError> {
    let Selector::IssuedBefore { tenant, authority, time } = selector else { return Ok(None) };
    // Two replicas may deviate from cluster time in opposite directions.
    let first = now.plus(2 * SKEW_TOLERANCE_MS + 1).max(*time);
    let mut range = KeyRange::prefix(time_index(tenant, authority.as_ref()));
    range.from = certificates::keys::issued(range.from, first);
    let mut found = rows_of_index(reader, &range, PAGE_SIZE_MAX)?;
    found.extend(deleted_predecessors(
        reader,
        tenant,
        authority.as_ref(),
        first..Millis(u64::MAX),
        PAGE_SIZE_MAX,
    )?);
    // A full page may be followed by a certificate that is not revoked.
    let mut certificate = found.get(PAGE_SIZE_MAX - 1);
    for one in &found {
        // A superseded certificate would have passed the denial on to its successors.
        if imposed_by(reader, one)?.is_none_or(|imposed| imposed.state < State::Revoked) {
            certificate = Some(one);
        }
    }
    let recovery = gaps.iter().map(HistoryGap::resumed).max().filter(|time| first <= *time);
    Ok(certificate
        .map(|one| FutureDate { time: one.issued, certificate: Some(one.id) })
        .max(recovery.map(|time| FutureDate { time, certificate: None })))
}

/// The latest date in the future that a selector by time does not reach.
pub fn beyond(
    reader: &dyn Reader,
    selector: &Selector,
    now: Millis,
) -> Result<Option<FutureDate>, ReadError> {
    missed_by(reader, selector, now, &recovery::query::gaps(reader)?)
}
